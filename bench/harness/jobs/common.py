"""What the jobs share: a cluster in one process, fio, and the types of flags."""

import argparse
import contextlib
import json
import os
import re
import signal
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, Self

from cluster import HOLDFAST, Cluster, run
from multihost import Node

MIB = 1 << 20
# The longest wait for a start, for background work and for fio. Millions of files need many minutes.
LIMIT_SECONDS = 7200
SEQUENTIAL = ["--bs=1m", "--iodepth=4"]
FIRST_WRITE = ["--rw=write", "--end_fsync=1", *SEQUENTIAL]

Report = dict[str, Any]


class Holdfast(Cluster):
    """A cluster in `work/data` with one OSD for each shard, mounted on `work/mnt`. It runs during its `with` block."""

    # As on a host of `multihost`, which runs the command in its network namespace.
    run = staticmethod(run)
    cli, status, metrics = Node.cli, Node.status, Node.metrics

    # Ctrl-C then stops the clients first.
    launcher = ["setsid"]

    def __init__(self, work: Path, code: str, *options: str, binary: str = HOLDFAST, **settings: Any) -> None:
        super().__init__(work, shards(code), code, options=options, **{"s3": False} | settings)
        work.mkdir(parents=True, exist_ok=True)
        self.binary = os.path.abspath(binary)

    def command(self) -> list[str]:
        # The cluster also ends if the job is killed.
        return [*self.launcher, "setpriv", "--pdeathsig", "TERM", self.binary, *super().command()[1:]]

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


def memory_mib(cluster: Cluster, field: str = "VmHWM") -> int:
    """The peak resident memory of the process, or with `VmRSS` the current one."""
    return int(Path(f"/proc/{cluster.process.pid}/status").read_text().partition(f"{field}:")[2].split()[0]) >> 10


def fio_job(file: str | Path, size: int, *options: str) -> Report:
    """Runs one job with direct I/O, and returns its report. `$jobnum` in `file` numbers the workers."""
    common = "--output-format=json --name=job --direct=1 --ioengine=libaio --fallocate=none --group_reporting".split()
    name = f"--filename_format={file}" if "$jobnum" in str(file) else "--filename=" + str(file).replace(":", "\\:")
    output = run("fio", *common, name, f"--size={size}", *options, timeout=LIMIT_SECONDS).stdout
    return json.loads(output)["jobs"][0]


def fio(file: str | Path, size: int, *options: str) -> Report:
    """The statistics of the job's writes, or else of its reads."""
    job = fio_job(file, size, *options)
    return job["write"] if job["write"]["total_ios"] else job["read"]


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


def regex(text: str) -> re.Pattern[str]:
    try:
        return re.compile(text)
    except re.error as error:
        raise argparse.ArgumentTypeError(f"{text!r} is not a regular expression: {error}") from None


erasure_code = matching(r"[1-9]\d*\+\d+", "a code such as 4+2")
