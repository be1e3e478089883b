"""The time and the number of snapshot transfers until a new voter has caught up, over a slow link and beside PUTs.

A single process creates the files and becomes the first node. Two nodes without OSDs join it, because a sole voter waits for two more.
The link to the second is limited with tc. At the default sizes the transfer alone takes several minutes.
"""

import argparse
import contextlib
import http.client
import itertools
import os
import shutil
import socket
import statistics
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from cluster import run
from support.multihost import S3_PORT, Lab, Node
from signer import Signer, sha

from .common import Holdfast, Report, beside, memory_mib, positive, seconds
from .files import Files, add_voters, first_node

WRITERS = 16
TC = shutil.which("tc", path=os.environ.get("PATH", "") + ":/usr/sbin:/sbin") or "tc"


@contextlib.contextmanager
def puts(node: Node, per_second: int, size: int) -> Iterator[Report]:
    """Stores new objects at a fixed rate. The report is filled when the block ends."""
    node.s3().create_bucket(Bucket="load")
    body, numbers, start = os.urandom(size), itertools.count(), time.monotonic()

    took: list[float] = []

    def write(_: int, stop: threading.Event) -> list[int]:
        statuses = []
        with contextlib.closing(http.client.HTTPConnection(node.ip, S3_PORT)) as connection:
            connection.sock = node.namespace.connect(node.ip, S3_PORT)
            # Otherwise the body waits 40 ms for the acknowledgement of the headers.
            connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while not stop.wait(start + (number := next(numbers)) / per_second - time.monotonic()):
                path, sent = f"/load/{number:010}", time.monotonic()
                connection.request("PUT", path, body, Signer(node).headers("PUT", path, sha(body))[0])
                response = connection.getresponse()
                response.read()
                statuses.append(response.status)
                took.append(time.monotonic() - sent)
        return statuses

    report: Report = {}
    with beside(WRITERS, write) as results:
        yield report
    statuses = list(itertools.chain.from_iterable(results))
    stored = statuses.count(200)
    report.update(per_s=round(stored / (time.monotonic() - start)), errors=len(statuses) - stored)
    report.update(p50_ms=round(statistics.median(took) * 1e3, 1), max_ms=round(max(took) * 1e3))


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--files", type=positive, default=2_000_000, help="empty files (default: %(default)s)")
    parser.add_argument("--mbit", type=positive, default=20, help="the rate of the slow link (default: %(default)s)")
    parser.add_argument("--puts", type=positive, default=500, help="PUTs per second (default: %(default)s)")
    parser.add_argument("--put-bytes", type=positive, default=1024, help="these cross the slow link too (default: %(default)s)")
    parser.add_argument("--memory", default="1G", help="passed to holdfast (default: %(default)s)")


def measure(work: Path, args: argparse.Namespace) -> Report:
    options = ["--memory", args.memory]
    with Holdfast(work / "first", "1+0", *options) as cluster, Lab(work) as lab:
        Files(cluster.mnt, args.files, 1000).create(cluster.mnt)
        first = first_node(lab, cluster, options)
        fast, slow = (lab.node(name, osds=0, s3=False, options=["--roles", "meta", *options]) for name in "bc")
        shaper = ["root", "tbf", "rate", f"{args.mbit}mbit", "burst", "128kb", "latency", "50ms"]
        run(*lab.switch.prefix, TC, "qdisc", "add", "dev", slow.bridge_port, *shaper)
        with puts(first, args.puts, args.put_bytes) as load:
            elapsed = seconds(lambda: add_voters(first, [fast, slow]))
        received = int(Path(f"/proc/{slow.process.pid}/net/dev").read_text().partition("eth0:")[2].split()[0])
        return {
            "files": args.files,
            "mbit": args.mbit,
            "puts": load,
            "join_s": round(elapsed, 1),
            "transfers_begun_to_both": first.output.count("sending a snapshot of the metadata"),
            "transfers_installed": {"fast": fast.output.count("installed a snapshot"), "slow": slow.output.count("installed a snapshot")},
            "slow_link_mib": received >> 20,
            "leader_peak_rss_mib": memory_mib(first),
        }
