"""A mount of this build names no caller to a cluster of the previous release, and does so once that cluster is upgraded."""
import os
from pathlib import Path

import pytest

from cluster import HOLDFAST, wait_for
from support.loopback import Site, cli
from support.releases.fixtures import require_release
from support.s3.event_consumers import feed

pytestmark = [pytest.mark.full, pytest.mark.root]


def test_callers_begin_with_the_upgrade(work):
    def start(binary):
        node.command = lambda: ["env", "-C", node.work, binary, *node.args]
        node.start()

    def caller_of_change():
        count = len(feed(node, "home"))
        os.mkdir(Path(mount.mnt, str(count)))
        mount.sync()
        [event] = feed(node, "home")[count:]
        return event.get("caller")

    old = require_release()
    with Site(work) as site:
        node = site.node("a", "--init", "--osds", 2, "--code", "1+1")
        start(old)
        cli(node, "bucket", "set", "home", "--keep-events", "1d")
        mount = site.mount("m", "a", "home", site.token(node, "create", "desks", "--client")).start()
        assert caller_of_change() is None

        node.stop()
        start(HOLDFAST)
        assert caller_of_change() is None

        wait_for("the upgrade", lambda: cli(node, "admin", "upgrade", check=False).returncode == 0)
        assert wait_for("the mount to learn the level", caller_of_change).items() >= {"uid": 0, "token_name": "desks"}.items()
        cli(node, "meta", "check")
