"""A mount on `--store`, against parallel direct transfers to the same MinIO.

`scripts/deps.sh .venv full` installs MinIO.
The direct client uses presigned URLs, persistent connections and reused buffers, and computes no checksum.
Latency comes from a relay that holds each request for 20 ms. It does not limit the TCP window.
"""

import argparse
import contextlib
import fcntl
import http.client
import io
import mmap
import multiprocessing
import os
import random
import socket
import statistics
import tarfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from cluster import Cluster, run, wait_for
from s3_servers import BUCKET, Minio

from .common import MIB, Report, memory_mib, positive

# The part size of the aws cli, with more connections than its 10.
PART_BYTES = 8 * MIB
CONNECTIONS = 16
PART = os.urandom(PART_BYTES)


def splice(source: socket.socket, sink: socket.socket, on_data: Callable[[], None]) -> None:
    """Forwards one direction of a connection without copying it to user space."""
    outlet, inlet = os.pipe()
    fcntl.fcntl(inlet, fcntl.F_SETPIPE_SZ, MIB)
    with contextlib.suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while pending := os.splice(source.fileno(), inlet, MIB):
            on_data()
            while pending:
                pending -= os.splice(outlet, sink.fileno(), pending)
        sink.shutdown(socket.SHUT_WR)
    os.close(outlet)
    os.close(inlet)


def relay_connection(near: socket.socket, port: int, seconds: float) -> None:
    in_request = threading.Event()

    def delay() -> None:
        if not in_request.is_set():
            in_request.set()
            time.sleep(seconds)

    with near, socket.create_connection(("127.0.0.1", port)) as far, ThreadPoolExecutor(1) as pool:
        pool.submit(splice, far, near, in_request.clear)
        splice(near, far, delay)


def relay(listener: socket.socket, port: int, seconds: float) -> None:
    while True:
        threading.Thread(target=relay_connection, args=(listener.accept()[0], port, seconds), daemon=True).start()


@contextlib.contextmanager
def delayed(server: Minio, latency_ms: int) -> Iterator[str]:
    """Yields an endpoint with this much added latency."""
    if not latency_ms:
        yield server.endpoint
        return
    with socket.create_server(("127.0.0.1", 0), backlog=256) as listener:
        child = multiprocessing.get_context("fork").Process(target=relay, args=(listener, server.port, latency_ms / 1000))
        child.start()
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            child.kill()
            child.join()


def direct(server: Minio, endpoint: str, method: str, size: int) -> float:
    """Transfers `size` bytes and returns the seconds taken."""
    sign = partial(server.connect(endpoint).generate_presigned_url, f"{method.lower()}_object")
    paths = iter([sign({"Bucket": BUCKET, "Key": f"direct/{n}"}).removeprefix(endpoint) for n in range(size // PART_BYTES)])

    def transfer(buffer: bytearray) -> None:
        with contextlib.closing(http.client.HTTPConnection(endpoint.removeprefix("http://"))) as connection:
            for path in paths:
                connection.request(method, path, PART if method == "PUT" else None)
                response = connection.getresponse()
                received = sum(iter(partial(response.readinto, buffer), 0))
                response.close()
                if response.status >= 300 or received != (PART_BYTES if method == "GET" else 0):
                    raise SystemExit(f"a direct {method} returned status {response.status} and {received} bytes")

    buffers = [bytearray(MIB) for _ in range(CONNECTIONS)]
    start = time.monotonic()
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(transfer, buffers))
    return time.monotonic() - start


def write_file(cluster: Cluster, size: int) -> float:
    block, start = PART[:MIB], time.monotonic()
    with open(cluster.path("file"), "wb") as file:
        for _ in range(size // MIB):
            file.write(block)
        file.flush()
        os.fsync(file.fileno())
    return time.monotonic() - start


def read_file(cluster: Cluster, size: int, flags: int = 0) -> float:
    cluster.drop_caches()
    buffer, start = mmap.mmap(-1, MIB), time.monotonic()
    with open(os.open(cluster.path("file"), os.O_RDONLY | flags), "rb", buffering=0) as file:
        received = sum(iter(lambda: file.readinto(buffer) or 0, 0))
    if received != size or buffer[:] != PART[:MIB]:
        raise SystemExit("the mount returned wrong data")
    return time.monotonic() - start


@contextlib.contextmanager
def mounted(server: Minio, work: Path, endpoint: str, args: argparse.Namespace, encrypt: bool = False) -> Iterator[Cluster]:
    """A new cluster whose prefix is the name of `work`."""
    options = ["--memory", args.memory]
    if args.encrypt or encrypt:
        key = work.with_suffix(".key")
        key.touch(0o600)
        key.write_text(os.urandom(32).hex())
        options += ["--store-key-file", str(key)]
    cluster = server.cluster(work, work.name, *options, endpoint=endpoint, s3=False)
    try:
        yield cluster.start()
    finally:
        cluster.destroy()


def compare(size: int, rounds: list[tuple[float, float]]) -> Report:
    baseline, mount = ([round(size / MIB / seconds, 1) for seconds in side] for side in zip(*rounds, strict=True))
    return {"direct_mib_s": baseline, "mount_mib_s": mount, "percent": round(100 * statistics.median(mount) / statistics.median(baseline))}


def sequential(server: Minio, work: Path, latency_ms: int, args: argparse.Namespace) -> Report:
    size, writes, reads, uncached = args.mib * MIB, [], [], []
    with delayed(server, latency_ms) as endpoint, mounted(server, work, endpoint, args) as cluster:
        for _ in range(args.rounds):
            writes.append((direct(server, endpoint, "PUT", size), write_file(cluster, size)))
            reads.append((direct(server, endpoint, "GET", size), read_file(cluster, size)))
            uncached.append((reads[-1][0], read_file(cluster, size, os.O_DIRECT)))
            os.unlink(cluster.path("file"))
            direct(server, server.endpoint, "DELETE", size)
            wait_for("the objects to be deleted", lambda: not server.keys(f"{work.name}/data"))
        return {"write": compare(size, writes), "read": compare(size, reads), "read_o_direct": compare(size, uncached),
                "peak_rss_mib": memory_mib(cluster), "requests": cluster.status()["store"]["requests"]}


def encryption(server: Minio, work: Path, args: argparse.Namespace) -> Report:
    """The rates of a plain and an encrypted store, which take turns."""
    size, names = args.mib * MIB, ["plain", "encrypted"]
    uncached = partial(read_file, flags=os.O_DIRECT)
    jobs: dict[str, Callable[[Cluster, int], float]] = {"write": write_file, "read": read_file, "read_o_direct": uncached}
    rates: dict[str, dict[str, list[int]]] = {job: {name: [] for name in names} for job in jobs}
    with contextlib.ExitStack() as stack:
        clusters = {name: stack.enter_context(mounted(server, work / name, server.endpoint, args, name == "encrypted")) for name in names}
        for number in range(args.rounds):
            for job, transfer in jobs.items():
                for name in names[:: -1 if number % 2 else 1]:
                    rates[job][name].append(round(args.mib / transfer(clusters[name], size)))
            for cluster in clusters.values():
                os.unlink(cluster.path("file"))
            wait_for("the objects to be deleted", lambda: not any(server.keys(f"{name}/data") for name in names))
    percent = {job: round(100 * statistics.median(both["encrypted"]) / statistics.median(both["plain"])) for job, both in rates.items()}
    return {"mib_s": rates, "percent": percent}


def small_files(server: Minio, work: Path, args: argparse.Namespace) -> Report:
    """Unpacks files of 1 byte to 32 KiB."""
    sizes, path = random.Random(1), work.with_suffix(".tar")
    with tarfile.open(path, "w") as archive:
        for n in range(args.files):
            info = tarfile.TarInfo(f"{n // 100}/{n}")
            info.size = sizes.randint(1, 32 << 10)
            archive.addfile(info, io.BytesIO(PART))
    with mounted(server, work, server.endpoint, args) as cluster:
        start = time.monotonic()
        run("tar", "-xf", path, "-C", cluster.mnt, timeout=1800)
        cluster.sync()
        seconds = round(time.monotonic() - start, 1)
        wait_for("inline data to be packed", lambda: not cluster.status()["metadata"]["packs"]["staged"])
        puts = cluster.status()["store"]["requests"]["put"]
        return {"files": args.files, "seconds": seconds, "puts": puts, "peak_rss_mib": memory_mib(cluster)}


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--mib", type=positive, default=512, help="size of each transfer, a multiple of 8 (default: %(default)s)")
    parser.add_argument("--rounds", type=positive, default=3, help="transfers of each kind, for the medians (default: %(default)s)")
    parser.add_argument("--memory", default="512M", help="passed to holdfast (default: %(default)s)")
    modes = parser.add_mutually_exclusive_group()
    modes.add_argument("--encrypt", action="store_true", help="start holdfast with --store-key-file")
    modes.add_argument("--encryption-cost", action="store_true", help="only compare an encrypted store with a plain one")
    parser.add_argument("--files", type=positive, default=10_000, help="small files to unpack (default: %(default)s)")


def measure(work: Path, args: argparse.Namespace) -> Report:
    if args.mib * MIB % PART_BYTES:
        raise SystemExit("--mib must be a multiple of 8")
    report: Report = {"mib": args.mib, "memory": args.memory, "encrypted": args.encrypt}
    with Minio(work) as server:
        if args.encryption_cost:
            return report | encryption(server, work, args)
        for latency_ms in (0, 20):
            report[f"latency_{latency_ms}_ms"] = sequential(server, Path(work, f"latency-{latency_ms}"), latency_ms, args)
        report["small_files"] = small_files(server, Path(work, "small"), args)
    return report
