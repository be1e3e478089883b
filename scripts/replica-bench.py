#!/usr/bin/env python3
"""Measures replication beside rsync, between two clusters on this machine. It needs root, and prints one line of JSON per step.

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
import queue
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

HOLDFAST = os.environ.get("HOLDFAST", str(Path(__file__).resolve().parents[1] / "target/release/holdfast"))
MIB = 1 << 20
BLOCK = 4096
PER_DIRECTORY = 1000
LINK_BYTES_PER_S = 100e6 / 8
LINK_DELAY_S = 0.05


def run(*command: object) -> str:
    return subprocess.run([str(word) for word in command], check=True, stdout=subprocess.PIPE, text=True, input="").stdout


def seconds(work: Callable[[], object]) -> float:
    started = time.monotonic()
    work()
    return round(time.monotonic() - started, 3)


@contextlib.contextmanager
def cluster(work: Path, *flags: str) -> Iterator[int]:
    """Yields the process id."""
    (work / "mnt").mkdir(parents=True, exist_ok=True)
    command = [HOLDFAST, "up", str(work / "data"), "--mount", str(work / "mnt"), *flags]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=os.environ | {"HOLDFAST_LOG": "warn"}) as process:
        try:
            if "ready\n" not in (process.stdout or []):
                raise SystemExit("a cluster did not start")
            yield process.pid
        finally:
            process.terminate()


def slow_link(port: int) -> int:
    """Starts a relay with 100 Mbit/s and a round trip of 100 ms, and returns its port. It does not model TCP's congestion window."""
    listener = socket.create_server(("127.0.0.1", 0))

    def receive(near: socket.socket, flight: queue.Queue[tuple[float, bytes]]) -> None:
        sent = 0.0
        with contextlib.suppress(OSError):
            while data := near.recv(65536):
                sent = max(sent, time.monotonic()) + len(data) / LINK_BYTES_PER_S
                flight.put((sent + LINK_DELAY_S, data))
        flight.put((0, b""))

    def deliver(far: socket.socket, flight: queue.Queue[tuple[float, bytes]]) -> None:
        with contextlib.suppress(OSError):
            far.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for due, data in iter(flight.get, (0, b"")):
                time.sleep(max(0, due - time.monotonic()))
                far.sendall(data)
            far.shutdown(socket.SHUT_WR)

    def accept() -> None:
        while True:
            ends = listener.accept()[0], socket.create_connection(("127.0.0.1", port))
            for near, far in [ends, ends[::-1]]:
                flight: queue.Queue[tuple[float, bytes]] = queue.Queue()
                threading.Thread(target=receive, args=(near, flight), daemon=True).start()
                threading.Thread(target=deliver, args=(far, flight), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return int(listener.getsockname()[1])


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
    def __init__(self, work: Path, port: int, pids: list[int], args: argparse.Namespace) -> None:
        self.work, self.port, self.pids, self.args = work, port, pids, args
        self.live, self.copy, self.token = work / "a/mnt", work / "b/mnt", work / "token"
        self.has_replica = bool(json.loads(self.ask("b", "replica", "status", "--json")).get("replicas"))
        self.missed: list[str] = []
        if not self.has_replica:
            self.token.write_text(self.ask("a", "token", "create", "--replica", "--bucket", "home"))

    def ask(self, site: str, *words: object) -> str:
        return run(HOLDFAST, *words, "--data", self.work / site / "data")

    def metric(self, site: str, name: str) -> int:
        return int(re.findall(rf"^holdfast_{name} (\d+)", self.ask(site, "admin", "metrics"), re.MULTILINE)[0])

    def cpu_s(self) -> float:
        fields = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in self.pids]
        return sum(int(each[11]) + int(each[12]) for each in fields) / os.sysconf("SC_CLK_TCK")

    def settle(self) -> None:
        """Waits up to two minutes for background work, so that no step pays for the one before."""
        run(HOLDFAST, "admin", "sync", self.live)
        for _ in range(240):
            before = self.cpu_s()
            time.sleep(0.5)
            if self.cpu_s() - before < 0.05:
                return

    def replicate(self, *flags: str) -> None:
        if not self.has_replica:
            source = ["--from", f"127.0.0.1:{self.port}/home", "--token-file", str(self.token)]
            self.ask("b", "replica", "create", "copy", *source, "--every", "1d", "--verify-every", "off")
            self.has_replica = True
        self.ask("b", "replica", "sync", "copy", *flags)

    def measure(self, *flags: str) -> dict[str, float]:
        self.settle()
        for pid in self.pids:
            # This resets the peak of the resident memory.
            Path(f"/proc/{pid}/clear_refs").write_text("5")
        counter = "meta_replica_received_bytes_total"
        before, taken = self.metric("b", counter), seconds(lambda: self.replicate(*flags))
        peaks = [int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) >> 10 for pid in self.pids]
        return {"replica_s": taken, "wire_bytes": self.metric("b", counter) - before, "source_mib": peaks[0], "target_mib": peaks[1]}

    def rsync(self, limit_s: float | None = None, is_dry: bool = False) -> dict[str, float]:
        """Returns one figure, whose name says whether it is a lower bound."""
        self.settle()
        started = time.monotonic()
        if is_dry:
            rsync_within(limit_s, "--dry-run", f"{self.live}/", self.work / "empty")
        elif rsync_within(limit_s, f"{self.live}/", self.copy):
            run(HOLDFAST, "admin", "sync", self.copy)
            return {"rsync_s": round(time.monotonic() - started, 3)}
        return {"rsync_at_least_s": round(time.monotonic() - started, 3)}

    def report(self, step: str, figures: dict[str, float], is_met: bool | None = None) -> None:
        print(json.dumps({"step": step, **figures, "met": is_met}), flush=True)
        if is_met is False:
            self.missed.append(step)

    def compare(self, step: str, ours: dict[str, float], rsync: dict[str, float], factor: int) -> None:
        speedup = sum(rsync.values()) / ours["replica_s"]
        self.report(f"{step}, beside rsync", ours | rsync | {"speedup": round(speedup, 2)}, speedup >= factor)


def fill(path: Path, mib: int) -> None:
    with open(path, "wb") as file:
        file.writelines(os.urandom(MIB) for _ in range(mib))


def overwrite(path: Path, offsets: range, size: int) -> None:
    with open(path, "r+b") as file:
        for offset in offsets:
            os.pwrite(file.fileno(), os.urandom(size), offset)


def large_copy(sites: Sites) -> None:
    fill(sites.live / "large", sites.args.mib)
    # rsync goes first, while the source's caches are warm.
    rsync = sites.rsync()
    sites.compare(f"first copy of {sites.args.mib} MiB", sites.measure(), rsync, 1)
    (sites.copy / "large").unlink()


def overwrites(sites: Sites) -> None:
    path, counter = sites.live / "large", "meta_compacted_bytes_total"
    if not path.exists():
        fill(path, sites.args.mib)
        sites.replicate()
    for percent in [1, 70]:
        offsets, before = range(0, sites.args.mib * MIB - 100 * BLOCK, 100 * BLOCK), sites.metric("a", counter)
        overwrite(path, offsets, percent * BLOCK)
        run(HOLDFAST, "admin", "sync", sites.live)
        # A sequential reader makes the fragments worth compacting.
        sites.ask("a", "admin", "drop-caches")
        run("dd", f"if={path}", "of=/dev/null", "bs=4M", "iflag=direct", "status=none")
        deadline = time.monotonic() + 120
        while sites.metric("a", "debt_compaction_chunks") and time.monotonic() < deadline:
            time.sleep(1)
        changed, compacted = len(offsets) * percent * BLOCK, sites.metric("a", counter) - before
        ours = sites.measure() | {"changed_bytes": changed, "compacted_bytes": compacted}
        sites.report(f"{percent} % overwritten", ours, changed <= ours["wire_bytes"] <= 1.2 * changed)
    ours = sites.measure("--resync")
    sites.report("resync", ours, 0 < ours["wire_bytes"] < MIB)


def long_link(sites: Sites) -> None:
    sites.port, mib = slow_link(sites.port), max(sites.args.mib // 4, 1)
    sites.replicate()
    fill(sites.live / "large", mib)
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
        run(HOLDFAST, "admin", "sync", sites.live)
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
    ours["records"] = json.loads(sites.ask("b", "replica", "status", "copy", "--json"))["last_round"]["records"]
    fits = max(ours["source_mib"], ours["target_mib"]) <= sites.args.memory_mib
    sites.report(f"{count} files changed", ours, fits and ours["records"] >= count)


# The jobs of a group share two clusters, and run in this order.
GROUPS: dict[str, dict[str, Callable[[Sites], object]]] = {
    "large": {"large": large_copy, "overwrite": overwrites},
    "link": {"link": long_link},
    "tree": {"tree": built_tree, "first": first_copy, "ten": ten_changes, "rename": rename, "many": many_changes},
}


@contextlib.contextmanager
def two_sites(kept: Path | None, args: argparse.Namespace) -> Iterator[Sites]:
    work = (kept or Path(tempfile.mkdtemp(prefix="holdfast-replica-", dir=args.dir))).resolve()
    (work / "empty").mkdir(parents=True, exist_ok=True)
    if not (work / "port").exists():
        with socket.create_server(("127.0.0.1", 0)) as probe:
            (work / "port").write_text(str(probe.getsockname()[1]))
    port, flags = int((work / "port").read_text()), ["--osds", args.osds, "--memory", f"{args.memory_mib}M"]
    try:
        with cluster(work / "a", "--init", "--listen", f"127.0.0.1:{port}", *flags) as source, cluster(work / "b", *flags) as target:
            yield Sites(work, port, [source, target], args)
    finally:
        if not kept:
            shutil.rmtree(work)


def main() -> None:
    jobs = [job for group in GROUPS.values() for job in group]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", nargs="+", choices=jobs, default=jobs, metavar="JOB", help="what to measure (all)")
    parser.add_argument("--dir", default="/var/tmp", help="where the clusters are made (%(default)s)")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep the clusters with the tree here, and use them again")
    parser.add_argument("--whole-rsync", action="store_true", help="let rsync copy and compare the whole tree")
    parser.add_argument("--files", type=int, default=1_000_000, help="the number of small files (%(default)s)")
    parser.add_argument("--file-bytes", type=int, default=256, help="the size of each (%(default)s)")
    parser.add_argument("--mib", type=int, default=1024, help="the size of the large file (%(default)s)")
    parser.add_argument("--osds", default="1", help="of each cluster (%(default)s)")
    parser.add_argument("--memory-mib", type=int, default=1024, help="of each cluster (%(default)s)")
    args = parser.parse_args()
    missed: list[str] = []
    for group, members in GROUPS.items():
        if chosen := [job for name, job in members.items() if name in args.jobs]:
            with two_sites(args.keep if group == "tree" else None, args) as sites:
                for job in chosen:
                    job(sites)
                missed += sites.missed
    if missed:
        raise SystemExit(f"missed: {'; '.join(missed)}")


if __name__ == "__main__":
    main()
