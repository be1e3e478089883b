"""`holdfast init` and `holdfast join`, and commands that find their cluster. Each machine has an /etc of its own."""
import contextlib
import json
import shutil
import tomllib

import pytest

from support.disks.loop_devices import Loops
from support.machines import START, installed

pytestmark = pytest.mark.root

CONFIG, DROP_IN = "/etc/holdfast/node.toml", "/etc/systemd/system/holdfast-node.service.d/disks.conf"
DISKS = "/mnt/disk{1,2}/holdfast"
VERIFY = "SYSTEMD_LOG_LEVEL=debug systemd-analyze verify --man=no holdfast-node.service"


def cluster_id(machines, name, prefix=""):
    return json.loads(machines(name, f"{prefix} holdfast status --json 2> /dev/null"))["cluster"]


def test_a_host_is_set_up_and_founds_nothing_after_it_is_wiped(lab):
    machines = installed(lab, "ab")
    machines("a", f"umask 077; holdfast init {DISKS} --listen 10.0.0.1 --meta-backup-dir /var/backups/holdfast; {START}")
    machines("a", "holdfast token create > node.token")
    join = f"holdfast join 10.0.0.1 {DISKS} --listen 10.0.0.2 --token-file node.token"
    machines("b", f"scp a:node.token .; {join}; {START}")
    dirs = ["/mnt/disk1/holdfast", "/mnt/disk2/holdfast"]
    settings = [tomllib.loads(machines(name, f"cat {CONFIG}")) for name in "ab"]
    assert settings == [{"dirs": dirs, "listen": "10.0.0.1", "meta-backup-dir": "/var/backups/holdfast"},
                        {"dirs": dirs, "listen": "10.0.0.2", "join": ["10.0.0.1:7400"]}]
    assert machines("a", f"find {DISKS} /var/backups/holdfast ! -user holdfast") == ""
    assert cluster_id(machines, "a") == cluster_id(machines, "b")
    assert "is in use" in machines.refusal("b", join)

    for name in "ba":
        machines(name, f"end_unit KILL holdfast-node; find {DISKS} -mindepth 1 -delete")
        assert "--token-file" in machines.refusal(name, f"holdfast up --config {CONFIG}")
    assert "this host was a node" in machines.refusal("a", f"holdfast init --config {CONFIG}")
    assert [machines(name, f"find {DISKS} -mindepth 1") for name in "ab"] == ["", ""]


@pytest.mark.full
def test_a_join_is_repeated_with_a_new_system_and_with_new_disks(lab):
    machines = installed(lab, "ab")
    machines("a", f"holdfast init {DISKS} --listen 10.0.0.1; {START}; holdfast token create > node.token")
    machines("a", "holdfast token create old > old.token; holdfast token revoke old")
    join = f"holdfast join 10.0.0.1 {DISKS} --listen 10.0.0.2"
    assert "revoked" in machines.refusal("b", f"scp a:old.token .; {join} --token-file old.token")
    machines("b", f"test ! -e {CONFIG}; scp a:node.token .; {join} --token-file - < node.token")
    assert "other values of memory" in machines.refusal("b", f"{join} --memory 1G")

    machines("b", f"rm -r /etc/holdfast {DROP_IN}; chown -R 12345 {DISKS}; {join}; {START}")
    assert [node["host"] for node in json.loads(machines("b", "holdfast node list --json"))] == ["a", "b"]

    machines("b", f"end_unit KILL holdfast-node; rm -r {DISKS}; echo 'zone = \"rack-2\" # edited' >> {CONFIG}")
    output = machines("b", f"holdfast join 10.0.0.1 --config {CONFIG} --token-file node.token; {START}; cat {CONFIG}")
    assert f"kept {CONFIG}" in output and "# edited" in output
    assert cluster_id(machines, "a") == cluster_id(machines, "b")


@pytest.mark.full
def test_mistakes_change_nothing_and_odd_paths_reach_systemd(lab):
    machines = installed(lab, "a")
    machines("a", "mkdir /srv/used; touch /srv/used/file; install -m 600 /dev/null /srv/secret")
    for arguments, why in [
        ("init /srv/used --listen 10.0.0.1", "holds files"),
        ("join 10.0.0.2 /srv/new", "--listen"),
        ("init /srv/new --after-loss exit", "HOLDFAST_ARGS"),
        ("init /root/new --listen 10.0.0.1", "cannot see /root"),
        ("init /srv/new --listen 10.0.0.1 --mount /srv/used", "cannot mount"),
        ("init /srv/new --listen 10.0.0.1 --join 10.0.0.2", "holdfast join"),
        ("init $'/srv/new\\nline' --listen 10.0.0.1", "cannot hold"),
        ("init /srv/new --listen 10.0.0.9", "cannot listen"),
        ("join 10.0.0.2 /srv/new --listen 10.0.0.1", "--token-file"),
        ("join /srv/new /srv/other --listen 10.0.0.1", "not a node's address"),
        ("status", "name the cluster"),
    ]:
        assert why in machines.refusal("a", f"holdfast {arguments}"), arguments
    assert 'dirs = ["/srv/new"]' in machines("a", "holdfast init /srv/new --listen 10.0.0.1 --check")
    assert machines("a", "ls /srv; find /srv ! -user root; test ! -e /etc/holdfast") == "secret\nused\n"

    machines("a", f"""mkdir '/srv/100% "a\\b"'; cd /srv/100*; new_disk disk; holdfast init disk --listen 10.0.0.1
                      {START}; holdfast bucket create found""")
    assert r'ReadWritePaths="-/srv/100%% \"a\\b\""' in machines("a", f"cat {DROP_IN}")
    if shutil.which("systemd-analyze"):
        assert r'ReadWritePaths: -/srv/100% "a\b"' in machines("a", VERIFY)


def test_root_reaches_a_node_whose_first_disk_is_lost_and_the_unit_binds_no_disk(lab):
    machines = installed(lab, "a")
    machines("a", f"new_disk /srv/one; new_disk /srv/two; holdfast init /srv/{{one,two}}/holdfast --listen 10.0.0.1; {START}")
    assert [line for line in machines("a", f"cat {DROP_IN}").splitlines() if "=" in line] == ['ReadWritePaths="-/srv"']
    cluster = cluster_id(machines, "a")
    machines("a", "umount -l /srv/one")
    for prefix in ["", "HOLDFAST_DATA=/srv/one/holdfast", "HOLDFAST_DATA=/srv/two/holdfast"]:
        assert cluster_id(machines, "a", prefix) == cluster
    machines("a", "end_unit KILL holdfast-node")
    assert "`systemctl start holdfast-node`" in machines.refusal("a", "holdfast status")


@pytest.mark.full
def test_a_node_changes_its_owner_without_other_mounts_and_the_targets_of_links(lab):
    machines, node = installed(lab, "a"), "/mnt/disk1/holdfast"
    init = f"holdfast init {node} --listen 10.0.0.1"
    machines("a", f"{init}; {START}; end_unit KILL holdfast-node; chown -R 12345 {node}")
    machines("a", f"""
        mkdir -p /mnt/disk1/other/below {node}/mounted; touch /mnt/disk1/other/{{file,linked}}
        mount --bind /mnt/disk1/other {node}/mounted; mount --bind {node}/meta {node}/meta
        ln -s /mnt/disk1/other {node}/link; ln /mnt/disk1/other/linked {node}/second-name""")
    foreign = f"find {node} -name mounted -prune -o ! -user holdfast -print"

    machines("a", init)
    assert machines("a", "find /mnt/disk1/other ! -user root") == ""
    assert machines("a", foreign).split() == [f"{node}/second-name"]

    # An earlier release has left root's files.
    machines("a", f"chown root {node}/holdfast.json; chown -R root {node}/meta/*; holdfast meta check --data {node}")
    assert machines("a", foreign).split() == [f"{node}/second-name"]


@pytest.mark.full
def test_the_parent_of_an_access_log_keeps_its_owner(lab):
    machines = installed(lab, "a")
    machines("a", "mkdir -m 777 /srv/logs; holdfast init /srv/new --listen 10.0.0.1 --s3 9000 --access-log /srv/logs/s3.log")
    assert machines("a", "stat -c '%U %a' /srv/logs") == "root 777\n"


def test_the_consent_to_format_a_device_is_not_stored(lab):
    machines = installed(lab, "a")
    with contextlib.closing(Loops(lab.work)) as loops:
        device = loops.add(128)
        # Only udev gives a device its group.
        machines("a", f"cp -a {device} /run/device; chgrp disk /run/device; chmod 660 /run/device; mount --bind /run/device {device}")
        init = f"holdfast init {device} --meta /srv/meta --listen 10.0.0.1"
        assert "pass --format-devices" in machines.refusal("a", init)
        assert "on block devices" in machines("a", f"{init} --format-devices")
        assert set(tomllib.loads(machines("a", f"cat {CONFIG}"))) == {"dirs", "meta", "listen"}
        if shutil.which("systemd-analyze"):
            dump = machines("a", VERIFY)
            assert "DeviceAllow: block-* rw" in dump and "SupplementaryGroups: disk" in dump and "ProtectSystem: full" in dump


@pytest.mark.full
def test_commands_find_the_mount_or_the_node_and_refuse_two_clusters(lab):
    machines = installed(lab, "a")
    machines("a", """
        mkdir /srv/single /srv/remote
        holdfast up /srv/data --mount /srv/single < /dev/null > single.log 2>&1 &
        until grep -qx ready single.log; do kill -0 $!; sleep 0.1; done
        mkdir /srv/single/below""")
    single = cluster_id(machines, "a", "cd /srv/single/below;")
    assert "(from the working directory)" in machines("a", "cd /srv/single; holdfast bucket create old; holdfast bucket delete old")

    machines("a", f"holdfast init {DISKS} --listen 10.0.0.1; {START}; holdfast token create --client > client.token")
    node = cluster_id(machines, "a")
    assert node != single and "different clusters" in machines.refusal("a", "cd /srv/single; holdfast bucket list")
    assert cluster_id(machines, "a", "cd /srv/single; HOLDFAST_DATA=/srv/data") == single
    machines("a", "holdfast mount 10.0.0.1/home /srv/remote --token-file client.token --background < /dev/null > remote.log 2>&1")
    assert "home" in machines("a", "cd /srv/remote; holdfast bucket list")

    assert f"(from {CONFIG})" in machines("a", "holdfast disk add /mnt/disk3 --dry-run")
    assert "needs --data" in machines.refusal("a", "HOLDFAST_CLUSTER=10.0.0.1 holdfast disk add /mnt/disk3 --dry-run")
    machines("a", f"echo 'unknown = 1' >> {CONFIG}; umount -l /mnt/disk2")
    assert cluster_id(machines, "a") == node
    assert f"{CONFIG}: line 1" in machines.refusal("a", f"echo 'dirs: x' > {CONFIG}; holdfast status")


def test_a_standalone_host_is_set_up_and_found_like_a_node(lab):
    machines = installed(lab, "a")
    init = f"holdfast init {DISKS} --mount /srv/files --meta-backup-dir /var/backups/holdfast"
    assert "next: systemctl enable --now holdfast\n" in machines("a", init)
    assert tomllib.loads(machines("a", f"cat {CONFIG}")) == {
        "dirs": ["/mnt/disk1/holdfast", "/mnt/disk2/holdfast"], "mount": "/srv/files", "meta-backup-dir": "/var/backups/holdfast"}
    assert "`systemctl start holdfast`" in machines.refusal("a", "holdfast status")
    assert "a service is configured" in machines.refusal("a", init)

    machines("a", "systemctl enable --now holdfast; echo kept > /srv/files/file")
    assert machines("a", "holdfast cluster id; holdfast cluster id /srv/files").split() == [cluster_id(machines, "a")] * 2
    machines("a", "systemctl stop holdfast")
    assert "/srv/files" in machines.refusal("a", "holdfast cluster id /srv/files")


def test_root_administers_a_node_without_becoming_its_user(lab):
    machines = installed(lab, "a")
    machines("a", f"new_disk /mnt/disk3; holdfast init {DISKS} /mnt/disk3/holdfast --listen 10.0.0.1; {START}")
    assert "a service is configured" in machines.refusal("a", "holdfast init /srv/other")
    advice = machines.refusal("a", f"setpriv --reuid 7400 --regid 7400 --clear-groups holdfast up --config {CONFIG} --check")
    assert "sudo" in advice and "chown" not in advice

    # The node's own mount namespace is that of the machine here, so the command gets another one.
    steps = machines("a", """
        mkdir '/srv/my files'
        unshare --mount bash -c "! holdfast mount /mnt/disk1/holdfast '/srv/my files'" 2>&1 | sed -n 's/^  //p'""")
    machines("a", f"{{ {steps} }} < /dev/null > mount.log 2>&1; echo kept > '/srv/my files/file'; holdfast admin sync '/srv/my files'")
    machines("a", "umount '/srv/my files'; holdfast meta backup backup")

    machines("a", "systemctl stop holdfast-node; holdfast meta restore backup --yes; holdfast meta check")
    machines("a", f"umount /mnt/disk3; new_disk /mnt/disk3; new_disk /mnt/disk4; {START}")
    machines.refusal("a", "holdfast disk replace 9 /mnt/disk4/wrong/holdfast")
    assert machines("a", "ls /mnt/disk4") == ""
    machines("a", "umask 077; holdfast disk replace 2; holdfast disk add /mnt/disk4/new/holdfast")
    assert machines("a", "find /mnt/disk[123]/holdfast /mnt/disk4/new/holdfast ! -user holdfast") == ""
