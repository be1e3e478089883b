"""Machines with system directories of their own, in which a test installs and configures services."""
import os
from pathlib import Path

from cluster import HOLDFAST, REPO, run, wait_for

FUNCTIONS = Path(__file__).with_name("machine.sh").read_text()
START = "systemctl enable --now holdfast-node"


class Machines:
    """Their addresses exist only on the lab's private bridge. Their processes end with the lab. Each gets `files` in its home."""

    def __init__(self, lab, files):
        self.lab, self.files, self.prefixes = lab, files, {}
        self.root = Path(lab.work, "machines")
        self.env = {"MACHINES": str(self.root), "PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}

    def add(self, name):
        host, log = self.lab.host(name), self.root / name / "boot.log"
        host.namespace.ip("address flush dev eth0", f"address add 10.0.0.{len(self.lab.hosts)}/24 dev eth0")
        (self.root / name / "home").mkdir(parents=True)
        for file in self.files:
            os.link(file, self.root / name / "home" / file.name)
        unshare = ["unshare", "--mount", "--uts", "--pid", "--kill-child", "--mount-proc"]
        holder = self.lab.spawn([*unshare, "bash", "-ec", f"{FUNCTIONS}boot {name}"], log, self.env)
        wait_for("the namespaces", lambda: "ready" in log.read_text().splitlines() or holder.poll() is not None)
        assert holder.poll() is None, log.read_text()
        spaces = f"/proc/{holder.pid}/ns"
        self.prefixes[name] = [*host.namespace.prefix, f"--mount={spaces}/mnt", f"--uts={spaces}/uts", f"--pid={spaces}/pid_for_children"]
        (unit_log := self.root / name / "unit.log").touch()
        host.logs.append(unit_log)

    def __call__(self, name, script):
        script = f"exec 2>&1\ncd {self.root}/{name}/home\n{FUNCTIONS}{script}"
        result = run(*self.prefixes[name], "bash", "-ec", script, env=self.env, input="", check=False, timeout=300)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def refusal(self, name, command):
        return self(name, f"if {command}; then exit 1; fi")


def installed(lab, names):
    """Machines with the program, the units of a host and the user of the package."""
    machines = Machines(lab, [])
    for name in names:
        machines.add(name)
        machines(name, f"""
            rm -rf /etc/holdfast /etc/default/holdfast /etc/systemd/system/holdfast* /var/lib/holdfast-service
            mkdir -p /usr/lib/systemd/system
            touch /usr/bin/holdfast; mount --bind {HOLDFAST} /usr/bin/holdfast
            for unit in holdfast holdfast-node; do
              sed 's|@PREFIX@|/usr|' {REPO}/packaging/$unit.service > /usr/lib/systemd/system/$unit.service
              install -D -m 644 {REPO}/packaging/service-record.conf /usr/lib/systemd/system/$unit.service.d/record.conf
            done
            install -D -m 644 {REPO}/packaging/holdfast.sysusers /usr/lib/sysusers.d/holdfast.conf
            id holdfast || useradd --system --user-group holdfast""")
    return machines
