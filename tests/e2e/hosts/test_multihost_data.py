"""Data in a networked cluster while hosts fail, return, join and leave."""
import mmap
import os
import random
from pathlib import Path

import pytest

from cluster import wait_for
from support.multihost import PATIENCE

# Large enough to be erasure coded, and to stay out of packs.
FILE_BYTES = 75 * 4096


def content(number):
    return random.Random(number).randbytes(FILE_BYTES)


def write_files(mount, numbers):
    for number in numbers:
        with open(mount.path(f"file-{number}"), "wb") as file:
            file.write(content(number))
            file.flush()
            os.fsync(file.fileno())


def check_files(mount, numbers):
    mount.drop_caches()
    for number in numbers:
        assert Path(mount.path(f"file-{number}")).read_bytes() == content(number), f"file-{number} has wrong content"


def wait_balanced(node, hosts):
    """Waits until exactly these hosts serve two OSDs each, repair is idle, and the OSDs' usage is within 10 %."""
    status = {}

    def balanced():
        status.update(node.status())
        osds = status["osds"]
        if sorted(osd["host"] for osd in osds) != sorted(host.name for host in hosts * 2) or any(osd["state"] != "up" for osd in osds):
            return False
        live = [osd["live"] for osd in osds]
        idle = all((status.get(work) or {}).get("state") == "idle" for work in ("repair", "rebalance"))
        return idle and 0 < max(live) <= 1.1 * min(live)

    try:
        wait_for("repair is done and usage is even", balanced, PATIENCE)
    except AssertionError:
        print({field: status.get(field) for field in ("osds", "repair", "rebalance")})
        raise
    return status


def test_a_host_killed_under_load_catches_up(lab):
    nodes = lab.cluster()
    mount = lab.mount("x")
    write_files(mount, range(30))
    victim = lab.followers()[0]
    survivor, second_victim = (node for node in nodes if node is not victim)
    with lab.load(mounts=[mount], gateways=[survivor]) as load:
        # A direct write has reached the OSDs when it returns, but is not flushed.
        direct = os.open(mount.path("file-30"), os.O_WRONLY | os.O_CREAT | os.O_DIRECT)
        with open(direct, "wb", buffering=0) as file, mmap.mmap(-1, FILE_BYTES) as aligned:
            aligned.write(content(30))
            file.write(aligned)
            victim.kill()
            os.fsync(direct)
        load.progress()
    write_files(mount, range(31, 40))
    for number in range(10):
        os.unlink(mount.path(f"file-{number}"))
    victim.start()
    wait_balanced(survivor, nodes)
    second_victim.kill()
    check_files(mount, range(10, 40))
    assert load.verify(gateways=[victim]) >= 8


@pytest.mark.full
def test_after_a_wiped_host_is_replaced_another_can_be_lost(lab):
    a, b, c = lab.cluster()
    mount = lab.mount("x")
    write_files(mount, range(20))
    c.wipe()
    d = lab.node("d").join(a)
    a.cli("cluster", "remove", "c")
    wait_balanced(b, [a, b, d])
    wait_for("d votes", lambda: {member["host"] for member in d.members() if member["voter"]} == set("abd"), PATIENCE)
    a.kill()
    write_files(mount, [20])
    check_files(mount, range(21))


def test_a_fourth_host_gets_its_share_and_a_removed_host_is_drained(lab):
    # Without a limit, a node's share depends on how much space other tests occupy when it starts.
    options = ["--capacity", "1G"]
    a, b, c = lab.cluster(options=options)
    mount = lab.mount("x")
    write_files(mount, range(60))
    d = lab.node("d", options=options).join(a)
    assert wait_balanced(a, [a, b, c, d])["rebalance"]["remaining_bytes"] == 0
    with lab.load(mounts=[mount], pause=1):
        a.cli("cluster", "remove", "b")
        b.wipe()
    wait_balanced(a, [a, c, d])
    wait_for("the data survives the loss of a host", lambda: a.status()["tolerance"]["data"]["hosts"] == 1, PATIENCE)
    lab.wait_voters(3)
    c.kill()
    check_files(mount, range(60))
