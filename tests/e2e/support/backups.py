"""The commands for metadata backups and snapshots."""
import json

from cluster import HOLDFAST, run


def meta(c, *args, **kw):
    return admin(c, "meta", *args, **kw)


def admin(c, *args, **kw):
    return run(HOLDFAST, "admin", *args, "--data", c.data, **kw)


def holds(c):
    return json.loads(meta(c, "holds", "--json").stdout)


def snapshot(c, *args, **kw):
    return run(HOLDFAST, "snapshot", *args, "--data", c.data, **kw)


def listed(c, bucket="home"):
    return json.loads(snapshot(c, "list", bucket, "--json").stdout)
