"""A service takes in block devices that appear after its startup, under any name."""
import contextlib
import os

import pytest

from cluster import HOLDFAST, wait_for
from support.disks.loop_devices import Loops
from support.loopback import Site, address
from support.tiers import full, serial_devices

pytestmark = [pytest.mark.root, serial_devices]


@pytest.mark.parametrize("flags", [[], full(["--init", "--listen", address("a")])], ids=["standalone", "networked"])
def test_late_devices_rejoin_in_another_order(work, flags):
    def shown(field):
        return [osd[field] for osd in node.status()["osds"]]

    with contextlib.closing(Loops(work)) as loops, Site(work) as site:
        devices, body = [loops.add() for _ in range(3)], os.urandom(3 << 20)
        node = site.process("a", "up")
        node.data = f"{work}/meta"
        node.env["HOLDFAST_SERVICE_RECORD"] = f"{work}/record.json"
        up = [HOLDFAST, "up", "--meta", node.data, "--s3", "0", *flags]
        node.command = lambda: [*up, *devices, "--code", "1+2", "--format-devices"]
        node.start(120).s3().put_object(Bucket="home", Key="kept", Body=body)
        node.stop()

        loops.detach(1)
        loops.detach(2)
        node.command = lambda: up
        node.start(120)
        wait_for("the advice", lambda: shown("remedy") == [None, "connect_or_replace", "connect_or_replace"], 120)

        # Each takes the lowest free number, which was usually the other's.
        loops.attach(2)
        wait_for("the first device", lambda: shown("state") == ["up", "lost", "up"], 120)
        loops.attach(1)
        wait_for("both devices", lambda: shown("state") == ["up"] * 3 and node.status()["health"] == "ok", 120)
        assert shown("path") == loops.devices

        node.stop()
        loops.detach(0)
        assert node.start(120).s3().get_object(Bucket="home", Key="kept")["Body"].read() == body
