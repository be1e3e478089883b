"""What a synced write of a remote mount asks of the OSDs, also beside nodes and mounts of the previous release."""
import os
from pathlib import Path

import pytest

from cluster import HOLDFAST, wait_for
from support.releases.fixtures import require_release

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

KIB = 1 << 10
COUNTS = ("vfs_inline_bytes", "objects_writes", "objects_osd_flushes")


def counts(mount):
    lines = mount.run(mount.binary, "admin", "metrics", "--data", mount.mnt).stdout.splitlines()
    return [next(int(line.split()[1]) for line in lines if line.startswith(f"holdfast_{name}_total ")) for name in COUNTS]


class Journal:
    """A file that is synced after each append."""

    def __init__(self, mount, name):
        self.mount, self.name, self.data = mount, name, b""
        self.append(KIB)

    def append(self, size):
        """Returns the inline bytes, the stripes and the flush requests that it has cost."""
        before, data = counts(self.mount), os.urandom(size)
        with open(self.mount.path(self.name), "ab", buffering=0) as file:
            file.write(data)
            os.fsync(file.fileno())

        self.data += data
        return tuple(after - start for after, start in zip(counts(self.mount), before, strict=True))

    def costs(self, size, expected):
        # An allowance needs a heartbeat, and a late OSD gets a flush request.
        wait_for(f"{size} bytes cost {expected}", lambda: self.append(size) == expected, 120)

    def is_read_by(self, mount):
        return Path(mount.path(self.name)).read_bytes() == self.data


def test_synced_writes_need_no_flush_request(lab):
    lab.cluster()
    journal = Journal(lab.mount("x"), "journal")
    journal.costs(1024 * KIB, (0, 1, 0))
    journal.costs(100 * KIB, (0, 1, 0))
    journal.costs(64 * KIB, (64 * KIB, 0, 0))

    lab.leader().kill()
    assert journal.is_read_by(lab.mount("y", token=journal.mount.token, seeds=lab.live_nodes()))


@pytest.mark.full
def test_synced_writes_beside_a_released_binary(lab):
    lab.binary = old = require_release()
    nodes, old_mount = lab.cluster(), lab.mount("old")
    lab.binary = HOLDFAST
    journal = Journal(lab.mount("new"), "journal")

    for node in nodes:
        journal.costs(1024 * KIB, (0, 1, 0))
        journal.costs(64 * KIB, (64 * KIB, 0, 0))
        node.stop()
        node.binary = HOLDFAST
        node.start()

    journal.costs(1024 * KIB, (0, 1, 0))
    journal.costs(64 * KIB, (64 * KIB, 0, 0))
    assert journal.is_read_by(old_mount)
    Journal(old_mount, "old journal").costs(1024 * KIB, (0, 1, 0))

    # The old release finds a long inline write in the log.
    journal.costs(64 * KIB, (64 * KIB, 0, 0))
    for node in nodes:
        node.kill()
        node.binary = old
    lab.start_all()
    lab.binary = old
    assert journal.is_read_by(lab.mount("later", token=old_mount.token))
