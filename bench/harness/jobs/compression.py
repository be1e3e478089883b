"""What compression saves and what it costs, in one process at 4+2. Each part runs with it off and on, on new clusters.

space      the stored bytes of a source tree, a JSON log and random data, after repacking; it needs no quiet machine
rates      streams of each kind of data on six disks in memory, with the process's CPU seconds per GiB
harddisks  twelve streams of the JSON log on six emulated hard disks, and then direct 4 KiB reads, one at a time

The source tree is the code and the manual of this repository. The log is synthetic. `percent` compares the medians of on and off.
"""

import argparse
import contextlib
import functools
import json
import mmap
import os
import random
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import REPO, run

from .common import LIMIT_SECONDS, MIB, Report, add_list_flag, cpu_seconds, in_turns, percent, positive, seconds
from .disks import memory_disks
from .harddisks import System
from .setups import Servers, add_build_flag, one_process

METHODS = ["off", "zstd"]
STREAMS = 12
SMALL_READS = 200
# Longer than a stripe, and no multiple of a shard, so that no two shards of a stripe are equal.
SAMPLE_MIB = 17

Figures = dict[str, float]


def archive_of_sources(path: Path) -> Path:
    run("git", "-C", REPO, "archive", "--output", path, "HEAD", "objstore", "meta", "fs", "bench/sim", "scripts", "tests/e2e", "docs")
    return path


def json_log(size: int) -> bytes:
    rng, log, now = random.Random(1), bytearray(), 1_700_000_000.0
    while len(log) < size:
        now += rng.expovariate(200)
        entry = {
            "time": time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(now)) + f".{int(now % 1 * 1000):03}Z",
            "level": rng.choices(["info", "warning", "error"], [90, 8, 2])[0],
            "host": f"web-{rng.randrange(20)}",
            "method": rng.choices(["GET", "POST", "DELETE"], [80, 15, 5])[0],
            "path": f"/api/v1/{rng.choice(['users', 'orders', 'items', 'sessions'])}/{rng.randrange(100_000)}",
            "status": rng.choices([200, 404, 500], [94, 5, 1])[0],
            "duration_ms": round(rng.lognormvariate(3, 1), 1),
            "request_id": f"{rng.getrandbits(64):016x}",
        }
        log += json.dumps(entry).encode() + b"\n"
    return bytes(log[:size])


@functools.cache
def sample(kind: str) -> bytes:
    size = SAMPLE_MIB * MIB
    if kind == "source":
        with tempfile.TemporaryDirectory() as home:
            return (archive_of_sources(Path(home, "sources.tar")).read_bytes() * 2)[:size]
    return json_log(size) if kind == "log" else os.urandom(size)


def pieces(kind: str, mib: int) -> Iterator[memoryview]:
    data = memoryview(sample(kind))
    return (data[number % SAMPLE_MIB * MIB :][:MIB] for number in range(mib))


def write(path: Path, kind: str, mib: int) -> None:
    with path.open("wb", buffering=0) as file:
        file.writelines(pieces(kind, mib))
        os.fsync(file)


def read(path: Path, kind: str, mib: int) -> None:
    buffer = bytearray(MIB)
    with path.open("rb", buffering=0) as file:
        if any(file.readinto(buffer) != MIB or buffer != piece for piece in pieces(kind, mib)):
            raise SystemExit(f"{path} has wrong data")


def space(work: Path, args: argparse.Namespace, method: str) -> Figures:
    figures = {}
    with one_process(work, "4+2", build=args.build) as servers:
        node, before = servers.client, 0
        node.cli("cluster", "set", "--compress", method)
        for kind in ["source", "log", "random"]:
            if kind == "source":
                run("tar", "-xf", archive_of_sources(work / "sources.tar"), "-C", servers.mount)
            else:
                write(servers.mount / kind, kind, args.mib)
            servers.settle()
            node.cli("admin", "repack", timeout=LIMIT_SECONDS)
            servers.settle()

            live = node.status()["space"]["live"]
            figures[f"{kind}_stored_mib"], before = (live - before) / MIB, live
    return figures


def rates(work: Path, args: argparse.Namespace, method: str) -> Figures:
    figures = {}
    with memory_disks(work, 6) as disks, one_process(work, "4+2", build=args.build, disks=[disk / "data" for disk in disks]) as servers:
        node = servers.client
        node.cli("cluster", "set", "--compress", method)
        for kind in ["source", "log", "random"]:
            path = servers.mount / kind
            for operation in (write, read):
                servers.drop_caches()
                cpu_before = cpu_seconds(node)
                elapsed = seconds(functools.partial(operation, path, kind, args.mib))
                figures[f"{kind}_{operation.__name__}_mib_s"] = args.mib / elapsed
                figures[f"{kind}_{operation.__name__}_cpu_s_per_gib"] = (cpu_seconds(node) - cpu_before) * 1024 / args.mib
            path.unlink()
            servers.settle()
    return figures


def small_read_ms(paths: list[Path], mib: int) -> float:
    """The median."""
    rng, buffer, times = random.Random(1), mmap.mmap(-1, 4096), []
    for _ in range(SMALL_READS):
        with open(os.open(rng.choice(paths), os.O_RDONLY | os.O_DIRECT), "rb", buffering=0) as file:
            times.append(seconds(functools.partial(os.preadv, file.fileno(), [buffer], rng.randrange(mib * 256) * 4096)))
    return 1000 * statistics.median(times)


def harddisks(work: Path, args: argparse.Namespace, method: str) -> Figures:
    figures, mib = {}, max(args.mib // STREAMS, 1)
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(STREAMS) as pool:
        system = System("one", work, argparse.Namespace(**vars(args), code="4+2"), stack)
        assert isinstance(system.filesystem, Servers)
        system.node.cli("cluster", "set", "--compress", method)
        paths = [system.filesystem.mount / f"log{number}" for number in range(STREAMS)]

        for operation in (write, read):
            system.settle()
            start, before = time.monotonic(), system.counters()
            list(pool.map(functools.partial(operation, kind="log", mib=mib), paths))
            figures[f"{operation.__name__}_mib_s"] = mib * STREAMS / (time.monotonic() - start)
            figures[f"{operation.__name__}_device_mib"] = (system.counters()["bytes"] - before["bytes"]) / MIB
            system.empty_caches()

        seeks_before = system.counters()["seeks"]
        figures["read_4k_ms"] = small_read_ms(paths, mib)
        figures["read_4k_seeks"] = (system.counters()["seeks"] - seeks_before) / SMALL_READS
    return figures


PARTS: dict[str, Callable[[Path, argparse.Namespace, str], Figures]] = {"space": space, "rates": rates, "harddisks": harddisks}


def flags(parser: argparse.ArgumentParser) -> None:
    add_list_flag(parser, "--parts", PARTS)
    add_build_flag(parser)
    parser.add_argument("--mib", type=positive, default=1024, help="the size of each job's data (default: %(default)s)")
    parser.add_argument("--rounds", type=positive, default=3, help="of the timed parts (default: %(default)s)")
    parser.add_argument("--slow", type=positive, default=1, help="slows the hard disks by this factor")


def measure(work: Path, args: argparse.Namespace) -> Report:
    for kind in ["source", "log", "random"]:
        sample(kind)

    report: Report = {}
    for part in args.parts:
        rounds: dict[str, list[Figures]] = {method: [] for method in METHODS}
        for method in in_turns(1 if part == "space" else args.rounds, METHODS):
            with tempfile.TemporaryDirectory(dir=work) as home:
                rounds[method].append(PARTS[part](Path(home), args, method))

        report[part] = {}
        for name in rounds["off"][0]:
            off, on = ([figures[name] for figures in rounds[method]] for method in METHODS)
            report[part][name] = {"off": round(statistics.median(off), 2), "zstd": round(statistics.median(on), 2)}
            report[part][name]["percent"] = percent(on, off) if statistics.median(off) else None
    return report
