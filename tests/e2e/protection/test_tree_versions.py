"""Undelete, versions and object lock on a writable mount."""
import json
import mmap
import os
import shutil
import sqlite3
import time
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support import backends, version_history
from support.clocks import Clock
from support.loopback import Site, cli
from support.replicas import follow, replica
from support.s3.access import outcome
from support.sizes import MIB
from support.syscalls import copy_file_range
from support.version_history import HOME, contents, finish, history, keep, versions

home, top = version_history.home, version_history.top

pytestmark = pytest.mark.root


def commands(node):
    return node.metrics()["holdfast_meta_commands_total"]


def make_tree(root):
    for name in ["private/deep/er", "empty", "shared"]:
        (root / name).mkdir(parents=True)
    for name, size in [("a", 0), ("private/b", 5 * MIB), ("private/deep/er/c", 10), ("shared/d e\n", 70_000), (os.fsdecode(b"\xff"), 3)]:
        (root / name).write_bytes(os.urandom(size))
    (root / "link").symlink_to("private/b")
    os.mkfifo(root / "fifo")
    os.chown(root / "private", 1234, 1235)
    (root / "private").chmod(0o700)
    (root / "a").chmod(0o4755)
    os.setxattr(root / "private/b", "user.colour", b"green")
    run("setfacl", "-m", "u:77:rx,d:u:78:rwx", root / "shared")
    run("find", root, "-exec", "touch", "-h", "-d", "2020-02-02", "{}", "+")


def check_undelete(node, source, copy):
    make_tree(source)
    run("cp", "-a", source, copy)
    finish(node)
    shutil.rmtree(copy)
    assert "would restore 7 files (5.1 MiB) and 6 directories" in versions("restore", copy, "--dry-run").stdout
    assert not copy.exists()
    assert {version["outcome"] for version in json.loads(versions("restore", copy, "--json").stdout)} == {"restored"}
    assert run("rsync", "-naAXci", "--delete", f"{source}/", copy).stdout == ""
    assert "nothing to restore" in versions("restore", copy).stdout
    cli(node, "meta", "check")


def test_a_removed_tree_returns_with_its_owners_modes_and_times(home, top, work):
    check_undelete(home, Path(work, "source"), top / "copy")


@pytest.mark.full
@pytest.mark.parametrize("backend", ["etcd", "store"])
def test_a_removed_tree_returns_with_an_external_backend(work, backend):
    with backends.running(backend, work) as node:
        check_undelete(keep(node), Path(work, "source"), Path(node.path("copy")))


def test_each_program_leaves_one_version_and_the_earlier_bytes(home, top, work):
    new = Path(work, "new")
    new.write_text("after, and longer")
    edits = {
        "cp": f"cp {new} cp", "rsync": f"rsync {new} rsync", "sed": "sed -i s/before/after/ sed", "dd": f"dd if={new} of=dd conv=notrunc",
        "editor": f"mv editor editor~ && cp {new} editor && rm editor~", "mapped": "true", "chmod": "chmod 600 chmod && touch chmod",
    }
    for name in edits:
        (top / name).write_text("before")
    finish(home)
    then = time.time()
    run("bash", "-ec", "; ".join(edits.values()), cwd=top)
    with open(top / "mapped", "r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        mapping[:3] = b"MAP"
    finish(home)
    edited = {name: (top / name).read_bytes() for name in edits if name != "chmod"}
    assert {name: contents(home, top / name) for name in edited} == {name: [data, b"before"] for name, data in edited.items()}
    assert contents(home, top / "chmod") == [b"before"]
    assert {Path(key).name for key, _ in history(home.s3(), top.name)} == {*edits, "editor~"}
    remote = ["--config", "/dev/null", "--s3-provider", "Other", "--s3-env-auth", "--s3-endpoint", home.endpoint]
    env = {name: value for name, value in home.s3_env.items() if name != "AWS_CA_BUNDLE"}
    moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(then - 1))
    assert run("rclone", "cat", *remote, "--s3-version-at", moment, f":s3:home/{top.name}", env=env).stdout == "before" * len(edits)

    assert "left 6 files with other contents" in versions("restore", top, "--at", f"@{then}").stdout
    versions("restore", top, "--at", f"@{then}", "--overwrite")
    assert {name: contents(home, top / name) for name in edited} == {name: [b"before", data, b"before"] for name, data in edited.items()}
    assert {path.name: path.read_text() for path in top.iterdir()} == dict.fromkeys(edits, "before")


def test_changes_in_quick_succession_are_all_undone(home, top, work):
    source = Path(work, "source")
    for name in "abcd":
        (source / name / "sub/empty").mkdir(parents=True)
        (source / name / "sub/file").write_text(name)
        (source / name / "sub/link").symlink_to("file")
    run("cp", "-a", source, top / "t")
    finish(home)
    then = time.time()
    script = """mv a ../old; rm -r ../old; mv b ../b1; mv ../b1 ../b2; mkdir ../x; mv c ../x/c; mv ../x ../y
                ln -sfn empty d/sub/link; mv d/sub/file ../file; chown 77 ../file; chmod 666 ../file"""
    run("bash", "-ec", script, cwd=top / "t")
    finish(home)
    versions("restore", top / "t", "--at", f"@{then}", "--overwrite")
    assert run("rsync", "-naOAXci", "--delete", f"{source}/", top / "t").stdout == ""


@pytest.mark.parametrize("options", ["rw", "dirsync"])
def test_a_file_that_is_removed_right_after_a_write_keeps_that_write(work, options):
    with Site(work) as site:
        node = keep(site.adopt(Cluster(work, options=["-o", options])).start())
        removed, replaced, other = paths = [Path(node.path(name)) for name in "abc"]
        for path in paths:
            path.write_text("first")
        finish(node)
        removed.write_text("second")
        removed.unlink()
        replaced.write_text("second")
        other.rename(replaced)
        finish(node)
        assert contents(node, removed) == contents(node, replaced)[1:] == [b"second", b"first"]


def test_an_open_file_has_a_provisional_id_until_it_is_closed(home, top):
    s3 = home.s3()
    where = {**HOME, "Key": f"{top.name}/open"}
    with open(top / "open", "wb", buffering=0) as file:
        file.write(b"one")
        first = s3.head_object(**where)["VersionId"]
        (top / "closed").write_text("later")
        finish(home, left=1)
        assert json.loads(versions("list", top / "open", "--json").stdout) == []
        file.write(b"two")
        assert outcome(s3.get_object, **where, VersionId=first) == "NoSuchVersion"
        second = s3.head_object(**where)["VersionId"]
    finish(home)
    (top / "open").write_text("three")
    assert contents(home, top / "open") == [b"three", b"onetwo"]
    assert s3.get_object(**where, VersionId=second)["Body"].read() == b"onetwo"


def test_a_provisional_id_that_fits_two_versions_deletes_neither(home, top):
    s3 = home.s3()
    where = {**HOME, "Key": f"{top.name}/file"}
    with open(top / "file", "wb", buffering=0) as file:
        file.write(b"one")
        provisional = s3.head_object(**where)["VersionId"]
    finish(home)
    (top / "file").rename(top / "away")
    finish(home)
    (top / "away").rename(top / "file")
    finish(home)
    assert [outcome(s3.delete_object, **where, VersionId=provisional) for _ in range(2)] == ["InvalidArgument"] * 2
    assert contents(home, top / "file") == [b"one", b"one"]


def test_deleting_a_marker_undeletes_without_granting_anything(home, top):
    s3 = home.s3()

    def undelete(name):
        key = f"{top.name}/{name}"
        marker = s3.list_object_versions(**HOME, Prefix=key)["DeleteMarkers"][0]
        return outcome(s3.delete_object, **HOME, Key=key, VersionId=marker["VersionId"])

    for name in ["private/tool", "redirected/file", "moved", "taken"]:
        (top / name).parent.mkdir(mode=0o710, exist_ok=True)
        (top / name).write_text(name)
    (top / "private/tool").chmod(0o6755)
    os.chown(top / "private", 1234, 1235)
    finish(home)
    run("bash", "-ec", "rm -r private redirected taken; mkdir taken; ln -s taken redirected; mv moved elsewhere", cwd=top)
    assert [undelete(name) for name in ["private/tool", "moved", "redirected/file", "taken"]] == ["ok", "ok", "KeyConflict", "KeyConflict"]
    directory = (top / "private").stat()
    assert (directory.st_mode & 0o7777, directory.st_uid, (top / "private/tool").stat().st_mode & 0o7777) == (0o710, 1234, 0o755)
    (top / "moved").write_text("changed")
    assert (top / "elsewhere").read_text() == "moved" and not list((top / "taken").iterdir())


def test_tags_belong_to_one_version_and_history_stays_behind_a_moved_directory(home, top):
    s3 = home.s3()
    old = {**HOME, "Key": f"{top.name}/old/file"}
    ids = [s3.put_object(**old, Body=body)["VersionId"] for body in [b"secret", b"public"]]
    (top / "old").rename(top / "new")
    finish(home)
    assert (contents(home, top / "old/file"), contents(home, top / "new/file")) == ([b"public", b"secret"], [b"public"])
    tags = [{"Key": "a", "Value": "b"}]
    s3.put_object_tagging(**HOME, Key=f"{top.name}/new/file", Tagging={"TagSet": tags})
    assert s3.get_object_tagging(**old, VersionId=ids[1])["TagSet"] == []
    assert s3.get_object_tagging(**HOME, Key=f"{top.name}/new/file")["TagSet"] == tags

    assert "pass --yes" in versions("purge", top, input="", check=False).stderr
    assert json.loads(versions("purge", top, "--yes", "--json").stdout) == {"versions": 2, "bytes": 12, "locked": 0}
    assert [version["path"] for version in json.loads(versions("list", top, "--json").stdout)] == [f"{top.name}/new/file"]


def test_existing_files_are_kept_and_expiry_leaves_nothing(work):
    with Site(work) as site:
        node = site.adopt(Cluster(work, env={"HOLDFAST_TEST_LIFECYCLE_DAY_SECONDS": "1"})).start()
        tree = Path(node.path("tree"))
        make_tree(tree)
        data = (tree / "private/b").read_bytes()
        assert "--keep-versions" in versions("list", tree, check=False).stderr
        cli(node, "bucket", "set", "home", "--keep-versions", "forever")
        shutil.rmtree(tree)
        assert history(node.s3(), "tree/private/b") == {("tree/private/b", "null"): data}
        assert "never expire" in str(node.status()["warnings"])
        shortened = run(HOLDFAST, "bucket", "set", "home", "--keep-versions", "1", "--data", node.data, input="", check=False)
        assert "pass --yes" in shortened.stderr
        cli(node, "bucket", "set", "home", "--keep-versions", "1", "--yes")
        wait_for("the versions to expire", lambda: json.loads(versions("list", node.mnt, "--json").stdout) == [])
        wait_for("the space to return", lambda: json.loads(cli(node, "bucket", "info", "home", "--json").stdout)["files"] == 0)
        cli(node, "meta", "check")


def test_a_crash_marks_the_file_that_was_being_written(cluster):
    keep(cluster)
    descriptor = os.open(cluster.path("cut"), os.O_CREAT | os.O_WRONLY | os.O_SYNC)
    os.write(descriptor, b"half")
    cluster.kill()
    with pytest.raises(OSError):
        os.close(descriptor)
    cluster.start()
    Path(cluster.path("whole")).write_text("all")
    finish(cluster.restart())
    listed = json.loads(versions("list", cluster.mnt, "--json").stdout)
    assert [(version["path"], version["incomplete"]) for version in listed] == [("cut", True), ("whole", False)]


def test_a_scoped_mount_with_a_wrong_clock_destroys_no_locked_version(work):
    with Site(work) as site:
        a = keep(site.node("a", "--init", "--osds", 1).start())
        b = site.process("b", "up", "data", "--osds", 1, "--s3", "0").start()
        s3 = a.s3()
        rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
        s3.put_object_lock_configuration(**HOME, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule})
        clock = Clock(work)
        clock.shift(400 * 86400)
        mount = site.mount("m", "a", "home", site.token(a, "create", "scoped", "--client", "--bucket", "home"))
        mount.env.update(clock.env)
        top = Path(mount.start().path("d"))
        top.mkdir()
        for name in "abcdef":
            (top / name).write_bytes(os.urandom(9 * MIB if name in "ae" else 9000))
        finish(a)
        locked = history(s3, "")
        follow(site, a, b)
        assert replica(b, "sync")["held_points"] == []

        script = "dd if=b of=a conv=notrunc; truncate -s 1 b; fallocate -p -l 4096 c; ln d g; echo >> g; mv e f; echo >> f; mv ../d ../x"
        run("bash", "-ec", script, cwd=top)
        finish(a)
        synced = replica(b, "sync")
        assert synced["last_round"]["data_bytes"] < 100_000 and synced["held_points"] == []
        shutil.rmtree(mount.path("x"))
        finish(a)
        cli(a, "versions", "purge", "home:/", "--yes")
        everything = history(s3, "")
        assert len(locked) == 6 and locked.items() <= everything.items()
        for key, version in everything:
            until = s3.head_object(**HOME, Key=key, VersionId=version)["ObjectLockRetainUntilDate"]
            assert 0 < until.timestamp() - time.time() <= 86400
        replica(b, "sync")
        assert replica(b, "verify", "--deep")["differences"] == 0
        assert all(replica(b, "status")[field] > 0 for field in ("compared_bytes", "point_bytes"))
        cli(b, "replica", "promote", "copy")
        assert history(b.s3(), "", bucket="copy") == everything
        assert {outcome(b.s3().delete_object, Bucket="copy", Key=key, VersionId=version) for key, version in locked} == {"AccessDenied"}
        cli(b, "meta", "check")


def test_the_default_retention_locks_the_key_of_a_directory(home):
    s3 = home.s3()
    cli(home, "bucket", "create", "folders")
    cli(home, "bucket", "set", "folders", "--keep-versions", "7d")
    rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
    s3.put_object_lock_configuration(Bucket="folders", ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule})
    folder = {"Bucket": "folders", "Key": "dir/"}
    version = s3.put_object(**folder, Metadata={"case": "17"})["VersionId"]
    assert outcome(s3.put_object, Bucket="folders", Key="dir") != outcome(s3.head_object, **folder), "only a tree refuses this key"
    assert s3.head_object(**folder)["ObjectLockMode"] == "COMPLIANCE"
    assert outcome(s3.delete_object, **folder, VersionId=version) == "AccessDenied"
    marker = s3.delete_object(**folder)["VersionId"]
    assert s3.list_objects_v2(Bucket="folders")["KeyCount"] == 0
    cli(home, "versions", "purge", "folders:/", "--yes")
    assert history(s3, "", bucket="folders") == {("dir/", version): b""}
    s3.delete_object(**folder, VersionId=marker)
    assert s3.get_object(**folder)["Metadata"] == {"case": "17"}
    assert s3.copy_object(**folder, CopySource={**folder, "VersionId": version})["VersionId"] != version
    cli(home, "meta", "check")


@pytest.mark.full
def test_a_database_that_stays_open_adds_few_versions(home, top):
    with sqlite3.connect(top / "db", isolation_level=None) as database:
        database.execute("create table t(n)")
        for number in range(10_000):
            database.execute("insert into t values(?)", (number,))
    database.close()
    finish(home)
    assert 1 <= len(history(home.s3(), top.name)) <= 3


@pytest.mark.full
def test_a_small_change_of_a_large_file_copies_no_data(cluster):
    Path(keep(cluster).path("piece")).write_bytes(os.urandom(64 * MIB))
    with open(cluster.path("piece"), "rb") as piece, open(cluster.path("large"), "wb") as large:
        for offset in range(0, 10 << 30, 64 * MIB):
            assert copy_file_range(piece.fileno(), large.fileno(), 64 * MIB, 0, offset) == 64 * MIB
    finish(cluster)
    before = commands(cluster), cluster.metrics()["holdfast_objects_write_bytes_total"]
    run("dd", "if=/dev/zero", f"of={cluster.path('large')}", "bs=4k", "count=1", "seek=1000", "conv=notrunc,fsync")
    finish(cluster)
    assert commands(cluster) - before[0] < 20 and cluster.metrics()["holdfast_objects_write_bytes_total"] - before[1] < MIB
    assert [version["bytes"] for version in json.loads(versions("list", cluster.path("large"), "--json").stdout)] == [10 << 30] * 2


@pytest.mark.full
def test_many_names_finish_and_move_in_steps(cluster):
    top = Path(keep(cluster).path("old"))
    top.mkdir()
    (top / "0").write_text("first")
    for number in range(1, 600):
        os.link(top / "0", top / str(number))
    finish(cluster)
    top.rename(cluster.path("new"))
    finish(cluster)
    Path(cluster.path("new/0")).write_text("second")
    finish(cluster)
    listed = json.loads(versions("list", cluster.mnt, "--json").stdout)
    assert sorted(version["bytes"] for version in listed if version["kind"] == "file") == [5] * 1200 + [6] * 600
    cli(cluster, "meta", "check")
