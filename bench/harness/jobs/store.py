"""A mount on `--store`, against parallel direct transfers to the same MinIO.

`scripts/deps.sh .venv full` installs MinIO.
The direct client uses presigned URLs, persistent connections and reused buffers, and computes no checksum.
Latency comes from a relay that holds each request for 20 ms. It does not limit the TCP window.
`holdfast bench relay` copies every byte, which would take CPU time from the transfers.
"""

import argparse
import contextlib
import fcntl
import multiprocessing
import os
import random
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from cluster import run, wait_for
from support.servers.s3_servers import BUCKET, Minio

from .common import MIB, Holdfast, Report, in_turns, memory_mib, percent, positive
from .workloads import read_noise, transfer, write_archive, write_noise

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
    """Transfers `size` bytes. Returns MiB per second."""
    sign = partial(server.connect(endpoint).generate_presigned_url, f"{method.lower()}_object")
    urls = iter([sign({"Bucket": BUCKET, "Key": f"direct/{n}"}) for n in range(size // PART_BYTES)])
    body = PART if method == "PUT" else None
    reply_bytes = PART_BYTES if method == "GET" else 0
    buffers = [bytearray(MIB) for _ in range(CONNECTIONS)]
    start = time.monotonic()
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(lambda buffer: transfer(endpoint, method, urls, buffer, reply_bytes, body), buffers))
    return size / MIB / (time.monotonic() - start)


def direct_turn(server: Minio, endpoint: str, mib: int) -> Report:
    write = direct(server, endpoint, "PUT", mib * MIB)
    read = direct(server, endpoint, "GET", mib * MIB)
    direct(server, server.endpoint, "DELETE", mib * MIB)
    return {"write": write, "read": read, "read_o_direct": read}


def mount_turn(server: Minio, cluster: Holdfast, mib: int) -> Report:
    rates = {"write": write_noise(cluster.path("file"), mib)}
    for job, flags in {"read": 0, "read_o_direct": os.O_DIRECT}.items():
        cluster.drop_caches()
        rates[job] = read_noise(cluster.path("file"), mib * MIB, flags)
    os.unlink(cluster.path("file"))
    wait_for("the objects to be deleted", lambda: not server.keys(f"{Path(cluster.work).name}/data"))
    return rates


def on_store(server: Minio, work: Path, endpoint: str, memory: str, *options: str, encrypt: bool = False) -> Holdfast:
    """A new cluster whose prefix is the name of `work`."""
    if encrypt:
        key = work.with_suffix(".key")
        key.touch(0o600)
        key.write_text(os.urandom(32).hex())
        options += ("--store-key-file", str(key))
    return Holdfast(work, None, *server.flags(work.name, endpoint), "--memory", memory, *options)


def compare(rounds: int, digits: int | None, **sides: Callable[[], Report]) -> Report:
    """The rounded rates by job, side and round."""
    rates: Report = {}
    for side in in_turns(rounds, sides):
        for job, rate in sides[side]().items():
            rates.setdefault(job, {}).setdefault(side, []).append(round(rate, digits))
    return rates


def sequential(server: Minio, work: Path, latency_ms: int, args: argparse.Namespace) -> Report:
    with delayed(server, latency_ms) as endpoint, on_store(server, work, endpoint, args.memory, encrypt=args.encrypt) as cluster:
        baseline = partial(direct_turn, server, endpoint, args.mib)
        report = compare(args.rounds, digits=1, direct_mib_s=baseline, mount_mib_s=partial(mount_turn, server, cluster, args.mib))
        for both in report.values():
            both["percent"] = percent(both["mount_mib_s"], both["direct_mib_s"])
        return report | {"peak_rss_mib": memory_mib(cluster), "requests": cluster.status()["store"]["requests"]}


def encryption(server: Minio, work: Path, args: argparse.Namespace) -> Report:
    """The rates of a plain and an encrypted store, which take turns."""
    names = ["plain", "encrypted"]
    clusters = {name: on_store(server, work / name, server.endpoint, args.memory, encrypt=name == "encrypted") for name in names}
    with clusters["plain"], clusters["encrypted"]:
        rates = compare(args.rounds, digits=None, **{name: partial(mount_turn, server, clusters[name], args.mib) for name in names})
    return {"mib_s": rates, "percent": {job: percent(both["encrypted"], both["plain"]) for job, both in rates.items()}}


def small_files(server: Minio, work: Path, args: argparse.Namespace) -> Report:
    """Unpacks files of 1 byte to 32 KiB."""
    sizes = random.Random(1)
    path = write_archive(work.with_suffix(".tar"), (sizes.randint(1, 32 << 10) for _ in range(args.files)), 100)
    with on_store(server, work, server.endpoint, args.memory, encrypt=args.encrypt) as cluster:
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
