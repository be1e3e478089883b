#!/usr/bin/env python3
"""Measures replication beside rsync, between two clusters on this machine. It needs root, and prints one line of JSON per step.

rsync copies between mounts of the same two clusters, without a network or encryption. Its time includes making the copy durable.
"""
import argparse
import contextlib
import json
import os
import queue
import re
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

HOLDFAST = os.environ.get("HOLDFAST", str(Path(__file__).resolve().parents[1] / "target/release/holdfast"))
MIB = 1 << 20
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
    (work / "mnt").mkdir(parents=True)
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


class Sites:
    def __init__(self, work: Path, port: int, pids: list[int]) -> None:
        self.work, self.port, self.pids, self.live = work, port, pids, work / "a/mnt"
        self.has_replica = False

    def ask(self, site: str, *words: object) -> str:
        return run(HOLDFAST, *words, "--data", self.work / site / "data")

    def replicate(self, *flags: str) -> None:
        if not self.has_replica:
            token = self.work / "token"
            token.write_text(self.ask("a", "token", "create", "--replica", "--bucket", "home"))
            self.ask("b", "replica", "create", "copy", "--from", f"127.0.0.1:{self.port}/home", "--token-file", token, "--every", "1d")
            self.has_replica = True
        self.ask("b", "replica", "sync", "copy", *flags)

    def rsync(self) -> None:
        run("rsync", "-aHAX", "--numeric-ids", "--delete", f"{self.live}/", self.work / "b/mnt")
        run(HOLDFAST, "admin", "sync", self.work / "b/mnt")

    def received_bytes(self) -> int:
        return int(re.findall(r"replica_received_bytes_total (\d+)", self.ask("b", "admin", "metrics"))[0])

    def measure(self, step: str, *flags: str, with_rsync: bool = False) -> None:
        run(HOLDFAST, "admin", "sync", self.live)
        result: dict[str, object] = {"step": step}
        # rsync goes first, while the source's caches are warm.
        if with_rsync:
            result["rsync_s"] = seconds(self.rsync)
        before, taken = self.received_bytes(), seconds(lambda: self.replicate(*flags))
        sent = self.received_bytes() - before
        peaks = [int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) >> 10 for pid in self.pids]
        result |= {"replica_s": taken, "wire_bytes": sent, "mbit_s": round(sent * 8e-6 / taken, 1), "peak_mib": peaks}
        print(json.dumps(result), flush=True)


def fill(path: Path, mib: int) -> None:
    with open(path, "wb") as file:
        file.writelines(os.urandom(MIB) for _ in range(mib))


def overwrite(path: Path, offsets: range, size: int) -> None:
    with open(path, "r+b") as file:
        for offset in offsets:
            os.pwrite(file.fileno(), os.urandom(size), offset)


def many_files(sites: Sites, args: argparse.Namespace) -> None:
    def path(number: int) -> Path:
        return sites.live / f"tree/{number // 1000}/{number}"

    for number in range(args.files):
        if number % 1000 == 0:
            path(number).parent.mkdir(parents=True)
        path(number).write_bytes(os.urandom(args.file_bytes))
    sites.measure(f"first copy of {args.files} files", with_rsync=True)
    for number in range(0, args.files, args.files // 10):
        overwrite(path(number), range(1), 4096)
    sites.measure("ten changed blocks", with_rsync=True)
    for number in range(args.files * 6 // 10):
        path(number).chmod(0o600)
    sites.measure("60 % of the files changed")
    (sites.live / "tree").rename(sites.live / "moved")
    sites.measure("the tree renamed")


def large_file(sites: Sites, args: argparse.Namespace) -> None:
    path, end = sites.live / "large", args.mib * MIB
    fill(path, args.mib)
    sites.measure(f"first copy of {args.mib} MiB", with_rsync=True)
    for percent in [1, 70]:
        offsets = range(0, end - 100 * 4096, 100 * 4096)
        overwrite(path, offsets, percent * 4096)
        sites.measure(f"{percent} % overwritten: {len(offsets) * percent * 4096} bytes")
    sites.measure("resync", "--resync")


def long_link(sites: Sites, args: argparse.Namespace) -> None:
    fill(sites.live / "large", args.mib // 2)
    sites.port = slow_link(sites.port)
    sites.measure(f"{args.mib // 2} MiB over 100 Mbit/s with a round trip of 100 ms")


def main() -> None:
    jobs = {"large": large_file, "link": long_link, "files": many_files}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--jobs", nargs="+", choices=jobs, default=list(jobs), help="what to measure")
    parser.add_argument("--dir", default="/var/tmp", help="where the clusters are made")
    parser.add_argument("--files", type=int, default=1_000_000, help="the number of small files")
    parser.add_argument("--file-bytes", type=int, default=256, help="the size of each")
    parser.add_argument("--mib", type=int, default=1024, help="the size of the large file")
    parser.add_argument("--osds", default="1", help="of each cluster")
    parser.add_argument("--memory", default="1G", help="of each cluster")
    args = parser.parse_args()
    flags = ["--osds", args.osds, "--memory", args.memory]
    for job in args.jobs:
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        with (
            tempfile.TemporaryDirectory(prefix="holdfast-replica-", dir=args.dir) as work,
            cluster(Path(work, "a"), "--init", "--listen", f"127.0.0.1:{port}", *flags) as source,
            cluster(Path(work, "b"), *flags) as target,
        ):
            jobs[job](Sites(Path(work), port, [source, target]), args)


if __name__ == "__main__":
    main()
