"""The cluster under the soak: its devices, who lies on which, what is hurt, and what an operator does to mend it."""
import os
import pathlib
import random
import threading
import time

from cluster import HOLDFAST, REPO, Cluster, run, wait_for
from devices import Device

OSDS, PARITY = 6, 2
# One device more than OSDs: it takes the place of others. Of each device, and which of them lie on a faultdisk: the first has the metadata's state.
DEVICE_MIB, FAULTY = 640, (0, 4, 5)
FAULTDISK = os.environ.get("FAULTDISK", str(REPO / "target/release/faultdisk"))


class Stand:
    def __init__(self, work, seed):
        self.seed, self.random = seed, random.Random(seed)
        faultdisk = FAULTDISK if os.path.exists(FAULTDISK) else None
        self.devices = []
        for n in range(OSDS + 1):
            self.devices.append(Device(work, n, DEVICE_MIB, faultdisk if n in FAULTY else None))
        # OSDs by their numbers.
        self.where, self.spare = dict(enumerate(self.devices[:OSDS])), self.devices[OSDS]
        self.cluster = Cluster(work, osds=None, dirs=self.dirs(), code=f"{OSDS - PARITY}+{PARITY}")
        # What a worker does between two lives must not end in the folder below the mount.
        os.makedirs(self.cluster.mnt)
        run("chattr", "+i", self.cluster.mnt)
        self.life, self.up, self.stopping, self.broken = 0, threading.Event(), threading.Event(), threading.Event()
        self.hurt, self.began = set(), time.monotonic()
        self.bearable_until = 0.0

    def say(self, text):
        print(f"[{time.monotonic() - self.began:7.1f}s] {text}", flush=True)

    def tolerant(self):
        """Whether an error may be an answer at this moment: all is full. No fault of as many devices as the code can lose is an excuse."""
        return time.monotonic() < self.bearable_until

    # ---- the process ----
    def dirs(self):
        return [self.where[osd].data for osd in sorted(self.where)]

    def start(self):
        self.cluster.dirs = self.dirs()
        self.cluster.start(180)
        self.cluster.data = next(d for d in self.dirs() if os.path.exists(os.path.join(d, "holdfast.json")))
        self.life += 1
        self.up.set()

    def kill(self):
        self.up.clear()
        self.cluster.kill()

    def restart(self):
        self.up.clear()
        self.cluster.stop(300)
        self.start()

    # ---- devices ----
    def segments(self, osd):
        found = pathlib.Path(self.where[osd].data, f"osd.{osd}").rglob("*.segment")
        return sorted(str(p) for p in found if p.stat().st_blocks)

    def pick(self, faulty=False):
        """An OSD that may be hurt: never more than the code survives."""
        may = [osd for osd, device in sorted(self.where.items()) if device.server or not faulty]
        osd = self.random.choice(may)
        if len(self.hurt | {osd}) > PARITY:
            self.mend(600)
        self.hurt.add(osd)
        return osd

    def osd(self, *args):
        return run(HOLDFAST, "admin", "osd", *args, "--data", self.cluster.data, timeout=600).stdout

    def replace(self, osd):
        self.osd("replace", str(osd))

    # ---- redundancy ----
    def states(self):
        return {int(o["id"].removeprefix("osd.")): o["state"] for o in self.cluster.status()["osds"]}

    def whole(self):
        """Redundancy is what it should be, by the cluster's own books."""
        s = self.cluster.status()
        queued = s["repair"]["queued"] + s["repair"]["waiting"] + s["repair"]["lost"]
        copies = [m["role"] for m in s["metadata"]["log"]].count("copy")
        return s["health"] == "ok" and queued == 0 and s["metadata"]["missing"] == 0 and copies == PARITY + 1

    def until_whole(self, seconds):
        try:
            wait_for("redundancy to be back", self.whole, seconds)
        except AssertionError as e:
            s = self.cluster.status()
            raise AssertionError(f"{e}: {s['health']}, {s['reasons']}, {s['repair']}, {s['metadata']['log']}") from e

    def scrubbed(self, seconds):
        """How many faults a deep scrub found."""
        run(HOLDFAST, "admin", "scrub", "--deep", "--data", self.cluster.data, timeout=seconds)
        return self.cluster.status()["scrub"]["deep"]["faults"]

    def mend(self, seconds):
        """Lets repair bring redundancy back, so that other devices may be hurt."""
        if not self.hurt:
            return
        # One that left service (a device that hung for too long) is exchanged, as an operator would.
        for osd, state in self.states().items():
            if state in ("failed", "lost"):
                self.replace(osd)
        self.scrubbed(seconds)
        self.until_whole(seconds)
        self.hurt.clear()

    def taken(self):
        """Of each OSD: bytes that nobody can have, live bytes, and what is owed."""
        s = self.cluster.status()
        return {o["id"]: (o["total"] - o["free"], o["live"], o["debt"]) for o in s["osds"]}, s

    def close(self):
        self.stopping.set()
        self.cluster.destroy()
        run("chattr", "-i", self.cluster.mnt)
        for device in self.devices:
            device.close()
