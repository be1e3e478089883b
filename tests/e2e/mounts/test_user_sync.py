"""`holdfast admin sync` of ordinary users."""
import os

import pytest

from cluster import HOLDFAST, run, wait_for
from support.losses import Rig
from support.tiers import full

pytestmark = pytest.mark.root

ALICE, BOB = 7001, 7002


@pytest.fixture
def rig(work):
    os.chmod(work, 0o711)
    with Rig(work) as rig:
        yield rig


def sync_as(uid, path):
    # The user may have no access to the binary's directory.
    with open(HOLDFAST, "rb") as binary:
        program = f"/proc/self/fd/{binary.fileno()}"
        return run(program, "admin", "sync", path, user=uid, group=uid, extra_groups=[], pass_fds=[binary.fileno()], env={}, check=False)


def open_file(owner):
    return f"fd = os.open('secret', os.O_RDWR | os.O_CREAT); os.fchown(fd, {owner}, {owner}); os.fsync(fd)"


@pytest.mark.parametrize("kind", ["local", full("remote")])
def test_what_a_user_has_synced_survives_a_crash(rig, kind):
    program = rig.serve(kind).program().do(open_file(ALICE))
    program.do("import mmap; os.write(fd, b'written ......'); pages = mmap.mmap(fd, 14); pages[8:] = b'mapped'")
    assert sync_as(ALICE, rig.point).returncode == 0
    assert rig.status()["unsynced_bytes"] == 0

    rig.crash()
    run(HOLDFAST, "admin", "sync", rig.point)
    assert run("dd", f"if={rig.point}/secret", "iflag=direct", "bs=4k").stdout == "written mapped"


@pytest.mark.parametrize(("kind", "fault", "flags"), [
    ("local", "crash", []), full("local", "crash", ["-o", "nosyncfs"]), full("remote", "evict", []),
])
def test_a_user_hears_of_every_loss_and_clears_only_its_own(rig, kind, fault, flags):
    program = rig.serve(kind, "--on-loss", "continue", *flags).program().do(open_file(ALICE))
    getattr(rig, fault)(program, "os.write(fd, b'lost')")

    for _ in range(2):
        heard = sync_as(BOB, rig.point)
        assert heard.returncode == 1 and "is lost" in heard.stderr and "secret" not in heard.stderr
    assert [sync_as(uid, rig.point).returncode for uid in (ALICE, ALICE, BOB)] == [1, 0, 0]
    assert program("os.fsync(fd)") == "EIO"


def test_a_user_leaves_the_report_of_a_crash_to_root(rig):
    program = rig.serve("local", "--after-loss", "remount").program().do(open_file(ALICE))
    rig.crash(program, "os.write(fd, b'lost')")
    wait_for("the second mount", lambda: rig.server.output.count(f"mounted {rig.point}") == 2)
    rig.status()

    heard = sync_as(ALICE, rig.point)
    assert heard.returncode == 1 and "secret" not in heard.stderr
    assert "mounted afresh after a loss" in rig.admin("sync", check=False).stderr
    assert sync_as(BOB, rig.point).returncode == 0
