"""Follows the pages for three hosts, a failed disk and a failed host, from the Debian package on. Nothing in them is substituted."""
import json
import re
from pathlib import Path

import pytest

from cluster import HOLDFAST, REPO, run, wait_for
from support.machines import Machines
from support.multihost import PATIENCE
from support.packages import ANY_BUILD
from support.transcripts import blocks, replay

pytestmark = [pytest.mark.full, pytest.mark.root, pytest.mark.timeout(900)]

THREE_HOSTS, DISK, HOST = "deploy/three-hosts.md", "recover/a-disk.md", "recover/a-host.md"


class Readers(Machines):
    def follow(self, names, page, heading):
        assert (script := blocks(page, heading, "sh"))
        for name in names:
            self(name, script)

    def wait_until_healthy(self, hosts):
        def is_healthy():
            status = json.loads(self("a", "holdfast status --json"))
            members = [node["host"] for node in status["nodes"] if node["voter"] and node["state"] == "up"]
            is_repaired = status["health"] == "ok" and status["repair"]["state"] == "idle"
            return is_repaired and members == list(hosts) and all(kind["hosts"] == 1 for kind in status["tolerance"].values())

        wait_for(f"a healthy cluster of {hosts}", is_healthy, 2 * PATIENCE)

    def write_and_verify(self, name):
        """Adds a file, and reads all files from the OSDs."""
        self("x", f"mkdir -p files; head -c 3M /dev/urandom > files/{name}; cp --parents files/{name} /srv/shared")
        self("x", "holdfast admin sync /srv/shared; systemctl restart holdfast-mount@shared; diff -r files /srv/shared/files")


@pytest.mark.parametrize("page", [THREE_HOSTS, HOST])
def test_the_pages_edit_no_configuration_and_name_no_data_directory(page):
    text = (REPO / "docs" / page).read_text()
    assert not re.search(r"\bsed\b|--data", text) and "--meta-backup-dir" in text


def test_three_hosts_are_installed_and_outlive_a_disk_and_a_host(lab):
    # Compressing a test build with its symbols would take most of the time.
    run("strip", "-o", binary := f"{lab.work}/holdfast", HOLDFAST)
    run("env", "GZIP=-1", "DPKG_DEB_COMPRESSOR_LEVEL=0", REPO / "packaging/build.sh", binary, lab.work, env=ANY_BUILD, timeout=400)
    machines = Readers(lab, list(Path(lab.work).glob("*.deb")))
    for name in "abcxd":
        machines.add(name)
    machines.follow("abcx", THREE_HOSTS, "Install the package")
    replay(THREE_HOSTS, "Start the first host", machines)
    machines.follow("bc", THREE_HOSTS, "Join the other hosts")
    replay(THREE_HOSTS, "Check the cluster", machines, PATIENCE)
    replay(THREE_HOSTS, "Create a bucket", machines)
    machines.follow("x", THREE_HOSTS, "Mount the bucket")
    assert machines("a", "stat -c %U /mnt/disk1/holdfast/holdfast.json") == "holdfast\n"
    assert "init" not in machines("a", "cat /etc/holdfast/node.toml")
    assert machines("a", "! type systemd-analyze &> /dev/null || systemd-analyze verify --man=no holdfast-node.service") == ""
    wait_for("a backup of the metadata", lambda: list(machines.root.glob("*/upper/var/backups/holdfast/*.meta")), PATIENCE)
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
    replay(HOST, "Remove the old node", machines)
    machines.wait_until_healthy("abd")

    # The remaining shards are those on the new disk, its neighbour and the new host.
    machines("a", "end_unit KILL holdfast-node")
    machines.write_and_verify("without-a")
    assert machines("x", "cat /srv/shared/hello.txt") == "hello\n"
