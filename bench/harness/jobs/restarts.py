"""The pause of a planned restart with many open files, and the counts per operation with and without --supervise.

A program keeps the files open and calls statvfs in a loop, which always reaches the mount's process. `pause_ms` is its longest call in
each restart. The remote mount belongs to three nodes at 4+2.
"""

import argparse
import os
import resource
import statistics
import subprocess
import time
from pathlib import Path

from .common import Holdfast, Report, positive
from .counts import prepare
from .disks import memory_disks
from .probe import Probe
from .setups import one_process, serving

COUNTS = ("fuse", "calls", "writes", "flushes")
JOBS = ["read-4k-qd32", "create", "stat", "write-4k-sync"]


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--files", type=positive, default=10_000, help="open files (default: %(default)s)")
    parser.add_argument("--rounds", type=positive, default=5, help="restarts (default: %(default)s)")


def measure(work: Path, args: argparse.Namespace) -> Report:
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    report: Report = {}
    setups = {
        "local": one_process(work / "local", "4+2", "--supervise"),
        "remote": serving(work / "remote", "hosts", mount_flags=["--supervise"]),
    }
    for kind, setup in setups.items():
        with setup as servers:
            pauses = measure_pauses(servers.client, args.files, args.rounds)
            servers.client.stop()
        report[kind] = {"pause_ms": pauses, "median_ms": statistics.median(pauses)}
    report["counts"] = {name: counts(work / name, *options) for name, options in (("plain", []), ("supervised", ["--supervise"]))}
    return report


def measure_pauses(server: Holdfast, files: int, rounds: int) -> list[int]:
    # Starting a command would close a copy of each descriptor, so the shell that runs them starts first.
    script = 'while read -r _; do "$0" admin restart "$1" > /dev/null; echo $?; done'
    command = ["sh", "-c", script, server.binary, server.mnt]
    shell = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
    assert shell.stdin and shell.stdout
    os.set_blocking(shell.stdout.fileno(), False)
    opened = [os.open(f"{server.mnt}/{number}", os.O_RDWR | os.O_CREAT) for number in range(files)]
    pauses: list[int] = []
    for fd in opened:
        os.write(fd, b"data")
    for _ in range(rounds):
        for fd in opened:
            os.pread(fd, 4, 0)
        os.fsync(opened[-1])
        # The mount writes everything back within this time.
        time.sleep(7 if not pauses else 1)
        shell.stdin.write(b"\n")
        longest = 0.0
        while (status := shell.stdout.read()) is None:
            began = time.monotonic()
            os.statvfs(server.mnt)
            longest = max(longest, time.monotonic() - began)
            time.sleep(0.001)
        if status != b"0\n":
            raise RuntimeError("the restart failed")
        pauses.append(round(1000 * longest))
    for fd in opened:
        os.close(fd)
    shell.communicate()
    return pauses


def counts(work: Path, *options: str) -> Report:
    work.mkdir()
    with memory_disks(work, 1) as [disk], one_process(disk, "1+0", "-o", "nocolocate", *options) as servers:
        with Probe(servers, disk) as probe:
            probe.trace(("fuse", "calls", "polls", "writes"))
            found = ((job, probe.count(workload)) for job, workload in prepare(servers, JOBS, 64 << 20))
            return {job: {name: round(each[name], 2) for name in COUNTS} for job, each in found}
