"""Runs a plain or a supervised cluster for the length of a `with` block."""
import contextlib
import json
import os
import signal
from pathlib import Path

from cluster import HOLDFAST, Cluster, run, wait_for


@contextlib.contextmanager
def running(cluster):
    try:
        yield cluster.start()
    finally:
        cluster.destroy()


class Supervised:
    """A supervised process with the mount `point`. `other` is a second mount of the bucket."""

    def __init__(self, point, other, run, process):
        self.point, self.other, self.run, self.process = Path(point), Path(other), run, process

    def status(self):
        """`None` between two processes."""
        status = json.loads(self.run(HOLDFAST, "status", self.point, "--json", check=False).stdout or "null")
        return status if status and status["supervisor"]["is_ready"] else None

    def restart(self, **options):
        return self.run(HOLDFAST, "admin", "restart", self.point, **options)

    def crash(self):
        pid = wait_for("a serving process", self.status)["pid"]
        os.kill(pid, signal.SIGKILL)
        wait_for("the next process", lambda: (self.status() or {"pid": pid})["pid"] != pid)

    def counts(self):
        supervisor = wait_for("a serving process", self.status)["supervisor"]
        return supervisor["restarts"], supervisor["crashes"]


@contextlib.contextmanager
def local(work, *flags, binary=HOLDFAST):
    cluster = Cluster(work, osds=3, code="2+1", options=["--supervise", *flags])
    command = cluster.command
    cluster.command = lambda: [binary, *command()[1:]]
    try:
        cluster.start()
        other = Path(work, "other")
        other.mkdir()
        run(HOLDFAST, "mount", cluster.data, other, "--background")
        served = Supervised(cluster.mnt, other, run, cluster.process)
        served.cluster = cluster
        yield served
    finally:
        cluster.destroy()
        print(cluster.output[-8000:])
    assert "panicked at" not in cluster.output
