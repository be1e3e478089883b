"""Runs inside the emulated machine, and checks an export through the kernel's clients.

/x, /y and /z are the export on three clients. /other is another mount of the bucket, beside the node in the network namespace `n`.
Each program is a process of its own. Closing any copy of a descriptor makes an NFS client sync the file, so this one must not inherit it.
"""
import contextlib
import errno
import fcntl
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import Future, ProcessPoolExecutor, wait
from pathlib import Path

ALICE = 2000
X, Y, Z, OTHER = Path("/x"), Path("/y"), Path("/z"), Path("/other/team")
BLOCK = 256 << 10
PROGRAMS = contextlib.ExitStack()
# The open files of a program, by path.
DESCRIPTORS: dict[Path, int] = {}


def become_alice() -> None:
    os.setgroups([])
    os.setgid(ALICE)
    os.setuid(ALICE)


class Program(ProcessPoolExecutor):
    def __init__(self) -> None:
        super().__init__(1, initializer=become_alice)
        PROGRAMS.enter_context(self)
        self(os.getpid)

    def __call__(self, function, *arguments):
        return self.submit(function, *arguments).result(200)


def descriptor(path: Path) -> int:
    if path not in DESCRIPTORS:
        DESCRIPTORS[path] = os.open(path, os.O_RDWR | os.O_CREAT, 0o644)
    return DESCRIPTORS[path]


def write(path: Path, offset: int, data: bytes) -> None:
    assert os.pwrite(descriptor(path), data, offset) == len(data)


def sync(path: Path) -> None:
    os.fsync(descriptor(path))


def close(path: Path) -> None:
    os.close(DESCRIPTORS.pop(path))


def store(path: Path, data: bytes) -> None:
    with path.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file)


def unlock(path: Path) -> None:
    fcntl.lockf(descriptor(path), fcntl.LOCK_UN, 100)


def try_lock(path: Path) -> bool:
    try:
        fcntl.lockf(descriptor(path), fcntl.LOCK_EX | fcntl.LOCK_NB, 100)
    except OSError as error:
        assert error.errno in (errno.EAGAIN, errno.EACCES), error
        return False
    return True


def wait_for(what: str, condition, seconds: int = 150) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(1)


def shell(script: str) -> str:
    return subprocess.check_output(["bash", "-ec", script], text=True).strip()


def check_files(name: str) -> None:
    x, y, data = Program(), Program(), os.urandom(8 << 20)
    x(store, X / name / "draft", data)
    assert (OTHER / name / "draft").read_bytes() == data
    assert (OTHER / name / "draft").stat().st_uid == (X / name / "draft").stat().st_uid == ALICE

    x(store, X / name / "final", b"replaced")
    x(os.rename, X / name / "draft", X / name / "final")
    assert os.listdir(OTHER / name) == ["final"]
    assert y(Path.read_bytes, Y / name / "final") == data

    # A client that had got a delegation for these reads would never see the change.
    (OTHER / name / "note").write_bytes(b"first")
    for _ in range(3):
        wait_for("the new file", lambda: y(Path.exists, Y / name / "note"))
        assert y(Path.read_bytes, Y / name / "note") == b"first"
    (OTHER / name / "note").write_bytes(b"other")
    wait_for("the change", lambda: y(Path.read_bytes, Y / name / "note") == b"other", 70)


def check_locks(name: str) -> None:
    """Each of the two clients and the other mount excludes the rest, until it unlocks or closes the file."""
    users = [(Program(), directory / name / "locked") for directory in (X, Y, OTHER)]
    for holder, path in users:
        for release in (unlock, close):
            wait_for(f"the lock on {path}", lambda: holder(try_lock, path), 30)  # noqa: B023
            assert [other for program, other in users if program is not holder and program(try_lock, other)] == []
            holder(release, path)
    program, path = users[0]
    wait_for("the last release", lambda: program(try_lock, path), 30)


def has_succeeded(call: Future) -> bool:
    error = call.exception(200)
    if error and not isinstance(error, OSError):
        raise error
    print(error or "succeeded", file=sys.stderr)
    return not error


def sessions() -> set[str]:
    listed = json.loads(shell("nsenter --net=/run/netns/n holdfast client list --data data --json"))
    return {client["session"] for client in listed if client["state"] == "active"}


def fail_the_mount(fault: str, serving_pid: int, earlier_sessions: set[str]) -> None:
    """The node's link is down, and is up afterwards."""
    if fault == "crash":
        os.kill(serving_pid, signal.SIGKILL)
        # A dead process's sockets would still deliver their requests.
        shell("ss --kill dst 10.0.0.2")
    else:
        wait_for("the end of the lease", lambda: earlier_sessions - sessions())
        # A mount without `--on-loss stop` lingers until another client needs its files.
        for path in OTHER.rglob("shared"):
            path.read_bytes()
    shell("ip link set to-n up")


def serving_process() -> int | None:
    answer = subprocess.run(["holdfast", "status", "/srv/files", "--json"], capture_output=True, text=True)
    status = json.loads(answer.stdout or "{}")
    return status["pid"] if status.get("mounts") else None


def is_active(unit: str) -> bool:
    return shell(f"systemctl is-active {unit} || true") == "active"


def check_loss(name: str, fault: str, server: str) -> None:
    """Cuts the mount off under three writers of one file, and then fails it. Prints what the clients were told is durable, but is lost."""
    writers = [(Program(), directory / name / "shared") for directory in (X, Y, Z)]
    renamer, blocks = Program(), [os.urandom(BLOCK) for _ in range(6)]
    renamer(os.mkdir, X / name / "names")
    renamer(os.chdir, X / name / "names")
    renamer(store, Path("new"), b"renamed")
    renamer(os.rename, "new", "old")
    serving_pid, earlier_sessions = serving_process(), sessions()
    for number, (program, path) in enumerate(writers):
        program(write, path, number * BLOCK, blocks[number])
        program(sync, path)
    durable = [0, 1, 2]

    # Whatever is answered from here on is only in the mount's memory. Calls that wait for the node stay unanswered.
    shell("ip link set to-n down")
    rename = renamer.submit(os.rename, "old", "new")
    writes = [program.submit(write, path, number * BLOCK, blocks[number]) for number, (program, path) in enumerate(writers, 3)]
    wait([rename, *writes], 3)
    answered = sum(call.done() for call in writes)
    fail_the_mount(fault, serving_pid, earlier_sessions)

    # The first writer syncs during the recovery, and the others after it. A fresh mount reports the loss to one of them.
    for number, (program, path) in enumerate(writers, 3):
        if has_succeeded(writes[number - 3]) and has_succeeded(program.submit(sync, path)):
            durable.append(number)
        wait_for("the mount and its server", lambda: is_active(server) and serving_process())

    stored = (OTHER / name / "shared").read_bytes()
    lost = [f"block {number}" for number in durable if stored[number * BLOCK:][:BLOCK] != blocks[number]]
    if has_succeeded(rename) and os.listdir(OTHER / name / "names") != ["new"]:
        lost.append("rename")
    print(json.dumps({"answered": answered, "durable": durable, "lost": lost}))


def check_idle_crash(name: str, server: str) -> None:
    """On this kernel, even a crash that loses nothing ends the mount's connection."""
    x, invocation = Program(), f"systemctl show --value --property InvocationID {server}"
    x(store, X / name / "before", b"before")
    before = shell(invocation)

    os.kill(serving_process(), signal.SIGKILL)
    wait_for("the server's restart", lambda: shell(invocation) != before and is_active(server))
    assert (OTHER / name / "before").read_bytes() == b"before"


def check_clients_continue(name: str) -> None:
    for client in (X, Y):
        program, path = Program(), client / name / client.name
        wait_for(f"a write on {client}", lambda: has_succeeded(program.submit(store, path, b"after")))  # noqa: B023
        assert (OTHER / name / client.name).read_bytes() == b"after"


if __name__ == "__main__":
    directory = Path(tempfile.mkdtemp(dir=OTHER))
    directory.chmod(0o755)
    os.chown(directory, ALICE, ALICE)
    with PROGRAMS:
        globals()[f"check_{sys.argv[1]}"](directory.name, *sys.argv[2:])
