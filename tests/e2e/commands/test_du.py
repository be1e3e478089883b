"""`holdfast du` agrees with du(1), and tells a user nothing about a directory that the user cannot list."""
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from subprocess import PIPE

import pytest

from cluster import HOLDFAST, run
from support import version_history
from support.commands import refusal
from support.loopback import Site, cli
from support.losses import paused
from support.version_history import finish

pytestmark = pytest.mark.root
home, top = version_history.home, version_history.top
ALICE, BOB, CAROL, TEAM = 7001, 7002, 7003, 7100
GROUPS = {0: [0], ALICE: [ALICE, TEAM], BOB: [BOB, TEAM], CAROL: [CAROL]}
# Keeps unsynced data in a file until its input ends.
HOLDER = """import os, sys
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT)
os.fsync(fd)
os.write(fd, b"unsynced")
print(flush=True)
sys.stdin.read()
os.fsync(fd)
"""


@pytest.fixture(autouse=True)
def reachable(module_work):
    os.chmod(module_work, 0o711)


def run_as(uid, *args, **options):
    return run(*args, user=uid, group=uid, extra_groups=GROUPS[uid], cwd="/", **options)


def du_as(uid, *args, **options):
    with open(HOLDFAST, "rb") as binary:
        return run_as(uid, f"/proc/self/fd/{binary.fileno()}", "du", *args, pass_fds=[binary.fileno()], env={}, **options)


def report(uid, *args):
    return json.loads(du_as(uid, *args, "--json").stdout)


def sizes(found):
    return {row["path"]: (row["bytes"], row["files"]) for row in found["rows"]}


def owners(found):
    return {row["uid"]: (row["bytes"], row["version_bytes"]) for row in found["rows"]}


def make(path, size=None, owner=0, group=0, mode=0o755, acl=None):
    """A directory, unless it has a size."""
    path.mkdir() if size is None else path.write_bytes(bytes(size))
    os.chown(path, owner, group)
    path.chmod(mode)
    if acl:
        run("setfacl", "-m", acl, path)


def make_private_tree(top):
    """Each directory has a file of its own power of two, and a subdirectory that everybody could list."""
    rights = {
        "open": {},
        "alice": {"owner": ALICE, "mode": 0o700},
        "team": {"group": TEAM, "mode": 0o750},
        "not-team": {"group": TEAM, "mode": 0o705},
        "granted": {"mode": 0o700, "acl": f"u:{CAROL}:rx"},
        "denied": {"acl": f"u:{BOB}:-"},
        "masked": {"mode": 0o700, "acl": f"g:{TEAM}:rx,m::x"},
        "pass-only": {"mode": 0o711},
        "names-only": {"mode": 0o744},
        "locked": {"owner": ALICE, "mode": 0o055},
    }
    for power, (name, settings) in enumerate(rights.items()):
        make(top / name, **settings)
        make(top / name / "inner")
        make(top / name / "inner/secret", 1 << power)


def check_rights(top):
    for uid in GROUPS:
        visible = run_as(uid, "find", top, "-type", "f", "-printf", "%s\n", check=False).stdout.split()
        unlistable = {name for name in os.listdir(top) if run_as(uid, "ls", "-l", top / name, check=False).returncode}
        found = report(uid, top, "--depth", 9)
        assert sizes(found)[""] == (sum(map(int, visible)), len(visible))
        assert {entry["path"] for entry in found["skipped"]} == unlistable and bool(unlistable) == (uid != 0)
        assert not {path.partition("/")[0] for path in sizes(found)} & unlistable


def test_the_sums_are_those_of_du_and_include_what_was_just_written(home, top):
    for name in ["a", "a/deep", "b", "empty", "line\nbreak", os.fsdecode(b"\xff")]:
        make(top / name)
    for name, size in {"own": 1, "a/1": 20, "a/deep/2": 300, "b/3": 4000, "line\nbreak/4": 5}.items():
        make(top / name, size)
    os.link(top / "b/3", top / "b/link")
    os.symlink("/usr", top / "a/symlink")
    with open(top / "b/open", "wb", buffering=0) as file:
        file.write(bytes(50_000))
        found = report(0, top)

    expected = {"": (54_326, 7), "b": (54_000, 2), "a": (320, 3), "line\nbreak": (5, 1), "empty": (0, 0), "\ufffd": (0, 0)}
    assert list(sizes(found).items()) == list(expected.items())
    assert json.loads(cli(home, "du", f"home:/{top.name}/", "--json").stdout) == found
    assert sizes(report(0, top / "a", "--depth", 2)) == {"": (320, 3), "deep": (300, 1)}
    assert sizes(report(0, top / "b/3")) == {"": (4000, 1)}

    lines = run(HOLDFAST, "du", cwd=top).stdout.splitlines()
    assert [line.split()[-1] for line in lines] == ["PATH", ".", "./b", "./a", r"./line\nbreak", "./empty", r"./\xff"]


def test_a_user_gets_what_its_own_walk_finds(top):
    make_private_tree(top)
    check_rights(top)

    assert f"not counted: {top}/alice, because you may not list it" in du_as(CAROL, top).stderr
    assert "you may not list" in du_as(CAROL, top / "pass-only", check=False).stderr
    assert sizes(report(CAROL, top / "pass-only/inner")) == {"": (128, 1)}
    guesses = [du_as(CAROL, top / "alice" / name, check=False) for name in ["inner", "other"]]
    assert {(guess.returncode, guess.stdout, guess.stderr.rpartition(": ")[2]) for guess in guesses} == {
        (1, "", "you may not enter a directory above it\n")}


def test_old_versions_count_for_their_owners(home, top):
    top.chmod(0o777)
    for name in ["private", "removed"]:
        make(top / name, owner=BOB, mode=0o700)
    for name, size, owner in [("grows", 1000, ALICE), ("renamed", 200, ALICE), ("private/x", 30, BOB), ("removed/y", 4, BOB)]:
        make(top / name, size, owner, mode=0o644)
    finish(home)
    with open(top / "grows", "ab") as file:
        file.write(b"more")
    (top / "renamed").rename(top / "deleted")
    (top / "private/x").unlink()
    shutil.rmtree(top / "removed")
    finish(home)
    (top / "deleted").unlink()

    everything = {ALICE: (1004, 1200), BOB: (0, 34)}
    assert owners(report(0, top, "--by", "owner")) == owners(report(BOB, top, "--by", "owner")) == everything
    assert owners(report(CAROL, top, "--by", "owner")) == {ALICE: (1004, 1200)}
    assert {row["path"] for row in report(CAROL, top, "--by", "owner", "--depth", 9)["rows"]} == {""}
    assert du_as(0, top, "--by", "owner").stdout.split()[:4] == ["SIZE", "FILES", "VERSIONS", "OWNER"]


def test_snapshots_flat_buckets_and_wrong_paths(home, top):
    make(top / "file", 7)
    cli(home, "snapshot", "create", "home", "before")
    make(top / "later", 100)
    assert sizes(report(ALICE, home.path(".snapshots/before", top.name))) == {"": (7, 1)}
    assert sizes(json.loads(cli(home, "du", f"home:/{top.name}", "--snapshot", "before", "--json").stdout)) == {"": (7, 1)}
    assert "name one snapshot" in du_as(0, home.path(".snapshots"), check=False).stderr

    s3 = home.s3()
    s3.create_bucket(Bucket="flat")
    for key in ["logs/1", "logs/old/2", "logs.txt"]:
        s3.put_object(Bucket="flat", Key=key, Body=b"abc")
    assert sizes(json.loads(cli(home, "du", "s3://flat/logs", "--json").stdout)) == {"": (6, 2), "old": (3, 1)}

    assert "no such file or directory" in du_as(ALICE, top / "absent", check=False).stderr
    assert "is not on a Holdfast mount" in du_as(ALICE, "/usr", check=False).stderr
    assert "home has no file or directory /absent" in refusal(home, "du", "home:/absent")
    assert "no snapshot named absent" in refusal(home, "du", "home:/", "--snapshot", "absent")


@pytest.mark.full
def test_a_remote_mount_fetches_no_inodes_and_waits_for_no_other_mount(work):
    os.chmod(work, 0o711)
    with Site(work) as site:
        node = site.three_voters()[0]
        writer = site.mount("w", "abc", "home", site.token(node, "create", "writer", "--client")).start()
        make(Path(writer.path("rights")))
        make_private_tree(Path(writer.path("rights")))
        for directory in range(100):
            os.makedirs(writer.path("many", str(directory)))
            for number in range(20):
                os.mknod(writer.path("many", str(directory), str(number)))
        assert sizes(report(ALICE, writer.path("many"), "--depth", 0)) == {"": (0, 2000)}

        token = site.token(node, "create", "reader", "--client", "--read-only", "--bucket", "home")
        reader = site.mount("r", "abc", "home", token).start()
        check_rights(Path(reader.path("rights")))

        def calls():
            return sum(map(float, re.findall(r"^holdfast_meta_client_duration_seconds_count\S* (.*)", reader.get("/metrics")[1], re.M)))

        os.stat(reader.path("many"))
        with subprocess.Popen([sys.executable, "-c", HOLDER, writer.path("many/0/held")], stdin=PIPE, stdout=PIPE) as holder:
            holder.stdout.readline()
            before = calls()
            with paused(writer.process.pid):
                found = sizes(report(ALICE, reader.path("many")))
            assert before > 0 and calls() - before < 10, "the mount has looked up the files itself"

        assert holder.returncode == 0
        assert found[""][1] == 2001 and len(found) == 101
        assert Path(reader.path("many/0/held")).read_bytes() == b"unsynced"
