"""A team's bucket: one command makes it, its versions lock nobody out, and a token gains it without a new secret."""
import errno
import json
import os
import re
import shlex
import signal
import subprocess
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from cluster import HOLDFAST, run, wait_for
from support.commands import refusal
from support.loopback import Site, address, cli
from support.losses import paused
from support.releases.backend_fixtures import migrated
from support.replicas import follow, replica, start

pytestmark = pytest.mark.root
ALICE, BOB, CAROL, TEAM = 7001, 7002, 7003, 7100
GROUPS = {ALICE: [TEAM], BOB: [TEAM], CAROL: []}
MIB = 1 << 20
SETTINGS = ["--group", TEAM, "--quota", "6M", "--keep-versions", "7d", "--snapshots", "1h:24h,daily:30d"]


def shell_as(uid, script, cwd):
    return run("sh", "-c", f"umask 077; {script}", user=uid, group=uid, extra_groups=GROUPS[uid], cwd=cwd, check=False)


def ask(node, *args):
    return json.loads(cli(node, *args, "--json").stdout)


def settings(node, bucket):
    info = ask(node, "bucket", "info", bucket)
    schedules = [(schedule["every_s"], schedule["keep_s"]) for schedule in ask(node, "snapshot", "schedule", bucket)]
    return info["quota"], info["versions"]["days"], schedules


EXPECTED = ({"bytes": 6 * MIB, "files": None, "live_only": True}, 7, [(3600, 86400), (86400, 30 * 86400)])


def conditions(node):
    return {condition["code"]: condition["text"] for condition in node.status()["conditions"]}


def append_until_refused(node, path, times):
    """Each append follows a version of the whole file. Returns the number that succeeded."""
    for done in range(times):
        cli(node, "versions", "list", "home:/nothing")
        wait_for("the version", lambda: not node.status().get("versions", {}).get("unfinished_files"))
        try:
            with open(path, "ab", buffering=0) as file:
                file.write(b"more")
        except OSError as error:
            assert error.errno == errno.EDQUOT
            return done
    return times


def test_versions_that_fill_a_quota_are_named_and_can_be_left_out(cluster):
    c, s3 = cluster, cluster.s3()
    cli(c, "bucket", "set", "home", "--keep-versions", "7d")
    assert "give --bytes or --files" in refusal(c, "quota", "set", "home", "--live-only")
    cli(c, "quota", "set", "home", "--bytes", "6M")
    for _ in range(3):
        s3.put_object(Bucket="home", Key="report", Body=bytes(2 * MIB))
    os.unlink(c.path("report"))
    c.sync()

    with pytest.raises(OSError, match="quota"):
        Path(c.path("new")).write_bytes(b"x")
    for size in (1, 16 * MIB):
        with pytest.raises(ClientError, match=rf"old versions take {6 * MIB} bytes .* --live-only"):
            s3.put_object(Bucket="home", Key="more", Body=bytes(size))
    assert re.search(r"old versions take 6.0 MiB in \d files.*\n.*--live-only", run(HOLDFAST, "quota", "show", c.mnt).stdout)
    assert "take 100 % of it" in conditions(c)["VersionsFillQuota"]

    assert "(live only)" in cli(c, "quota", "set", "home", "--live-only").stdout
    Path(c.path("new")).write_bytes(bytes(4 * MIB))
    assert append_until_refused(c, c.path("new"), 2) == 2
    assert "which the quota leaves out" in run(HOLDFAST, "quota", "show", c.mnt).stdout
    assert "VersionsFillQuota" not in conditions(c)
    assert ask(c, "quota", "list")[0]["bytes"] == 4 * MIB + 8 < ask(c, "bucket", "info", "home")["bytes"] - 6 * MIB
    df = os.statvfs(c.mnt)
    assert df.f_blocks * df.f_frsize == 6 * MIB and df.f_bavail > 0

    with pytest.raises(ClientError, match="QuotaExceeded") as refused:
        s3.put_object(Bucket="home", Key="more", Body=bytes(2 * MIB))
    assert "versions" not in str(refused.value)

    exported = Path(c.work, "settings.json")
    exported.write_text(cli(c, "cluster", "export").stdout)
    cli(c, "quota", "set", "home", "--with-versions")
    assert append_until_refused(c, c.path("new"), 1) == 0
    cli(c, "cluster", "import", exported)
    assert ask(c, "quota", "list")[0]["quota"]["live_only"]
    cli(c, "meta", "check")


def test_nothing_is_created_unless_every_setting_is_possible(shared):
    many = ",".join(f"{seconds}s:{seconds * 2000}s" for seconds in range(1, 12))
    for flags, says in [
        (["--group", "no such group"], "knows no such group"), (["--quota", "lots"], "not a size"),
        (["--quota", "0"], "leave --quota out"), (["--quota", "0G"], "leave --quota out"),
        (["--keep-versions", "1h"], "from one day"), (["--snapshots", "1h"], "such as 1h:24h"),
        (["--snapshots", "1d:1h"], "at least one interval"), (["--snapshots", "1s:1y"], "at most"),
        (["--snapshots", "1.5s:1m"], "whole number"), (["--snapshots", "1h:1d,60m:2d"], "one schedule for each interval"),
        (["--snapshots", many], "a cluster can have"), (["--code", "20+20", "--quota", "1G"], "20+20"),
    ]:
        said = refusal(shared, "bucket", "create", "never", *flags)
        assert says in said and "holdfast quota set" not in said, said
    assert "never" not in [bucket["name"] for bucket in ask(shared, "bucket", "list")]

    assert "already exists" in refusal(shared, "bucket", "create", "home", *SETTINGS)
    assert ask(shared, "bucket", "info", "home")["quota"] is None and os.stat(shared.mnt).st_gid != TEAM


def test_an_interrupted_creation_prints_the_commands_that_complete_it(shared):
    def is_interrupted(name):
        command = [HOLDFAST, "bucket", "create", name, *map(str, SETTINGS), "--data", shared.data]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
            process.stdout.readline()
            with paused(shared.process.pid):
                process.send_signal(signal.SIGINT)
                said = process.communicate()[1]
        return process.returncode == 1 and (name, said)

    # The command can finish before the node is paused.
    name, said = next(filter(None, (is_interrupted(f"half{attempt}") for attempt in range(20))))
    remaining = [shlex.split(line) for line in said.splitlines() if line.startswith("  holdfast ")]
    assert f"the bucket {name} exists" in said and remaining[-1][1:6] == ["bucket", "set", name, "--group", str(TEAM)]
    for words in remaining:
        run(HOLDFAST, *words[1:])
    assert settings(shared, name) == EXPECTED


def test_a_team_gets_a_bucket_on_the_token_that_its_machines_have(work):
    os.chmod(work, 0o711)
    with Site(work) as site:
        a = start(site, "a")
        b = site.joiner("b", site.token(a), "--osds", 1).start()
        token = site.token(a, "create", "workstations", "--client", "--bucket", "home")
        home = site.mount("x", "a", "home", token).start()

        cli(b, "bucket", "create", "lab", *SETTINGS)
        assert settings(a, "lab") == EXPECTED
        assert "does not allow the bucket lab" in site.mount("y", "a", "lab", token).refusal()
        assert "now allows home, lab" in cli(b, "token", "set", "workstations", "--add-bucket", "lab").stdout
        lab = site.mount("y", "a", "lab", token).start()

        assert shell_as(ALICE, "mkdir notes && echo alice > notes/today", lab.mnt).returncode == 0
        assert shell_as(BOB, "echo bob >> notes/today", lab.mnt).returncode == 0
        assert "denied" in shell_as(CAROL, "touch notes/mine", lab.mnt).stderr
        assert os.stat(lab.path("notes/today")).st_gid == TEAM
        for _ in range(3):
            a.s3().put_object(Bucket="lab", Key="large", Body=bytes(4 * MIB))
        assert "old versions take another 8.0 MiB" in run(HOLDFAST, "quota", "show", lab.mnt).stdout

        cli(a, "token", "create", "everything", "--client")
        for words, says in [
            (["everything", "--add-bucket", "lab"], "list of buckets"), (["workstations", "--add-bucket", "absent"], "no bucket"),
            (["workstations", "--remove-bucket", "absent"], "does not list"),
            (["workstations", "--remove-bucket", "lab,home"], "no bucket left"),
        ]:
            assert says in refusal(a, "token", "set", *words)
        admin = site.token(a, "create", "of-lab", "--admin", "--prefix", "lab")
        remote = ["--cluster", address("a"), "--token-file", admin]
        identity = next(entry["id"] for entry in ask(a, "token", "list") if entry["name"] == "workstations")
        assert "permission denied" in run(HOLDFAST, "token", "set", identity, "--remove-bucket", "lab", *remote, check=False).stderr
        assert "lose their unwritten data" in cli(a, "token", "set", "workstations", "--remove-bucket", "lab", "--dry-run").stdout
        assert Path(lab.path("notes/today")).read_text() == "alice\nbob\n"

        assert "now allows home\n" in cli(a, "token", "set", "workstations", "--remove-bucket", "lab").stdout
        assert lab.process.wait(120) == 1 and "the bucket was removed from this client's token" in lab.output
        assert "does not allow the bucket lab" in site.mount("z", "a", "lab", token).refusal()
        Path(home.path("still")).write_text("mounted")
        home.sync()
        assert a.s3().get_object(Bucket="home", Key="still")["Body"].read() == b"mounted"


@pytest.mark.full
def test_a_promoted_replica_leaves_versions_out_as_its_source_did(work):
    with Site(work) as site:
        a, b = start(site, "a"), start(site, "b")
        cli(a, "bucket", "create", "lab", "--quota", "6M", "--keep-versions", "7d")
        follow(site, a, b, bucket="lab")
        replica(b, "sync")
        assert "replica" in refusal(b, "quota", "set", "copy", "--bytes", "1G", "--live-only")
        replica(b, "promote", "--with-settings")
        assert ask(b, "bucket", "info", "copy")["quota"] == EXPECTED[0]


@pytest.mark.full
def test_a_cluster_at_level_9_refuses_before_it_changes_anything(work):
    with migrated(work, "nodes9") as c:
        c.start()
        c.cli("bucket", "create", "lab", "--group", TEAM, "--keep-versions", "7d")
        c.cli("bucket", "create", "other")
        c.cli("token", "create", "lab-machines", "--client", "--bucket", "lab")
        commands = [("bucket", "create", "limited", "--quota", "1G"), ("quota", "set", "lab", "--bytes", "1G", "--live-only"),
                    ("token", "set", "lab-machines", "--add-bucket", "other")]
        for words in commands:
            assert "holdfast admin upgrade" in c.cli(*words, check=False).stderr

        c.cli("admin", "upgrade")
        for words in commands:
            c.cli(*words)
