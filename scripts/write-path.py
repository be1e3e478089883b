#!/usr/bin/env python3
"""Benchmarks the write path with fio, on temporary clusters under DIR. Needs root and `make build`. Prints JSON.

sustained  4 KiB random overwrites at depth 32: rate over time, latency, disk and memory use, and the read rate before and after.
volume     A new 1+0 cluster on ext4 on an emulated cloud volume (254 MiB/s, 1,014 IOPS), against the raw volume.
"""

import argparse
import contextlib
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

RELEASE = Path(__file__).resolve().parents[1] / "target/release"
HOLDFAST = os.environ.get("HOLDFAST", str(RELEASE / "holdfast"))
FAULTDISK = os.environ.get("FAULTDISK", str(RELEASE / "faultdisk"))
MIB = 1 << 20
SEQUENTIAL = ["--bs=1m", "--iodepth=4"]
FIRST_WRITE = ["--rw=write", "--end_fsync=1", *SEQUENTIAL]

Report = dict[str, Any]


def run(*command: str | Path) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def fio(file: Path, size: int, options: list[str]) -> Report:
    """Runs one job, with direct I/O by default, and returns the statistics of its reads or writes."""
    name = str(file).replace(":", "\\:")
    common = ["--name=job", f"--filename={name}", f"--size={size}", "--direct=1", "--ioengine=libaio", "--fallocate=none"]
    job = json.loads(run("fio", "--output-format=json", *common, *options))["jobs"][0]
    side: Report = job["write"] if job["write"]["total_ios"] else job["read"]
    return side


def random_writes(depth: int, seconds: int) -> list[str]:
    return ["--rw=randwrite", "--bs=4k", f"--iodepth={depth}", "--randrepeat=0", "--time_based", f"--runtime={seconds}"]


@contextlib.contextmanager
def process(*command: str | Path) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as child:
        try:
            yield child
        finally:
            child.terminate()
            child.communicate()


@contextlib.contextmanager
def cluster(data: Path, mount: Path, code: str) -> Iterator[int]:
    """Runs a new cluster and yields its process id."""
    mount.mkdir()
    osds = sum(map(int, code.split("+")))
    with process(HOLDFAST, "up", data, "--osds", str(osds), "--code", code, "--mount", mount) as child:
        if child.stdout is None or "ready\n" not in child.stdout:
            raise SystemExit("holdfast exited before it was ready")
        yield child.pid


def disk_usage(directory: Path) -> int:
    total = 0
    for path in directory.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_blocks * 512
    return total


def peak_resident_mib(pid: int) -> int:
    fields = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return int(fields["VmHWM"].split()[0]) >> 10


def cold_reads_mib_s(data: Path, files: list[Path]) -> list[int]:
    """The median rate of each file over seven passes of at most two seconds. The files take turns, because the disk's speed drifts."""
    rates: dict[Path, list[int]] = {file: [] for file in files}
    for file in files * 7:
        run(HOLDFAST, "admin", "drop-caches", "--data", data)
        rates[file].append(fio(file, file.stat().st_size, ["--rw=read", "--runtime=2", *SEQUENTIAL])["bw_bytes"])
    return [int(statistics.median(rates[file])) // MIB for file in files]


def sustained(work: Path, args: argparse.Namespace) -> Report:
    size, data, file = args.mib * MIB, work / "data", work / "mnt/file"
    k, m = map(int, args.code.split("+"))
    coded = size * (k + m) / k
    raw_size = min(size, 2048 * MIB)
    report: Report = {"code": args.code, "file_mib": args.mib}
    report["raw_first_write_mib_s"] = fio(work / "raw", raw_size, FIRST_WRITE)["bw_bytes"] // MIB
    report["raw_iops"] = round(fio(work / "raw", raw_size, random_writes(32, 5))["iops"])
    (work / "raw").unlink()
    with cluster(data, file.parent, args.code) as pid, ThreadPoolExecutor() as pool:
        report["first_write_mib_s"] = fio(file, size, FIRST_WRITE)["bw_bytes"] // MIB
        [report["fresh_read_mib_s"]] = cold_reads_mib_s(data, [file])
        log = [f"--write_iops_log={work}/rate", f"--log_avg_msec={args.seconds * 1000 // 50}"]
        job = pool.submit(fio, file, size, random_writes(32, args.seconds) + log + ["--norandommap"] * args.norandommap)
        peak = 0
        while wait([job], timeout=1).not_done:
            peak = max(peak, disk_usage(data))
        result = job.result()
        samples = [int(line.split(",")[1]) for line in (work / "rate_iops.1.log").read_text().splitlines()]
        fifths = [statistics.mean(samples[i * len(samples) // 5 : (i + 1) * len(samples) // 5]) for i in range(5)]
        report["iops"] = round(result["iops"])
        report["iops_by_fifth"] = [round(rate) for rate in fifths]
        report["latency_ms"] = {f"p{p}": round(result["clat_ns"]["percentile"][f"{p:.6f}"] / 1e6, 2) for p in (50, 99, 99.9)}
        report["latency_ms"]["max"] = round(result["clat_ns"]["max"] / 1e6)
        report["peak_disk_per_coded_byte"] = round(peak / coded, 2)
        time.sleep(args.idle)
        report["idle_disk_per_coded_byte"] = round(disk_usage(data) / coded, 2)
        control = file.with_name("control")
        fio(control, raw_size, FIRST_WRITE)
        report["aged_read_mib_s"], report["new_file_read_mib_s"] = cold_reads_mib_s(data, [file, control])
        report["peak_resident_mib"] = peak_resident_mib(pid)
    return report


@contextlib.contextmanager
def cloud_volume(work: Path, size: int) -> Iterator[Path]:
    """Yields a loop device with the limits of the volume. Its bytes are in memory, so the host's disk adds no limit."""
    served = work / "volume"
    served.mkdir()
    limits = ["iops=1014", "unit=256K", "lat_us=400", "burst_us=5000"]
    with (
        tempfile.TemporaryDirectory(dir="/dev/shm") as memory,
        process("chrt", "-f", "20", FAULTDISK, "serve", served, f"{memory}/backing", str(size), *limits) as child,
    ):
        while not (served / "disk").exists():
            if child.poll() is not None:
                raise SystemExit("faultdisk exited before it was ready")
            time.sleep(0.05)
        # In a virtual machine, touching memory for the first time can be slower than the volume.
        run("dd", "if=/dev/zero", f"of={memory}/backing", "bs=1M", f"count={size // MIB}", "conv=notrunc", "status=none")
        device = run("losetup", "--find", "--show", "--direct-io=on", served / "disk").strip()
        try:
            yield Path(device)
        finally:
            run("losetup", "--detach", device)
            run("umount", "--lazy", served)


def volume(work: Path, args: argparse.Namespace) -> Report:
    size, ext4 = args.mib * MIB, work / "ext4"
    jobs = {"first_write_1m": FIRST_WRITE, "random_4k_depth_1": random_writes(1, args.seconds)}
    jobs["random_4k_depth_32"] = random_writes(32, args.seconds)
    ext4.mkdir()
    with cloud_volume(work, 4 * size) as device:
        # The emulated limits are constant, so a short run measures them.
        raw = {name: fio(device, size, [*options, "--runtime=5"])["iops"] for name, options in jobs.items()}
        raw["first_write_1m_buffered"] = raw["first_write_1m"]
        run("mkfs.ext4", "-q", "-F", "-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=0", device)
        run("mount", device, ext4)
        try:
            with cluster(ext4 / "data", work / "mnt", "1+0"):
                ours = {"first_write_1m_buffered": fio(work / "mnt/buffered", size, [*FIRST_WRITE, "--direct=0"])["iops"]}
                ours |= {name: fio(work / "mnt/file", size, options)["iops"] for name, options in jobs.items()}
        finally:
            run("umount", ext4)
    return {job: {"raw_iops": round(raw[job]), "iops": round(ours[job]), "percent": round(100 * ours[job] / raw[job], 1)} for job in ours}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("benchmark", choices=["sustained", "volume"])
    parser.add_argument("directory", metavar="DIR", type=Path)
    parser.add_argument("--mib", type=int, default=2048, help="file size (default: 2048)")
    parser.add_argument("--seconds", type=int, help="length of a random-write job (default: 300 for sustained, 30 for volume)")
    parser.add_argument("--code", default="4+2", help="sustained: the erasure code (default: 4+2)")
    parser.add_argument("--idle", type=int, default=120, help="sustained: idle seconds before the second read (default: 120)")
    parser.add_argument("--norandommap", action="store_true", help="sustained: pick blocks independently, not once per pass")
    args = parser.parse_args()
    if not args.directory.is_dir():
        parser.error(f"{args.directory} is not a directory")
    benchmark, seconds = {"sustained": (sustained, 300), "volume": (volume, 30)}[args.benchmark]
    args.seconds = args.seconds or seconds
    with tempfile.TemporaryDirectory(prefix="holdfast-write-path.", dir=args.directory.resolve()) as work:
        print(json.dumps(benchmark(Path(work), args), indent=2))


if __name__ == "__main__":
    main()
