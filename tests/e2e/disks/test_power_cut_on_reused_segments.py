"""Power cuts on a real ext4, while six OSDs on it reuse their segments and share one flush."""
import os
import random

import pytest

from support.disks.power_cuts import CUTS, RecordingDisk, cluster, cut_points, losses, marks_of, version

pytestmark = [pytest.mark.full, pytest.mark.root, pytest.mark.timeout(1500)]

WRITE_BYTES = 1 << 20
# One for the OSDs, and one for the metadata log. Without sharing, there are seven.
SHARED_FLUSHES = 2
SHARED_WRITES = 12
WRITES_MAX = 600


def record_overwrites(work):
    """Overwrites one file until enough of its syncs have shared their flush. Returns the disk's log, its marks, and those syncs."""
    disk = RecordingDisk(work)
    c = cluster(work, disk.point, disk.device)
    shared = []
    try:
        c.start()
        with open(c.path("file"), "wb", buffering=0) as file:
            for n in range(1, WRITES_MAX):
                before = c.metrics()["holdfast_disk_flushes_total"]
                disk.mark(f"begin file {n}")
                os.pwrite(file.fileno(), version(n, WRITE_BYTES), 0)
                os.fsync(file.fileno())
                disk.mark(f"done file {n}")

                if c.metrics()["holdfast_disk_flushes_total"] - before <= SHARED_FLUSHES:
                    if not shared:
                        disk.mark("start")
                    shared.append(n)
                if len(shared) == SHARED_WRITES:
                    break
        c.kill()
    finally:
        c.destroy()
        disk.close()

    assert len(shared) == SHARED_WRITES, f"of {WRITES_MAX} syncs, only {shared} shared their flush"
    return disk.log, marks_of(disk.log), shared


def test_synced_overwrites_survive_power_cuts_on_reused_segments(work):
    log, marks, shared = record_overwrites(work)

    # Straight after an answer, no unflushed write reaches the disk. Elsewhere, half of them do.
    answers = [at for at, text in marks if text in {f"done file {n}" for n in shared}]
    cuts = [(cut, 0) for cut in random.Random(1).sample(answers, min(CUTS // 2, len(answers)))]
    cuts += [(cut, 0.5) for cut in cut_points(marks, CUTS // 2, seed=13)]

    lost = {cut: found for seed, (cut, keep) in enumerate(cuts) if (found := losses(work, log, marks, cut, seed, keep=keep))}
    assert not lost
