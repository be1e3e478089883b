"""Many clients at once on six emulated slow disks, at 4+2. It prints a table on standard error.

burst  each client writes and syncs a file, and then each reads its neighbour's; the disks move 5 MB/s
herd   all clients read one file of four times that size; the disks move 20 MB/s

With --hard-disks, they move 180 MB/s and seek in 8 ms instead. Each job gets a new cluster, whose metadata lies in DIR.
`value` is the time in seconds until the last client has finished. `ideal_s` is the time in which the disks move each needed byte once.
`disk_bytes_per_byte` divides the disks' traffic by the bytes that the programs moved, so writes need 1.5.
"""

import argparse
import contextlib
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .common import MIB, Holdfast, Report, add_list_flag, counters, memory_mib, positive, seconds, stored_per_byte
from .disks import Device, emulated_device
from .harddisks import BYTES_PER_SECOND, DISK_MIB, SEEK_SECONDS
from .layouts import DISKS
from .machine import cpu_load
from .results import Samples, detailed_results
from .setups import BUCKET, LoopbackMount, gateway_of, on_loopback
from .table import Table
from .turns import Figures, Measurements
from .workloads import NOISE, read_noise, transfer, write_noise

CODE = "4+2"
# At these rates the disks are the limit, although all clients share a few cores.
SLOW_BYTES_PER_SECOND = {"burst": 5_000_000, "herd": 20_000_000}
# The emulator counts and reorders requests only if it seeks.
SLOW_SEEK_SECONDS = 0.0001
HERD_FILE_TIMES = 4
CLIENT_FLAGS = ["--threads=2", "--memory=1G"]
COUNTERS = {
    "timeouts": "rpc_call_timeouts",
    "read_hedges": "objects_read_hedges",
    "missing_shards": "objects_missing_shards",
    "sent_bytes": "rpc_sent_bytes",
}


class Fleet:
    """A cluster on new disks, and its clients. They run until `stack` closes."""

    def __init__(self, job: str, home: Path, args: argparse.Namespace, stack: contextlib.ExitStack) -> None:
        self.home, self.args, self.stack = home, args, stack
        self.rate, self.seek = disk_speed(job, args)
        # A process ends with the thread that started it, so the pool must outlive the clients.
        self.pool = stack.enter_context(ThreadPoolExecutor(args.clients))

        self.devices = [self._add_disk(number) for number in range(DISKS)]
        flags = ["--format-devices", f"--memory={args.node_memory}"]
        disks = [device.path for device in self.devices]
        self.servers = stack.enter_context(on_loopback(home, CODE, *flags, hosts=args.hosts, disks=disks, meta_apart=True))

        self.clients = [self._add_gateway(number) for number in range(args.clients)] if args.gateways else self._mount_at_once()

    def burst(self) -> Measurements:
        mib, count = self.args.mib, len(self.clients)

        writes = [self._writer(client, f"file{number}", mib) for number, client in enumerate(self.clients)]
        yield "burst-write", self._observe(writes, count * mib, count * mib * stored_per_byte(CODE))

        reads = [self._reader(client, f"file{(number + 1) % count}", mib) for number, client in enumerate(self.clients)]
        yield "burst-read", self._observe(reads, count * mib, count * mib)

    def herd(self) -> Measurements:
        mib = HERD_FILE_TIMES * self.args.mib
        write_noise(self.servers.mount / "shared", mib)
        self.servers.client.stop()

        yield "herd", self._observe([self._reader(client, "shared", mib) for client in self.clients], len(self.clients) * mib, mib)

    def _add_disk(self, number: int) -> Device:
        limits = f"bps={self.rate},latency=0,seek={self.seek:f}s,flush={self.seek:f}s,queue=32"
        touched_mib = min(self.args.clients * self.args.mib // 4, DISK_MIB)
        return self.stack.enter_context(emulated_device(self.home / f"device{number}", limits, DISK_MIB, touched_mib))

    def _add_gateway(self, number: int) -> Holdfast:
        name = f"gateway{number}"
        return self.stack.enter_context(gateway_of(self.servers, self.home / name, *CLIENT_FLAGS, host=name))

    def _mount_at_once(self) -> list[Holdfast]:
        source, _, *access = self.servers.client.options
        # The mounts share the job's session. With one each, the scheduler would let them starve the nodes.
        mounts: list[Holdfast] = [
            LoopbackMount(self.home / f"mount{number}", source, *access, *CLIENT_FLAGS, "-onocolocate", own_session=False)
            for number in range(self.args.clients)
        ]
        for mount in mounts:
            self.stack.push(mount)
        return list(self.pool.map(Holdfast.__enter__, mounts))

    def _writer(self, client: Holdfast, name: str, mib: int) -> Callable[[], object]:
        if not self.args.gateways:
            return lambda: write_noise(Path(client.mnt, name), mib)

        url, body = signed_url(client, "put_object", name), NOISE * mib
        return lambda: transfer(client.endpoint, "PUT", [url], bytearray(MIB), 0, body)

    def _reader(self, client: Holdfast, name: str, mib: int) -> Callable[[], object]:
        if not self.args.gateways:
            return lambda: read_noise(Path(client.mnt, name), mib * MIB)

        url = signed_url(client, "get_object", name)
        return lambda: transfer(client.endpoint, "GET", [url], bytearray(MIB), mib * MIB)

    def _observe(self, programs: list[Callable[[], object]], moved_mib: int, needed_mib: float) -> Figures:
        processes = [*self.servers.nodes, *self.clients]
        counted, disk_bytes = counters(processes, COUNTERS.values()), self._settled_disk_bytes()

        with cpu_load() as figures:
            figures["value"] = seconds(lambda: list(self.pool.map(lambda program: program(), programs)))

        disk_bytes = self._settled_disk_bytes() - disk_bytes
        after = counters(processes, COUNTERS.values())
        figures |= {name: after[counter] - counted[counter] for name, counter in COUNTERS.items()}
        return figures | {
            "ideal_s": needed_mib * MIB / DISKS / self.rate,
            "disk_bytes_per_byte": disk_bytes / MIB / moved_mib,
            "ideal_bytes_per_byte": needed_mib / moved_mib,
            "node_peak_mib": max(map(memory_mib, self.servers.nodes)),
        }

    def _settled_disk_bytes(self) -> int:
        """Abandoned requests can outlast the programs, so this waits up to 20 s for a second in which the disks are nearly idle."""

        def total() -> int:
            return sum(device.counters()["bytes"] for device in self.devices)

        for _ in range(20):
            before = total()
            time.sleep(1)
            if total() - before < self.rate / 20:
                break
        return total()


def signed_url(gateway: Holdfast, operation: str, key: str) -> str:
    s3 = gateway.s3(signature_version="s3v4", defaults_mode="standard")
    return str(s3.generate_presigned_url(operation, {"Bucket": BUCKET, "Key": key}))


def disk_speed(job: str, args: argparse.Namespace) -> tuple[int, float]:
    """The bytes per second, and the seconds of a seek."""
    rate, seek = (BYTES_PER_SECOND, SEEK_SECONDS) if args.hard_disks else (SLOW_BYTES_PER_SECOND[job], SLOW_SEEK_SECONDS)
    return rate // args.slow, seek * args.slow


@contextlib.contextmanager
def running(job: str, work: Path, args: argparse.Namespace) -> Iterator[Fleet]:
    with tempfile.TemporaryDirectory(dir=work) as home, contextlib.ExitStack() as stack:
        yield Fleet(job, Path(home), args, stack)


def flags(parser: argparse.ArgumentParser) -> None:
    add_list_flag(parser, "--jobs", SLOW_BYTES_PER_SECOND)
    parser.add_argument("--rounds", type=positive, default=1, help="default: %(default)s")
    parser.add_argument("--clients", type=positive, default=32, help="default: %(default)s")
    parser.add_argument("--gateways", action="store_true", help="the clients are S3 gateways instead of mounts")
    parser.add_argument("--hard-disks", action="store_true", help="emulate hard disks")
    parser.add_argument("--slow", type=positive, default=1, help="slows the disks by this factor; hard disks need 3 or more on two cores")
    parser.add_argument("--mib", type=positive, default=8, help="the size of each client's file (default: %(default)s)")
    parser.add_argument("--hosts", type=int, choices=[1, 3], default=1, help="the nodes that share the disks (default: %(default)s)")
    parser.add_argument("--node-memory", metavar="SIZE", default="1G", help="the --memory of each node (default: %(default)s)")


def measure(work: Path, args: argparse.Namespace) -> Report:
    table = Table(12, ["value", "ideal_s", "disk_bytes_per_byte", "timeouts", "read_hedges", "missing_shards", "cpu_percent"], [])
    samples: Samples = {"Holdfast": {}}
    for job in args.jobs * args.rounds:
        with running(job, work, args) as fleet:
            for row, figures in fleet.burst() if job == "burst" else fleet.herd():
                samples["Holdfast"].setdefault(row, []).append(figures)
                table.add(row, figures)

    clients = f"{args.clients} {'gateways' if args.gateways else 'mounts'}"
    titles = {
        "burst-write": f"burst: {clients} each write {args.mib} MiB",
        "burst-read": f"burst: {clients} each read another's file",
        "herd": f"herd: {clients} read one file of {HERD_FILE_TIMES * args.mib} MiB",
    }

    notes = [f"{'One node has' if args.hosts == 1 else 'Three nodes share'} six emulated disks at {CODE}. Metadata is on a faster disk."]
    for job in args.jobs:
        rate, seek = disk_speed(job, args)
        notes.append(f"In the {job}, each disk moves {rate / 1e6:g} MB/s and seeks in {seek * 1e3:g} ms.")
    return detailed_results({row: (titles[row], "s") for row in samples["Holdfast"]}, samples, notes)
