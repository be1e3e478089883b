"""The files that `mv` has closed on a remote mount arrive, or are in an archive that `status` names."""
import contextlib
import json
import os
import shutil
import signal
import stat
import tarfile
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, suspend, wait_for
from support import mounting
from support.loopback import Site, address
from support.multihost import PATIENCE
from support.tiers import full

sandbox = mounting.sandbox

PHOTOS = {f"{n}.jpg": bytes([n]) * 200_000 for n in range(8)}


def start(lab, *mount_options):
    [node] = lab.cluster("a", osds=1, code="1+0", options=["--lease", "6s"])
    x = lab.mount("x", options=mount_options, env={"HOLDFAST_ARCHIVE_DIR": f"{lab.work}/archives"})
    return node, x, lab.mount("y")


def make_tree(lab):
    tree = Path(lab.work, "photos")
    (tree / "sub").mkdir(parents=True)
    for name, data in PHOTOS.items():
        (tree / name).write_bytes(data)
    os.link(tree / "1.jpg", tree / "sub/hard")
    (tree / "sub/soft").symlink_to("../2.jpg")

    for path, mode in ((tree / "3.jpg", 0o4750), (tree / "sub", 0o2710)):
        os.chown(path, 12, 34)
        os.setxattr(path, "user.tag", b"red")
        path.chmod(mode)
        os.utime(path, ns=(5, 1_500_000_000_000_000_000))
    return tree


def describe(tree):
    def of(path):
        found = path.lstat()
        contents = os.readlink(path) if path.is_symlink() else None if path.is_dir() else (path.read_bytes(), found.st_nlink)
        tags = [name for name in os.listxattr(path, follow_symlinks=False) if name.startswith("user.")]
        return found.st_mode, found.st_uid, found.st_gid, found.st_mtime_ns // 10**9, tags, contents

    return {str(path.relative_to(tree)): of(path) for path in Path(tree).rglob("*")}


def move_after_the_cut(lab, x):
    """Returns a description of the tree. The mount holds the directory and has its ids, so `mv` needs no answer."""
    tree = make_tree(lab)
    expected = describe(tree)
    Path(x.path("first")).write_bytes(b"first")
    run("sync", x.path("first"))
    x.isolate()
    run("mv", tree, x.mnt, timeout=PATIENCE)
    return expected


def await_lingering(node):
    wait_for("the session lingers", lambda: "lingering" in node.cli("client", "list", "--json").stdout, PATIENCE)


def archives(mount):
    return json.loads(mount.run(HOLDFAST, "status", mount.mnt, "--json", check=False).stdout)["archives"]


@pytest.mark.parametrize("fault", ["listing", "interrupt", full("leader"), full("stop")])
def test_a_tree_that_is_moved_just_after_the_network_fails_arrives(lab, fault):
    node, x, y = start(lab, *(["--outage-timeout", "5s"] if fault == "stop" else []))
    expected = move_after_the_cut(lab, x)
    await_lingering(node)

    if fault == "listing":
        assert os.listdir(y.mnt) == ["first"]
        assert any("session evicted" in line and 'path="/"' in line and "other_client" in line for line in node.output.splitlines())
    elif fault == "leader":
        node.kill()
        node.start()
    else:
        x.process.send_signal(signal.SIGINT)
        wait_for("the stop", lambda: "stopping" in x.output)
        if fault == "interrupt":
            x.process.send_signal(signal.SIGINT)
        assert x.process.wait(PATIENCE) == 1
        assert len(list(Path(lab.work, "archives").glob("*/*.waiting.tar"))) == 1
    x.rejoin()
    if fault in ("interrupt", "stop"):
        stranger = lab.mount("z", env={"HOLDFAST_ARCHIVE_DIR": f"{lab.work}/archives"})
        assert [each["may_return"] for each in archives(stranger)] == [True] and os.listdir(stranger.mnt) == ["first"]
        x.start()

    wait_for("the files", lambda: os.path.exists(y.path("photos")), PATIENCE)
    assert describe(y.path("photos")) == expected == describe(x.path("photos"))
    wait_for("the archive is gone", lambda: archives(x) == [], PATIENCE)
    x.run(HOLDFAST, "admin", "sync", x.mnt)


def test_files_that_cannot_return_stay_in_an_archive_that_status_names(lab):
    node, x, y = start(lab)
    move_after_the_cut(lab, x)
    await_lingering(node)
    Path(y.path("photos")).write_text("a colleague's file")
    x.rejoin()

    wait_for("the decision", lambda: [each["may_return"] for each in archives(x)] == [False], PATIENCE)
    [entry] = archives(x)
    archive = Path(entry["archive"])
    assert {f"photos/{name}" for name in PHOTOS} <= set(entry["paths"]) and stat.S_IMODE(archive.stat().st_mode) == 0o600
    assert f"could not return, and are in {archive}" in x.run(HOLDFAST, "status", x.mnt, check=False).stdout
    assert sorted(os.listdir(x.mnt)) == ["first", "photos"] and Path(x.path("photos")).read_text() == "a colleague's file"

    with tarfile.open(archive) as tar:
        assert tar.getmember("files/photos/3.jpg").pax_headers["SCHILY.xattr.user.tag"] == "red"
    run("tar", "-xpf", archive, "-C", lab.work, "files")
    unpacked = Path(lab.work, "files/photos")
    assert {name: (unpacked / name).read_bytes() for name in PHOTOS} == PHOTOS and (unpacked / "sub/soft").read_bytes() == PHOTOS["2.jpg"]
    assert (unpacked / "sub/hard").samefile(unpacked / "1.jpg") and (unpacked / "3.jpg").stat().st_uid == 12

    archive.unlink()
    assert archives(x) == []


@pytest.mark.full
def test_the_files_of_a_move_outlive_a_crash_of_the_only_server(lab):
    node, x, y = start(lab)
    source, files = Path(lab.work, "source"), {f"{n}.bin": os.urandom(5 << 20) for n in range(12)}
    source.mkdir()
    for name, data in files.items():
        (source / name).write_bytes(data)

    run("sh", "-c", 'mv "$1"/* "$2" && kill -9 "$3"', "sh", source, x.mnt, node.process.pid)
    node.kill()
    node.start()
    x.run(HOLDFAST, "admin", "sync", x.mnt)
    assert {name: Path(y.path(name)).read_bytes() == data for name, data in files.items()} == dict.fromkeys(files, True)


@pytest.mark.root
@pytest.mark.parametrize("home", ["mnt", full("home")], ids=["on the cluster", "local"])
def test_an_ordinary_users_archive_is_on_a_local_disk(sandbox, home):
    work, spare = Path(sandbox.work), Path("/var/tmp/holdfast-archives-65534")
    expected = spare if home == "mnt" else work / "home/.local/state/holdfast/archives"
    earlier = set(expected.glob("*"))

    def remove_archives():
        for directory in set(expected.glob("*")) - earlier:
            shutil.rmtree(directory)
        with contextlib.suppress(OSError):
            expected.rmdir()

    with Site(work) as site:
        site.callback(remove_archives)
        node = site.node("a", "--init", "--osds", 1, "--lease", "6s").start()
        token = site.token(node, "--client")
        owner = site.mount("owner", "a", "home", token).start()
        os.chown(owner.mnt, 65534, 65534)
        owner.stop()

        os.chown(token, 65534, 65534)
        mounting.become_ordinary_user(sandbox)
        sandbox.sh("mkdir mnt home")
        # Without `nosyncfs`, each close on such a mount commits.
        mount = site.process("x")
        mount.command = lambda: [*sandbox.prefix, "env", "-i", f"PATH={os.environ['PATH']}", f"HOME={work / home}", sandbox.binary,
                                 "mount", f"{address('a')}/home", work / "mnt", "--token-file", token, "-o", "nosyncfs"]
        mount.start()

        sandbox.sh("echo first > mnt/first; sync mnt/first")
        suspend(node.process.pid)
        sandbox.sh("echo closed > mnt/new")
        mount.process.send_signal(signal.SIGINT)
        wait_for("the stop", lambda: "stopping" in mount.output)
        mount.process.send_signal(signal.SIGINT)
        assert mount.process.wait(PATIENCE) == 1

        [directory] = set(expected.glob("*")) - earlier
        [archive] = directory.glob("*.waiting.tar")
        assert (archive.stat().st_uid, stat.S_IMODE(archive.stat().st_mode)) == (65534, 0o600)

        node.kill()
        node.start()
        sandbox.sh("fusermount3 -uz mnt", check=False)
        mount.start(PATIENCE)
        wait_for("the archive is gone", lambda: not any(directory.iterdir()), PATIENCE)
        assert sandbox.sh("cat mnt/new").stdout == "closed\n"
        mount.stop()
