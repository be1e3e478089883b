"""Replication beside rsync, between two clusters on this machine. It prints one line of JSON per step.

timed jobs, for an idle machine:
  large      the first copy of one large file, beside rsync
  link       the rate over 100 Mbit/s with a round trip of 100 ms
  first      the first copy of the tree of small files, beside rsync
  ten        ten changed blocks in the tree, beside rsync
counting jobs, which may run beside other work:
  overwrite  the bytes sent after overwrites of the large file, and by a resync
  tree       only builds the tree, for later runs with the same --keep
  rename     the bytes sent after the tree is renamed
  many       the peak memory while changes to 60 % of the files are replicated

rsync copies between mounts of the same two clusters, without a network or encryption. Its time includes making the copy durable.
On the tree, it is stopped once it has lost by the target's factor, and for ten changes it makes only a dry run against an empty directory.
Those times are lower bounds, and are printed as rsync_at_least_s. The exit status is 1 if a step misses its target.
"""

import argparse
import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from cluster import run

from . import peers
from .common import LIMIT_SECONDS, MIB, Holdfast, counter, memory_mib, seconds, wait_until_idle
from .workloads import write_noise

BLOCK = 4096
PER_DIRECTORY = 1000
# The link does not model TCP's congestion window.
LINK_BYTES_PER_S = 100_000_000 // 8
LINK_ROUND_TRIP = "100ms"


def rsync_within(limit_s: float | None, *words: object) -> bool:
    """Returns whether rsync has finished."""
    with subprocess.Popen(["rsync", "-aHAX", "--numeric-ids", "--delete", *map(str, words)], start_new_session=True) as process:
        try:
            if process.wait(limit_s):
                raise SystemExit("rsync failed")
        except subprocess.TimeoutExpired:
            return False
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
    return True


class Sites:
    """A source and a target in `work`. They run until `stack` closes."""

    def __init__(self, work: Path, args: argparse.Namespace, stack: contextlib.ExitStack) -> None:
        self.work, self.args, self.stack = work, args, stack
        self.live, self.copy, self.token = work / "a/mnt", work / "b/mnt", work / "token"
        (work / "empty").mkdir(parents=True, exist_ok=True)
        if not (work / "port").exists():
            (work / "port").write_text(str(peers.free_port(stack)))
        self.port = int((work / "port").read_text())
        flags = ["--osds", args.osds, "--memory", f"{args.memory_mib}M"]
        self.source = stack.enter_context(Holdfast(work / "a", None, "--init", "--listen", f"127.0.0.1:{self.port}", *flags))
        self.target = stack.enter_context(Holdfast(work / "b", None, *flags))
        self.has_replica = bool(json.loads(self.replica("status", "--json")).get("replicas"))
        self.missed: list[str] = []
        if not self.has_replica:
            self.token.write_text(self.source.cli("token", "create", "--replica", "--bucket", "home").stdout)

    def replica(self, *words: str) -> str:
        return str(self.target.cli("replica", *words, timeout=LIMIT_SECONDS).stdout)

    def settle(self) -> None:
        """Waits up to two minutes for background work, so that no step pays for the one before."""
        self.source.sync()
        with contextlib.suppress(AssertionError):
            wait_until_idle([self.source, self.target], 0.5, 120)

    def replicate(self, *flags: str) -> None:
        if not self.has_replica:
            source = ["--from", f"127.0.0.1:{self.port}/home", "--token-file", str(self.token)]
            self.replica("create", "copy", *source, "--every", "1d", "--verify-every", "off")
            self.has_replica = True
        self.replica("sync", "copy", *flags)

    def measure(self, *flags: str) -> dict[str, float]:
        self.settle()
        for site in (self.source, self.target):
            # This resets the peak of the resident memory.
            Path(f"/proc/{site.process.pid}/clear_refs").write_text("5")
        before = counter(self.target, "meta_replica_received_bytes")
        return {
            "replica_s": round(seconds(lambda: self.replicate(*flags)), 3),
            "wire_bytes": int(counter(self.target, "meta_replica_received_bytes") - before),
            "source_mib": memory_mib(self.source),
            "target_mib": memory_mib(self.target),
        }

    def rsync(self, limit_s: float | None = None, is_dry: bool = False) -> dict[str, float]:
        """Returns one figure, whose name says whether it is a lower bound."""
        self.settle()
        started = time.monotonic()
        if is_dry:
            rsync_within(limit_s, "--dry-run", f"{self.live}/", self.work / "empty")
        elif rsync_within(limit_s, f"{self.live}/", self.copy):
            self.target.sync()
            return {"rsync_s": round(time.monotonic() - started, 3)}
        return {"rsync_at_least_s": round(time.monotonic() - started, 3)}

    def report(self, step: str, figures: dict[str, float], is_met: bool | None = None) -> None:
        for output in filter(None, [sys.stdout, self.args.json]):
            print(json.dumps({"step": step, **figures, "met": is_met}), file=output, flush=True)
        if is_met is False:
            self.missed.append(step)

    def compare(self, step: str, ours: dict[str, float], rsync: dict[str, float], factor: int) -> None:
        speedup = sum(rsync.values()) / ours["replica_s"]
        self.report(f"{step}, beside rsync", ours | rsync | {"speedup": round(speedup, 2)}, speedup >= factor)


def overwrite(path: Path, offsets: range, size: int) -> None:
    with open(path, "r+b") as file:
        for offset in offsets:
            os.pwrite(file.fileno(), os.urandom(size), offset)


def large_copy(sites: Sites) -> None:
    write_noise(sites.live / "large", sites.args.mib)
    # rsync goes first, while the source's caches are warm.
    rsync = sites.rsync()
    sites.compare(f"first copy of {sites.args.mib} MiB", sites.measure(), rsync, 1)
    (sites.copy / "large").unlink()


def overwrites(sites: Sites) -> None:
    path = sites.live / "large"
    if not path.exists():
        write_noise(path, sites.args.mib)
        sites.replicate()
    for percent in [1, 70]:
        offsets, before = range(0, sites.args.mib * MIB - 100 * BLOCK, 100 * BLOCK), int(counter(sites.source, "meta_compacted_bytes"))
        overwrite(path, offsets, percent * BLOCK)
        sites.source.sync()
        # A sequential reader makes the fragments worth compacting.
        sites.source.cli("admin", "drop-caches")
        run("dd", f"if={path}", "of=/dev/null", "bs=4M", "iflag=direct", "status=none", timeout=LIMIT_SECONDS)
        deadline = time.monotonic() + 120
        while sites.source.metrics()["holdfast_debt_compaction_chunks"] and time.monotonic() < deadline:
            time.sleep(1)
        changed, compacted = len(offsets) * percent * BLOCK, int(counter(sites.source, "meta_compacted_bytes")) - before
        ours = sites.measure() | {"changed_bytes": changed, "compacted_bytes": compacted}
        sites.report(f"{percent} % overwritten", ours, changed <= ours["wire_bytes"] <= 1.2 * changed)
    ours = sites.measure("--resync")
    sites.report("resync", ours, 0 < ours["wire_bytes"] < MIB)


def long_link(sites: Sites) -> None:
    link = peers.delayed(sites.work / "link", sites.port, LINK_ROUND_TRIP, f"--bytes-per-second={LINK_BYTES_PER_S}")
    sites.port = sites.stack.enter_context(link)
    mib = max(sites.args.mib // 4, 1)
    sites.replicate()
    write_noise(sites.live / "large", mib)
    ours = sites.measure()
    share = mib * MIB / ours["replica_s"] / LINK_BYTES_PER_S
    sites.report(f"{mib} MiB over the slow link", ours | {"share_of_link": round(share, 3)}, 0.8 <= share <= 1)


def names(tree: Path, count: int) -> Iterator[tuple[int, str]]:
    """Yields each file's name with a descriptor of its directory, which saves the lookups of its path."""
    for first in range(0, count, PER_DIRECTORY):
        path = tree / str(first // PER_DIRECTORY)
        path.mkdir(parents=True, exist_ok=True)
        directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        for number in range(first, min(first + PER_DIRECTORY, count)):
            yield directory, str(number)
        os.close(directory)


def built_tree(sites: Sites) -> Path:
    count, size, started = sites.args.files, sites.args.file_bytes, time.monotonic()
    marker = sites.work / f"built-{count}-{size}"
    if not marker.exists():
        if any(sites.live.glob("tree*")):
            raise SystemExit(f"{sites.work} has an incomplete tree, or one of another size; delete it")
        for directory, name in names(sites.live / "tree", count):
            file = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644, dir_fd=directory)
            os.write(file, os.urandom(size))
            os.close(file)
        sites.source.sync()
        marker.touch()
        sites.report(f"built {count} files", {"seconds": round(time.monotonic() - started)})
    return next(sites.live.glob("tree*"))


def replicated_tree(sites: Sites) -> Path:
    tree = built_tree(sites)
    sites.replicate()
    return tree


def first_copy(sites: Sites) -> None:
    built_tree(sites)
    if sites.has_replica:
        raise SystemExit(f"{sites.work} has a replica already; leave out the job `first`")
    step, ours = f"first copy of {sites.args.files} files", sites.measure()
    sites.report(step, ours)
    sites.compare(step, ours, sites.rsync(None if sites.args.whole_rsync else 1.05 * ours["replica_s"]), 1)


def ten_changes(sites: Sites) -> None:
    tree, is_whole = replicated_tree(sites), sites.args.whole_rsync
    if is_whole and "first" not in sites.args.jobs:
        sites.rsync()
    for tenth in range(10):
        number = sites.args.files * tenth // 10
        overwrite(tree / f"{number // PER_DIRECTORY}/{number}", range(1), BLOCK)
    step, ours = "ten changed blocks", sites.measure()
    sites.report(step, ours, 10 * BLOCK <= ours["wire_bytes"] < 256 << 10)
    sites.compare(step, ours, sites.rsync() if is_whole else sites.rsync(105 * ours["replica_s"], is_dry=True), 100)


def rename(sites: Sites) -> None:
    tree = replicated_tree(sites)
    tree.rename(tree.with_name("tree-moved" if tree.name == "tree" else "tree"))
    ours = sites.measure()
    sites.report("the tree renamed", ours, 0 < ours["wire_bytes"] < 64 << 10)


def many_changes(sites: Sites) -> None:
    count = sites.args.files * 6 // 10
    for directory, name in names(replicated_tree(sites), count):
        os.utime(name, dir_fd=directory)
    ours = sites.measure()
    ours["records"] = json.loads(sites.replica("status", "copy", "--json"))["last_round"]["records"]
    fits = max(ours["source_mib"], ours["target_mib"]) <= sites.args.memory_mib
    sites.report(f"{count} files changed", ours, fits and ours["records"] >= count)


# The jobs of a group share two clusters, and run in this order.
GROUPS: dict[str, dict[str, Callable[[Sites], object]]] = {
    "large": {"large": large_copy, "overwrite": overwrites},
    "link": {"link": long_link},
    "tree": {"tree": built_tree, "first": first_copy, "ten": ten_changes, "rename": rename, "many": many_changes},
}


def flags(parser: argparse.ArgumentParser) -> None:
    jobs = [job for group in GROUPS.values() for job in group]
    parser.add_argument("--jobs", nargs="+", choices=jobs, default=jobs, metavar="JOB", help="what to measure (all)")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep the clusters with the tree here, and use them again")
    parser.add_argument("--whole-rsync", action="store_true", help="let rsync copy and compare the whole tree")
    parser.add_argument("--files", type=int, default=1_000_000, help="the number of small files (%(default)s)")
    parser.add_argument("--file-bytes", type=int, default=256, help="the size of each (%(default)s)")
    parser.add_argument("--mib", type=int, default=1024, help="the size of the large file (%(default)s)")
    parser.add_argument("--osds", default="1", help="of each cluster (%(default)s)")
    parser.add_argument("--memory-mib", type=int, default=1024, help="of each cluster (%(default)s)")


def measure(work: Path, args: argparse.Namespace) -> None:
    missed: list[str] = []
    for group, members in GROUPS.items():
        if chosen := [job for name, job in members.items() if name in args.jobs]:
            with tempfile.TemporaryDirectory(dir=work) as home, contextlib.ExitStack() as stack:
                sites = Sites(args.keep.resolve() if args.keep and group == "tree" else Path(home), args, stack)
                for job in chosen:
                    job(sites)
                missed += sites.missed
    if missed:
        raise SystemExit(f"missed: {'; '.join(missed)}")
