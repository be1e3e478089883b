"""Paths that would put data into memory, or below the mount point of an absent disk. Each machine has its own /dev and /etc."""
import json
import os

import pytest

from cluster import run
from support.machines import installed
from support.manual import confirming_terminal

pytestmark = pytest.mark.root

OWN_DEV = """
    new_disk /run/dev; mkdir -p /run/dev/disk/by-id /run/dev/shm; cp -a /dev/null /dev/zero /dev/urandom /run/dev
    ln -s /proc/self/fd /run/dev/fd; mount --no-mtab --move /run/dev /dev; ln -s /dev/disk/by-id drives"""
UP = "holdfast up {} < /dev/null > up.log 2>&1 & until grep -qx ready up.log; do kill -0 $!; sleep 0.1; done"


def in_memory(machines, name, data):
    status = json.loads(machines(name, f"holdfast status --data {data} --json"))
    return [found["text"].split(" is stored")[0] for found in status["conditions"] if found["code"] == "StoredInMemory"]


def test_no_command_creates_anything_below_dev(lab):
    machines = installed(lab, "a")
    machines("a", OWN_DEV)
    machines("a", UP.format("data --osds 3"))
    before = machines("a", "find /dev")

    for command in [
        "init /dev/sd{b..g}", "init /dev/sdb --listen 10.0.0.1", "init /srv/new --meta /dev/sdb", "up /dev/sdb --check", "up /dev/sdb",
        "up drives/ata-typo", "up new --cache-dir /dev/sdb", "up new --s3 127.0.0.1:0 --access-log /dev/sdb",
        "init /srv/new --meta-backup-dir /dev/sdb", "disk replace 2 /dev/sdx --yes --data data",
        "disk add /dev/disk/by-id/ata-typo --data data", "disk add drives/ata-typo --data data", "meta backup /dev/sdb --data data",
        "mount 127.0.0.1:1/home /mnt --token-file /dev/null --log-file /dev/sdb",
    ]:
        assert "below /dev" in machines.refusal("a", f"timeout 20 holdfast {command}"), command
    assert machines("a", "find /dev") == before and in_memory(machines, "a", "data") == []


def test_status_warns_of_osds_and_metadata_in_memory(lab):
    machines = installed(lab, "a")
    # Earlier releases created such directories themselves.
    machines("a", f"{OWN_DEV}; mkdir /dev/sdb; ln -s /dev/shm link")
    machines("a", UP.format("/dev/sdb data --meta link/meta"))
    assert in_memory(machines, "a", "data") == ["osd.0 in /dev/sdb/osd.0", f"the metadata in {machines.root}/a/home/link/meta"]
    assert machines("a", "holdfast status --data data").count("is lost at the next boot") == 2


def test_init_and_join_ask_about_a_disk_that_is_not_mounted(lab):
    if os.stat(lab.work).st_dev != os.stat("/").st_dev:
        pytest.skip("needs a test directory on the root filesystem")
    machines = installed(lab, "abc")
    bare = f"{machines.root}/c/home/disk3"

    def answered(name, answer, *arguments):
        with confirming_terminal(answer) as terminal:
            return run(*machines.prefixes[name], "holdfast", *arguments, stdin=terminal, env=machines.env, check=False)

    init = ["init", "/mnt/disk1/holdfast", "/mnt/disk2/holdfast", bare]
    declined = answered("c", b"no", *init)
    assert declined.returncode == 1 and f"{bare} is on the root filesystem" in declined.stderr and "Type yes" in declined.stderr
    assert not os.path.exists(bare) and machines("c", "find /mnt/disk? -mindepth 1; test ! -e /etc/holdfast") == ""
    assert f"{bare} is on the root filesystem" in machines("c", f"holdfast {' '.join(init)}")

    # Only /etc/fstab can tell that the one disk of a host is absent.
    machines("a", "holdfast init /mnt/disk1/holdfast --listen 10.0.0.1; systemctl start holdfast-node; holdfast token create > node.token")
    machines("b", "scp a:node.token /srv/; echo 'LABEL=three /mnt/disk3 ext4 nofail 0 2' >> /etc/fstab")
    join = ["join", "10.0.0.1", "/mnt/disk3/holdfast", "--listen", "10.0.0.2", "--token-file", "/srv/node.token"]
    declined = answered("b", b"no", *join)
    assert declined.returncode == 1 and "/mnt/disk3 of /etc/fstab is not mounted" in declined.stderr
    machines("b", "test ! -e /mnt/disk3; new_disk /mnt/disk3")
    assert answered("b", b"no", *join).returncode == 0

    machines("b", "systemctl start holdfast-node")
    assert "b: osd.1 in /mnt/disk3/holdfast/osd.1" in in_memory(machines, "a", "/mnt/disk1/holdfast")


def test_other_commands_warn_of_a_disk_that_is_not_mounted(lab):
    machines = installed(lab, "a")
    machines("a", "mkdir /mnt/absent; echo 'LABEL=absent /mnt/absent ext4 nofail 0 2' >> /etc/fstab")
    machines("a", "(umask 77; openssl rand -hex 32 > key)")
    machines("a", UP.format("data --osds 3"))
    # Only a cluster on block devices keeps this file with its backups, and is restored into a new directory.
    machines("a", "cp data/holdfast.json /mnt/absent/backup.holdfast.json")

    for command in [
        "meta backup /mnt/absent/backup --data data", "meta restore /mnt/absent/backup --data /mnt/absent/restored",
        "disk encrypt /mnt/absent/encrypted --disk-key-file key",
    ]:
        assert "/mnt/absent of /etc/fstab is not mounted" in machines("a", f"timeout 20 holdfast {command} || true"), command
