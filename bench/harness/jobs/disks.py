"""Disks in memory. Nothing else uses them, so their counters are exact on a busy machine."""

import contextlib
import os
import struct
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from cluster import HOLDFAST, filesystem, run

from .common import beside
from .peers import server

# The images are sparse. At this size an OSD uses its largest segments, as on a real disk.
DISK_MIB = 32 << 10
# No journal and no lazy initialisation, so that ext4 starts no I/O on a timer.
MKFS = "mkfs.ext4 -q -F -m 0 -O ^has_journal -E lazy_itable_init=0 -N 20000".split()
JOURNALED_MKFS = "mkfs.ext4 -q -F -m 0 -N 20000 -J size=32 -E nodiscard,lazy_itable_init=0,lazy_journal_init=0".split()


@contextlib.contextmanager
def memory_disks(work: Path, count: int) -> Iterator[list[Path]]:
    """Yields the mount points of ext4 filesystems, each on its own loop device."""
    memory = work / "memory"
    memory.mkdir()
    with contextlib.ExitStack() as stack:
        stack.callback(memory.rmdir)
        run("mount", "-t", "tmpfs", "none", memory)
        # The kernel closes the files of an io_uring after its process has ended, so a disk can still be busy.
        stack.callback(run, "umount", "--lazy", memory)
        yield [Path(stack.enter_context(filesystem(memory, DISK_MIB, f"disk{number}", MKFS))) for number in range(count)]


class Device(NamedTuple):
    path: Path
    backing: Path

    def counters(self) -> dict[str, int]:
        """Only a device that seeks has them. bench/harness/src/emulator.rs writes the file."""
        values = struct.unpack("<4Q", (self.backing / "counters").read_bytes())
        return dict(zip(["seeks", "flushes", "bytes", "busy_us"], values, strict=True))


@contextlib.contextmanager
def emulated_device(home: Path, limits: str, mib: int, touched_mib: int, mkfs: list[str] | None = None) -> Iterator[Device]:
    """A device that `bench ceiling --volume LIMITS` would emulate."""
    with contextlib.ExitStack() as stack:
        memory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
        # In a virtual machine, touching memory for the first time can be slower than the device.
        run("dd", "if=/dev/zero", f"of={memory}/disk", "bs=1M", f"count={touched_mib}", timeout=600)
        os.truncate(memory / "disk", mib << 20)
        if mkfs:
            run(*mkfs, memory / "disk")
        stack.enter_context(server(home, os.path.abspath(HOLDFAST), "bench", "serve", f"--volume={limits}", memory, "mnt"))
        device = Device(Path(run("losetup", "--find", "--show", "--direct-io=on", home / "mnt/disk").stdout.strip()), memory)
        stack.callback(run, "losetup", "--detach", device.path)
        if (memory / "counters").exists():
            stack.enter_context(queue_setting(device, "rotational", "1"))
        yield device


@contextlib.contextmanager
def queue_setting(device: Device, name: str, value: str) -> Iterator[None]:
    """A loop device would keep the setting for its next user."""
    setting = Path("/sys/block", device.path.name, "queue", name)
    before = setting.read_text().split("[")[-1].split("]")[0]
    setting.write_text(value)
    try:
        yield
    finally:
        setting.write_text(before)


@contextlib.contextmanager
def mounted(device: Device, point: Path, *flags: str) -> Iterator[Path]:
    point.mkdir()
    run("mount", "-t", "ext4", *flags, device.path, point)
    try:
        yield point
    finally:
        run("umount", "--lazy", point)


@contextlib.contextmanager
def emulated_disks(work: Path, count: int, limits: str, mib: int) -> Iterator[list[Path]]:
    """Yields the mount points of ext4 filesystems, each on an emulated device."""
    with contextlib.ExitStack() as stack:
        points = [work / f"disk{number}" for number in range(count)]
        for point in points:
            device = stack.enter_context(emulated_device(point.with_suffix(".server"), limits, mib, mib, JOURNALED_MKFS))
            stack.enter_context(mounted(device, point))
        yield points


def traffic(disk: Path) -> dict[str, float]:
    """The totals of the block device below `disk`. Its count of writes is left out, because it includes the flushes."""
    device = disk.stat().st_dev
    fields = [int(field) for field in Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()]
    return {"reads": fields[0], "read_kib": fields[2] / 2, "write_kib": fields[6] / 2, "flushes": fields[15]}


def allocated_bytes(directory: Path) -> int:
    """The space of the files below `directory`. Their owner may delete them meanwhile."""
    return int(run("du", "-sxB1", directory, check=False).stdout.split()[0])


@contextlib.contextmanager
def space_samples(directory: Path, interval_s: float) -> Iterator[list[int]]:
    """Samples the allocated bytes before, during and after the block."""
    samples = [allocated_bytes(directory)]

    def sample(_: int, stop: threading.Event) -> None:
        while not stop.wait(interval_s):
            samples.append(allocated_bytes(directory))

    with beside(1, sample):
        yield samples
    samples.append(allocated_bytes(directory))
