"""Concurrent clients on several mounts that write separate parts of one file or directory, and check each other's parts."""
import contextlib
import itertools
import mmap
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor

from support.syscalls import copy_file_range
from support.workloads.linearizable import is_linearizable, name_operation, saw, wrote

# No multiple of a page, so that neighbours share pages.
RECORD = 4600


def together(client, count):
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(client, range(count)))


def check_registers(histories):
    """Each client has a list of (register, start, end, effect). Linearizability composes, so each register is checked alone."""
    for register in {event[0] for history in histories for event in history}:
        assert is_linearizable([[event[1:] for event in history if event[0] == register] for history in histories]), register


def ranges(directories, operations, halfway=lambda: None):
    """Each record of a growing file is a register. A client mostly writes its own records, and reads anyone's."""
    count, values, ends = len(directories), itertools.count(1), [0]

    def client(number):
        rng, history = random.Random(number), []
        with open(os.open(directories[number] / "ranges", os.O_RDWR | os.O_CREAT), "r+b", buffering=0) as file:
            for n in range(operations):
                if (number, n) == (0, operations // 2):
                    halfway()
                choice, size_min = rng.random(), max(ends)
                register = (n // 10 + rng.randrange(2)) * count + (number if choice < 0.55 else rng.randrange(count))
                start = time.monotonic_ns()
                if choice < 0.6:
                    value = next(values)
                    os.pwrite(file.fileno(), value.to_bytes(8) * (RECORD // 8), register * RECORD)
                    ends.append((register + 1) * RECORD)
                    history.append((register, start, time.monotonic_ns(), wrote(value)))
                elif choice < 0.9:
                    data = os.pread(file.fileno(), RECORD, register * RECORD)
                    assert data == data[:8] * (RECORD // 8) and (data or register * RECORD >= size_min), "a torn or short read"
                    history.append((register, start, time.monotonic_ns(), saw(int.from_bytes(data[:8]))))
                else:
                    assert (os.fstat(file.fileno()).st_size if n % 2 else file.seek(0, os.SEEK_END)) >= size_min
        return history

    histories = together(client, count)
    data, now = (directories[0] / "ranges").read_bytes(), time.monotonic_ns()
    assert len(data) == max(ends)
    final = [(at // RECORD, now, now, saw(int.from_bytes(data[at:at + 8]))) for at in range(0, len(data), RECORD)]
    check_registers([*histories, final])


def names(directories, operations, halfway=lambda: None):
    """Each client creates files of its own, races the others for exclusive creates, and changes symlinks that are registers."""
    values, made, won = itertools.count(1), [], []

    def client(number):
        directory, rng, history = directories[number], random.Random(number), []
        for n in range(operations):
            if (number, n) == (0, operations // 2):
                halfway()
            (directory / f"{number}.{n}").write_text(f"{number}.{n}")
            made.append(f"{number}.{n}")
            if n % 4 == 0:
                with contextlib.suppress(FileExistsError):
                    (directory / f"race{n}").touch(exist_ok=False)
                    won.append(n)
            elif n % 4 == 1:
                before = made[:]
                assert (directory / before[-2]).read_text() == before[-2] and set(before) <= set(os.listdir(directory))
            else:
                start, effect = time.monotonic_ns(), name_operation(directory / f"link{n // 8}", rng, next(values))
                history.append((n // 8, start, time.monotonic_ns(), effect))
        return history

    check_registers(together(client, len(directories)))
    assert sorted(won) == list(range(0, operations, 4))
    assert all((directories[-1] / name).read_text() == name for name in made)


def exercise(directories, operations, seed=0):
    """The operations of fsx, each on a random mount, against a model. Most writes stay in their mount's own stripes of the file."""
    rng, model, stripe = random.Random(seed), bytearray(), 50_000
    weights = {"own": 60, "write": 4, "read": 18, "stat": 6, "fsync": 2, "reopen": 2, "append": 1, "truncate": 1, "allocate": 1,
               "copy": 1, "map read": 1, "map write": 1, "punch": 1}

    def store(at, data):
        model.extend(bytes(max(0, at - len(model))))
        model[at:at + len(data)] = data

    with contextlib.ExitStack() as stack:
        fds = [os.open(directory / "exercised", os.O_RDWR | os.O_CREAT) for directory in directories]
        stack.callback(lambda: list(map(os.close, fds)))
        for step, kind in enumerate(rng.choices(list(weights), list(weights.values()), k=operations)):
            mount, data = rng.randrange(len(fds)), rng.randbytes(rng.choice([1, 700, 4096, stripe // 2]))
            fd, at = fds[mount], rng.randrange(4 * len(fds) * stripe)
            if kind == "own":
                at = (rng.randrange(4) * len(fds) + mount) * stripe + rng.randrange(stripe - len(data))
            end, where = at + len(data), f"seed {seed}, step {step}: {kind} at {at} on mount {mount}"
            match kind:
                case "own" | "write":
                    store(at, data[:os.pwrite(fd, data, at)])
                case "read":
                    assert os.pread(fd, len(data), at) == model[at:end], where
                case "fsync":
                    os.fsync(fd)
                case "reopen":
                    os.close(fd)
                    fds[mount] = os.open(directories[mount] / "exercised", os.O_RDWR)
                case "append":
                    with open(directories[mount] / "exercised", "ab", buffering=0) as file:
                        model.extend(data[:file.write(data)])
                case "truncate":
                    os.ftruncate(fd, at)
                    model[:] = model[:at].ljust(at, b"\0")
                case "allocate":
                    os.posix_fallocate(fd, at, len(data))
                    store(end, b"")
                case "copy" if len(data) <= min(at, os.fstat(fd).st_size):
                    store(at, model[:copy_file_range(fd, fd, len(data), 0, at)])
                case "map read" | "map write" | "punch" if end + mmap.PAGESIZE <= len(model):
                    with mmap.mmap(fd, 0) as mapping:
                        if kind == "map write":
                            mapping[at:end] = model[at:end] = data
                        elif kind == "punch":
                            mapping.madvise(mmap.MADV_REMOVE, at - at % mmap.PAGESIZE, mmap.PAGESIZE)
                            store(at - at % mmap.PAGESIZE, bytes(mmap.PAGESIZE))
                        assert mapping[at:end] == model[at:end], where
                case _:
                    assert os.fstat(fd).st_size == len(model), where
        assert all((directory / "exercised").read_bytes() == model for directory in directories), f"seed {seed}"
