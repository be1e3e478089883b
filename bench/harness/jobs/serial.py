"""The serial CPU time of each kind of request: the time of the busiest thread, divided by the number of operations.

A thread that spends t seconds per operation allows 1/t operations a second on any number of cores.
Three nodes at 4+2, a mount and a gateway run with the threads of a larger machine. The job does not see locks.
"""

import argparse
import multiprocessing
from collections.abc import Callable
from functools import partial
from pathlib import Path

from . import workloads
from .common import MIB, Holdfast, Report, positive, thread_seconds
from .results import Rounds, results
from .setups import Servers, gateway_of, on_loopback
from .table import Table
from .workloads import SMALL_FILE, LargeFiles

TITLES = {
    "put": "PUT of 4 KiB",
    "get": "GET of 4 KiB",
    "create": "create a file of 4 KiB",
    "read-small": "read it with empty caches",
    "write-1m": "1 MiB writes to eight files",
    "read-1m": "1 MiB reads of those files",
    "read-4k-qd32": "random 4 KiB reads of them",
    "write-4k-qd32": "random 4 KiB writes to them",
    "write-4k-sync": "synced 4 KiB writes to 32 files",
}
CLIENTS = 32
FRONT, NODES = "Mount or gateway", "Nodes"
OBJECTS = "objects"


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--threads", type=positive, default=16, help="of each process (default: %(default)s)")
    parser.add_argument("--rounds", type=positive, default=3, help="default: %(default)s")
    parser.add_argument("--mib", type=positive, default=64, help="size of each large file (default: %(default)s)")
    parser.add_argument("--calls", type=positive, default=125, help=f"of each of {CLIENTS} clients in a job (default: %(default)s)")


def in_parallel(clients: list[Callable[[], object]], calls: int) -> float:
    """Runs each client in a process, so that Python's lock does not space out the requests. Returns the number of all calls."""
    processes = [multiprocessing.get_context("fork").Process(target=client) for client in clients]
    for process in processes:
        process.start()
    for process in processes:
        process.join()
    if any(process.exitcode for process in processes):
        raise SystemExit("a client failed")
    return len(clients) * calls


def prepare(job: str, home: Path, gateway: Holdfast, args: argparse.Namespace) -> Callable[[], float]:
    """The returned function runs the job, and returns its number of operations."""
    clients: list[Callable[[], object]] = []
    if job in ("put", "get"):
        sign = partial(gateway.s3(signature_version="s3v4").generate_presigned_url, f"{job}_object")
        body, reply_bytes = (SMALL_FILE, 0) if job == "put" else (None, len(SMALL_FILE))
        for client in range(CLIENTS):
            urls = [sign({"Bucket": OBJECTS, "Key": f"{home.name}/{client}/{number}"}) for number in range(args.calls)]
            clients.append(partial(workloads.transfer, str(gateway.endpoint), job.upper(), urls, bytearray(SMALL_FILE), reply_bytes, body))
    elif job in workloads.SMALL:
        for client in range(CLIENTS):
            (home / str(client)).mkdir(parents=True, exist_ok=True)
            clients.append(partial(workloads.on_small_files, home / str(client), job, args.calls))
    elif job == "write-4k-sync":
        logs = LargeFiles(home, args.calls * 4096, CLIENTS, "log")
        return lambda: logs.run(job, "--rw=write", "--thread").operations
    else:
        return lambda: LargeFiles(home, args.mib * MIB, 8).run(job, f"--number_ios={CLIENTS * args.calls}", "--thread").operations
    return partial(in_parallel, clients, args.calls)


def busiest_us(groups: dict[str, list[Holdfast]], servers: Servers, work: Callable[[], float]) -> dict[str, float]:
    """The time per operation of the busiest thread in each group of processes. It includes the work that the mount has queued."""
    before = {name: thread_seconds(group) for name, group in groups.items()}
    operations = work()
    servers.sync()
    after = {name: thread_seconds(group) for name, group in groups.items()}
    return {name: 1e6 * max(used - before[name].get(thread, 0) for thread, used in after[name].items()) / operations for name in groups}


def measure(work: Path, args: argparse.Namespace) -> Report:
    threads = f"--threads={args.threads}"
    rounds: Rounds = {FRONT: {}, NODES: {}}
    table = Table(14, list(rounds), [])
    with (
        on_loopback(work, "4+2", threads, mount_flags=[threads, "-onocolocate"]) as servers,
        gateway_of(servers, work / "gateway", threads) as gateway,
    ):
        servers.nodes[0].cli("bucket", "create", OBJECTS, "--code", "4+2")
        groups = {FRONT: [servers.client, gateway], NODES: list(servers.nodes)}
        for number in range(args.rounds):
            for job in TITLES:
                run = prepare(job, servers.mount / str(number), gateway, args)
                servers.settle()
                servers.drop_caches()
                times = busiest_us(groups, servers, run)
                table.add(job, times, "µs")
                for name, us in times.items():
                    rounds[name].setdefault(job, []).append(us)
    notes = [
        f"Three nodes at 4+2, a mount and a gateway run with `--threads {args.threads}`. Small files and objects have {CLIENTS} clients.",
        "The times come from `/proc/PID/task/*/schedstat`. They include wake-ups and polling, which a saturated thread saves.",
    ]
    return results({job: (title, "µs") for job, title in TITLES.items()}, rounds, notes)
