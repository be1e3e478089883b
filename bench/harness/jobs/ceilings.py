"""Checks the calculated ceilings of `bench ceiling --mount` on emulated hardware. It needs an idle machine.

The cases `cloud`, `hdd` and `nvme` compare a node's figures with fio's on the same volume, for a block device and for a directory.
They must agree within 15 %. The other cases build three hosts with one known limit, which the report must name for the jobs of the case.
In them, no share may exceed 110 % without a named cache. The job exits with 1 if a case fails.
"""

import argparse
import contextlib
import json
import shutil
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from cluster import HOLDFAST, run
from support.multihost import Lab

from .common import MIB, Holdfast, Report
from .disks import JOURNALED_MKFS, emulated_device, mounted
from .network.links import Link
from .setups import on_loopback

VOLUMES = ["cloud", "hdd", "nvme"]
VOLUME_MIB = 1024
TOLERANCE_PERCENT = 15
EXCESS_PERCENT = 110

# For each figure of a node: the same load in fio, and the figure in fio's report.
LOADS: dict[str, tuple[str, Callable[[Any], float]]] = {
    "write_mib_per_second": ("--rw=write --bs=1m --iodepth=8", lambda job: job["write"]["bw_bytes"] / MIB),
    "read_mib_per_second": ("--rw=read --bs=1m --iodepth=8", lambda job: job["read"]["bw_bytes"] / MIB),
    "read_iops": ("--rw=randread --bs=4k --iodepth=32", lambda job: job["read"]["iops"]),
    "read_us": ("--rw=randread --bs=4k", lambda job: median_us(job["read"])),
    "write_us": ("--rw=write --bs=4k", lambda job: median_us(job["write"])),
    "durable_write_us": ("--rw=write --bs=4k --sync=dsync", lambda job: median_us(job["write"])),
}


class Case(NamedTuple):
    # The start of `limited_by`.
    limit: str
    jobs: str
    # The limits of the six disks. Without them, the nodes use the machine's disk behind a link of `mbit`.
    disks: Sequence[str] = ()
    round_trip: str | None = None
    mbit: int = 0


CASES = {
    "slow-disks": Case("the devices", "first-write seq-read randread-qd32", ["bps=16M,iops=300"] * 6),
    "slow-link": Case("the link", "first-write seq-read", mbit=100),
    "round-trip": Case("the round trips", "randread-qd1 randwrite-qd1 randwrite-qd1-fdatasync", ["nvme"] * 6, "5ms"),
    "one-slow-disk": Case("the slow disk", "first-write seq-read", ["bps=40M"] * 5 + ["bps=8M"]),
}


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--case", action="append", choices=[*VOLUMES, *CASES], help="can be repeated (default: all)")
    parser.add_argument("--runtime-ms", type=int, default=2000, help="of each load, up to 2000 for a node's (default: %(default)s)")
    parser.add_argument("--size", default="128M", help="the file of the jobs (default: %(default)s)")
    parser.add_argument("--reports", metavar="DIR", type=Path, help="keeps the report of each case")


def measure(work: Path, args: argparse.Namespace) -> Report:
    report: Report = {}
    for name in args.case or [*VOLUMES, *CASES]:
        print(name, file=sys.stderr)
        (work / name).mkdir()
        report[name] = check_limit(work / name, CASES[name], args) if name in CASES else compare_with_fio(work / name, name, args)
        if args.reports:
            shutil.copytree(work / name / "report", args.reports / name, dirs_exist_ok=True)

    failed = [name for name, case in report.items() if not case["passed"]]
    return report | ({"failed_systems": failed} if failed else {})


def median_us(side: Any) -> float:
    return float(side["lat_ns"]["percentile"]["50.000000"]) / 1e3


def fio_figures(file: Path, args: argparse.Namespace) -> dict[str, float]:
    common = f"--name=load --direct=1 --ioengine=io_uring --size={VOLUME_MIB // 5}m --time_based --runtime={args.runtime_ms}ms"
    common += " --lat_percentiles=1 --output-format=json"
    # A filesystem answers reads of unwritten blocks itself.
    run("fio", f"--filename={file}", "--name=fill", "--rw=write", "--bs=1m", "--direct=1", f"--size={VOLUME_MIB // 5}m", "--end_fsync=1")

    def figure(load: str, pick: Callable[[Any], float]) -> float:
        return round(pick(json.loads(run("fio", f"--filename={file}", *common.split(), *load.split()).stdout)["jobs"][0]), 1)

    return {name: figure(*load) for name, load in LOADS.items()}


def ceiling(work: Path, mount: Path, jobs: str, args: argparse.Namespace, *more: object, launcher: Sequence[str] = ()) -> Any:
    sizes = f"--size={args.size} --runtime={args.runtime_ms}ms --rounds=1 --settle=0".split()
    selected = [f"--job={job}" for job in jobs.split()]
    run(*launcher, HOLDFAST, "bench", "ceiling", f"--mount={mount}", f"--out={work}/report", *sizes, *selected, *more, timeout=900)
    return json.loads((work / "report/results.json").read_text())


def admin_token(work: Path, node: Any) -> str:
    (work / "admin.token").touch(0o600)
    (work / "admin.token").write_text(node.cli("token", "create", "bench", "--admin").stdout)
    return f"--token-file={work}/admin.token"


def compare_with_fio(work: Path, volume: str, args: argparse.Namespace) -> Report:
    def beside(fio: dict[str, float], results: Any) -> Report:
        node = results["environment"]["hardware"]["hosts"][0]["disks"][0]["speeds"]
        assert node, results["environment"]["hardware"]["lacks"]
        return {name: {"fio": fio[name], "node": node[name], "percent": round(100 * node[name] / fio[name])} for name in LOADS}

    figures = {}
    with emulated_device(work / "raw.server", volume, VOLUME_MIB, VOLUME_MIB // 2) as device:
        fio = fio_figures(device.path, args)
        run("dd", "if=/dev/zero", f"of={device.path}", "bs=1M", "count=2", "oflag=direct")
        with Holdfast(work / "one", None, "--format-devices", dirs=[device.path], meta_apart=True) as one:
            figures["block device"] = beside(fio, ceiling(work, one.mnt, "first-write", args))

    with disks_with(work, [volume]) as disks:
        fio = fio_figures(disks[0] / "fio", args)
        (disks[0] / "fio").unlink()
        with on_loopback(work / "cluster", "1+0", hosts=1, disks=[disks[0] / "data"]) as servers:
            figures["directory"] = beside(fio, ceiling(work, servers.mount, "first-write", args, admin_token(work, servers.nodes[0])))

    agrees = all(abs(figure["percent"] - 100) <= TOLERANCE_PERCENT for layout in figures.values() for figure in layout.values())
    return {"passed": agrees, **figures}


@contextlib.contextmanager
def disks_with(work: Path, limits: Sequence[str]) -> Iterator[list[Path]]:
    with contextlib.ExitStack() as stack:
        points = [work / f"disk{number}" for number in range(len(limits))]
        for point, own in zip(points, limits, strict=True):
            device = stack.enter_context(emulated_device(point.with_suffix(".server"), own, VOLUME_MIB, VOLUME_MIB // 4, JOURNALED_MKFS))
            stack.enter_context(mounted(device, point))
        yield points


def check_limit(work: Path, case: Case, args: argparse.Namespace) -> Report:
    if case.disks:
        with disks_with(work, case.disks) as disks:
            dirs = [disk / "data" for disk in disks]
            with on_loopback(work / "cluster", "4+2", disks=dirs, round_trip=case.round_trip) as servers:
                results = ceiling(work, servers.mount, case.jobs, args, admin_token(work, servers.nodes[0]))
    else:
        with Lab(work) as lab:
            first, *_ = lab.cluster()
            mount = lab.mount("x")
            Link(case.mbit, queue_kib=512).limit(lab)
            results = ceiling(work, mount.mnt, case.jobs, args, admin_token(work, first), launcher=mount.namespace.prefix)

    jobs = {}
    for row in results["rows"]:
        assert "ceiling" in row, results["environment"]["hardware"]["lacks"]
        share = {key: row["ceiling"][key] for key in ("value", "percent", "cache")}
        jobs[row["job"]] = {"result": row["mount"]["median"], "limited_by": row["limited_by"], **share}

    is_named = all(job["limited_by"].startswith(case.limit) for job in jobs.values())
    is_explained = all(job["percent"] <= EXCESS_PERCENT or job["cache"] for job in jobs.values())
    return {"passed": is_named and is_explained, "expected": case.limit, "jobs": jobs}
