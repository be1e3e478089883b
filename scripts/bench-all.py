#!/usr/bin/env python3
"""Measures the published results on temporary clusters under DIR, and writes PART.json for each part.

Run it as root with .venv/bin/python, after `make deps build` and `scripts/bench-deps.sh .venv`. HOLDFAST selects another binary.
A part that fails does not stop the others, and --resume measures only the parts that are left.
scripts/bench-docs.py turns the results into the tables of the manual.

network  Holdfast, CephFS and GlusterFS on gigabit links; it needs `scripts/deps.sh .venv cluster-peers`
lab      the same systems in a lab's everyday steps at a round trip of 1 ms, and with an unplugged client
fleet    many mounts that write and read at once, on six emulated slow disks

shortwrites  short writes beside streams on emulated hard disks, without and with a fast class; it needs 3 GiB of memory

Each of these three runs the job of that name on raw storage, Holdfast and JuiceFS:

harddisks  many streams and small files on six emulated hard disks; it needs 9 GiB of memory
updated    a file of 10 GiB, before and after random updates; it needs 30 GiB in DIR
sharing    two mounts that write to one file or directory

mount   1+0, 4+2, JuiceFS and SeaweedFS, in turns with a raw file and a FUSE passthrough
ram     one stream and four streams at 1+0 and 4+2, with the OSDs in /dev/shm
volume  1+0 on an emulated volume of 254 MiB/s and 1,014 IOPS
hosts   a remote mount of three nodes on loopback, 4+2
s3      Holdfast and MinIO, both 4+2
meta    metadata on the filesystem of DIR, a passthrough, 4+2, JuiceFS, SeaweedFS and a remote mount

everyday  the everyday jobs of `bench meta` on the filesystem of DIR, a remote mount of three nodes and JuiceFS
serial    the CPU time of the busiest thread for each kind of request

disks     streams and latency under load on six emulated disks of each kind, on one host and on three; it writes the directory disks
layouts   Holdfast and its peers with redundancy, on six emulated volumes; it needs 9 GiB of memory
failover  the pause in writes when the leader is killed or partitioned
store     a mount on an S3 store, beside an S3 client
cache     reads through the disk cache, beside a local mount and JuiceFS

--baseline adds the columns baseline-1+0 and baseline-4+2 to mount and ram, and the column baseline to hosts, s3 and meta.
"""

import argparse
import contextlib
import hashlib
import itertools
import json
import os
import signal
import sys
import tempfile
import time
import traceback
from dataclasses import dataclass, field
from pathlib import Path
from types import ModuleType

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "bench/harness"))

from jobs import cache, fleet, harddisks, hosts, lab, layouts, network, published, serial, sharing, shortwrites, store, updated
from jobs.common import MIB, Holdfast, Report
from jobs.peers import CodedMinio, find_program, measured_round_trip, program
from jobs.results import read_results, run_bench
from jobs.setups import COLUMNS, Build, filesystem, on_loopback, serving

# Importing `jobs` has put tests/e2e on the path.
from cluster import HOLDFAST, REPO, run
from support.servers.s3_servers import BUCKET

PRESETS = ["full", "short", "tiny"]
# The flags of `holdfast bench` or of the job for each part, with a value for each preset. The manual's figures use `short`.
# The wait for background work ends on a condition. A result has a note if that wait reached its bound.
SETTLE = {"settle": "600s 15s 100ms"}
FIO = {"rounds": "5 3 1", "size": "4G 384M 4M", "runtime": "5s 1s 100ms", "sustain": "60s 6s 300ms"} | SETTLE
# The README's table comes from these parts. Their files are at least twice the default memory budget of a small machine.
UNCACHED = FIO | {"size": "4G 2G 4M", "runtime": "5s 2s 100ms"}
FLAGS = {
    "network": {"rounds": "3 1 1", "mib": "512 512 4", "seconds": "6 3 1", "mbit": "1000 1000 1000", "outage": "12 12 1"},
    "lab": {"rounds": "3 1 1", "files": "600 600 30", "outage": "60 60 2"},
    "fleet": {"rounds": "3 1 1", "mib": "8 8 1", "clients": "32 32 3"},
    "harddisks": {"rounds": "3 2 1", "mib": "1536 1536 12", "photos": "1200 1200 16"},
    "shortwrites": {"rounds": "3 2 1", "mib": "192 192 3", "seconds": "15 5 1"},
    "updated": {"rounds": "3 2 1", "mib": "10240 10240 8", "runtime": "5s 3s 100ms", "sustain": "30s 30s 300ms"},
    "sharing": {"rounds": "3 2 1", "size": "4G 2G 2M", "runtime": "5s 2s 100ms", "settle": "60s 10s 100ms"},
    "mount": UNCACHED | {"rounds": "5 2 1"},
    "ram": FIO | {"size": "512M 384M 4M"},
    "volume": FIO | {"size": "1G 768M 4M"},
    "hosts": UNCACHED,
    "s3": {"rounds": "5 3 1", "runtime": "5s 1s 100ms", "objects": "2500 500 8"} | SETTLE,
    "meta": {"rounds": "3 3 1", "files": "10000 2000 10", "entries": "8820 4410 24"} | SETTLE,
    "everyday": {"rounds": "3 3 1", "files": "10000 2000 40", "entries": "8820 1323 42"} | SETTLE,
    "serial": {"rounds": "5 3 1", "mib": "64 64 1", "calls": "125 125 2"},
    "disks": {"rounds": "3 2 1", "size": "768M 768M 4M", "runtime": "10s 3s 300ms"} | SETTLE,
    "layouts": {"rounds": "3 2 1", "mib": "512 512 16", "seconds": "2 2 1"},
    "failover": {"rounds": "5 3 1"},
    "store": {"rounds": "5 3 1", "mib": "1024 1024 8", "files": "10000 10000 20", "memory": "1G 1G 1G"},
    "cache": {"rounds": "5 3 1", "mib": "512 512 8", "files": "1500 1500 20"},
}
LOADED_JOBS = "loaded-randread,loaded-randwrite-sync"
JOBS = {
    "everyday": "everyday",
    "ram": "seq-read,seq-read-x4,seq-write,seq-write-x4",
    "volume": "first-write,randwrite-qd1,randwrite-qd32",
    "hosts": f"first-write,seq-read,randread-qd1,seq-write,randwrite-qd1-fdatasync,randwrite-qd32,{LOADED_JOBS}",
    "disks": f"seq-read,seq-write,{LOADED_JOBS}",
}
# The jobs of the mount part that the manual shows.
SHORT_MOUNT_JOBS = (
    "first-write,seq-read,buffered-read-4k,randread-qd1,randread-qd32,randread-128k,randread-2m,seq-read-x4,seq-write,seq-write-x4,"
    "randwrite-qd1,randwrite-qd1-fdatasync,randwrite-qd32,randwrite-qd32-fdatasync,sustained-randwrite,aged-read,"
    + LOADED_JOBS
)
DISKS = ["hdd", "cloud", "nvme"]
HOSTS = {"one": [], "hosts": ["--hosts=3", "--round-trip=1ms", "--degraded"]}
FILESYSTEMS = {"JuiceFS": "juicefs", "SeaweedFS": "seaweedfs"}


@dataclass
class Part:
    name: str
    args: argparse.Namespace
    work: Path
    servers: contextlib.ExitStack
    notes: list[str] = field(default_factory=list)

    def settings(self) -> dict[str, str]:
        preset = PRESETS.index(self.args.preset)
        return {flag: getattr(self.args, flag) or values.split()[preset] for flag, values in FLAGS[self.name].items()}

    def flags(self) -> list[str]:
        flags = [f"--{flag}={value}" for flag, value in self.settings().items()]
        jobs = SHORT_MOUNT_JOBS if (self.name, self.args.preset) == ("mount", "short") else JOBS.get(self.name, "")
        return flags + [f"--job={job}" for job in (self.args.jobs or jobs).split(",") if job]

    def bench(self, *arguments: str | Path) -> None:
        """Runs `holdfast bench`. Its results are kept even if one target failed."""
        try:
            run_bench(self.work, *arguments, *self.flags(), tables=sys.stdout)
        finally:
            if (self.work / "report/results.json").exists():
                self.save(read_results(self.work))

    def save(self, report: Report) -> None:
        report["environment"]["notes"] += self.notes
        if any(column["name"].startswith("baseline") for row in report["rows"] for column in row["columns"]):
            report["environment"]["notes"].append(f"baseline is {self.args.baseline_name}.")
        rows = ",\n".join(json.dumps(row, separators=(",", ":")) for row in report.pop("rows"))
        # One line per row keeps the committed files short.
        (self.args.out / f"{self.name}.json").write_text(f'{json.dumps(report, indent=1)[:-2]},\n "rows": [\n{rows}\n]}}\n')

    def job(self, module: ModuleType, columns: dict[str, str], settings: dict[str, str]) -> Report:
        """Runs a job of bench/harness/jobs. `columns` names the column of each of its systems."""
        parser = argparse.ArgumentParser(self.name)
        module.flags(parser)
        systems = ",".join(system for system, column in columns.items() if column not in self.args.without)
        flags = [f"--{flag}={value}" for flag, value in settings.items()]
        return module.measure(self.work, parser.parse_args([f"--systems={systems}", *flags] if columns else flags))

    def selection(self) -> dict[str, str]:
        return {"jobs": self.args.jobs} if self.args.jobs else {}

    def comparison(self, module: ModuleType, settings: dict[str, str]) -> None:
        """Runs a job beside CephFS and GlusterFS. The results are kept even if one system failed."""
        report = self.job(module, network.COLUMNS, settings)
        self.save(report)
        if "failed_systems" in report:
            raise SystemExit(f"failed: {', '.join(report['failed_systems'])}")

    def network(self) -> None:
        self.comparison(network, self.settings() | self.selection())

    def lab(self) -> None:
        self.comparison(lab, self.settings())

    def fleet(self) -> None:
        self.save(self.job(fleet, {}, self.settings() | self.selection()))

    def harddisks(self) -> None:
        settings = self.settings() | {"jobs": f"^({'|'.join(published.HARD_DISK_JOBS)})$"}
        reports = [self.job(harddisks, published.HARD_DISK_COLUMNS, settings) for _ in range(int(settings.pop("rounds")))]
        self.save(published.harddisks(reports, int(settings["mib"])))

    def shortwrites(self) -> None:
        self.save(self.job(shortwrites, {}, self.settings()))

    def layouts(self) -> None:
        settings = self.settings()
        report = self.job(layouts, published.LAYOUT_COLUMNS, settings)
        self.save(published.layouts(report, int(settings["mib"]) * MIB, int(settings["seconds"])))

    def failover(self) -> None:
        self.save(published.failover(self.job(hosts, {}, self.settings() | {"only": "failover"})["failover"]))

    def store(self) -> None:
        self.save(published.store(self.job(store, {}, self.settings())))

    def cache(self) -> None:
        self.save(published.cache(self.job(cache, {}, self.settings())))

    def updated(self) -> None:
        self.save(self.job(updated, COLUMNS, self.settings()))

    def sharing(self) -> None:
        self.save(self.job(sharing, COLUMNS, self.settings()))

    def serial(self) -> None:
        self.save(self.job(serial, {}, self.settings()))

    def builds(self, own: str) -> dict[str, str]:
        """The binary of each Holdfast column."""
        return {own: HOLDFAST} | ({"baseline": self.args.baseline} if self.args.baseline else {})

    def holdfast_peer(self, name: str, code: str, binary: str = HOLDFAST) -> list[str]:
        if name in self.args.without:
            return []
        self.servers.enter_context(Holdfast(self.work / name, code, binary=binary))
        return [f"--peer={name}={self.work / name}/mnt"]

    def holdfast_peers(self) -> list[str]:
        """The columns beside the temporary 1+0 cluster."""
        peers = self.holdfast_peer("4+2", "4+2")
        for code in ("1+0", "4+2") if self.args.baseline else ():
            peers += self.holdfast_peer(f"baseline-{code}", code, self.args.baseline)
        return peers

    def other_peers(self, systems: dict[str, str] = FILESYSTEMS) -> list[str]:
        peers = []
        for name, system in systems.items():
            if name not in self.args.without:
                peer = self.servers.enter_context(filesystem(system, self.work / name))
                self.notes.append(peer.note)
                peers += [f"--peer={name}={peer.mount}", *(f"--peer-data={name}={data}" for data in peer.data)]
        return peers

    def mount(self) -> None:
        self.bench("ceiling", self.work, "--code=1+0", *self.holdfast_peers(), *self.other_peers())

    def ram(self) -> None:
        self.work = Path(self.servers.enter_context(tempfile.TemporaryDirectory(prefix="bench.", dir="/dev/shm")))
        self.bench("ceiling", self.work, "--code=1+0", *self.holdfast_peers())

    def volume(self) -> None:
        self.bench("ceiling", self.work, "--code=1+0", "--volume=iops=1014,bps=254M")

    def disks(self) -> None:
        for disk, (name, flags) in itertools.product(DISKS, HOSTS.items()):
            run_bench(self.work, "ceiling", self.work, f"--volume={disk}", "--volumes=6", *flags, *self.flags(), tables=sys.stdout)
            out = self.args.out / f"disks/{disk}-{name}"
            out.mkdir(parents=True, exist_ok=True)
            for file in ("results.json", "report.md"):
                (out / file).write_text((self.work / "report" / file).read_text().replace(str(self.work), "DIR"))

    def hosts(self) -> None:
        flags = []
        for name, binary in self.builds("mount").items():
            cluster = self.servers.enter_context(serving(self.work / name, "hosts", Build(binary)))
            flags += [f"--pid={name}={server.process.pid}" for server in cluster.processes]
            if name == "mount":
                flags += [f"--data={cluster.data[0]}", f"--mount={cluster.mount}"]
            else:
                flags += [f"--peer={name}={cluster.mount}", f"--peer-data={name}={cluster.data[0]}"]
        self.notes.append("Three nodes with two OSDs each and the mount talk over loopback. They share the cores and the disk.")
        self.bench("ceiling", "--raw", self.work, *flags)

    def s3(self) -> None:
        version = run(program("minio"), "--version").stdout.split()[2]
        minio = self.servers.enter_context(CodedMinio(self.work))
        endpoints = [("MinIO", f"{minio.endpoint}/{BUCKET}", minio.credentials, minio.process.pid, minio.dir)]
        for name, binary in self.builds("Holdfast").items():
            own = self.servers.enter_context(Holdfast(self.work / name, "4+2", binary=binary, mount=False, s3=True))
            endpoints.append((name, f"{own.endpoint}/home", f"{own.data}/credentials", own.process.pid, own.data))
        self.notes.append(f"MinIO {version} and Holdfast use 4+2 on six directories of one disk. The client shares their cores.")
        self.notes.append("Except in the cold job, GETs repeat over a set that fits in memory, so a cache can answer them.")
        flags = []
        for name, url, keys, pid, data in endpoints:
            flags += [f"{name}={url}", f"--credentials={name}={keys}", f"--pid={name}={pid}", f"--server-data={name}={data}"]
        self.bench("s3", "--keep", *flags)

    def remote_peer(self) -> str:
        """The relay adds less than --link-ms, by the time that it takes itself."""
        probe = self.work / "probe"
        overhead_ms = 1e3 * measured_round_trip(probe, f"{self.args.link_ms}ms") - self.args.link_ms
        added = f"{max(self.args.link_ms - overhead_ms, 0):.3f}ms"
        measured_ms = 1e3 * measured_round_trip(probe, added)
        self.notes.append(f"remote reaches a one-node cluster through a TCP relay with a measured round trip of {measured_ms:.2f} ms.")
        servers = self.servers.enter_context(on_loopback(self.work / "remote", "4+2", hosts=1, round_trip=added))
        return f"--peer=remote={servers.mount}"

    def meta(self) -> None:
        peers = self.other_peers()
        if self.args.baseline:
            peers += self.holdfast_peer("baseline", "4+2", self.args.baseline)
        if "remote" not in self.args.without:
            peers.append(self.remote_peer())
        self.bench("meta", self.work, "--code=4+2", *peers)

    def everyday(self) -> None:
        self.bench("meta", self.work, *self.other_peers({"Holdfast": "hosts", "JuiceFS": "juicefs"}))


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", metavar="DIR", type=Path)
    parser.add_argument("parts", metavar="PART", nargs="*", default=list(FLAGS), help="default: all")
    parser.add_argument("--preset", choices=PRESETS, default="full", help="sizes and durations; tiny only checks the setup (default: full)")
    parser.add_argument("--out", type=Path, default=REPO / "bench/results", help="default: bench/results")
    for flag in sorted({flag for flags in FLAGS.values() for flag in flags}):
        parser.add_argument(f"--{flag}", help="replaces the preset's value")
    parser.add_argument("--resume", action="store_true", help="keep the parts that were completed with the same binaries and options")
    parser.add_argument("--jobs", help="the jobs to run, separated by commas; only for network, fleet, disks, and mount to everyday")
    optional = ["4+2", "baseline-1+0", "baseline-4+2", *FILESYSTEMS, "CephFS", "GlusterFS", "remote"]
    parser.add_argument("--without", choices=optional, action="append", default=[], help="leave out a column")
    parser.add_argument("--baseline", metavar="[NAME=]BINARY", help="an earlier holdfast binary, and its description in the results")
    parser.add_argument("--baseline-name", metavar="TEXT", help="the same as NAME (default: its --version)")
    parser.add_argument("--link-ms", type=float, default=1, help="meta: the round trip of the remote mount (default: 1)")
    args = parser.parse_intermixed_args()
    if not args.directory.is_dir() or not set(args.parts) <= set(FLAGS):
        parser.error(f"DIR must be a directory, and each PART one of {', '.join(FLAGS)}")
    if args.baseline:
        name, binary = args.baseline.split("=", 1) if "=" in args.baseline and not os.path.exists(args.baseline) else ("", args.baseline)
        args.baseline = os.path.abspath(binary)
        if not os.path.isfile(binary) or not os.access(binary, os.X_OK):
            parser.error(f"cannot run {args.baseline}")
        args.baseline_name = name or args.baseline_name or run(args.baseline, "--version").stdout.strip()
    if "JuiceFS" not in args.without and not find_program("juicefs"):
        print("juicefs is not on the PATH, so its column is left out", file=sys.stderr)
        args.without.append("JuiceFS")
    if os.geteuid() != 0:
        parser.error("mounts, loop devices and network namespaces need root")
    return args


def fingerprint(name: str, args: argparse.Namespace) -> str:
    """Covers what a part was measured with, and its results."""
    options = {option: value for option, value in vars(args).items() if option not in ("parts", "resume")}
    digest = hashlib.sha256(repr(sorted(options.items())).encode())
    for file in (HOLDFAST, args.baseline, __file__, args.out / f"{name}.json"):
        if file and os.path.exists(file):
            digest.update(Path(file).read_bytes())
    return digest.hexdigest()


def main() -> None:
    args, failed = arguments(), []
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    args.out.mkdir(parents=True, exist_ok=True)
    for name in args.parts:
        start, completed = time.monotonic(), args.out / f".{name}.completed"
        if args.resume and completed.exists() and completed.read_text() == fingerprint(name, args):
            print(f"== {name}: kept from an earlier run", flush=True)
            continue
        completed.unlink(missing_ok=True)
        try:
            with tempfile.TemporaryDirectory(prefix="bench.", dir=args.directory.resolve()) as work, contextlib.ExitStack() as servers:
                getattr(Part(name, args, Path(work), servers), name)()
            completed.write_text(fingerprint(name, args))
        except (Exception, SystemExit):
            traceback.print_exc()
            failed.append(name)
        print(f"== {name}: {time.monotonic() - start:.0f} s", flush=True)
    if failed:
        sys.exit(f"failed: {', '.join(failed)}")


if __name__ == "__main__":
    main()
