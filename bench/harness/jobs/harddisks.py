"""Streams and whole small files on six emulated hard disks, in percent of their limit. It prints a table on standard error.

one      one Holdfast process on the block devices
dirs     the same on ext4
hosts    a remote mount of three Holdfast nodes, with two block devices each
juicefs  JuiceFS on MinIO at 4+2; it needs `juicefs` on the PATH, and `scripts/bench-deps.sh .venv`
plain    files spread over the disks' ext4, with 8 MiB of read-ahead and no redundancy

A disk moves 180 MB/s, seeks in 8 ms and serves the nearest of 32 requests. Metadata lies in DIR. HOLDFAST emulates the disks.
The limit is the streaming rate of all six disks, less the parity and one seek for each file that is read.
Each read job starts with empty caches, and runs after the job that writes its files. `mib_per_seek` counts a flush as a seek.
A job beside a scrub or a rebuild also reports `kept_percent` of the rate of read-many, the `background_mib` that were verified or
repaired meanwhile, and whether that work `outlasted` the readers. The rebuild fills a replaced disk, so those readers also decode.
"""

import argparse
import contextlib
import os
import random
import tempfile
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import wait_for

from .common import LIMIT_SECONDS, MIB, Report, add_list_flag, erasure_code, positive, regex, stored_per_byte
from .disks import JOURNALED_MKFS, Device, emulated_device, mounted, queue_setting
from .layouts import DISKS
from .setups import BUCKET, Servers, add_build_flag, filesystem
from .table import Table
from .workloads import NOISE, read_noise, transfer, write_noise

HOLDFAST_SYSTEMS = ["one", "dirs", "hosts"]
SYSTEMS = [*HOLDFAST_SYSTEMS, "juicefs", "plain"]
FLAGS = {"one": ["--format-devices"], "hosts": ["--format-devices"], "juicefs": ["--buffer-size", "1024"]}
DISK_MIB = 16 << 10
BYTES_PER_SECOND = 180_000_000
SEEK_SECONDS = 0.008
PHOTO_BYTES = 300_000
PHOTO_THREADS = 32
# An OSD keeps blocks for this long once two clients have read them. A restarted mount is another client.
SHARED_BLOCK_SECONDS = 10
# In running order, each with the job that writes its files. The lost host does not return.
JOBS = {
    "write": None,
    "read": "write",
    "write-many": None,
    "read-many": "write-many",
    "download-many": "write-many",
    "read-in-turn": "write-many",
    "mixed": "write-many",
    "direct-write-many": None,
    "read-direct-in-turn": "direct-write-many",
    "write-photos": None,
    "read-photos": "write-photos",
    "scrub": "write-many",
    "read-many-scrubbing": "write-many",
    "read-many-rebuilding": "write-many",
    "read-many-degraded": "write-many",
}
# The command that starts the background work of a job.
BESIDE = {"read-many-scrubbing": ["scrub", "--deep", "--detach"], "read-many-rebuilding": ["disk", "replace", "1", "--yes"]}
ONLY_ON = {job: HOLDFAST_SYSTEMS for job in ["download-many", "scrub", *BESIDE]} | {"read-many-degraded": ["hosts"]}
# A block device in service cannot be replaced by itself.
ONLY_ON["read-many-rebuilding"] = ["dirs"]


class System:
    """One system on new disks. It runs until `stack` closes."""

    def __init__(self, name: str, home: Path, args: argparse.Namespace, stack: contextlib.ExitStack) -> None:
        self.name, self.home, self.args, self.stack = name, home, args, stack
        self.dirs: list[Path] = []
        self.devices = [self._add_disk(number) for number in range(DISKS)]
        places = self.dirs or [device.path for device in self.devices]
        setup = filesystem(name, home, args.code, *FLAGS.get(name, []), disks=places, build=args.build, meta_apart=True, s3=True)
        self.filesystem = stack.enter_context(setup)
        if isinstance(self.filesystem, Servers):
            self.nodes = self.filesystem.nodes
            self.node = self.nodes[0]
        else:
            self.empty_caches()

    def _add_disk(self, number: int) -> Device:
        seek, enter = SEEK_SECONDS * self.args.slow, self.stack.enter_context
        limits = f"bps={BYTES_PER_SECOND // self.args.slow},latency=0,seek={seek}s,flush={seek}s,queue=32"
        # With one flex group, files start at the front, where the memory has been touched.
        mkfs = None if self.name in ("one", "hosts") else [*JOURNALED_MKFS, "-G", "4096", "-N", "65536"]
        device = enter(emulated_device(self.home / f"device{number}", limits, DISK_MIB, min(self.args.mib, DISK_MIB), mkfs))
        enter(queue_setting(device, "scheduler", "mq-deadline"))
        enter(queue_setting(device, "read_ahead_kb", "8192"))
        if mkfs:
            self.dirs.append(enter(mounted(device, self.home / f"disk{number}", "-o", "noatime")) / "data")
            self.dirs[-1].mkdir()
        return device

    def empty_caches(self) -> None:
        if isinstance(self.filesystem, Servers):
            self.filesystem.client.restart()
            if self.name == "hosts":
                time.sleep(SHARED_BLOCK_SECONDS)
        else:
            self.filesystem.settle()
            self.filesystem.drop_caches()

    def signed_urls(self, keys: Iterable[str]) -> list[str]:
        s3 = self.node.s3(signature_version="s3v4", defaults_mode="standard")
        bucket = BUCKET if self.name == "hosts" else "home"
        return [s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": key}) for key in keys]

    def background(self) -> tuple[bool, int]:
        """Whether a scrub or a rebuild is in progress, and the bytes of the running scrub and of all repairs."""
        status = self.node.status()
        scrub, repair = status["scrub"]["running"], status["repair"]
        return bool(scrub) or repair["state"] != "idle", repair["repaired_bytes"] + (scrub["bytes"] if scrub else 0)

    def counters(self) -> dict[str, int]:
        each = [device.counters() for device in self.devices]
        return {name: sum(counters[name] for counters in each) for name in each[0]}

    def settle(self) -> None:
        """Waits up to 20 s for a second in which the disks are idle 95 % of the time."""
        for _ in range(20):
            before = self.counters()["busy_us"]
            time.sleep(1)
            if self.counters()["busy_us"] - before < DISKS * 50_000:
                return


def together(operation: Callable[[int], float], items: Iterable[int], threads: int) -> float:
    with ThreadPoolExecutor(threads) as pool:
        return sum(pool.map(operation, items))


class Load:
    """Each operation returns the least time that it needs from one disk."""

    def __init__(self, system: System, args: argparse.Namespace) -> None:
        self.system, self.args = system, args
        self.rate, self.seek = BYTES_PER_SECOND / args.slow, SEEK_SECONDS * args.slow
        self.overhead = {"plain": 1, "juicefs": 1.5}.get(system.name, stored_per_byte(args.code))
        self.sizes = {"one": args.mib * MIB, "photo": PHOTO_BYTES}
        self.sizes |= {name: max(args.mib // args.streams // parts, 1) * MIB for name, parts in [("many", 1), ("mixed", 1), ("direct", 2)]}
        self.urls: list[str] = []

    def run(self, job: str) -> float:
        streams, photos = self.args.streams, self.args.photos
        concurrent: dict[str, Callable[[int], float]] = {
            "write-many": lambda n: self.write("many", n),
            "read-many": lambda n: self.stagger(n) + self.read("many", n),
            "download-many": lambda n: self.stagger(n) + self.download(n),
            "mixed": lambda n: self.read("many", n) if n < streams // 2 else self.write("mixed", n),
            "direct-write-many": lambda n: self.write("direct", n, os.O_DIRECT),
        }
        others: dict[str, Callable[[], float]] = {
            "write": lambda: self.write("one", 0),
            "read": lambda: self.read("one", 0),
            "read-in-turn": lambda: sum(self.read("many", n) for n in range(0, streams, 3)),
            "read-direct-in-turn": lambda: sum(self.read("direct", n) for n in range(0, streams, 3)),
            "write-photos": self.write_photos,
            "scrub": self.scrub,
            "read-photos": lambda: together(
                lambda n: self.read("photo", n), random.Random(0).sample(range(photos), (photos + 1) // 2), PHOTO_THREADS
            ),
        }
        return (
            others[job]()
            if job in others
            else together(concurrent["read-many" if job.startswith("read-many") else job], range(streams), streams)
        )

    def scrub(self) -> float:
        self.system.node.cli("scrub", "--deep", timeout=LIMIT_SECONDS)
        return float(self.system.node.status()["scrub"]["deep"]["bytes"] / self.rate)

    def stagger(self, number: int) -> float:
        """Readers in lockstep would follow the order in which their files were written."""
        time.sleep(random.Random(number).random() * self.args.slow / 6)
        return 0

    def path(self, name: str, number: int) -> Path:
        return self.system.filesystem.mounts[number % len(self.system.filesystem.mounts)] / f"{name}{number}"

    def write(self, name: str, number: int, flags: int = 0) -> float:
        write_noise(self.path(name, number), self.sizes[name] // MIB, flags)
        return self.sizes[name] * self.overhead / self.rate

    def write_photos(self) -> float:
        def sync(number: int) -> float:
            with self.path("photo", number).open("rb") as file:
                os.fsync(file)
            return PHOTO_BYTES * self.overhead / self.rate

        for number in range(self.args.photos):
            self.path("photo", number).write_bytes(NOISE[:PHOTO_BYTES])
        return together(sync, range(self.args.photos), PHOTO_THREADS)

    def read(self, name: str, number: int) -> float:
        read_noise(self.path(name, number), self.sizes[name])
        return self.sizes[name] / self.rate + self.seek

    def download(self, number: int) -> float:
        transfer(self.system.node.endpoint, "GET", [self.urls[number]], bytearray(MIB), self.sizes["many"])
        return self.sizes["many"] / self.rate + self.seek


def observe(system: System, load: Load, job: str) -> dict[str, float]:
    if JOBS[job]:
        system.empty_caches()
    if job == "download-many":
        # A signature covers the gateway's port, which changes with a restart.
        load.urls = system.signed_urls(f"many{number}" for number in range(load.args.streams))
    if job.endswith("-degraded"):
        system.nodes[-1].kill()
        # A commit waits for the election, if that node was the leader.
        write_noise(load.path("marker", 0), 0)
    system.settle()
    if job in BESIDE:
        system.node.cli(*BESIDE[job], timeout=LIMIT_SECONDS)
        _, bytes_before = system.background()
    before, start = system.counters(), time.monotonic()
    least = load.run(job)
    seconds = time.monotonic() - start
    used = {name: value - before[name] for name, value in system.counters().items()}
    beside: dict[str, float] = {}
    if job in BESIDE:
        outlasted, bytes_after = system.background()
        beside = {"background_mib": round(max(bytes_after - bytes_before, 0) / MIB), "outlasted": outlasted}
        wait_for("the background work", lambda: not system.background()[0], LIMIT_SECONDS)
    return beside | {
        "percent": round(100 * least / DISKS / seconds, 1),
        "seconds": round(seconds, 2),
        "busy_percent": round(used["busy_us"] / 1e4 / DISKS / seconds),
        "seeks": used["seeks"],
        "flushes": used["flushes"],
        "device_mib": round(used["bytes"] / MIB, 1),
        "mib_per_seek": round(used["bytes"] / MIB / max(used["seeks"] + used["flushes"], 1), 2),
    }


def flags(parser: argparse.ArgumentParser) -> None:
    add_list_flag(parser, "--systems", SYSTEMS, "one")
    add_build_flag(parser)
    parser.add_argument("--jobs", metavar="REGEX", type=regex, default="", help=f"selects among {', '.join(JOBS)}")
    parser.add_argument("--slow", type=positive, default=1, help="slows the disks by this factor; `hosts` needs 3 on two cores")
    parser.add_argument("--mib", type=positive, default=1536, help="size of a job; each disk takes as much memory (default: %(default)s)")
    parser.add_argument("--streams", type=positive, default=12, help="default: %(default)s")
    parser.add_argument("--photos", type=positive, default=1200, help="files of 300 kB (default: %(default)s)")
    parser.add_argument("--code", type=erasure_code, default="4+2", help="Holdfast's code (default: %(default)s)")


def measure(work: Path, args: argparse.Namespace) -> Report:
    table = Table(32, ["percent", "seconds", "busy_percent", "seeks", "flushes", "device_mib", "mib_per_seek"], [])
    report: Report = {name: {} for name in args.systems}
    for name in args.systems:
        wanted = [job for job in JOBS if args.jobs.search(job) and name in ONLY_ON.get(job, SYSTEMS)]
        if not wanted:
            raise SystemExit(f"--jobs selects no job of {name}")
        wanted += ["read-many"] if BESIDE.keys() & wanted else []
        with tempfile.TemporaryDirectory(dir=work) as home, contextlib.ExitStack() as stack:
            system = System(name, Path(home), args, stack)
            load = Load(system, args)
            for job in JOBS:
                if job in wanted or job in map(JOBS.get, wanted):
                    report[name][job] = observe(system, load, job)
                    if job in BESIDE:
                        report[name][job]["kept_percent"] = round(100 * report[name][job]["percent"] / report[name]["read-many"]["percent"])
                    table.add(f"{name}/{job}", report[name][job])
    return report
