"""Follows the pages for three hosts, a failed disk and a failed host, from the Debian package on. Nothing in them is substituted."""
import json
import os
from pathlib import Path

import pytest

from cluster import HOLDFAST, REPO, run, wait_for
from multihost import PATIENCE
from transcripts import blocks, replay

pytestmark = [pytest.mark.full, pytest.mark.root, pytest.mark.timeout(900)]

THREE_HOSTS, DISK, HOST = "deploy/three-hosts.md", "recover/a-disk.md", "recover/a-host.md"
FUNCTIONS = Path(__file__).with_name("machine.sh").read_text()


class Machines:
    """Their addresses exist only on the lab's private bridge. Their processes end with the lab."""

    def __init__(self, lab, package):
        self.lab, self.package, self.prefixes = lab, package, {}
        self.root = Path(lab.work, "machines")
        self.env = {"MACHINES": str(self.root), "PATH": "/usr/sbin:/usr/bin:/sbin:/bin"}

    def add(self, name):
        host, log = self.lab.host(name), self.root / name / "boot.log"
        host.namespace.ip("address flush dev eth0", f"address add 10.0.0.{len(self.lab.hosts)}/24 dev eth0")
        (self.root / name / "home").mkdir(parents=True)
        os.link(self.package, self.root / name / "home" / self.package.name)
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

    def follow(self, names, page, heading):
        assert (script := blocks(page, heading, "sh"))
        for name in names:
            self(name, script)

    def wait_until_healthy(self, hosts):
        def is_healthy():
            status = json.loads(self("a", "holdfast status /mnt/disk1/holdfast --json"))
            members = [node["host"] for node in status["nodes"] if node["voter"] and node["state"] == "up"]
            is_repaired = status["health"] == "ok" and status["repair"]["state"] == "idle"
            return is_repaired and members == list(hosts) and all(kind["hosts"] == 1 for kind in status["tolerance"].values())

        wait_for(f"a healthy cluster of {hosts}", is_healthy, 2 * PATIENCE)

    def write_and_verify(self, name):
        """Adds a file, and reads all files from the OSDs."""
        self("x", f"mkdir -p files; head -c 3M /dev/urandom > files/{name}; cp --parents files/{name} /srv/shared")
        self("x", "holdfast admin sync /srv/shared; systemctl restart holdfast-mount@shared; diff -r files /srv/shared/files")


def test_three_hosts_are_installed_and_outlive_a_disk_and_a_host(lab):
    # Compressing a test build with its symbols would take most of the time.
    run("strip", "-o", binary := f"{lab.work}/holdfast", HOLDFAST)
    run("env", "GZIP=-1", "DPKG_DEB_COMPRESSOR_LEVEL=0", REPO / "packaging/build.sh", binary, lab.work, timeout=400)
    machines = Machines(lab, next(Path(lab.work).glob("*.deb")))
    for name in "abcxd":
        machines.add(name)
    machines.follow("abcx", THREE_HOSTS, "Install the package")
    machines.follow("abc", THREE_HOSTS, "Prepare each host")
    replay(THREE_HOSTS, "Start the first host", machines)
    machines.follow("bc", THREE_HOSTS, "Join the other hosts")
    replay(THREE_HOSTS, "Check the cluster", machines, PATIENCE)
    replay(THREE_HOSTS, "Create a bucket", machines)
    machines.follow("x", THREE_HOSTS, "Mount the bucket")
    assert machines("a", "stat -c %U /mnt/disk1/holdfast/holdfast.json") == "holdfast\n"
    assert "init" not in machines("a", "cat /etc/holdfast/node.toml")
    assert machines("a", "! type systemd-analyze &> /dev/null || systemd-analyze verify --man=no holdfast-node.service") == ""
    machines.write_and_verify("first")
    machines.wait_until_healthy("abc")

    machines("b", "umount -l /mnt/disk1; new_disk /mnt/disk1")
    replay(DISK, "On one of several hosts", machines, PATIENCE)
    machines.wait_until_healthy("abc")

    machines("c", "end_unit KILL holdfast-node")
    replay(HOST, "Check what is left", machines, PATIENCE)
    machines.write_and_verify("without-c")
    replay(HOST, "Bring the host back", machines)
    machines.wait_until_healthy("abc")

    machines("c", "end_unit KILL holdfast-node")
    replay(HOST, "Check what is left", machines, PATIENCE)
    replay(HOST, "Replace the host", machines)
    machines.follow("d", HOST, "Replace the host")
    replay(HOST, "Remove the old node", machines)
    machines.wait_until_healthy("abd")

    # The remaining shards are those on the new disk, its neighbour and the new host.
    machines("a", "end_unit KILL holdfast-node")
    machines.write_and_verify("without-a")
    assert machines("x", "cat /srv/shared/hello.txt") == "hello\n"
