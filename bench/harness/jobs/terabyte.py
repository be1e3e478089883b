"""Stores far more than the disk holds on three nodes at 4+2, restarts them, rebuilds an OSD, verifies every file and deletes them.

The files are highly compressible: each MiB is one repeated byte after a stamp with its place. They take about 6 GiB of DIR per TiB.
The job therefore shows how the indexes, the metadata and the memory grow, and nothing about disks.
Each step reports its time, the CPU seconds of the nodes and the mount per GiB, and their peak memory since they started.
`job_cpu_s_per_gib` is what the job's own writes, reads and comparisons cost.
"""

import argparse
import json
import os
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import wait_for

from .common import LIMIT_SECONDS, MIB, Report, counter, cpu_seconds, memory_mib, positive
from .setups import Servers, add_build_flag, is_healthy, on_loopback

THREADS = 2
FILE_MIB_MAX = 1024
# Every node applies a new setting within about a second.
SPREAD_SECONDS = 3
# A look at the cluster starts processes, so long waits make one look in this many seconds per TiB.
LOOK_SECONDS_PER_TIB = 20


class Files:
    def __init__(self, directory: Path, mib: int) -> None:
        self.directory = directory
        self.sizes_mib = [min(FILE_MIB_MAX, mib - start) for start in range(0, mib, FILE_MIB_MAX)]

    def for_each(self, work: Callable[[int], None]) -> None:
        with ThreadPoolExecutor(THREADS) as pool:
            list(pool.map(work, range(len(self.sizes_mib))))

    def write(self, number: int) -> None:
        piece = bytearray([1 + number % 255]) * MIB
        with (self.directory / str(number)).open("wb", buffering=0) as file:
            for place in range(self.sizes_mib[number]):
                piece[:8] = (number << 32 | place).to_bytes(8)
                file.write(piece)
            os.fsync(file)

    def verify(self, number: int) -> None:
        piece, buffer = bytearray([1 + number % 255]) * MIB, bytearray(MIB)
        with (self.directory / str(number)).open("rb", buffering=0) as file:
            for place in range(self.sizes_mib[number]):
                piece[:8] = (number << 32 | place).to_bytes(8)
                if file.readinto(buffer) != MIB or buffer != piece:
                    raise SystemExit(f"MiB {place} of file {number} is wrong")
            if file.read(1):
                raise SystemExit(f"file {number} is too long")

    def delete(self, number: int) -> None:
        (self.directory / str(number)).unlink()


class Run:
    def __init__(self, servers: Servers, mib: int) -> None:
        self.servers, self.mib = servers, mib
        self.node, self.files = servers.nodes[0], Files(servers.mount, mib)
        # A node ends with the thread that has started it, so these threads stay until the job exits.
        self.starters = ThreadPoolExecutor(len(servers.nodes))

    def await_long(self, what: str, condition: Callable[[], bool]) -> None:
        def after_a_pause() -> bool:
            time.sleep(LOOK_SECONDS_PER_TIB * self.mib / (1 << 20))
            return condition()

        wait_for(what, after_a_pause, 10 * LIMIT_SECONDS)

    def write(self) -> None:
        self.files.for_each(self.files.write)

    def restart(self) -> None:
        for process in self.servers.processes:
            process.stop(LIMIT_SECONDS)
        # No node is ready before a majority runs.
        list(self.starters.map(lambda node: node.start(LIMIT_SECONDS), self.servers.nodes))
        wait_for("a healthy cluster", lambda: is_healthy(self.node), LIMIT_SECONDS)
        self.servers.client.start(LIMIT_SECONDS)

    def rebuild(self) -> None:
        def is_rebuilt() -> bool:
            # The OSD has one shard of every stripe. Repair does not count those that repacking rewrites first.
            osd = self.node.status()["osds"][1]
            is_filled = osd["live"] + osd["saved"] >= self.mib * MIB // 4
            return is_filled and any(counter(node, "repair_bytes") for node in self.servers.nodes) and is_healthy(self.node)

        self.node.cli("disk", "replace", "1", "--yes")
        self.await_long("the rebuild", is_rebuilt)

    def verify(self) -> None:
        self.files.for_each(self.files.verify)

    def delete(self) -> None:
        self.files.for_each(self.files.delete)
        self.await_long("the deletions", lambda: self.node.status()["space"]["saved"] < self.mib * MIB // 1000)
        self.servers.settle()

    def observe(self, step: Callable[[], None]) -> Report:
        processes = self.servers.processes
        start, cpu_before = time.monotonic(), {process.process.pid: cpu_seconds(process) for process in processes}
        own_before = time.process_time()
        step()
        own = time.process_time() - own_before
        cpu = sum(cpu_seconds(process) - cpu_before.get(process.process.pid, 0) for process in processes)

        space = self.node.status()["space"]
        return {
            "seconds": round(time.monotonic() - start, 1),
            "cpu_s_per_gib": round(cpu * 1024 / self.mib, 2),
            "job_cpu_s_per_gib": round(own * 1024 / self.mib, 2),
            "node_peak_mib": max(map(memory_mib, self.servers.nodes)),
            "mount_peak_mib": memory_mib(self.servers.client),
            "live_mib": space["live"] >> 20,
            "saved_mib": space["saved"] >> 20,
        }


def flags(parser: argparse.ArgumentParser) -> None:
    add_build_flag(parser)
    parser.add_argument("--mib", type=positive, default=1 << 20, help="the size of all files (default: %(default)s, which is 1 TiB)")
    parser.add_argument("--memory", default="1G", help="of each node and of the mount (default: %(default)s)")


def measure(work: Path, args: argparse.Namespace) -> Report:
    report: Report = {"mib": args.mib, "memory": args.memory}
    memory = f"--memory={args.memory}"
    with on_loopback(work, "4+2", memory, build=args.build, mount_flags=[memory]) as servers:
        servers.nodes[0].cli("cluster", "set", "--compress", "zstd")
        wait_for("a healthy cluster", lambda: is_healthy(servers.nodes[0]), LIMIT_SECONDS)
        time.sleep(SPREAD_SECONDS)

        run = Run(servers, args.mib)
        for step in [run.write, run.restart, run.rebuild, run.verify, run.delete]:
            report[step.__name__] = run.observe(step)
            print(step.__name__, json.dumps(report[step.__name__]), file=sys.stderr, flush=True)
    return report
