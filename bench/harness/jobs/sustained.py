"""4 KiB random overwrites at depth 32: rate over time, latency, disk and memory use, and the read rate before and after."""

import argparse
import statistics
import time
from pathlib import Path

from .common import MIB, Report, erasure_code, memory_mib, positive, stored_per_byte
from .disks import allocated_bytes, space_samples
from .setups import Servers, one_process
from .workloads import FOUR_IN_FLIGHT, LargeFiles

# The rate leaves out the final sync.
OVERWRITES = ["--randrepeat=0", "--end_fsync=0"]


def cold_read_mib_s(servers: Servers, file: LargeFiles) -> int:
    """The median of seven passes of at most two seconds."""
    rates = []
    for _ in range(7):
        servers.drop_caches()
        rates.append(int(file.run("read-1m", "--runtime=2", *FOUR_IN_FLIGHT).mib_s))
    return statistics.median_low(rates)


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--mib", type=positive, default=2048, help="file size (default: %(default)s)")
    parser.add_argument("--seconds", type=positive, default=300, help="length of the overwrites (default: %(default)s)")
    parser.add_argument("--code", type=erasure_code, default="4+2", help="default: %(default)s")
    parser.add_argument("--idle", type=int, default=120, help="idle seconds before the second read (default: %(default)s)")
    parser.add_argument("--norandommap", action="store_true", help="pick blocks independently, not once per pass")


def measure(work: Path, args: argparse.Namespace) -> Report:
    coded_bytes = args.mib * MIB * stored_per_byte(args.code)
    raw = LargeFiles(work, min(args.mib, 2048) * MIB)
    report: Report = {"code": args.code, "file_mib": args.mib}
    report["raw_first_write_mib_s"] = int(raw.run("write-1m", *FOUR_IN_FLIGHT).mib_s)
    report["raw_iops"] = round(raw.run_for("write-4k-qd32", min(args.seconds, 5), *OVERWRITES).per_s)
    raw.first.unlink()
    with one_process(work, args.code) as servers:
        file = LargeFiles(servers.mount, args.mib * MIB)
        report["first_write_mib_s"] = int(file.run("write-1m", *FOUR_IN_FLIGHT).mib_s)
        report["fresh_read_mib_s"] = cold_read_mib_s(servers, file)
        log = [f"--write_iops_log={work}/rate", f"--log_avg_msec={args.seconds * 1000 // 50}"]
        with space_samples(work / "data", 1) as space:
            done = file.run_for("write-4k-qd32", args.seconds, *OVERWRITES, *log, *["--norandommap"] * args.norandommap)
        samples = [int(line.split(",")[1]) for line in (work / "rate_iops.1.log").read_text().splitlines()]
        report["iops"] = round(done.per_s)
        report["iops_by_fifth"] = [round(statistics.mean(samples[i * len(samples) // 5 : (i + 1) * len(samples) // 5])) for i in range(5)]
        report["latency_ms"] = {f"p{p}": round(done.latency_ns(p) / 1e6, 2) for p in (50, 99, 99.9)}
        report["latency_ms"]["max"] = round(done.latencies[0]["max"] / 1e6)
        report["peak_disk_per_coded_byte"] = round(max(space) / coded_bytes, 2)
        time.sleep(max(args.idle, 0))
        report["idle_disk_per_coded_byte"] = round(allocated_bytes(work / "data") / coded_bytes, 2)
        return report | {"aged_read_mib_s": cold_read_mib_s(servers, file), "peak_resident_mib": memory_mib(servers.client)}
