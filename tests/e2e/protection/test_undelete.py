"""A restore returns a directory as it was at one moment, and names every file for which it could not."""
import contextlib
import json
import os
import sqlite3
import subprocess
import time
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support import version_history
from support.clocks import Clock
from support.loopback import Site, cli, status_when
from support.servers import etcd_servers
from support.version_history import HOME, finish, keep, outcomes, restore, versions

pytestmark = pytest.mark.root
home, top = version_history.home, version_history.top
# A pause of this length separates two deletions.
PAUSE = 3
JOURNAL_MODES = ["delete", "truncate", "persist", "memory", "wal", "off"]
GIT = ["git", "-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "init.defaultBranch=main"]


def names(root):
    return sorted(str(path.relative_to(root)) for path in root.rglob("*"))


def rows(path):
    with contextlib.closing(sqlite3.connect(path)) as database:
        assert database.execute("pragma integrity_check").fetchall() == [("ok",)]
        return database.execute("select count(*) from t").fetchone()[0]


def insert(database, count):
    database.execute("begin")
    database.executemany("insert into t values(?)", [(os.urandom(500),) for _ in range(count)])


def use_programs(root):
    """Leaves a merged repository, a database in each journal mode and a log. Returns the connections, which are still open."""
    def git(*args, **options):
        return run(*GIT, *args, cwd=root / "repo", **options).stdout

    (root / "repo").mkdir(parents=True)
    git("init", "--template=")
    for step in ["echo base > file; echo old > before", "switch", "echo side > file", "switch", "echo main > file"]:
        if step == "switch":
            git("switch", *(["main"] if "side" in git("branch") else ["-c", "side"]))
        else:
            run("bash", "-c", step, cwd=root / "repo")
            git("add", ".")
            git("commit", "-m", step)
    assert "CONFLICT" in git("merge", "side", check=False)
    (root / "repo/.git/index.lock").touch()
    databases = [sqlite3.connect(root / f"{mode}.db", isolation_level=None) for mode in JOURNAL_MODES]
    for mode, database in zip(JOURNAL_MODES, databases, strict=True):
        database.executescript(f"pragma journal_mode={mode}; pragma cache_size=10; create table t(x)")
        insert(database, 100)
        database.execute("commit")
        insert(database, 100)
    # The journals, the lock and the files of the merge live long enough to get versions.
    for number in range(8):
        with open(root / "log", "a") as log:
            print(number, file=log)
        time.sleep(0.5)
    for database in databases:
        database.execute("commit")
        insert(database, 100)
        database.execute("commit")
    (root / "repo/.git/index.lock").unlink()
    (root / "repo/file").write_text("merged")
    git("mv", "before", "after")
    git("commit", "-am", "merge")
    return databases


def check_programs(root, expected):
    assert names(root) == expected
    assert run(*GIT, "status", "--porcelain", cwd=root / "repo").stdout == ""
    assert run(*GIT, "rev-list", "--count", "HEAD", cwd=root / "repo").stdout == "4\n"
    run(*GIT, "fsck", "--strict", cwd=root / "repo")
    assert {mode: rows(root / f"{mode}.db") for mode in JOURNAL_MODES} == dict.fromkeys(JOURNAL_MODES, 300)
    assert (root / "log").read_text().split() == list("01234567")


def remove_in_use(root, databases):
    """Removes the tree while the databases are open, so the commits of one are only in its log. Returns its names."""
    time.sleep(PAUSE)
    before = names(root)
    run("rm", "-r", root)
    for database in databases:
        database.close()
    return before


def test_last_returns_a_repository_databases_and_a_log_as_they_were(home, top):
    root = top / "work"
    before = remove_in_use(root, use_programs(root))
    assert "wal.db-wal" in before
    said = versions("restore", root, "--last").stdout
    assert "older deleted names; --all" in said
    assert all(f"withheld  {top.name}/work/{name} " in said for name in ["delete.db-journal", "repo/.git/index.lock"])
    assert "restored" not in outcomes(root, "--last").values()
    check_programs(root, before)

    # A script gets every deleted path, except what would roll the live database back or lock the repository.
    everything = outcomes(root)
    assert [everything[name] for name in ["repo/before", "delete.db-journal", "repo/.git/index.lock"]] == ["restored"] + ["withheld"] * 2
    assert rows(root / "delete.db") == 300
    assert outcomes(root / "repo/.git/index.lock") == {"index.lock": "restored"}
    cli(home, "meta", "check")


@pytest.mark.full
@pytest.mark.parametrize("backend", ["raft", "etcd", "store"])
def test_last_works_under_the_next_leader(work, backend):
    with etcd_servers.Site(work) as external, Site(work) as site:
        if backend == "raft":
            nodes = site.three_voters()
            host = next(node["host"] for node in status_when(nodes[0])["nodes"] if node["leader"])
            leader = next(node for node in nodes if Path(node.work).name == host)
            survivor = next(node for node in nodes if node is not leader)
            mount = site.mount("m", "abc", "home", site.token(leader, "create", "mount", "--client")).start()
        else:
            external.start_etcd()
            if backend == "store":
                external.start_store()
            leader = external.node("a", mount=False) if backend == "store" else external.node("a", "--code", "1+1", mount=False)
            leader.start()
            survivor = mount = external.node("b", join=leader).start()
            if backend == "etcd":
                external.node("c", "--roles", "osd", join=leader, mount=False, s3=False).start()
        root = Path(mount.path("work"))
        keep(survivor)
        before = remove_in_use(root, use_programs(root))
        mount.sync()
        leader.kill()
        wait_for("the next leader", lambda: cli(survivor, "versions", "list", "home:/work", check=False).returncode == 0, 180)
        cli(survivor, "versions", "restore", "home:/work", "--last")
        check_programs(root, before)
        cli(survivor, "meta", "check")


@pytest.mark.full
def test_last_covers_a_slow_removal_of_many_pages_and_no_rename_within_it(home, top):
    root = top / "tree"
    for number in range(300):
        (root / str(number % 6)).mkdir(parents=True, exist_ok=True)
        (root / str(number % 6) / str(number)).write_text(str(number))
    for name in ["older", "renamed", "0/db", "0/db-wal"]:
        (root / name).write_text(name)
    finish(home)
    (root / "older").unlink()
    time.sleep(PAUSE)
    (root / "renamed").rename(root / "new")
    (root / "5").rename(root / "five")
    before = names(root)
    for name in ["0", "1", "2", "3", "4", "five"]:
        run("rm", "-r", root / name)
        time.sleep(1)
    run("rm", "-r", root)
    keyboard, terminal = os.openpty()
    os.write(keyboard, b"1\n")
    asked = subprocess.run([HOLDFAST, "versions", "restore", root], stdin=terminal, capture_output=True, text=True, start_new_session=True)
    os.close(keyboard)
    os.close(terminal)
    assert asked.returncode == 0 and "only the latest deletion, with 303 files" in asked.stderr, asked
    assert names(root) == before


def test_a_time_gives_that_moment_s_names_and_the_nearest_version_of_a_busy_file(home, top):
    root = top / "parent"
    (root / "old/empty").mkdir(parents=True)
    (root / "old/file").write_text("file")
    (root / "old/link").symlink_to("file")
    (root / "first").symlink_to("old")
    (top / "saved").write_text("before")
    finish(home)
    with open(root / "log", "a") as log:
        print("begun", file=log)
    time.sleep(0.5)
    then = time.time()
    before = names(root)
    (root / "old").rename(root / "new")
    (root / "first").rename(root / "second")
    run("vim", "-u", "NONE", "-es", "-c", "set writebackup backupcopy=no backupskip=", "-c", "s/before/after/", "-c", "wq", top / "saved")
    for number in range(6):
        with open(root / "log", "a") as log:
            print(number, file=log)
        time.sleep(0.5)
    run("rm", "-r", root)
    assert f"{top.name}/parent/log (it has no version of that time" in versions("restore", root, "--at", f"@{then}", "--dry-run").stdout
    assert [name for name, entry in restore(root, "--at", f"@{then}").items() if entry.get("nearest")] == ["log"]
    assert names(root) == before and (root / "log").read_text().split() == ["begun", *"012345"]
    assert set(outcomes(root, "--at", f"@{then}").values()) == {"kept"}

    # `mc undo` deletes the newest version.
    s3 = home.s3()
    where = {**HOME, "Key": f"{top.name}/saved"}
    assert (top / "saved").read_text() == "after\n"
    s3.delete_object(**where, VersionId=s3.head_object(**where)["VersionId"])
    assert (top / "saved").read_text() == "before"


@pytest.mark.full
def test_a_database_returns_with_its_log_and_never_under_another(home, top):
    database = sqlite3.connect(top / "db", isolation_level=None)
    database.executescript("pragma journal_mode=wal; create table t(x); insert into t values(1)")
    database.close()
    finish(home)
    then = time.time()
    database = sqlite3.connect(top / "db", isolation_level=None)
    database.executescript("insert into t values(2); pragma wal_checkpoint; insert into t values(3)")
    assert outcomes(top, "--at", f"@{then}", "--overwrite", check=False) == {"db": "skipped"}
    time.sleep(PAUSE)
    run("bash", "-c", "rm db*", cwd=top)
    database.close()
    assert outcomes(top / "db", "--last") == dict.fromkeys(["db", "db-wal", "db-shm"], "restored")
    assert rows(top / "db") == 3


@pytest.mark.full
def test_the_nearest_version_of_a_database_does_not_return_under_the_present_log(home, top):
    with contextlib.closing(sqlite3.connect(top / "db", isolation_level=None)) as database:
        database.executescript("pragma journal_mode=wal; create table t(x)")
    finish(home)
    with contextlib.closing(sqlite3.connect(top / "db", isolation_level=None)) as database:
        insert(database, 100)
        database.executescript("pragma wal_checkpoint; insert into t values(1)")
        time.sleep(PAUSE)
        # The log has a version of this moment. The database has none, because the close writes to it.
        then = time.time()
    finish(home)
    with contextlib.closing(sqlite3.connect(top / "db", isolation_level=None)) as database:
        database.execute("insert into t values(2)")
        assert outcomes(top, "--at", f"@{then}", "--overwrite", check=False)["db"] == "skipped"
    assert rows(top / "db") == 102


@pytest.mark.full
def test_a_version_from_a_clock_that_was_ahead_hides_no_later_one(work):
    clock = Clock(work)
    with Site(work) as site:
        node = keep(site.adopt(Cluster(work, env=clock.env)).start())
        path = Path(node.path("file"))
        times = {}
        for text, shift in [("first", 0), ("ahead", 30 * 86400), ("second", 0), ("third", 0)]:
            clock.shift(shift)
            path.write_text(text)
            finish(node)
            times[text] = time.time()
        assert restore(path, "--at", f"@{times['ahead']}", "--dry-run")["file"]["nearest"]
        assert "nearest" not in restore(path, "--at", f"@{times['second']}", "--overwrite")["file"]
        assert path.read_text() == "second"
        dates = [entry["created_ns"] / 1e9 for entry in json.loads(versions("list", path, "--json").stdout)]
        assert sum(date > time.time() for date in dates) == 1


@pytest.mark.full
def test_a_file_whose_writer_failed_is_incomplete_even_if_it_is_removed_at_once(cluster):
    keep(cluster)
    descriptor = os.open(cluster.path("cut"), os.O_CREAT | os.O_WRONLY | os.O_SYNC)
    os.write(descriptor, b"half")
    time.sleep(PAUSE)
    cluster.kill()
    with pytest.raises(OSError):
        os.close(descriptor)
    os.unlink(cluster.start().path("cut"))
    assert restore(Path(cluster.path("cut")))["cut"]["incomplete"]

    path = Path(cluster.path("full"))
    path.write_text("whole")
    finish(cluster)
    cli(cluster, "quota", "set", "home", "--bytes", "4M")
    assert run("dd", "if=/dev/zero", f"of={path}", "bs=1M", "count=20", check=False).returncode
    finish(cluster)
    listed = json.loads(versions("list", path, "--json").stdout)
    assert [entry["incomplete"] for entry in listed] == [True, False]
    versions("restore", path, "--version-id", listed[1]["version_id"], "--overwrite")
    assert path.read_text() == "whole"
    assert "no such version" in versions("restore", path, "--version-id", "1234", check=False).stderr
