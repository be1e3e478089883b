"""A Debian machine with systemd as process 1.

It has namespaces of its own for processes, mounts, the network, its name, IPC and cgroups. Its root is an overlay, and its disks are loop
devices. It cannot reach the real machine's files, services or network, and it cannot change the kernel's settings.
"""
import contextlib
import json
import os
import shlex
import shutil
import sys
import tempfile
from pathlib import Path

import pytest

from cluster import run, wait_for
from support.manual import confirming_terminal
from support.multihost import PATIENCE
from support.sizes import MIB
from support.systemd import packages, system_disk
from support.transcripts import blocks, missing

BOOT = Path(__file__).with_name("boot.sh")
# These act on the whole kernel. Without sys_boot, systemd exits at the end of a shutdown.
CAPABILITIES = "-sys_boot,-sys_module,-sys_time,-sys_rawio,-syslog,-wake_alarm,-audit_control,-audit_read,-mac_admin,-mac_override"
ENVIRONMENT = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root", "LANG": "C.UTF-8",
               "AWS_EC2_METADATA_DISABLED": "true", "MC_UPDATE": "off"}

DISK_MIB = 512
MKFS = {"ext4": "mkfs.ext4 -q -m 0 -b 4096 -N 8192", "xfs": "mkfs.xfs -q"}
MKFS["encrypting"] = MKFS["ext4"] + " -O encrypt"


class Machine:
    def __init__(self, site, name):
        self.site, self.name = site, name
        self.host = site.lab.host(name)
        self.dir = Path(self.host.dir)
        self.cgroup = site.cgroup / name
        # The loop device of each disk, by the disk's name.
        self.disks = {}
        self.holder = None

        self.host.namespace.ip("address flush dev eth0", f"address add {site.addresses[name]}/24 dev eth0")
        for part in ("upper", "scratch", "root"):
            (self.dir / part).mkdir()
        system_disk.prepare(self.dir / "upper", name, site.addresses, site.ssh_key)
        self.host.logs.append(self.dir / "upper" / system_disk.JOURNAL)

    def __repr__(self):
        return f"<machine {self.name}>"

    @property
    def is_on(self):
        return self.holder is not None and self.holder.poll() is None

    def boot(self, missing=(), slow=()):
        """Returns once root can log in. A slow disk delays its mount until `plug`, and the mount of a missing one fails."""
        assert not self.is_on
        disks = [f"{name}={'slow' if name in slow else device}" for name, device in self.disks.items() if name not in missing]
        self.cgroup.mkdir()
        self.host.rejoin()

        log = self.dir / "boot.log"
        log.write_text("")
        namespaces = [*self.host.namespace.prefix, "unshare", "--mount", "--uts", "--ipc", "--pid", "--kill-child"]
        in_cgroup = ["sh", "-c", 'echo 0 > "$0/cgroup.procs" && exec unshare --cgroup "$@"', self.cgroup]
        boot = [BOOT, self.site.debian_root, self.dir, packages.KEPT, CAPABILITIES, *disks]
        self.holder = self.site.lab.spawn([*namespaces, *in_cgroup, *boot], log, ENVIRONMENT)

        # Before this line, a command in these namespaces would see the real machine's files.
        wait_for(f"the root of {self}", lambda: "in its own root" in log.read_text() or not self.is_on, PATIENCE)
        assert self.is_on, log.read_text()
        self.wait("systemctl is-active ssh")
        return self

    def power_off(self):
        """A graceful shutdown."""
        self.execute("systemctl start --no-block --job-mode=replace-irreversibly poweroff.target")
        self.holder.wait(2 * PATIENCE)
        self.release()

    def kill(self):
        """Ends all processes at once. The disks keep what the kernel has accepted."""
        if self.is_on:
            self.host.isolate()
            # A process that waits for a FUSE mount may exit only after that mount is aborted.
            self.execute("umount --force --lazy --no-canonicalize --internal-only --all --types fuse.holdfast,fuseblk.holdfast")
            self.holder.kill()
            self.holder.wait(PATIENCE)
        self.release()

    def reboot(self, **disks):
        self.power_off()
        return self.boot(**disks)

    def release(self):
        self.host.isolate()
        if self.cgroup.exists():
            wait_for(f"the processes of {self} to end", lambda: "populated 0" in (self.cgroup / "cgroup.events").read_text(), PATIENCE)
            for directory, _, _ in os.walk(self.cgroup, topdown=False):
                os.rmdir(directory)

    def execute(self, script, terminal=False):
        """Runs a script as root, in root's home. It ends at the first failure. At a terminal, the user answers yes."""
        assert self.is_on, f"{self} is off"
        spaces = f"/proc/{self.holder.pid}/ns"
        enter = ["nsenter", f"--mount={spaces}/mnt", f"--pid={spaces}/pid_for_children",
                 "nsenter", "--target=1", "--net", "--uts", "--ipc", "--cgroup", "setpriv", "--bounding-set", CAPABILITIES]
        with confirming_terminal() if terminal else open(os.devnull) as stdin:
            return run(*enter, "bash", "-ec", f"exec 2>&1; cd; {script}", env=ENVIRONMENT, stdin=stdin, check=False, timeout=3 * PATIENCE)

    def __call__(self, script, terminal=False):
        result = self.execute(script, terminal)
        assert result.returncode == 0, f"{self.name}$ {script}\n{result.stdout}{result.stderr}"
        return result.stdout

    def refuses(self, script):
        result = self.execute(script)
        assert result.returncode != 0, f"{self.name}$ {script}\nsucceeded:\n{result.stdout}"
        return result.stdout

    def wait(self, script, seconds=PATIENCE):
        """Repeats a script until it succeeds."""
        with contextlib.suppress(AssertionError):
            return wait_for(script, lambda: (result := self.execute(script)).returncode == 0 and [result.stdout], seconds)[0]
        return self(script)

    def follow(self, page, *headings, after=""):
        """Runs the `sh` blocks of sections of the manual, unchanged, in one shell. `after` is what the reader has typed there before."""
        scripts = [blocks(page, heading, "sh") for heading in headings]
        assert all(scripts), f"{page} has no commands under one of {headings}"
        output = self(after + "".join(scripts), terminal=True)
        print(f"{self.name}$ {''.join(scripts)}{output}", end="")
        return output

    def compare(self, page: str, *headings: str) -> None:
        """Follows each section, and finds the lines of its `text` block in the output."""
        for heading in headings:
            output = self.follow(page, heading).replace("Type yes: ", "Type yes: yes\n")
            assert missing(blocks(page, heading, "text").splitlines(), output) == [], output

    @contextlib.contextmanager
    def running(self, command):
        """Keeps a process in the background, from its line `ready` to the end of the block."""
        pid = self(f"{command} > background.log 2>&1 & echo $!").strip()
        self.wait(f"grep -qx ready background.log || ! kill -0 {pid}")
        self(f"cat background.log; kill -0 {pid}")
        try:
            yield
        finally:
            self(f"kill {pid}")
            self.wait(f"! kill -0 {pid}")

    def write(self, path, text):
        self(f"mkdir -p $(dirname {path}); printf %s {shlex.quote(text)} > {path}")

    def offer(self, package):
        """Puts a package into root's home, in place of any other."""
        self(f"rm -f holdfast_*.deb; ln -s /media/{package.relative_to(packages.KEPT)} .")

    def provide(self, name: str, environment: str = "") -> None:
        """Installs a single-file program from the tests' virtual environment, or from one of its conda environments."""
        source = Path(sys.prefix, environment, "bin", name)
        if not source.exists():
            pytest.skip(f"needs {name} from scripts/deps.sh")

        with tempfile.TemporaryDirectory(dir=packages.KEPT) as shared:
            shutil.copy(source, shared)
            self(f"install /media/{Path(shared).name}/{name} /usr/local/bin")

    def install(self, package):
        self.offer(package)
        self("apt install ./holdfast_*.deb")

    def add_device(self, name):
        """A new, blank disk. It takes the place of an earlier disk of that name."""
        self.disks[name] = self.site.loops.add(DISK_MIB)
        self.connect(name)

    def add_disks(self, *names, kind="ext4", before=None, parent="/mnt"):
        """Formats and mounts new disks. fstab lists them with the options of the manual, before the unit `before`."""
        for name in names:
            self.add_device(name)
            options = f"nofail,x-systemd.requires=disk@{name}.service" + (f",x-systemd.before={before}.service" if before else "")
            point = os.path.join(parent, name)
            self(f"""{MKFS[kind]} /run/disks/{name}; mkdir -p {point}
                     grep -q '^/run/disks/{name} ' /etc/fstab || echo '/run/disks/{name} {point} auto {options} 0 0' >> /etc/fstab""")

        self("systemctl daemon-reload")
        self.plug(*names)

    def connect(self, name):
        device = self.disks[name]
        number = os.stat(device).st_rdev
        self(f"""[ -b {device} ] || mknod -m 660 {device} b {os.major(number)} {os.minor(number)}
                 chgrp disk {device}; ln -sf {device} /run/disks/{name}""")

    def plug(self, *names):
        """The disks appear, and are mounted."""
        for name in names:
            self.connect(name)
        self("systemctl start " + " ".join(f"$(findmnt --fstab -no TARGET /run/disks/{name})" for name in names))

    def on_system_disk(self, path):
        """The files that the system disk has below a path, even if a mount hides them."""
        return [file for file in (self.dir / "upper" / path.lstrip("/")).rglob("*") if not file.is_dir()]

    def enlarge(self, name, mib):
        os.truncate(self.site.loops.images[self.site.loops.devices.index(self.disks[name])], mib * MIB)
        run("losetup", "--set-capacity", self.disks[name])

    def unit(self, name, field):
        return self(f"systemctl show --value --property {field} {name}").strip()

    def wait_until_active(self, unit):
        self.wait(f"systemctl is-active {unit}", 2 * PATIENCE)

    def wait_for_a_retry(self, unit):
        """The unit has exited with 1, and systemd has started it again."""
        self.wait(f"[ $(systemctl show --value --property NRestarts {unit}) -gt 0 ]")
        self.wait(f"[ $(systemctl show --value --property ExecMainStatus {unit}) = 1 ]")

    def journal(self, unit, options=""):
        """The lines of a unit since the boot."""
        return self(f"journalctl --boot --quiet --output cat --unit {unit} {options}")

    def status(self):
        """Empty while no process answers."""
        return json.loads(self.execute("holdfast status --json 2> /dev/null").stdout or "{}")

    def status_when(self, what, condition):
        with contextlib.suppress(AssertionError):
            return wait_for(what, lambda: (status := self.status()) and condition(status) and status, 2 * PATIENCE)
        raise AssertionError(f"{self} did not see {what}:\n{self.execute('holdfast status').stdout}")
