"""The time to rebuild one OSD after it is replaced by an empty one, idle and beside a client.

The cluster has one OSD for each shard, and all share one disk. Caches are emptied before each rebuild.
Each client first runs alone for three seconds, for comparison. It uses direct I/O. The loads are:

idle     no client
trickle  ten 4 KiB reads a second, from random files
read     eight threads that read random files as fast as they can
write    eight threads that overwrite and sync one file each as fast as they can
"""

import argparse
import contextlib
import itertools
import mmap
import os
import random
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from cluster import wait_for

from .common import LIMIT_SECONDS, MIB, Report, beside, counter, listed, matching, positive, shards
from .files import Files
from .setups import Servers, on_loopback, one_process

# The threads of each load.
LOADS = {"idle": 0, "trickle": 1, "read": 8, "write": 8}
ALONE_SECONDS = 3


@contextlib.contextmanager
def client(load: str, files: Files, size: int) -> Iterator[Report]:
    """Runs a load during the block. Afterwards the report has its rates."""
    start, block = time.monotonic(), 4096 if load == "trickle" else size

    def work(thread: int, done: threading.Event) -> int:
        buffer = mmap.mmap(-1, block)
        buffer.write(os.urandom(block))
        for count in itertools.count():
            if done.wait(start + count / 10 - time.monotonic() if load == "trickle" else 0):
                break
            path = f"{files.top}/load{thread}" if load == "write" else files.path(random.randrange(files.count))
            mode = os.O_WRONLY | os.O_CREAT | os.O_DSYNC if load == "write" else os.O_RDONLY
            with open(os.open(path, mode | os.O_DIRECT), "wb" if load == "write" else "rb", buffering=0) as file:
                if (file.write(buffer) if load == "write" else file.readinto(buffer)) != block:
                    raise SystemExit(f"a short transfer on {path}")
        return count

    report: Report = {}
    with beside(LOADS[load], work) as counts:
        yield report
    rate = sum(counts) / (time.monotonic() - start)
    report |= {"per_s": round(rate, 1), "mib_s": round(rate * block / MIB, 1)}


def rebuild(servers: Servers, files: Files, size: int, load: str) -> Report:
    def osd(status: Report) -> Report:
        return next(osd for osd in status["osds"] if osd["id"] == "osd.1")

    def whole() -> bool:
        status = nodes[0].status()
        return status["health"] == "ok" and status["repair"]["state"] == "idle" and osd(status)["state"] == "up"

    def repaired(unit: str = "stripes") -> float:
        return sum(counter(node, f"repair_{unit}") for node in nodes)

    def drop_caches() -> None:
        servers.background.wait()
        for process in servers.processes:
            process.cli("admin", "drop-caches")

    nodes = servers.nodes
    wait_for("a healthy cluster", whole, LIMIT_SECONDS)
    drop_caches()
    with client(load, files, size) as alone:
        time.sleep(ALONE_SECONDS if LOADS[load] else 0)
    drop_caches()
    shard_mib, before, bytes_before = osd(nodes[0].status())["live"] / MIB, repaired(), repaired("bytes")
    with client(load, files, size) as during:
        start = time.monotonic()
        nodes[0].cli("admin", "osd", "replace", "1")
        # Health is still `ok` until repair has noticed the empty OSD.
        wait_for("the rebuild", lambda: whole() and repaired() > before, LIMIT_SECONDS)
        seconds = time.monotonic() - start
    report = {"load": load, "seconds": round(seconds, 2), "stripes": int(repaired() - before), "shard_mib": round(shard_mib, 1)}
    report["data_mib"] = round((repaired("bytes") - bytes_before) / MIB, 1)
    return report | {"shard_mib_s": round(shard_mib / seconds, 1), "client_alone": alone, "client": during}


def flags(parser: argparse.ArgumentParser) -> None:
    loads = listed(matching("|".join(LOADS), f"some of {', '.join(LOADS)}"))
    parser.add_argument("--load", type=loads, nargs="?", const="write", default=",".join(LOADS), help="default: %(default)s")
    parser.add_argument("--hosts", type=positive, default=3, help="1 is a single process; more have a remote mount (default: 3)")
    parser.add_argument("--codes", type=listed(matching(r"[1-9]\d*\+[1-9]\d*", "a code with parity")), default="4+2", help="default: 4+2")
    parser.add_argument("--mib", type=positive, default=1024, help="the size of all files (default: %(default)s)")
    parser.add_argument("--size-kib", type=positive, default=256, help="the size of each file, a multiple of 4 (default: %(default)s)")


def measure(work: Path, args: argparse.Namespace) -> list[Report]:
    size, rows = args.size_kib << 10, []
    if size % 4096 or size > args.mib * MIB or any(shards(code) % args.hosts for code in args.codes):
        raise SystemExit("--size-kib must be a multiple of 4 that fits in --mib, and --hosts must divide the number of shards")
    for code in args.codes:
        with tempfile.TemporaryDirectory(dir=work) as home, contextlib.ExitStack() as stack:
            if args.hosts == 1:
                servers = stack.enter_context(one_process(Path(home), code))
            else:
                servers = stack.enter_context(on_loopback(Path(home), code, hosts=args.hosts, own_session=False))
            files = Files(str(servers.mount), args.mib * MIB // size, 1000)
            files.fill(lambda: os.urandom(size))
            servers.sync()
            rows += [{"code": code, "hosts": args.hosts} | rebuild(servers, files, size, load) for load in args.load]
    return rows
