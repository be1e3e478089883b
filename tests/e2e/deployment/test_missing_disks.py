"""A service trusts no path whose filesystem is absent. A script stands in for systemd, and starts the packaged units' commands."""
import json

import pytest

from cluster import REPO, wait_for
from support.machines import START, installed
from support.multihost import PATIENCE

pytestmark = pytest.mark.root

RECORD = "/var/lib/holdfast-service/record.json"
POINTS, DISKS = "/mnt/disk{1,2,3}", "/mnt/disk{1,2,3}/holdfast"
CHECK = "holdfast up --config /etc/holdfast/node.toml --check"
UP, DOWN = "systemctl start holdfast", "systemctl stop holdfast"


@pytest.fixture
def machines(lab):
    machines = installed(lab, "a")
    machines("a", "new_disk /mnt/disk3")
    return machines


def status(machines):
    return json.loads(machines("a", "holdfast status --json 2> /dev/null || true"))


def written_below(machines, points):
    return machines("a", f"find {points} -mindepth 1")


def test_a_host_without_its_disks_founds_nothing_and_takes_in_a_late_disk(machines):
    machines("a", f"holdfast init {DISKS} --mount /srv/files; {UP}; echo kept > /srv/files/file")
    cluster = status(machines)["cluster"]

    why = machines.refusal("a", f"{DOWN}; unplug {POINTS}; {UP}")
    assert cluster in why and "/mnt/disk1, /mnt/disk2, /mnt/disk3 are not mounted" in why and f"`rm {RECORD}`" in why
    assert "are not mounted" in machines.refusal("a", "timeout 60 holdfast up --config /etc/holdfast/node.toml --accept-stale")
    assert "are not mounted" in machines.refusal("a", CHECK)
    assert written_below(machines, POINTS) == ""
    assert "journalctl -u holdfast`" in machines.refusal("a", "holdfast status")

    machines("a", f"plug /mnt/disk2 /mnt/disk3; {UP}; echo later > /srv/files/later; sync /srv/files/later")
    assert status(machines)["health"] == "degraded"
    wait_for("the advice", lambda: status(machines)["osds"][0]["remedy"] == "connect_or_replace", PATIENCE)
    assert "mount the disk, and it rejoins by itself" in machines("a", "holdfast status || true")
    machines("a", "plug /mnt/disk1")
    wait_for("the late disk", lambda: status(machines)["health"] == "ok", PATIENCE)
    assert machines("a", f"{DOWN}; unplug /mnt/disk2; {UP}; cat /srv/files/file /srv/files/later") == "kept\nlater\n"

    machines("a", f"{DOWN}; unplug /mnt/disk1 /mnt/disk3; rm {RECORD}; {UP}")
    assert status(machines)["cluster"] != cluster


def test_a_service_waits_for_the_disk_of_its_database_until_it_is_given_up(machines):
    def home():
        return json.loads(machines("a", "cat /mnt/disk1/holdfast/holdfast.json")).get("home", 0)

    machines("a", f"new_disk /mnt/ssd; holdfast init {DISKS} --meta /mnt/ssd/holdfast --mount /srv/files")
    machines("a", f"{UP}; echo kept > /srv/files/file; {DOWN}; unplug /mnt/ssd")
    for command in (UP, CHECK):
        why = machines.refusal("a", command)
        assert "/mnt/ssd is not mounted" in why and f"`rm {RECORD}`" in why
    why = machines.refusal("a", "holdfast status")
    assert "/mnt/ssd is not mounted" in why and "not running" not in why
    assert machines("a", f"plug /mnt/ssd; {UP}; cat /srv/files/file") == "kept\n" and home() == 0

    assert machines("a", f"{DOWN}; unplug /mnt/ssd; rm {RECORD}; {UP}; cat /srv/files/file") == "kept\n" and home() != 0
    machines("a", f"{DOWN}; {UP}")
    assert written_below(machines, "/mnt/ssd") == ""


def test_the_status_says_what_a_starting_unit_waits_for(machines):
    machines("a", f"""
        holdfast init {DISKS}; mkdir bin
        echo 'echo ActiveState=activating; echo StatusText=waiting for a leader' | sed '1i #!/bin/sh' > bin/systemctl; chmod +x bin/*""")
    assert "is starting: waiting for a leader" in machines.refusal("a", "PATH=$PWD/bin:$PATH holdfast status")


def test_a_service_that_lacks_its_disks_protects_its_mount_point(machines):
    machines("a", f"new_disk /mnt/files; mkdir /mnt/files/point; holdfast init {DISKS} --mount /mnt/files/point")
    machines.refusal("a", f"unplug {POINTS}; {UP}")
    assert "not permitted" in machines.refusal("a", "touch /mnt/files/point/early")


def test_an_upgrade_guards_a_service_with_arguments_against_a_stray_cluster(machines):
    upgrade = f"sh {REPO}/packaging/postinst configure 0.6.0"
    arguments = "/mnt/disk1/holdfast /mnt/disk2/holdfast /mnt/disk3/holdfast --s3 9000"
    machines("a", f"echo 'HOLDFAST_ARGS=\"{arguments}\"' > /etc/default/holdfast; {upgrade}; test ! -e {RECORD}")

    # Without its drop-in, the unit behaves as that of 0.6.0.
    drop_in = "/usr/lib/systemd/system/holdfast.service.d"
    machines("a", f"mv {drop_in} drop-in; unplug {POINTS}; {UP}; {DOWN}; plug {POINTS}; {UP}")
    cluster = status(machines)["cluster"]
    machines("a", f"test ! -e {RECORD}; mv drop-in {drop_in}; {upgrade}")

    why = machines.refusal("a", f"{DOWN}; unplug {POINTS}; {UP}")
    assert f"belongs to the cluster {cluster}" in why
    why = machines.refusal("a", f"plug /mnt/disk2 /mnt/disk3; {UP}")
    assert "/mnt/disk1 is not mounted: /mnt/disk1/holdfast belongs to another cluster" in why
    assert f"than /mnt/disk2/holdfast ({cluster[:8]})" in why and "mount it" in why
    machines("a", f"plug /mnt/disk1; {UP}")
    assert status(machines)["cluster"] == cluster

    # An enabled unit is guarded even if its disks are missing during the upgrade.
    machines("a", f"""
        {DOWN}; unplug {POINTS}; rm -r {DISKS} {RECORD}
        mkdir -p /etc/systemd/system/multi-user.target.wants
        ln -s /usr/lib/systemd/system/holdfast.service /etc/systemd/system/multi-user.target.wants; {upgrade}""")
    assert "belongs to an existing cluster" in machines.refusal("a", UP)


def test_a_node_without_its_disks_neither_founds_nor_joins(machines):
    machines("a", f"holdfast init {DISKS} --listen 10.0.0.1; echo 'init = true' >> /etc/holdfast/node.toml")
    why = machines.refusal("a", f"unplug {POINTS}; {START}")
    assert "are not mounted" in why and "holdfast join" in why and "chown" not in why
    assert "are not mounted" in machines.refusal("a", f"rm -r /etc/holdfast; holdfast init {DISKS} --listen 10.0.0.1")
    assert written_below(machines, POINTS) == ""


def test_backups_the_cache_and_the_log_wait_for_their_disks(machines):
    others = "/mnt/{backup,cache,logs}"
    flags = "--meta-backup-dir /mnt/backup --meta-backup-every 2s --cache-dir /mnt/cache --cache-size 64M --access-log /mnt/logs/s3.log"
    request = "exec 3<> /dev/tcp/127.0.0.1/9000; printf 'GET / HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3"
    machines("a", f"for point in {others}; do new_disk $point; done; holdfast init {DISKS} --s3 9000 {flags}")

    machines("a", f"unplug {others}; {UP}; {request}")
    absent = [found["text"].split()[0] for found in status(machines)["conditions"] if found["code"] == "FilesystemAbsent"]
    assert absent == ["/mnt/backup", "/mnt/cache", "/mnt/logs"]
    log = machines.root / "a/unit.log"
    wait_for("the refusals", lambda: all(text in log.read_text() for text in ("backup failed", "cannot write the access log")))
    assert written_below(machines, others) == ""

    machines("a", f"plug {others}; {request}")
    wait_for("the files", lambda: all(name in written_below(machines, others) for name in (".meta", "holdfast-cache", "s3.log")), PATIENCE)
    assert "FilesystemAbsent" not in [found["code"] for found in status(machines)["conditions"]]
