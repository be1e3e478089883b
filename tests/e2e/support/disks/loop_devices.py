"""Loop devices, and a cluster that uses them as raw disks."""
import os
import subprocess

from cluster import Cluster, run, wait_for
from support.sizes import MIB


class Loops:
    def __init__(self, work):
        self.work, self.devices, self.images = work, [], []

    def add(self, mib=256):
        image = os.path.join(self.work, f"image.{len(self.images)}")
        with open(image, "wb") as f:
            f.truncate(mib * MIB)
        self.images.append(image)
        self.devices.append(None)
        return self.attach(len(self.images) - 1)

    def attach(self, i, *options):
        self.devices[i] = run("losetup", "-f", "--show", *options, self.images[i]).stdout.strip()
        return self.devices[i]

    def detach(self, i):
        if self.devices[i]:
            run("losetup", "-d", self.devices[i])
            # Its number may be another's already.
            def gone():
                return not run("losetup", "-j", self.images[i]).stdout.strip()
            wait_for("the loop device to go", gone, 20)
            self.devices[i] = None

    def close(self):
        for d in filter(None, self.devices):
            subprocess.run(["losetup", "-d", d], capture_output=True)


def cluster(work, devices, *options):
    c = Cluster(work, osds=None, dirs=devices, options=["--meta", os.path.join(work, "meta"), "--format-devices", *options])
    c.data = os.path.join(work, "meta")
    return c
