"""Lock requests that wait for no holder, while the leader does not answer."""
import os
import signal
from pathlib import Path

import pytest

from cluster import wait_for
from support.losses import Rig, paused

pytestmark = pytest.mark.root


@pytest.fixture
def rig(work):
    with Rig(work) as rig:
        rig.storage = rig.node("a", "--init", "--osds", 1, "--lease", "10m").start()
        yield rig


def opened(rig):
    return rig.program().do("fd = os.open('lock', os.O_CREAT | os.O_RDWR); os.fsync(fd)")


def await_request(program):
    wait_for("the request", lambda: Path(f"/proc/{program.pid}/wchan").read_text() == "request_wait_answer")


def test_a_lock_that_fails_at_the_outage_timeout_is_not_granted_later(rig):
    rig.serve("remote", "--outage-timeout", "3s", supervise=False)
    first, second = opened(rig), opened(rig)

    with paused(rig.storage.process.pid):
        assert first("fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)") == "EIO"

    second.do("fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)")
    assert first("fcntl.lockf(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)") == "EAGAIN"


@pytest.mark.parametrize("operation", ["fcntl.LOCK_SH | fcntl.LOCK_NB", "fcntl.LOCK_UN"])
def test_a_handled_signal_does_not_interrupt_a_request_behind_that_of_a_killed_program(rig, operation):
    rig.serve("remote", supervise=False)
    killed, second = opened(rig), opened(rig)
    # Python itself would repeat an interrupted call.
    second.do("import ctypes, signal; libc = ctypes.CDLL(None); signal.signal(signal.SIGUSR1, lambda *_: None)")

    with paused(rig.storage.process.pid):
        killed.send("fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)")
        await_request(killed)
        # The kernel withdraws a killed program's request unless the mount has read it. The mount reads requests in order.
        os.statvfs(rig.point)
        killed.kill()
        killed.wait()

        second.send(f"result = libc.flock(fd, {operation})")
        await_request(second)
        second.send_signal(signal.SIGUSR1)
        # The kernel sends the interrupt before the thread sleeps again, and the mount reads it before any later request.
        wait_for("the signal", lambda: "State:\tD" in Path(f"/proc/{second.pid}/status").read_text())
        os.statvfs(rig.point)

    assert second.stdout.readline() == "0\n"
