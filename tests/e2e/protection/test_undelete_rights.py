"""A restored file is readable by nobody who could not read it before, and a user restores only its own files."""
import contextlib
import json
import os
import random
import sqlite3
import subprocess
import sys
import time
from pathlib import Path

import pytest

from cluster import HOLDFAST, run
from support import version_history
from support.loopback import Site, cli
from support.losses import paused
from support.s3.access import outcome
from support.version_history import HOME, contents, finish, keep, outcomes, versions

pytestmark = pytest.mark.root
home, top = version_history.home, version_history.top
ALICE, BOB, CAROL = 7001, 7002, 7003
TEAM = 7100
GROUPS = {ALICE: [7001, TEAM], BOB: [7002, TEAM, 7101], CAROL: [7003, 7101]}


@pytest.fixture(autouse=True)
def reachable(module_work):
    os.chmod(module_work, 0o711)


def run_as(uid, *args, **options):
    return run(*args, user=uid, group=GROUPS[uid][0], extra_groups=GROUPS[uid], cwd="/", **options)


def versions_as(uid, *args, **options):
    with open(HOLDFAST, "rb") as binary:
        return run_as(uid, f"/proc/self/fd/{binary.fileno()}", "versions", *args, pass_fds=[binary.fileno()], env={}, **options)


def listed_for(uid, *args):
    return json.loads(versions_as(uid, *args, "--json", check=False).stdout or "[]")


def make(path, owner, mode, text=None, acl=None, group=None):
    path.mkdir() if text is None else path.write_text(text)
    os.chown(path, owner, owner if group is None else group)
    path.chmod(mode)
    if acl:
        run("setfacl", "-m", acl, path)


def rights(path):
    return run("getfacl", "-np", path).stdout


def copy_back(node, path):
    """What the console's Restore does."""
    key = os.path.relpath(path, node.mnt)
    s3 = node.s3()
    version = s3.list_object_versions(**HOME, Prefix=key)["Versions"][-1]["VersionId"]
    return outcome(s3.copy_object, **HOME, Key=key, CopySource={**HOME, "Key": key, "VersionId": version})


def test_a_copy_in_parts_restores_the_rights_too(home, top):
    make(top / "private", ALICE, 0o700)
    make(top / "private/file", ALICE, 0o600, "secret")
    finish(home)
    before = [rights(top / name) for name in ["private", "private/file"]]
    run("rm", "-r", top / "private")
    s3, key = home.s3(), os.path.relpath(top / "private/file", home.mnt)
    version = s3.list_object_versions(**HOME, Prefix=key)["Versions"][-1]["VersionId"]
    upload = {**HOME, "Key": key, "UploadId": s3.create_multipart_upload(**HOME, Key=key)["UploadId"]}
    part = s3.upload_part_copy(**upload, PartNumber=1, CopySource={**HOME, "Key": key, "VersionId": version})["CopyPartResult"]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]})
    assert [rights(top / name) for name in ["private", "private/file"]] == before
    assert (top / "private/file").read_text() == "secret"


def test_no_way_of_restoring_opens_a_private_file(home, top):
    for name in ["copied", "remade", "taken"]:
        make(top / name, ALICE, 0o700, acl=f"u:{BOB}:x")
        make(top / name / "file", ALICE, 0o4644, name, acl=f"u:{BOB}:r")
    make(top / "narrow", ALICE, 0o644, "public")
    make(top / "wide", ALICE, 0o600, "secret")
    finish(home)
    before = {name: rights(top / name) for name in ["copied", "copied/file"]}
    then = time.time()
    run("bash", "-ec", "rm -r copied remade taken; echo secret > narrow; chmod 600 narrow; echo public > wide; chmod 644 wide", cwd=top)
    make(top / "remade", ALICE, 0o755)
    make(top / "taken", CAROL, 0o700)

    assert [copy_back(home, top / name) for name in ["copied/file", "wide", "remade/file"]] == ["ok", "ok", "KeyConflict"]
    assert {name: rights(top / name) for name in before} == {name: text.replace("# flags: s--\n", "") for name, text in before.items()}
    assert ((top / "wide").read_text(), (top / "wide").stat().st_mode & 0o777) == ("secret", 0o600)

    refused = versions("restore", top, check=False)
    assert refused.returncode == 1 and "--overwrite` narrows" in refused.stdout and not list((top / "remade").iterdir())
    result = outcomes(top, "--at", f"@{then}", "--overwrite", check=False)
    assert result == {"narrow": "overwritten", "remade/file": "restored", "taken/file": "skipped"}
    assert [(top / name).stat().st_mode & 0o7777 for name in ["narrow", "remade", "remade/file"]] == [0o600, 0o700, 0o4644]
    cli(home, "meta", "check")


def check_owner(node, root):
    make(root / "shared", 0, 0o1777)
    make(root / "shared/own", ALICE, 0o750)
    make(root / "shared/own/tool", ALICE, 0o4755, "tool")
    make(root / "shared/own/foreign", BOB, 0o644, "foreign")
    make(root / "shared/replaced", ALICE, 0o644, "first")
    for name, mode in [("closed", 0o700), ("fixed", 0o755), ("gone", 0o777)]:
        make(root / name, 0, mode)
        make(root / name / "file", ALICE, 0o644, name)
    finish(node)
    run("bash", "-ec", "rm -r shared/* closed/file fixed/file gone", cwd=root)
    make(root / "shared/replaced", BOB, 0o666, "second")

    def relative(entries):
        return {os.path.relpath(entry["path"], root.name): entry.get("outcome") for entry in entries}

    assert set(relative(listed_for(ALICE, "list", root))) == {"shared/own", "shared/own/tool", "shared/replaced", "fixed/file", "gone/file"}
    assert listed_for(CAROL, "list", root) == listed_for(ALICE, "list", root / "closed") == []
    assert relative(listed_for(ALICE, "restore", root, "--last", "--overwrite")) == {
        "shared/own": "restored", "shared/own/tool": "restored",
        **dict.fromkeys(["shared/own/foreign", "shared/replaced", "closed", "fixed/file", "gone", "gone/file"], "skipped")}
    tool = (root / "shared/own/tool").stat()
    assert (tool.st_uid, tool.st_mode & 0o7777, (root / "shared/replaced").read_text()) == (ALICE, 0o755, "second")
    assert os.listdir(root / "shared/own") == ["tool"]
    assert versions_as(ALICE, "purge", root, "--yes", check=False).returncode == 1


def test_a_user_lists_and_restores_only_its_own_files(home, top):
    check_owner(home, top)


@pytest.mark.full
def test_a_remote_mount_restores_without_an_admin_token_and_within_its_own_limits(work):
    os.chmod(work, 0o711)
    with Site(work) as site:
        node = keep(site.node("a", "--init", "--osds", 1).start())
        writer = site.mount("m", "a", "home", site.token(node, "create", "writer", "--client", "--bucket", "home")).start()
        root = Path(writer.path("top"))
        root.mkdir()
        check_owner(node, root)

        (root / "shared/own/tool").unlink()
        reader = site.mount("r", "a", "home", site.token(node, "create", "reader", "--client", "--read-only")).start()
        assert listed_for(ALICE, "list", reader.path("top/shared/own"))
        assert versions_as(ALICE, "restore", reader.path("top/shared/own"), check=False).returncode == 1
        bound = Path(work, "bound")
        bound.mkdir()
        run("mount", "--bind", "-o", "ro", root / "shared/own", bound)
        site.callback(run, "umount", bound)
        assert {entry["path"] for entry in listed_for(ALICE, "list", bound)} == {"tool"}
        assert "Read-only file system" in versions_as(ALICE, "restore", bound, check=False).stderr
        assert not (root / "shared/own/tool").exists()
        assert outcomes(root / "shared/own") == {"tool": "restored", "foreign": "restored"}
        cli(node, "meta", "check")


def test_a_member_of_a_team_hears_what_does_not_return_and_root_restores_the_rest(home, top):
    top.chmod(0o777)
    root = top / "team"
    make(root, ALICE, 0o2770, group=TEAM)
    make(root / "notes", ALICE, 0o660, "notes", group=TEAM)
    make(root / "private", BOB, 0o700)
    # They fill more than one page.
    for number in range(300):
        (root / "private" / f"secret{number}").touch()
    with contextlib.closing(sqlite3.connect(root / "db", isolation_level=None)) as database:
        database.executescript("pragma journal_mode=wal; create table t(x); insert into t values(1); pragma wal_checkpoint")
        database.executescript("insert into t values(2); insert into t values(3)")
        for name, owner in [("db", ALICE), ("db-wal", BOB), ("db-shm", BOB)]:
            os.chown(root / name, owner, TEAM)
        finish(home, left=3)
        run("rm", "-r", root)

    result = versions_as(ALICE, "restore", root, "--last", check=False)
    skipped = [line.split()[1].partition("/team/")[2] for line in result.stdout.splitlines() if line.startswith("skipped")]
    assert (result.returncode, skipped) == (1, ["db", "db-shm", "db-wal", "private/"]) and "secret" not in result.stdout
    assert (os.listdir(root), root.stat().st_mode & 0o7777) == (["notes"], 0o2770)

    versions("restore", root, "--last")
    assert len(os.listdir(root / "private")) == 300
    with contextlib.closing(sqlite3.connect(root / "db")) as database:
        assert database.execute("select count(*) from t").fetchone() == (3,)


@pytest.mark.full
def test_root_restores_into_the_directory_that_a_colleague_has_made_again(home, top):
    top.chmod(0o755)
    make(top / "team", ALICE, 0o2770, group=TEAM)
    make(top / "team/p", ALICE, 0o2770, group=TEAM)
    make(top / "team/p/file", ALICE, 0o660, "kept", group=TEAM)
    finish(home)
    before = rights(top / "team/p/file")

    run_as(BOB, "sh", "-ec", f"cd {top}/team; umask 7; rm -r p; mkdir p")
    versions("restore", top / "team", "--last")
    assert (top / "team/p/file").read_text() == "kept" and rights(top / "team/p/file") == before


def test_a_directory_that_is_opened_to_a_team_shows_only_the_names_that_it_has_had_since(home, top):
    make(top / "opened", BOB, 0o700)
    make(top / "opened/secret", BOB, 0o660, "secret", group=TEAM)
    finish(home)
    run_as(BOB, "bash", "-ec", f"cd {top}/opened; rm secret; chgrp {TEAM} .; chmod 2770 .; echo agenda > agenda")
    finish(home)
    (top / "opened/agenda").unlink()

    result = versions_as(ALICE, "restore", top / "opened", "--all", check=False)
    skipped = [line.split()[1].partition("/opened")[2] for line in result.stdout.splitlines() if line.startswith("skipped")]
    assert (result.returncode, skipped) == (1, ["/agenda", "/"])


def test_root_undoes_a_colleague_s_edit_and_an_owner_restores_a_directory_of_another_group(home, top):
    top.chmod(0o777)
    make(top / "team", ALICE, 0o2770, group=TEAM)
    make(top / "team/file", ALICE, 0o660, "before", group=TEAM)
    make(top / "given", 0, 0o750)
    make(top / "given/file", 0, 0o644, "given")
    run("chown", "-R", str(ALICE), top / "given")
    finish(home)
    before = rights(top / "team/file")
    then = time.time()

    run_as(BOB, "sed", "-i", "s/before/after/", top / "team/file")
    assert outcomes(top / "team", "--at", f"@{then}", "--overwrite") == {"file": "overwritten"}
    assert rights(top / "team/file") == before and contents(home, top / "team/file") == [b"before", b"after", b"before"]

    run_as(ALICE, "rm", "-r", top / "given")
    assert "with your group" in versions_as(ALICE, "restore", top / "given", "--last").stdout
    given = (top / "given").stat()
    assert (given.st_uid, given.st_gid, given.st_mode & 0o7777, (top / "given/file").read_text()) == (ALICE, ALICE, 0o700, "given")
    cli(home, "meta", "check")


@pytest.mark.full
def test_a_listing_has_the_changes_of_its_own_mount_and_leaves_a_stopped_one_its_session(work):
    os.chmod(work, 0o711)
    with Site(work) as site:
        node = keep(site.node("a", "--init", "--osds", 1).start())
        token = site.token(node, "create", "writer", "--client", "--bucket", "home")
        own, other = (site.mount(name, "a", "home", token).start() for name in ["own", "other"])
        root = Path(own.path("top"))
        make(root, ALICE, 0o755)
        for name in ["of user", "of root"]:
            make(root / name, ALICE, 0o644, name)
        os.mkdir(other.path("elsewhere"))
        finish(node)
        os.listdir(own.mnt)

        def deleted(entries):
            return [os.path.basename(entry["path"]) for entry in entries if entry["kind"] == "deleted"]

        # With a file of the stopped mount open, this process could start no other.
        script = "import os, sys; f = os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY); os.write(f, b'x'); print(); input(); os.fsync(f)"
        command = [sys.executable, "-uc", script, other.path("elsewhere/file")]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
            assert writer.stdout.readline()
            with paused(other.process.pid):
                (root / "of user").unlink()
                assert deleted(listed_for(ALICE, "list", root)) == ["of user"]
                (root / "of root").unlink()
                assert deleted(json.loads(versions("list", root, "--json", "--data", node.data).stdout)) == ["of root", "of user"]
            writer.communicate(b"\n")
        assert writer.returncode == 0, "an eviction has lost the write"


PROBE = """for path in "$@"; do
    if [ -d "$path" ]; then for name in "$path"/*; do [ "${name##*/}" = "*" ] || echo "name $name"; done
    else read -r text < "$path" && echo "text $text"; fi
done 2>/dev/null; true"""


def readable(root):
    """For each user, the names that it can list and the contents that it can read."""
    paths = [root, *root.rglob("*")]
    return {uid: set(run_as(uid, "sh", "-c", PROBE, "-", *paths).stdout.splitlines()) for uid in GROUPS}


def make_random(rng, path, text=None):
    modes = [0o700, 0o750, 0o755, 0o711, 0o705, 0o777, 0o770] if text is None else [0o600, 0o640, 0o644, 0o604, 0o666]
    who = rng.choice([f"u:{rng.choice(list(GROUPS))}", f"g:{rng.choice([7100, 7101])}"])
    acl = rng.choice([None, None, f"{who}:rx", f"{who}:-"])
    make(path, rng.choice([0, *GROUPS]), rng.choice(modes), text, acl, rng.choice([7100, 7101, 7001]))


def grow(rng, directory, generation, share, depth=0):
    for name in ["f", "g", f"{generation}.name"]:
        if rng.random() < share and not (directory / name).exists():
            make_random(rng, directory / name, f"{generation} {directory / name}\n")
    for name in "ab" if depth < 3 else "":
        if rng.random() < share and not (directory / name).exists():
            make_random(rng, directory / name)
        if (directory / name).exists():
            grow(rng, directory / name, generation, share, depth + 1)


@pytest.mark.full
@pytest.mark.parametrize("seed", range(3))
def test_random_trees_show_no_user_a_new_name_or_byte(home, top, seed):
    rng = random.Random(seed)
    ways = ["all", "last", "at", "overwrite", "copy", "marker", "users"]
    for way in ways:
        (top / way).mkdir()
        (top / way).chmod(0o777)
        grow(rng, top / way, "old", 0.9)
    finish(home)
    known = readable(top)
    then = time.time()
    for way in ways:
        for path in rng.sample(sorted((top / way).rglob("*")), 3) + [top / way / "a"]:
            run("rm", "-rf", path)
        grow(rng, top / way, "new", 0.6)
    finish(home)
    for uid, seen in readable(top).items():
        known[uid] |= seen
    files = set(top.rglob("*"))

    for uid in GROUPS:
        for entry in listed_for(uid, "list", top):
            assert f"name {home.path(entry['path'])}" in known[uid], (uid, entry)
        listed_for(uid, "restore", top / "users", "--at", f"@{then}", "--overwrite")
    for way, flags in [("all", []), ("last", ["--last"]), ("at", ["--at", f"@{then}"]), ("overwrite", ["--at", f"@{then}", "--overwrite"])]:
        versions("restore", top / way, *flags, check=False)
    s3 = home.s3()
    for key in {version["Key"] for version in s3.list_object_versions(**HOME, Prefix=f"{top.name}/copy/").get("Versions", [])}:
        assert copy_back(home, home.path(key)) in ("ok", "KeyConflict")
    listed = s3.list_object_versions(**HOME, Prefix=f"{top.name}/marker/")
    for version in listed.get("DeleteMarkers", []) + listed["Versions"]:
        if version["IsLatest"] and rng.random() < 0.8:
            assert outcome(s3.delete_object, **HOME, Key=version["Key"], VersionId=version["VersionId"]) in ("ok", "KeyConflict")

    assert set(top.rglob("*")) - files
    assert {uid: seen - known[uid] for uid, seen in readable(top).items()} == dict.fromkeys(GROUPS, set())
    cli(home, "meta", "check")
