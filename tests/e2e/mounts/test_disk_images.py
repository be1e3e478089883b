"""A qcow2 image that is filling survives the kills of its mount."""
import os
import random
import subprocess

import pytest

from cluster import run, wait_for
from support.loopback import Site
from support.multihost import unmount_below

pytestmark = [pytest.mark.full, pytest.mark.root, pytest.mark.timeout(900)]
# The exit status of `qemu-img check` for an image whose only flaw is unused clusters.
LEAKED_CLUSTERS = 3


def test_an_image_keeps_its_flushed_writes_and_its_tables_through_20_kills(work):
    rng = random.Random(0)
    with Site(work) as site:
        site.callback(unmount_below, work)
        node = site.node("a", "--init", "--osds", 1, "--lease", "4s").start()
        mount = site.mount("x", "a", "home", site.token(node, "--client"))
        mount.start()
        image = mount.path("disk.qcow2")
        run("qemu-img", "create", "-f", "qcow2", image, "1T")
        reads = []
        for number in range(1, 21):
            run("qemu-io", "-c", f"write -P {number} {number}M 20k", "-c", "flush", image)
            reads += ["-c", f"read -P {number} {number}M 20k", "-c", f"read -P 0 {1024 * number + 20}k 44k"]
            size = os.path.getsize(image) + rng.randrange(4 << 20, 20 << 20)
            options = f"-w -t {rng.choice(['none', 'writeback'])} -d 16 -c 500000 -s 4k -S 68k -o {40 * number}G --flush-interval 50"
            with subprocess.Popen(["qemu-img", "bench", *options.split(), image]) as guest:
                try:
                    wait_for("new clusters", lambda size=size: os.path.getsize(image) > size, 120)
                    mount.kill()
                finally:
                    guest.kill()
            mount.start()
            checked = run("qemu-img", "check", image, check=False)
            assert checked.returncode in (0, LEAKED_CLUSTERS), checked.stderr[-2000:]
            run("qemu-io", "-r", *reads, image)
