"""Concurrent clients on several mounts of one directory, with checks of what they saw."""
import fcntl
import itertools
import os
import random
import struct
import time
from concurrent.futures import ThreadPoolExecutor

MODES = ["name", "data", "reopen", "append", "lock", "flock"]


def is_linearizable(histories):
    """Each client's history is a list of (start, end, effect). An effect maps a register's value to its possible next values."""
    seen, todo = set(), [((0,) * len(histories), 0)]
    while todo:
        positions, value = todo.pop()
        heads = {client: histories[client][at] for client, at in enumerate(positions) if at < len(histories[client])}
        if not heads:
            return True
        first_end = min(end for _, end, _ in heads.values())
        for client, (start, _, effect) in heads.items():
            advanced = tuple(at + (other == client) for other, at in enumerate(positions))
            fresh = {(advanced, after) for after in effect(value) if start <= first_end} - seen
            seen |= fresh
            todo += fresh
    return False


def wrote(value):
    return lambda _: [value]


def saw(value):
    return lambda now: [now] * (now == value)


def name_operation(path, rng, value):
    """The register is a symlink, and 0 means that it is absent."""
    try:
        match rng.randrange(6):
            case 0:
                os.symlink(str(value), f"{path}.{value}")
                os.rename(f"{path}.{value}", path)
                return wrote(value)
            case 1:
                os.symlink(str(value), path)
                return lambda now: [value] * (now == 0)
            case 2:
                os.unlink(path)
                return lambda now: [0] * (now != 0)
        return saw(int(os.readlink(path)))
    except FileNotFoundError:
        return saw(0)
    except FileExistsError:
        return lambda now: [now] * (now != 0)


def file_operation(mode, fd, rng, value):
    def read():
        return int.from_bytes(os.pread(fd, 8, 0))

    if mode == "append":
        os.write(fd, value.to_bytes(8))
        return value
    if mode == "flock":
        fcntl.flock(fd, fcntl.LOCK_EX)
    elif mode == "lock":
        fcntl.fcntl(fd, fcntl.F_OFD_SETLKW, struct.pack("hhqqi4x", fcntl.F_WRLCK, 0, 0, 0, 0))
    elif rng.random() < 0.6:
        return saw(read())
    os.pwrite(fd, (read() + 1 if "lock" in mode else value).to_bytes(8), 0)
    return wrote(value)


def check(mounts, mode, operations, halfway=lambda: None):
    """Runs one client per mount. The first calls `halfway` in the middle of its run."""
    (mounts[0] / mode).mkdir()
    (mounts[0] / mode / "file").write_bytes(bytes(8))
    values = itertools.count(1)

    def client(number):
        directory, rng, history = mounts[number] / mode, random.Random(number), []
        with open(directory / "file", "r+b" if mode == "data" else "rb") as kept:
            for n in range(operations):
                if (number, n) == (0, operations // 2):
                    halfway()
                start = time.monotonic_ns()
                if mode == "name":
                    effect = name_operation(directory / "link", rng, next(values))
                elif mode == "data":
                    effect = file_operation(mode, kept.fileno(), rng, next(values))
                else:
                    with open(directory / "file", "ab" if mode == "append" else "r+b") as fresh:
                        effect = file_operation(mode, fresh.fileno(), rng, next(values))
                history.append((start, time.monotonic_ns(), effect))
        return history

    with ThreadPoolExecutor(len(mounts)) as pool:
        histories = list(pool.map(client, range(len(mounts))))
    records = [record for record, in struct.iter_unpack(">Q", (mounts[-1] / mode / "file").read_bytes())]
    if mode == "append":
        assert sorted(records) == list(range(len(mounts) * operations + 1))
    elif "lock" in mode:
        assert records == [len(mounts) * operations]
    else:
        assert is_linearizable(histories), mode
