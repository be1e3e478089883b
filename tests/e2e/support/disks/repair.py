"""Fills a cluster, changes its disks and waits for repair."""
import hashlib
import os

from cluster import HOLDFAST, run, wait_for

SECONDS = 90
SIZES = [1, 5000, 65536, 65537, 300_000, 1 << 20, (4 << 20) + 17]


def content(n, size):
    return (hashlib.sha256(str(n).encode()).digest() * (size // 32 + 1))[:size]


def fill(c, tag):
    for i, size in enumerate(SIZES):
        with open(c.path(f"{tag}{i}"), "wb") as f:
            f.write(content(f"{tag}{i}", size))
            f.flush()
            os.fsync(f.fileno())


def check(c, *tags):
    c.drop_caches()
    for tag in tags:
        for i, size in enumerate(SIZES):
            assert open(c.path(f"{tag}{i}"), "rb").read() == content(f"{tag}{i}", size), f"{tag}{i}"


def osd(c, *args):
    return run(HOLDFAST, "admin", "osd", *args, "--data", c.data).stdout


def refused(c, *args, says):
    r = run(HOLDFAST, "admin", "osd", *args, "--data", c.data, check=False)
    assert r.returncode != 0 and says in r.stderr, (r.stdout, r.stderr)


def healthy(c):
    s = c.status()
    return s if s["health"] == "ok" and s["repair"]["state"] == "idle" else None


def until_healthy(c):
    return wait_for("health ok", lambda: healthy(c), SECONDS)


def states(c):
    return {o["id"]: o["state"] for o in c.responsive_status()["osds"]}
