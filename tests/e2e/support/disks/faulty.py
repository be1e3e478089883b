"""A block device that fails on request."""
import os
import signal
import subprocess
import time

from cluster import run, wait_for
from support.disks.power_cuts import FAULTDISK

BAD = "osd.1"


class FaultyDisk:
    """A block device behind which stands a process that takes orders."""

    def __init__(self, work, n, mib=256):
        self.dir = os.path.join(work, f"disk.{n}")
        os.mkdir(self.dir)
        self.back = self.dir + ".back"
        self.device = None
        command = [FAULTDISK, "serve", self.dir, self.back, f"{mib}M"]
        self.server = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        wait_for("the disk", lambda: os.path.exists(os.path.join(self.dir, "ctl")))
        self.attach()

    def attach(self):
        self.device = run("losetup", "-f", "--show", "--direct-io=on", os.path.join(self.dir, "disk")).stdout.strip()

    def detach(self):
        run("losetup", "-d", self.device)
        # Its number may be another's already.
        def gone():
            return not run("losetup", "-j", os.path.join(self.dir, "disk")).stdout.strip()
        wait_for("the loop device to go", gone, 20)
        self.device = None

    def power_cut(self):
        """What it lied about is gone."""
        self.detach()
        self.order("forget")
        self.attach()

    def order(self, text):
        with open(os.path.join(self.dir, "ctl"), "wb", buffering=0) as ctl:
            ctl.write(text.encode() + b"\n")

    def hung_requests(self):
        with open(os.path.join(self.dir, "ctl")) as ctl:
            words = ctl.read().split()
        return int(words[words.index("hung") + 1])

    def close(self):
        for text in ("unhang", "lat-us 0", "eio read 0", "eio write 0", "eio flush 0", "lie 0"):
            self.order(text)
        if self.device:
            subprocess.run(["losetup", "-d", self.device], capture_output=True)
        end = time.monotonic() + 10
        while subprocess.run(["umount", self.dir], capture_output=True).returncode != 0 and time.monotonic() < end:
            time.sleep(0.1)
        try:
            self.server.wait(20)
        except subprocess.TimeoutExpired:
            self.server.send_signal(signal.SIGKILL)
            self.server.wait(10)


def named(c, *wanted):
    """The state of the bad device, if it is one of those and `status` says why."""
    bad = next(o for o in c.status()["osds"] if o["id"] == BAD)
    return bad["state"] if bad["state"] in wanted and bad["why"] else None
