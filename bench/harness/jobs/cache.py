"""Reads through the disk cache from a store with 20 ms of latency, beside JuiceFS with its cache and a local 1+0 mount.

`scripts/bench-deps.sh .venv` installs Redis and MinIO. JuiceFS is left out unless `juicefs` is on the PATH.
Both filesystems use one MinIO behind the relay of the job `store`.

sequential, sequential_direct   one file in reads of 1 MiB, buffered and with O_DIRECT
small, small_16                 files of 100 KiB in shuffled order, by one process and by 16
cold                            the buffered sequential read with an empty cache, and without a cache
cold_at_startup                 the same immediately after startup. The process then flushes its metadata, which is on the cache's disk

Every pass starts without data in memory: neither the mounts nor JuiceFS's cache files have pages in the kernel's cache.
`juicefs_in_memory` leaves those files there, as for a set that is smaller than the machine's memory. Names and attributes are looked up
before each pass. The systems take turns, and the percentages compare medians.
"""

import argparse
import contextlib
import json
import multiprocessing
import os
import random
import shutil
import time
from collections.abc import Callable
from functools import partial
from multiprocessing.pool import Pool
from pathlib import Path

from cluster import HOLDFAST, Cluster, drop_kernel_caches, run, wait_for
from support.servers.s3_servers import Minio

from .common import MIB, Holdfast, Report, in_turns, percent, positive
from .files import Files
from .peers import Peer, find_program, juicefs_on, juicefs_storage
from .setups import Filesystem, Servers, one_process
from .store import delayed, on_store
from .workloads import NOISE, read_noise, write_noise

LATENCY_MS = 20
SMALL_BYTES = 100 << 10
READERS = 16
# A process flushes its history file a second after startup, and its settings after two.
STARTUP_SECONDS = 3


class PeerInMemory(Peer):
    """A peer whose data stays in the page cache."""

    def drop_caches(self) -> None:
        drop_kernel_caches(self.mount)
        for file in filter(Path.is_file, self.data[0].rglob("*")):
            file.read_bytes()


def small_files(mount: Path, count: int) -> Files:
    return Files(f"{mount}/small", count, per_dir=max(count // 10, 1))


def read_small(path: str) -> None:
    with open(path, "rb", buffering=0) as file:
        if file.read(MIB) != NOISE[:SMALL_BYTES]:
            raise RuntimeError(f"{path} has wrong data")


def fill(mount: Path, args: argparse.Namespace) -> None:
    write_noise(mount / "large", args.mib)
    small_files(mount, args.files).fill(lambda: NOISE[:SMALL_BYTES])


def sequential(mount: Path, flags: int = 0) -> float:
    return read_noise(mount / "large", (mount / "large").stat().st_size, flags)


def small(mount: Path, count: int, pool: Pool | None = None) -> float:
    """Files per second."""
    files = list(map(small_files(mount, count).path, range(count)))
    random.Random(1).shuffle(files)
    for file in files:
        os.stat(file)
    start = time.monotonic()
    list(pool.map(read_small, files) if pool else map(read_small, files))
    return count / (time.monotonic() - start)


def cache_status(cluster: Cluster) -> Report:
    return dict(json.loads(run(HOLDFAST, "cache", "status", cluster.mnt, "--json").stdout))


def cold(cached: Holdfast, uncached: Holdfast, cache_dir: Path, rounds: int, pause: float) -> Report:
    """Both restart before each pass, so neither has open connections."""
    rates: dict[str, list[int]] = {"with_cache": [], "without_cache": []}
    for name in in_turns(rounds, rates):
        cluster = cached if name == "with_cache" else uncached
        cluster.stop()
        if cluster is cached:
            shutil.rmtree(cache_dir)
        cluster.start()
        time.sleep(pause)
        rates[name].append(round(sequential(Path(cluster.mnt))))
        wait_for("the cache's writes", lambda: not cache_status(cached)["queued_bytes"])
    percent_kept = percent(rates["with_cache"], rates["without_cache"])
    return {"mib_s": rates, "percent": percent_kept, "cached_mib": cache_status(cached)["used_bytes"] // MIB}


def warm(systems: dict[str, Filesystem], job: Callable[[Path], float], rounds: int) -> Report:
    rates: dict[str, list[int]] = {name: [] for name in systems}
    for name in in_turns(rounds, systems):
        systems[name].drop_caches()
        rates[name].append(round(job(systems[name].mount)))
    return {"rates": rates, "percent_of": {name: percent(rates["holdfast"], rates[name]) for name in systems if name != "holdfast"}}


def juicefs_misses(mount: Path) -> int:
    counters = dict(line.split()[:2] for line in (mount / ".stats").read_text().splitlines())
    return int(float(counters["juicefs_blockcache_miss"]))


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--mib", type=positive, default=768, help="size of the large file (default: %(default)s)")
    parser.add_argument("--files", type=positive, default=2000, help="number of small files (default: %(default)s)")
    parser.add_argument("--rounds", type=positive, default=3, help="passes of each kind, for the medians (default: %(default)s)")
    parser.add_argument("--memory", default="1G", help="passed to holdfast (default: %(default)s)")


def measure(work: Path, args: argparse.Namespace) -> Report:
    cache_mib = 2 * (args.mib + args.files * SMALL_BYTES // MIB) + 64
    own_cache, peer_cache, peer = work / "cache", work / "juicefs-cache", work / "juicefs/client/mnt"
    report: Report = {"mib": args.mib, "files": args.files, "memory": args.memory, "latency_ms": LATENCY_MS}
    with contextlib.ExitStack() as stack:
        pool = stack.enter_context(multiprocessing.get_context("fork").Pool(READERS))
        minio = stack.enter_context(Minio(work))
        endpoint = stack.enter_context(delayed(minio, LATENCY_MS))
        cache_flags = ["--cache-dir", str(own_cache), "--cache-size", f"{cache_mib}M"]
        cached = stack.enter_context(on_store(minio, work / "cached", endpoint, args.memory, *cache_flags))
        fill(Path(cached.mnt), args)
        cached.sync()
        with on_store(minio, work / "uncached", endpoint, args.memory) as uncached:
            write_noise(uncached.path("large"), args.mib)
            # MinIO does not flush, and its writeback would compete with the cache's.
            run("sync", "--file-system", work)
            for name, pause in [("cold", STARTUP_SECONDS), ("cold_at_startup", 0)]:
                report[name] = cold(cached, uncached, own_cache, args.rounds, pause)

        local = stack.enter_context(one_process(work / "local", "1+0", "--memory", args.memory))
        fill(local.mount, args)
        local.sync()
        run(HOLDFAST, "cache", "warm", cached.mnt, timeout=3600)
        systems: dict[str, Filesystem] = {"holdfast": Servers("Holdfast with its disk cache", [cached]), "local": local}
        misses: dict[str, Callable[[], int]] = {"holdfast_bytes": lambda: cache_status(cached)["miss_bytes"]}
        if juicefs := find_program("juicefs"):
            peer_flags = ["--cache-dir", str(peer_cache), "--cache-size", str(cache_mib), "--free-space-ratio", "0.01"]
            report["peer"] = stack.enter_context(juicefs_on(work / "juicefs", juicefs_storage(minio, endpoint), peer_flags, [peer]))
            fill(peer, args)
            # JuiceFS drops blocks that its disk cannot take at once.
            for _ in range(2):
                run(juicefs, "--no-agent", "warmup", "--threads", "8", peer, timeout=3600)
            systems["juicefs"] = Peer([peer], [peer_cache], report["peer"])
            systems["juicefs_in_memory"] = PeerInMemory([peer], [peer_cache], report["peer"])
            misses["juicefs_blocks"] = partial(juicefs_misses, peer)
        run("sync", "--file-system", work)

        jobs: dict[str, Callable[[Path], float]] = {
            "sequential": sequential,
            "sequential_direct": partial(sequential, flags=os.O_DIRECT),
            "small": partial(small, count=args.files),
            f"small_{READERS}": partial(small, count=args.files, pool=pool),
        }
        before = {name: count() for name, count in misses.items()}
        report |= {name: warm(systems, job, args.rounds) for name, job in jobs.items()}
        report["warm_misses"] = {name: count() - before[name] for name, count in misses.items()}
    return report
