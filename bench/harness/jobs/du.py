"""`holdfast du` beside du(1) on a cold remote mount: the time, the calls to the leader, the CPU time and the leader's memory.

An ordinary user measures one tree of empty files. Each run follows a restart of the node and a new mount, so only the kernel's page cache
of the node's disk is warm. A neighbour on a second mount looks up a new name every 5 ms, which always takes a call to the leader.
The calls and the CPU time come from a run without that neighbour.
"""

import argparse
import contextlib
import itertools
import json
import os
import resource
import statistics
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from cluster import HOLDFAST, run

from .common import LIMIT_SECONDS, Holdfast, Report, beside, counter, cpu_seconds, in_turns, memory_mib, positive, seconds, wait_until_idle
from .files import Files
from .setups import LoopbackMount, on_loopback

USER = 41001
PROBE_PAUSE_SECONDS = 0.005
IDLE_SECONDS = 2


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--files", type=positive, default=1_000_000, help="default: %(default)s")
    parser.add_argument("--per-dir", type=positive, default=100, help="files in each directory (default: %(default)s)")
    parser.add_argument("--rounds", type=positive, default=3, help="default: %(default)s")
    parser.add_argument("--memory", default="512M", help="the node's memory budget (default: %(default)s)")


def count_files(tool: str, top: str, directories: int) -> int:
    def as_user(*command: str, **options: object) -> str:
        return str(run(*command, user=USER, group=USER, extra_groups=[], cwd="/", timeout=LIMIT_SECONDS, **options).stdout)

    if tool == "du":
        # With --inodes it makes the same calls, and its sum shows that it has seen every file.
        return int(as_user("du", "--summarize", "--inodes", top).split()[0]) - directories - 1

    # The user may be unable to reach the binary's directory.
    with open(HOLDFAST, "rb") as binary:
        report = as_user(f"/proc/self/fd/{binary.fileno()}", "du", top, "--json", pass_fds=[binary.fileno()], env={})
    return int(json.loads(report)["rows"][0]["files"])


@contextlib.contextmanager
def probing(directory: str) -> Iterator[Report]:
    """After the block, the report has the times of the lookups that ran beside it."""

    def probe(_: int, stop: threading.Event) -> list[float]:
        times: list[float] = []
        while not times or not stop.wait(PROBE_PAUSE_SECONDS):
            times.append(seconds(lambda: os.path.exists(f"{directory}/{time.monotonic_ns()}")))
        return sorted(times)

    report: Report = {}
    with beside(1, probe) as results:
        yield report
    times = results[0]
    report |= {name: round(1000 * times[int(share * (len(times) - 1))], 2) for name, share in [("p50", 0.5), ("p99", 0.99), ("max", 1)]}


class Rig:
    def __init__(self, work: Path, node: Holdfast, client: Holdfast, files: Files) -> None:
        self.work, self.node, self.files = work, node, files
        self.source, _, *self.flags = client.options
        self.numbers = itertools.count()

    def mount(self) -> LoopbackMount:
        return LoopbackMount(self.work / f"cold{next(self.numbers)}", self.source, *self.flags)

    def walk(self, tool: str, mount: LoopbackMount) -> None:
        found = count_files(tool, mount.path("tree"), -(-self.files.count // self.files.per_dir))
        if found != self.files.count:
            raise SystemExit(f"{tool} has counted {found} of {self.files.count} files")

    def costs(self, tool: str) -> dict[str, float]:
        self.node.restart()
        with self.mount() as mount:
            # This waits until the restarted leader serves.
            os.stat(mount.path("tree"))
            wait_until_idle([self.node], IDLE_SECONDS)
            calls = counter(mount, "rpc_calls")
            memory = memory_mib(self.node, "VmRSS")
            Path(f"/proc/{self.node.process.pid}/clear_refs").write_text("5")

            def cpu() -> list[float]:
                return [cpu_seconds(self.node), cpu_seconds(mount), sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])]

            before = cpu()
            elapsed = seconds(lambda: self.walk(tool, mount))
            leader, client, command = (end - start for start, end in zip(before, cpu(), strict=True))
            return {
                "seconds": elapsed,
                "calls": counter(mount, "rpc_calls") - calls,
                "leader_cpu_seconds": leader,
                "mount_cpu_seconds": client,
                "command_cpu_seconds": command,
                "leader_growth_mib": memory_mib(self.node) - memory,
            }

    def neighbour_ms(self, tool: str | None) -> Report:
        self.node.restart()
        wait_until_idle([self.node], IDLE_SECONDS)
        with self.mount() as mount, self.mount() as neighbour, probing(neighbour.path("tree")) as report:
            if tool:
                self.walk(tool, mount)
            else:
                time.sleep(IDLE_SECONDS)
        return report


def measure(work: Path, args: argparse.Namespace) -> Report:
    work.chmod(0o711)
    with on_loopback(work, "1+0", "--memory", args.memory, hosts=1, own_session=False) as servers:
        files = Files(str(servers.mount / "tree"), args.files, args.per_dir)
        files.create(str(servers.mount))
        servers.sync()
        servers.client.stop()
        rig = Rig(work, servers.nodes[0], servers.client, files)

        rounds: dict[str, list[dict[str, float]]] = {"du": [], "holdfast": []}
        for tool in in_turns(args.rounds, rounds):
            rounds[tool].append(rig.costs(tool))

        report: Report = {"files": files.count, "idle_neighbour_ms": rig.neighbour_ms(None)}
        for tool, runs in rounds.items():
            report[tool] = {name: round(statistics.median(costs[name] for costs in runs), 3) for name in runs[0]}
            report[tool]["neighbour_ms"] = rig.neighbour_ms(tool)
    return report | {"times_as_fast": round(report["du"]["seconds"] / report["holdfast"]["seconds"], 1)}
