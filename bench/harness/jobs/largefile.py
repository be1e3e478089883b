"""4 KiB random I/O on a small file and on a large one, before and after updates. It prints a table on standard error.

The mount restarts after the files are written. The large file needs about three times its size of disk.
I/O is direct at depth 32, except for `lone-read`. `device_reads` and `device_kib` are per operation, and include background work.
`map_reads` is also per operation. It reaches 0.9 when the map is ten times its cache: try `--memory 64M --update-seconds 90`.
"""

import argparse
import time
from pathlib import Path

from .common import MIB, Report, counters, memory_mib, positive
from .disks import allocated_bytes
from .setups import Servers, serving
from .table import Table
from .workloads import LargeFiles

COUNTERS = ["vfs_map_reads", "disk_reads", "disk_read_bytes", "disk_write_bytes"]


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--mib", type=positive, default=10240, help="size of the large file (default: %(default)s)")
    parser.add_argument("--setup", choices=["4+2", "1+0", "remote", "hosts"], default="4+2", help="as for `counts` (default: %(default)s)")
    parser.add_argument("--seconds", type=positive, default=30, help="length of the updates, which scales the other steps (default: 30)")
    parser.add_argument("--update-seconds", type=positive, help="length of only the large file's updates (default: --seconds)")
    parser.add_argument("--memory", default="1G", help="of the mount's process; maps get a sixteenth (default: %(default)s)")
    parser.add_argument("--mixes", type=positive, default=0, help="final steps with 70 %% reads, each twice as long as the updates")


def random_io(servers: Servers, file: LargeFiles, workload: str, seconds: float) -> dict[str, float]:
    before = counters(servers.processes, COUNTERS)
    done = file.run_for(workload, seconds, "--randrepeat=0", "--norandommap")
    map_reads, reads, *moved = ((value - before[key]) / done.operations for key, value in counters(servers.processes, COUNTERS).items())
    return {
        "iops": round(done.per_s),
        "p99_us": done.latency_ns(99) // 1000,
        "map_reads": round(map_reads, 2),
        "device_reads": round(reads, 2),
        "device_kib": round(sum(moved) / 1024, 1),
        "resident_mib": memory_mib(servers.client, "VmRSS"),
        "disk_mib": sum(map(allocated_bytes, servers.data)) // MIB,
        "metadata_mib": allocated_bytes(servers.data[0] / "meta") // MIB,
    }


def measure(work: Path, args: argparse.Namespace) -> Report:
    def step(file: LargeFiles, label: str, workload: str, seconds: float) -> None:
        row = report[f"{file.name}/{label}"] = random_io(servers, file, workload, seconds * scale)
        table.add(f"{file.name}/{label}", row)

    report: Report = {}
    scale = args.seconds / 30
    table = Table(24, ["iops", "p99_us", "map_reads", "device_reads", "device_kib", "resident_mib", "disk_mib", "metadata_mib"], [])
    with serving(work, args.setup, mount_flags=["--memory", args.memory]) as servers:
        small = LargeFiles(servers.mount, min(256, args.mib) * MIB, name="small")
        large = LargeFiles(servers.mount, args.mib * MIB)
        for file in (small, large):
            file.run("write-1m")
        servers.client.restart()
        time.sleep(5 * scale)
        for file in (small, large):
            step(file, "cold-read", "read-4k-qd32", 3)
            if file is large:
                random_io(servers, file, "read-4k-qd32", 10 * scale)
            step(file, "read", "read-4k-qd32", 5)
            step(file, "lone-read", "read-4k", 3)
        for file in (small, large):
            step(file, "write", "write-4k-qd32", args.update_seconds / scale if args.update_seconds and file is large else 30)
            step(file, "read-after-writes", "read-4k-qd32", 5)
        time.sleep(30 * scale)
        random_io(servers, large, "read-4k-qd32", 20 * scale)
        step(large, "read-later", "read-4k-qd32", 5)
        for number in range(args.mixes):
            step(large, f"mix-{number + 1}", "mixed-4k-qd32", 60)
    return report
