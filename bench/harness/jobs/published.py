"""Turns the reports of jobs that have a format of their own into the results that scripts/bench-docs.py reads."""

import re
import statistics

from .common import Report
from .results import Rounds, results

HARD_DISK_COLUMNS = {"plain": "ext4", "one": "Holdfast", "juicefs": "JuiceFS"}
HARD_DISK_JOBS = {
    "write-many": "twelve writers",
    "direct-write-many": "twelve direct writers",
    "read-many": "twelve readers",
    "read-in-turn": "one reader of those files",
    "mixed": "six readers and six writers",
    "read-photos": "whole files of 300 kB, read at random",
}
LAYOUT_COLUMNS = {"hosts": "Holdfast, 3 hosts", "one": "Holdfast, 1 host", "juicefs": "JuiceFS", "seaweedfs": "SeaweedFS"}
LAYOUT_JOBS = {
    "write-1m": ("sequential 1 MiB direct writes", "MiB/s"),
    "write-buffered": ("sequential 1 MiB buffered writes", "MiB/s"),
    "read-1m": ("sequential 1 MiB direct reads", "MiB/s"),
    "read-buffered": ("sequential 1 MiB buffered reads", "MiB/s"),
    "read-128k": ("random 128 KiB reads, one at a time", "IOPS"),
    "read-4k": ("random 4 KiB reads, one at a time", "IOPS"),
    "read-4k-qd32": ("random 4 KiB reads, 32 in flight", "IOPS"),
    "write-4k-sync": ("random 4 KiB writes, each made durable", "IOPS"),
    "write-4k-qd32": ("random 4 KiB writes, 32 in flight", "IOPS"),
}
FAILOVER_COLUMNS = {"mount_s": "Mount", "s3_s": "S3"}
FAILOVER_JOBS = {"leader_kill": ("the leader is killed", "s"), "leader_partition": ("the leader is partitioned", "s")}
STORE_JOBS = {"write": "write and fsync", "read": "buffered read", "read_o_direct": "direct read"}
CACHE_COLUMNS = {"holdfast": "Holdfast", "local": "Local mount", "juicefs": "JuiceFS", "juicefs_in_memory": "JuiceFS in memory"}
CACHE_JOBS = {
    "sequential": ("sequential buffered reads", "MiB/s"),
    "sequential_direct": ("sequential direct reads", "MiB/s"),
    "small": ("files of 100 KiB, one reader", "files/s"),
    "small_16": ("files of 100 KiB, 16 readers", "files/s"),
}


def harddisks(reports: list[Report], mib: int) -> Report:
    """Each report is one round."""
    rounds: Rounds = {
        HARD_DISK_COLUMNS[system]: {job: [report[system][job]["percent"] for report in reports] for job in HARD_DISK_JOBS}
        for system in reports[0]
    }
    notes = [
        "Six emulated disks move 180 MB/s each, seek in 8 ms and reorder 32 requests. Metadata is on a faster disk.",
        "raw is their streaming rate, less the parity and one seek per file. ext4 is plain files on them, without redundancy.",
        f"Holdfast is one process at 4+2. The twelve buffered streams move {mib:,} MiB.",
        *(["JuiceFS uses Redis with a synced log, and MinIO at 4+2, with no disk cache."] if "JuiceFS" in rounds else []),
    ]
    return results({job: (title, "% of raw") for job, title in HARD_DISK_JOBS.items()}, rounds, notes)


def layouts(report: Report, file_bytes: int, seconds: int) -> Report:
    rounds: Rounds = {
        LAYOUT_COLUMNS[system]: {job: [turn[job] for turn in turns] for job in LAYOUT_JOBS} for system, turns in report["by_round"].items()
    }
    notes = [f"Each system ran alone on six emulated volumes with the limits `{report['volume']}`. Holdfast uses 4+2."]
    notes += [note for system, note in report["notes"].items() if system not in ("one", "hosts")]
    if limit := re.search(r"bps=(\d+)M", report["volume"]):
        # Parity takes the rate of two volumes from a writer.
        volumes = {job: 4 if job.startswith("write") else 6 for job, (_, unit) in LAYOUT_JOBS.items() if unit == "MiB/s"}
        rates = [(report["per_s"][job][system], count) for job, count in volumes.items() for system in ("one", "hosts")]
        shares = [100 * rate / (count * int(limit[1])) for rate, count in rates]
        notes.append(f"Holdfast's large reads and writes reach {min(shares):.0f} to {max(shares):.0f} % of what these volumes allow.")
    notes.append("The peers keep their metadata on a faster disk. The time of a write job includes a sync of all devices.")
    return results(LAYOUT_JOBS, rounds, notes, file_bytes, runtime=f"{seconds}s")


def failover(report: Report) -> Report:
    rounds: Rounds = {column: {job: report[job][key] for job in FAILOVER_JOBS} for key, column in FAILOVER_COLUMNS.items()}
    errors = sum(sum(report[job][key]) for job in FAILOVER_JOBS for key in ("mount_errors", "s3_errors"))
    notes = [
        f"The figures are the longest gaps between writes, on three hosts at 4+2 in network namespaces. Failed writes: {errors}.",
        f"A killed mount delayed a write to its file for {report['dead_mount']['same_file_s']:.1f} s, until its lease had expired.",
    ]
    return results(FAILOVER_JOBS, rounds, notes)


def store(report: Report) -> Report:
    rows = {f"{job}-{ms}ms": (job, ms) for ms in (0, 20) for job in STORE_JOBS}
    rounds: Rounds = {
        column: {row: report[f"latency_{ms}_ms"][job][key] for row, (job, ms) in rows.items()}
        for column, key in {"S3 client": "direct_mib_s", "Holdfast": "mount_mib_s"}.items()
    }
    titles = {row: (STORE_JOBS[job] + (f", {ms} ms away" if ms else ""), "MiB/s") for row, (job, ms) in rows.items()}
    small = report["small_files"]
    notes = [
        "The store is MinIO. The S3 client moves the same bytes over 16 connections, without a mount.",
        f"Unpacking {small['files']:,} files of up to 32 KiB takes {small['puts']:,} PUTs.",
    ]
    return results(titles, rounds, notes, report["mib"] << 20)


def cache(report: Report) -> Report:
    systems = report["sequential"]["rates"]
    rounds: Rounds = {CACHE_COLUMNS[system]: {job: report[job]["rates"][system] for job in CACHE_JOBS} for system in systems}
    notes = [
        f"The cache is warm, and the store is {report['latency_ms']} ms away. The local mount has its data at 1+0 on the cache's disk.",
        "Every job starts with no data in memory.",
    ]
    if "peer" in report:
        notes.append(f"{report['peer']} uses the same store and its own disk cache. The last column leaves that cache in the page cache.")
    uncached = statistics.median(report["cold"]["mib_s"]["without_cache"])
    shares = f"{report['cold']['percent']} % of the {uncached:,.0f} MiB/s without a cache"
    notes.append(f"A first read also fills the cache. It keeps {shares}, and {report['cold_at_startup']['percent']} % right after startup.")
    return results(CACHE_JOBS, rounds, notes, report["mib"] << 20)
