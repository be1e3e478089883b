"""A disk fault shows the same state and remedy in a single process and on a networked node.

`meta/manager/src/diagnosis/tests.rs` has the table of all faults.
"""
import contextlib
import os
from pathlib import Path
from typing import NamedTuple

import pytest

from cluster import delete_folder, filesystem, run, wait_for, write_directly
from support.loopback import Site, address, cli, status_when
from support.tiers import full

MODES = {"single": [], "networked": ["--init", "--host", "a", "--listen", address("a")]}


class Shown(NamedTuple):
    state: str
    remedy: str | None = None
    fault: str = ""
    advice: str = ""


UP = Shown("up")
SLOW = Shown("slow")
OFFLINE = Shown("offline", "bring_online", "offline", "run `holdfast disk online osd.2`")
HUNG = Shown("failed", "await_disk", "unresponsive", "wait, because the disk rejoins with its data")
FAILED = Shown("failed", "reconnect_or_replace", "lost", "reconnect the disk and restart, or run `holdfast disk replace osd.2")
DAMAGED = Shown("damaged", "await_repair", "damaged", "wait for the repair")
MISSING = FAILED._replace(state="lost")


class Host(Site):
    """Three disks with the code 2+1, so that nothing can be rebuilt without the last one."""

    def serve(self, mode, last="2"):
        self.node = self.process("a", "up", "0", "1", last, "--code", "2+1", "--s3", "0", *MODES[mode])
        self.node.env["HOLDFAST_TEST_FOLDERS_ARE_DEVICES"] = "1"
        self.node.data = f"{self.node.work}/0"
        self.node.start(120).s3().put_object(Bucket="home", Key="kept", Body=os.urandom(3 << 20))
        return self.node

    def shows(self, expected):
        """Waits until the last disk's row and the summary agree. `status` reads them in turn, so they can differ during a change."""
        def agree():
            status = self.node.status()
            abouts = [found["about"] for found in status["conditions"]]
            remedies = [about["remedy"] for about in abouts if about["subject"] == "osd.2" and about["remedy"]]
            row = status["osds"][2]
            return (row["state"], row["remedy"]) == expected[:2] and remedies == ([expected.remedy] if expected.remedy else [])

        wait_for(f"the row and the summary of {expected}", agree, 120)

        if expected.remedy:
            [line] = [line for line in cli(self.node, "status").stdout.splitlines() if line.strip().startswith("osd.2 ") and " is " in line]
            assert f" is {expected.fault} (" in line and f"; {expected.advice}" in line, line


@pytest.fixture
def host(work):
    with Host(work) as host:
        yield host


@pytest.mark.parametrize("mode", MODES)
def test_an_offline_a_failed_and_a_missing_disk(host, mode):
    node = host.serve(mode)
    host.shows(UP)

    wait_for("the disk to go offline", lambda: cli(node, "disk", "offline", 2, check=False).returncode == 0)
    host.shows(OFFLINE)
    node.stop()
    node.start(120)
    host.shows(OFFLINE)
    cli(node, "disk", "online", 2)
    host.shows(UP)

    delete_folder(Path(node.work, "2"))
    host.shows(FAILED)
    node.stop()
    node.start(120)
    host.shows(MISSING)

    cli(node, "disk", "replace", 2, Path(node.work, "new"), "--yes")
    host.shows(UP)


@pytest.mark.parametrize("mode", MODES)
def test_a_disk_that_rots_in_service_is_damaged_until_it_is_repaired(host, mode):
    node, block = host.serve(mode), os.urandom(4096)
    # With so many stripes, the disk has more than parity.
    for number in range(16):
        node.s3().put_object(Bucket="home", Key=f"rots-{number}", Body=block * 256)

    # Repair has to wait for the offline disk.
    wait_for("the disk to go offline", lambda: cli(node, "disk", "offline", 1, check=False).returncode == 0)
    segments = Path(node.work, "2", "osd.2").rglob("*.segment")
    segment, offset = next((path, at) for path in segments if (at := path.read_bytes().find(block)) >= 0)
    write_directly(segment, offset, bytes(len(block)))
    cli(node, "scrub", "--deep", check=False)
    host.shows(DAMAGED)

    cli(node, "disk", "online", 1)
    host.shows(UP)


@pytest.mark.root
@pytest.mark.parametrize("mode", [full(mode) for mode in MODES])
def test_a_frozen_disk_is_slow_then_awaited_and_rejoins(work, mode):
    with filesystem(work, 512) as point, Host(work) as host:
        host.serve(mode, f"{point}/data")

        with frozen(point):
            host.node.s3().put_object(Bucket="home", Key="during", Body=os.urandom(3 << 20))
            host.shows(SLOW)
            host.shows(HUNG)
        host.shows(UP)


@contextlib.contextmanager
def frozen(point):
    run("fsfreeze", "--freeze", point)
    try:
        yield
    finally:
        run("fsfreeze", "--unfreeze", point)


@pytest.mark.full
def test_joins_leave_no_worker_failing(host):
    a, *_ = host.three_voters()
    status = status_when(a, lambda status: status["health"] == "ok")
    assert [worker for worker in status["workers"] if worker["failing"]] == []
