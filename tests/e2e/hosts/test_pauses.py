"""Programs on a mount that is cut off or stopped for longer than its lease."""
import ast
import json
import os
import sys
import time
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.multihost import PATIENCE
from support.tiers import full

PHOTOS = {f"{n}.jpg": bytes([n]) * 200_000 for n in range(8)}

WAIT = """
import os, sys, time
def wait():
    print("ready", flush=True)
    while not os.path.exists(sys.argv[2]):
        time.sleep(0.05)
"""
LOCKER = WAIT + """
import fcntl
fd = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
fcntl.flock(fd, fcntl.LOCK_EX)
wait()
os.write(fd, b"still mine")
os.fsync(fd)
"""
DATABASE = WAIT + """
import sqlite3
db = sqlite3.connect(sys.argv[1], isolation_level=None)
db.execute("pragma journal_mode=wal")
db.execute("create table t (n)")
db.execute("insert into t values (1)")
wait()
db.execute("insert into t values (2)")
assert db.execute("select sum(n) from t").fetchone() == (3,)
"""
READER = WAIT + """
import mmap
os.chdir(sys.argv[1])
fds = {name: os.open(name, os.O_RDONLY) for name in ("open", "mapped", "deleted", "replaced")}
mapping = mmap.mmap(fds["mapped"], 0, prot=mmap.PROT_READ)
def view():
    named = {name: open(name).read(3) for name in os.listdir()}
    opened = {name: os.pread(fd, 3, 0).decode() for name, fd in fds.items()}
    return named, opened, mapping[:3], os.path.exists("created"), os.stat("closed").st_size
view()
wait()
print(view())
"""
LOGGER = 'n=0; while [ ! -e "$2" ]; do n=$((n + 1)); echo $n >> "$1" || exit 1; sleep 0.05; done; echo $n'


def make_photos(lab):
    source = Path(lab.work, "photos")
    source.mkdir()
    for name, data in PHOTOS.items():
        (source / name).write_bytes(data)
    return source


def contents(directory):
    return {path.name: path.read_bytes() for path in Path(directory).iterdir()}


def states(node):
    return sorted(client["state"] for client in json.loads(node.cli("client", "list", "--json").stdout) if client["kind"] == "mount")


@pytest.mark.timeout(900)
@pytest.mark.parametrize(("fault", "hosts", "lease", "seconds"), [
    ("cut", "a", "3s", 0), full("stop", "a", "3s", 0), full("cut", "abc", "15s", 60), full("stop", "abc", "15s", 300),
])
def test_programs_outlive_a_pause_while_others_work_elsewhere(lab, fault, hosts, lease, seconds):
    node, *_ = lab.cluster(hosts, osds=1, code=f"1+{len(hosts) - 1}", options=["--lease", lease])
    x, y = lab.mount("x"), lab.mount("y")
    go, source = Path(lab.work, "go"), make_photos(lab)
    run("mkdir", x.path("mine"), x.path("theirs"))
    Path(x.path("theirs", "note")).write_text("old")
    logs = {name: Path(lab.work, f"{name}.log") for name in ("lock", "db", "log", "mv")}
    programs = {
        "lock": lab.spawn([sys.executable, "-c", LOCKER, x.path("mine", "lock"), go], logs["lock"]),
        "db": lab.spawn([sys.executable, "-c", DATABASE, x.path("mine", "db"), go], logs["db"]),
        "log": lab.spawn(["sh", "-c", LOGGER, "sh", x.path("mine", "log"), go], logs["log"]),
    }
    wait_for("the programs are ready", lambda: all("ready" in logs[name].read_text() for name in ("lock", "db")), PATIENCE)
    # This takes the write delegations of the root and of `theirs`, as ten idle seconds would.
    assert Path(y.path("theirs", "note")).read_text() == "old"
    Path(y.path("theirs", "first")).touch()
    Path(y.path("first")).touch()
    assert Path(x.path("theirs", "note")).read_text() == "old"

    (x.isolate if fault == "cut" else x.pause)()
    programs["mv"] = lab.spawn(["mv", source, x.path("mine")], logs["mv"])
    wait_for("the session lingers", lambda: states(node) == ["active", "lingering"], PATIENCE)
    Path(y.path("theirs", "note")).write_text("new")
    node.s3().put_object(Bucket="shared", Key="over-s3", Body=b"data")
    # The length of the pause is the fault.
    time.sleep(seconds)
    assert node.status()["health"] == "ok" or hosts == "a"
    assert "1 silent and lingering" in node.cli("status", check=False).stdout

    (x.rejoin if fault == "cut" else x.resume)()
    go.touch()
    assert {name: program.wait(PATIENCE) for name, program in programs.items()} == dict.fromkeys(programs, 0)
    assert (Path(x.path("theirs", "note")).read_text(), Path(x.path("over-s3")).read_text()) == ("new", "data")
    assert contents(y.path("mine", "photos")) == PHOTOS and Path(y.path("mine", "lock")).read_text() == "still mine"
    assert Path(y.path("mine", "log")).read_text().split() == [str(n + 1) for n in range(int(logs["log"].read_text()))]
    assert states(node) == ["active", "active"] and "evicted" not in x.output


@pytest.mark.full
@pytest.mark.parametrize("fault", ["cut", "stop"])
def test_a_lingering_mount_reads_nothing_stale_from_the_kernel(lab, fault):
    [node] = lab.cluster("a", osds=1, code="1+0", options=["--lease", "3s"])
    x, y = lab.mount("x"), lab.mount("y")
    go, log = Path(lab.work, "go"), Path(lab.work, "reader.log")
    for name in ("open", "mapped", "deleted", "replaced", "closed"):
        Path(y.path(name)).write_text("old")
    reader = lab.spawn([sys.executable, "-c", READER, x.mnt, go], log)
    wait_for("the reader is ready", lambda: "ready" in log.read_text(), PATIENCE)
    # The root counts too.
    wait_for("the leader knows the open files", lambda: max(session["open"] for session in node.status()["sessions"]) >= 5, PATIENCE)

    (x.isolate if fault == "cut" else x.pause)()
    wait_for("the session lingers", lambda: states(node) == ["active", "lingering"], PATIENCE)
    for name, text in {"open": "new", "mapped": "new", "closed": "newer"}.items():
        with open(y.path(name), "r+") as file:
            file.write(text)
    for name in ("created", "next"):
        Path(y.path(name)).write_text("new")
    os.rename(y.path("next"), y.path("replaced"))
    os.unlink(y.path("deleted"))
    run(HOLDFAST, "admin", "sync", y.mnt)

    # Its calls begin during the pause.
    go.touch()
    (x.rejoin if fault == "cut" else x.resume)()
    assert reader.wait(PATIENCE) == 0, log.read_text()
    named, opened, *rest = ast.literal_eval(log.read_text().splitlines()[-1])
    assert named == dict.fromkeys(["open", "mapped", "replaced", "closed", "created"], "new")
    assert (opened, rest) == ({"open": "new", "mapped": "new", "deleted": "old", "replaced": "old"}, [b"new", True, 5])
    assert "evicted" not in x.output


def test_a_reader_evicts_a_lingering_mount_which_names_what_it_has_lost(lab):
    [node] = lab.cluster("a", osds=1, code="1+0", options=["--lease", "3s"])
    x = lab.mount("x")
    go, log = Path(lab.work, "go"), Path(lab.work, "writer.log")
    run("mkdir", x.path("dir"))
    program = WAIT + "fd = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT); os.write(fd, b'old'); os.fsync(fd)\n"
    program += f"os.write(fd, b' lost'); os.kill({x.process.pid}, 19); wait(); os.fsync(fd)"
    writer = lab.spawn([sys.executable, "-c", program, x.path("dir", "a b"), go], log)
    wait_for("the session lingers", lambda: states(node) == ["lingering"], PATIENCE)

    assert node.s3().get_object(Bucket="shared", Key="dir/a b")["Body"].read() == b"old"
    x.resume()
    go.touch()
    assert writer.wait(PATIENCE) == 1 and "Input/output error" in log.read_text()
    assert "lost changes of dir/a b" in x.run(HOLDFAST, "status", x.mnt, check=False).stdout and '"dir/a b"' in x.output
    assert node.s3().get_object(Bucket="shared", Key="dir/a b")["Body"].read() == b"old"


def test_with_syncclose_a_move_has_stored_its_files_when_it_ends(lab):
    [node] = lab.cluster("a", osds=1, code="1+0", options=["--lease", "3s"])
    x = lab.mount("x", options=["-o", "syncclose"])
    source = make_photos(lab)

    run("sh", "-c", 'mv "$1" "$2" && kill -9 "$3"', "sh", source, x.mnt, x.process.pid)
    x.kill()
    assert {name: node.s3().get_object(Bucket="shared", Key=f"photos/{name}")["Body"].read() for name in PHOTOS} == PHOTOS


@pytest.mark.full
@pytest.mark.parametrize("moved", [0, 1, 20])
def test_with_syncclose_a_move_that_is_evicted_keeps_each_file_somewhere(lab, moved):
    [node] = lab.cluster("a", osds=1, code="1+0", options=["--lease", "3s"])
    x, y = lab.mount("x", options=["-o", "syncclose"]), lab.mount("y")
    source, files = Path(lab.work, "photos"), {f"{n:03}.jpg": os.urandom(50_000) for n in range(300)}
    source.mkdir()
    for name, data in files.items():
        (source / name).write_bytes(data)

    mover = lab.spawn(["mv", *(source / name for name in files), x.mnt], Path(lab.work, "mv.log"))
    wait_for("the move is under way", lambda: len(os.listdir(source)) <= len(files) - moved, PATIENCE)
    x.pause()
    wait_for("the session lingers", lambda: states(node) == ["active", "lingering"], PATIENCE)
    node.cli("snapshot", "create", "shared", "now")
    contents(y.mnt)
    x.resume()

    mover.wait(PATIENCE)
    assert contents(y.mnt) | contents(source) == files
