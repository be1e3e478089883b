"""Write amplification of random overwrites on small, nearly full devices.

Each OSD has its own ext4 on a loop device. `burst` counts until the last write is synced, and `settled` until background work ends.
The counts include the metadata, but not what ext4 adds. The job fails on ENOSPC, on wrong data, or if deleting the file frees too little.
"""

import argparse
import contextlib
import tempfile
from pathlib import Path

from cluster import filesystem, wait_for

from .common import MIB, Report, counter, erasure_code, listed, positive, shards
from .setups import Servers, one_process
from .workloads import FOUR_IN_FLIGHT, LargeFiles


def overwrite(servers: Servers, args: argparse.Namespace) -> list[Report]:
    def written() -> float:
        return counter(cluster, "disk_write_bytes")

    cluster = servers.client
    room, rows = cluster.status()["space"]["usable_free"], []
    size = args.file_mib * MIB if args.file_mib else room * 4 // 5 // (4 * MIB) * (4 * MIB)
    file = LargeFiles(servers.mount, size)
    file.run("write-1m", *FOUR_IN_FLIGHT)
    for kib in args.block_kib:
        servers.background.wait()
        before = written()
        user = args.passes * (size - size % (kib << 10))
        for seed in range(1, args.passes + 1):
            verify = ["--verify=pattern", f"--verify_pattern={seed}", "--verify_state_save=0", f"--do_verify={int(seed == args.passes)}"]
            file.run("write-4k", f"--bs={kib}k", f"--randseed={seed}", *FOUR_IN_FLIGHT, *verify)
        row = {"code": cluster.code, "percent_full": round(100 * size / room), "block_kib": kib}
        row["burst_bytes_per_byte"] = round((written() - before) / user, 2)
        servers.background.wait()
        rows.append(row | {"settled_bytes_per_byte": round((written() - before) / user, 2)})
    file.first.unlink()
    wait_for("the space to return", lambda: (space := cluster.status()["space"])["live"] == 0 and space["usable_free"] >= room * 0.95, 120)
    return rows


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--codes", type=listed(erasure_code), default="1+0", help="default: %(default)s")
    parser.add_argument("--device-mib", type=positive, default=2048, help="size of each device (default: %(default)s)")
    parser.add_argument("--file-mib", type=positive, help="default: four fifths of the usable space")
    parser.add_argument("--block-kib", type=listed(positive), default="4096", help="sizes of the writes (default: %(default)s)")
    parser.add_argument("--passes", type=positive, default=20, help="overwrites of the whole file with each size (default: %(default)s)")


def measure(work: Path, args: argparse.Namespace) -> list[Report]:
    rows = []
    for code in args.codes:
        with tempfile.TemporaryDirectory(dir=work) as home, contextlib.ExitStack() as stack:
            dirs = [Path(stack.enter_context(filesystem(home, args.device_mib, f"device{n}")), "data") for n in range(shards(code))]
            rows += overwrite(stack.enter_context(one_process(Path(home), code, disks=dirs)), args)
    return rows
