"""Durations and paths as people type them, and the questions before data is removed."""
import json
import os
import pathlib
import re

import pytest

from cluster import HOLDFAST, run, wait_for

pytestmark = pytest.mark.root

DAY = 86400


def cli(c, *args, answers=None, **kw):
    """Runs on a terminal if there are `answers`, which are typed ahead."""
    keyboard, terminal = os.openpty()
    try:
        os.write(keyboard, (answers or "").encode())
        source = {"input": ""} if answers is None else {"stdin": terminal}
        return run(HOLDFAST, *args, "--data", c.data, **source, **kw)
    finally:
        os.close(keyboard)
        os.close(terminal)


def snapshots(c):
    return [entry["name"] for entry in json.loads(cli(c, "snapshot", "list", "home", "--json").stdout)]


def holds(c):
    return json.loads(cli(c, "admin", "meta", "holds", "--json").stdout)


@pytest.mark.parametrize(("every", "keep", "answers", "meant", "said"), [
    ("1w", "1y", None, (7 * DAY, 365 * DAY), "every 7 days, each kept for 365 days"),
    ("daily", "1mo", None, (DAY, 30 * DAY), "30 in all"),
    ("1h", "24", None, (3600, DAY), "each kept for 1 day"),
    ("1M", "12M", None, (60, 720), "--keep 12M is read as 12 minutes, not as 12 months; write 12min or 12mo"),
    ("1M", "12M", "2\n", (30 * DAY, 360 * DAY), "1) 1 minute\n  2) 1 month"),
])
def test_a_schedule_says_what_it_understood(shared, every, keep, answers, meant, said):
    done = cli(shared, "snapshot", "schedule", "home", "--every", every, "--keep", keep, "--json", answers=answers)
    assert [(entry["every_s"], entry["keep_s"]) for entry in json.loads(done.stdout)] == [meant] and said in done.stderr
    cli(shared, "snapshot", "schedule", "home", "--every", f"{meant[0]}s", "--remove")


def test_a_bare_number_of_a_backup_or_an_upload_is_questioned(shared):
    backup = ("admin", "meta", "backup", os.path.join(shared.work, "days.meta"), "--keep", "30")
    assert cli(shared, *backup, answers="days\n", check=False).returncode == 1
    assert "held for 30 days" in cli(shared, *backup, answers="2\n").stderr
    assert [round((hold["expires_ns"] - hold["created_ns"]) / 1e9 / DAY) for hold in holds(shared)][0] == 30
    assert "--keep 30 is read as 30 seconds, not as 30 days" in cli(shared, *backup).stderr

    config = pathlib.Path(shared.work, "up.toml")
    config.write_text('dirs = ["other"]\ns3 = "127.0.0.1:0"\ns3-upload-expiry = 7\n')
    said = run(HOLDFAST, "up", "--config", config, "--check").stderr
    assert "is read as 7 seconds, not as 7 days; write 7s or 7d" in said and "aborted after 7 seconds" in said


def test_a_path_on_a_mount_restores_only_that_place(shared):
    root = pathlib.Path(shared.path())
    docs, theirs = root / "team/docs", root / "theirs"
    (docs / "sub").mkdir(parents=True)
    (docs / "sub/f").write_text("old")
    cli(shared, "snapshot", "create", "home", "paths")
    theirs.write_text("new")

    def restore(cwd, path, **kw):
        return cli(shared, "snapshot", "restore", "home", "paths", "--path", path, cwd=cwd, **kw)

    for cwd, path in [(docs, "."), (docs, "./sub/f"), (docs / "sub", ".."), ("/", docs / "sub"), (shared.work, "mnt/team/docs/"),
                      (root, "team/docs"), (root / ".snapshots/paths/team", "./docs"), (docs, "/team/docs")]:
        (docs / "sub/f").unlink()
        restore(cwd, path)
        assert ((docs / "sub/f").read_text(), theirs.exists()) == ("old", True), (cwd, path)
    assert "not on a mount of home" in restore(shared.work, ".", check=False).stderr
    assert "is read as home:/sub, not as home:/team/docs/sub" in restore(docs, "sub", check=False).stderr
    cli(shared, "fs", "create", "other")
    assert "is a mount of the bucket home" in cli(shared, "quota", "set", "other", "--path", docs, "--files", "9", check=False).stderr
    quota = cli(shared, "quota", "set", "home", "--path", "sub", "--files", "9", "--json", cwd=docs, answers="2\n")
    assert json.loads(quota.stdout)["path"].strip("/") == "team/docs/sub" and theirs.exists()


def test_a_backup_into_the_cluster_is_refused(shared):
    link = pathlib.Path(shared.work, "backups")
    link.symlink_to(shared.mnt)
    for file in [shared.path("x"), link / "x"]:
        assert "is a mount of this cluster" in cli(shared, "admin", "meta", "backup", file, check=False).stderr
    assert not os.path.exists(shared.path("x"))


def test_commands_that_remove_data_have_a_dry_run_and_ask_on_a_terminal(shared):
    c, backup = shared, pathlib.Path(shared.work, "kept.meta")
    cli(c, "snapshot", "create", "home", "doomed")
    cli(c, "fs", "create", "empty")
    cli(c, "key", "create", "alice")
    cli(c, "admin", "meta", "backup", backup, "--keep", "1d")

    def state():
        osds = [(osd["id"], osd["state"] in ("up", "slow")) for osd in c.status()["osds"]]
        buckets, keys = [bucket["name"] for bucket in c.status()["buckets"]], cli(c, "key", "list").stdout
        return snapshots(c), [hold["id"] for hold in holds(c)], buckets, keys, backup.stat().st_ino, osds

    before = state()
    for command, named in [("snapshot delete home doomed", "doomed"), ("fs delete empty", "empty"), ("key delete alice", "presigned"),
                           ("admin meta release --all", "hold"), (f"admin meta backup {backup}", "replaced"),
                           ("admin meta confirm", "permanently"), ("admin osd replace 2", "erased"), ("admin osd remove 2", "for good")]:
        refused = cli(c, *command.split(), answers="no\n", check=False)
        assert refused.returncode == 1 and named in refused.stderr and "nothing was changed" in refused.stderr, command
        assert named in cli(c, *command.split(), "--dry-run").stdout, command
    assert state() == before
    cli(c, "snapshot", "delete", "home", "doomed", answers="yes\n")
    cli(c, "admin", "meta", "release", "--all", "--yes", answers="")
    cli(c, "fs", "delete", "empty")
    assert "doomed" not in snapshots(c) and holds(c) == [] and "empty" not in state()[2]


def test_a_shorter_retention_says_what_it_deletes(shared):
    schedule = ("snapshot", "schedule", "home", "--every", "1s")
    cli(shared, *schedule, "--keep", "10m")
    wait_for("four snapshots", lambda: sum(name.startswith("1s-") for name in snapshots(shared)) >= 4)
    oldest = next(name for name in snapshots(shared) if name.startswith("1s-"))
    assert oldest in cli(shared, *schedule, "--keep", "2s", answers="no\n", check=False).stderr
    assert oldest in cli(shared, *schedule, "--keep", "2s", "--dry-run").stdout
    assert cli(shared, "snapshot", "schedule", "home").stdout.split() == ["EVERY", "KEEP", "1s", "10m"]
    assert re.search(r"warning: this retention deletes \d+ of the schedule's \d+ snapshots", cli(shared, *schedule, "--keep", "2s").stderr)
    wait_for("the expiry", lambda: oldest not in snapshots(shared))
    cli(shared, *schedule, "--remove")
