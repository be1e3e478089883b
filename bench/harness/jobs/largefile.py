"""4 KiB random I/O on a small file and on a large one, before and after updates. It prints a table on standard error.

The mount restarts after the files are written. The large file needs about three times its size of disk.
I/O is direct at depth 32, except for `lone-read`. `device_reads` and `device_kib` are per operation, and include background work.
`map_reads` is also per operation. It reaches 0.9 when the map is ten times its cache: try `--memory 64M --update-seconds 90`.
"""

import argparse
import time
from pathlib import Path

from .common import MIB, Report, counters, fio_job, memory_mib, positive
from .disks import allocated_bytes
from .setups import Build, Servers, serving
from .table import Table

READ = ["--rw=randread", "--iodepth=32"]
LONE_READ = ["--rw=randread", "--ioengine=psync"]
WRITE = ["--rw=randwrite", "--iodepth=32", "--end_fsync=1"]
MIX = ["--rw=randrw", "--rwmixread=70", "--iodepth=32"]
COUNTERS = ["vfs_map_reads", "disk_reads", "disk_read_bytes", "disk_write_bytes"]


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--mib", type=positive, default=10240, help="size of the large file (default: %(default)s)")
    parser.add_argument("--setup", choices=["4+2", "1+0", "remote", "hosts"], default="4+2", help="as for `counts` (default: %(default)s)")
    parser.add_argument("--seconds", type=positive, default=30, help="length of the updates, which scales the other steps (default: 30)")
    parser.add_argument("--update-seconds", type=positive, help="length of only the large file's updates (default: --seconds)")
    parser.add_argument("--memory", default="1G", help="of the mount's process; maps get a sixteenth (default: %(default)s)")
    parser.add_argument("--mixes", type=positive, default=0, help="final steps with 70 %% reads, each twice as long as the updates")


def random_io(servers: Servers, name: str, options: list[str], seconds: float) -> dict[str, float]:
    path, before = servers.mount / name, counters(servers.processes, COUNTERS)
    timed = ["--bs=4k", "--randrepeat=0", "--norandommap", "--time_based", f"--runtime={round(seconds * 1000)}ms"]
    job = fio_job(path, path.stat().st_size, *timed, *options)
    sides = [job[side] for side in ("read", "write") if job[side]["total_ios"]]
    operations = sum(side["total_ios"] for side in sides)
    map_reads, reads, *moved = ((value - before[key]) / operations for key, value in counters(servers.processes, COUNTERS).items())
    return {
        "iops": round(sum(side["iops"] for side in sides)),
        "p99_us": max(side["clat_ns"]["percentile"]["99.000000"] for side in sides) // 1000,
        "map_reads": round(map_reads, 2),
        "device_reads": round(reads, 2),
        "device_kib": round(sum(moved) / 1024, 1),
        "resident_mib": memory_mib(servers.processes[0], "VmRSS"),
    }


def measure(work: Path, args: argparse.Namespace) -> Report:
    def step(name: str, label: str, options: list[str], seconds: float) -> None:
        row = report[f"{name}/{label}"] = random_io(servers, name, options, seconds * scale)
        nodes = [Path(node.data) for node in servers.processes[1:] or servers.processes]
        row["disk_mib"] = sum(map(allocated_bytes, nodes)) // MIB
        row["metadata_mib"] = allocated_bytes(nodes[0] / "meta") // MIB
        table.add(f"{name}/{label}", row)

    report: Report = {}
    scale, sizes = args.seconds / 30, {"small": min(256, args.mib), "large": args.mib}
    table = Table(24, ["iops", "p99_us", "map_reads", "device_reads", "device_kib", "resident_mib", "disk_mib", "metadata_mib"], [])
    with serving(work, args.setup, Build(), mount_flags=["--memory", args.memory]) as servers:
        for name, mib in sizes.items():
            fio_job(servers.mount / name, mib * MIB, "--rw=write", "--bs=1m", "--ioengine=psync", "--end_fsync=1")
        servers.processes[0].restart()
        time.sleep(5 * scale)
        for name in sizes:
            step(name, "cold-read", READ, 3)
            if name == "large":
                random_io(servers, name, READ, 10 * scale)
            step(name, "read", READ, 5)
            step(name, "lone-read", LONE_READ, 3)
        for name in sizes:
            step(name, "write", WRITE, args.update_seconds / scale if args.update_seconds and name == "large" else 30)
            step(name, "read-after-writes", READ, 5)
        time.sleep(30 * scale)
        random_io(servers, "large", READ, 20 * scale)
        step("large", "read-later", READ, 5)
        for number in range(args.mixes):
            step("large", f"mix-{number + 1}", MIX, 60)
    return report
