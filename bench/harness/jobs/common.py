"""What the jobs share: a Holdfast process, its counters, timing, and the types of flags."""

import argparse
import contextlib
import os
import re
import signal
import statistics
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Self

from cluster import HOLDFAST, Cluster, run, wait_for
from support.multihost import Node

MIB = 1 << 20
# The longest wait for a start, for background work and for fio. Millions of files need many minutes.
LIMIT_SECONDS = 7200

Report = dict[str, Any]


class Holdfast(Cluster):
    """A cluster in `work/data` with one OSD for each shard, mounted on `work/mnt`. It runs during its `with` block.

    Without a code, only `options` say where the data goes. With `meta_apart`, the metadata is in `work/meta` and not with an OSD.
    It has a session of its own, so that Ctrl-C stops the clients first. `own_session=False` keeps it in the job's session.
    """

    # As on a host of `multihost`, which runs the command in its network namespace.
    run = staticmethod(run)
    cli, status, metrics = Node.cli, Node.status, Node.metrics

    def __init__(
        self, work: Path, code: str | None, *options: str, binary: str = HOLDFAST, meta_apart: bool = False, **settings: Any
    ) -> None:
        self.launcher = ["setsid"] if settings.pop("own_session", True) else []
        super().__init__(work, shards(code) if code else None, code, options=options, **{"s3": False} | settings)
        work.mkdir(parents=True, exist_ok=True)
        self.binary = os.path.abspath(binary)
        if meta_apart:
            self.data = str(work / "meta")
            self.options.append(f"--meta={self.data}")

    def arguments(self) -> list[str]:
        return super().command()[1:]

    def command(self) -> list[str]:
        # The cluster also ends if the job is killed.
        return [*self.launcher, "setpriv", "--pdeathsig", "TERM", self.binary, *self.arguments()]

    def __enter__(self) -> Self:
        try:
            self.start(LIMIT_SECONDS)
        except BaseException:
            self.destroy()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.destroy()


def shards(code: str) -> int:
    return sum(map(int, code.split("+")))


def stored_per_byte(code: str) -> float:
    return shards(code) / int(code.partition("+")[0])


def seconds(work: Callable[[], object]) -> float:
    start = time.monotonic()
    work()
    return time.monotonic() - start


def in_turns(rounds: int, sides: Collection[Any]) -> Iterator[Any]:
    """Yields each side once in each round. The order alternates, so that no side always goes first."""
    for number in range(rounds):
        yield from reversed(list(sides)) if number % 2 else sides


def percent(part: Sequence[float], whole: Sequence[float]) -> int:
    """Compares the medians."""
    return round(100 * statistics.median(part) / statistics.median(whole))


@contextlib.contextmanager
def beside(threads: int, work: Callable[[int, threading.Event], Any]) -> Iterator[list[Any]]:
    """Runs `work(thread, stop)` on each thread, and sets `stop` when the block ends. The list then has the results."""
    stop = threading.Event()
    results: list[Any] = []
    with ThreadPoolExecutor(max(threads, 1)) as pool:
        tasks = [pool.submit(work, thread, stop) for thread in range(threads)]
        try:
            yield results
        finally:
            stop.set()
    results.extend(task.result() for task in tasks)


@contextlib.contextmanager
def paused(cluster: Cluster) -> Iterator[None]:
    """Stops the process during the block, so that its background work does not slow another cluster."""
    cluster.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        cluster.process.send_signal(signal.SIGCONT)


def counters(nodes: Iterable[Any], names: Iterable[str]) -> dict[str, float]:
    """The sum of each counter over its labels and the nodes."""
    samples = [(key.partition("{")[0], value) for node in nodes for key, value in node.metrics().items()]
    return {name: sum(value for key, value in samples if key == f"holdfast_{name}_total") for name in names}


def counter(node: Any, name: str) -> float:
    return counters([node], [name])[name]


def cpu_seconds(node: Any) -> float:
    """The time of all threads. /proc counts only ticks of 10 ms, so this reads the clock that clock_getcpuclockid(3) would name."""
    return time.clock_gettime(~node.process.pid << 3 | 2)


def thread_ids(nodes: Iterable[Any]) -> list[int]:
    """With `--supervise`, those of the supervisor and of its child."""
    started = [node.process.pid for node in nodes]
    children = [child for pid in started for child in run("pgrep", "-P", pid, check=False).stdout.split()]
    return [int(thread) for pid in [*started, *children] for thread in os.listdir(f"/proc/{pid}/task")]


def thread_seconds(nodes: Iterable[Any]) -> dict[int, float]:
    used = {}
    for thread in thread_ids(nodes):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # The thread has ended.
            used[thread] = int(Path(f"/proc/{thread}/schedstat").read_text().split()[0]) / 1e9
    return used


def wait_until_idle(nodes: Sequence[Any], interval_s: float, limit_s: float = LIMIT_SECONDS) -> None:
    """Waits for an interval in which the processes use less than a tenth of a core."""

    def is_idle() -> bool:
        before = sum(map(cpu_seconds, nodes))
        time.sleep(interval_s)
        return sum(map(cpu_seconds, nodes)) - before < interval_s / 10

    wait_for("idle servers", is_idle, limit_s)


def memory_mib(cluster: Cluster, field: str = "VmHWM") -> int:
    """The peak resident memory of the process, or with `VmRSS` the current one."""
    return int(Path(f"/proc/{cluster.process.pid}/status").read_text().partition(f"{field}:")[2].split()[0]) >> 10


def matching(pattern: str, expected: str) -> Callable[[str], str]:
    def check(text: str) -> str:
        if not re.fullmatch(pattern, text):
            raise argparse.ArgumentTypeError(f"expected {expected}, not {text!r}")
        return text

    return check


def positive(text: str) -> int:
    return int(matching(r"[1-9]\d*", "a positive number")(text))


def listed(item: Callable[[str], Any]) -> Callable[[str], list[Any]]:
    return lambda text: [item(part.strip()) for part in text.split(",")]


def add_list_flag(parser: argparse.ArgumentParser, flag: str, names: Collection[str], default: str | None = None) -> None:
    """A flag that takes some of `names`, separated by commas. Without a default it selects all."""
    name = matching("|".join(map(re.escape, names)), f"one of {', '.join(names)}")
    parser.add_argument(flag, type=listed(name), default=default or ",".join(names), help=f"of {', '.join(names)} (default: %(default)s)")


def regex(text: str) -> re.Pattern[str]:
    try:
        return re.compile(text)
    except re.error as error:
        raise argparse.ArgumentTypeError(f"{text!r} is not a regular expression: {error}") from None


erasure_code = matching(r"[1-9]\d*\+\d+", "a code such as 4+2")
