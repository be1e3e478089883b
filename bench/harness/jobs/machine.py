"""The processor that all servers and clients of a job share."""

import contextlib
import platform
import re
from collections.abc import Iterator
from pathlib import Path


def description() -> dict[str, str]:
    """These fields are worded as in the results of `holdfast bench`."""
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return {"cpu": model[1] if model else platform.machine(), "kernel": f"Linux {platform.release()} {platform.machine()}"}


@contextlib.contextmanager
def cpu_load() -> Iterator[dict[str, float]]:
    """After the block, `cpu_percent` is the load of all cores during it. That includes the kernel's work and other programs."""
    figures: dict[str, float] = {}
    before = ticks()
    yield figures

    busy, idle = (now - then for now, then in zip(ticks(), before, strict=True))
    figures["cpu_percent"] = 100 * busy / max(busy + idle, 1)


def ticks() -> tuple[int, int]:
    """The busy and the idle time."""
    user, nice, system, idle, iowait, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return user + nice + system + irq + softirq, idle + iowait
