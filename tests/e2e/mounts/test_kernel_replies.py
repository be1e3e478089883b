"""The replies that protect the kernel's sizes, link counts and names have no other effect."""
import ctypes
import os
import select
from pathlib import Path

import pytest

from cluster import run
from support.loopback import Site
from support.workloads.kernel_cases import mounted, opened

pytestmark = pytest.mark.root

IN_DELETE_SELF = 0x400


@pytest.fixture(scope="module")
def mounts(module_work):
    """Two remote mounts. The second cannot open file handles."""
    with Site(module_work) as site:
        node = site.node("a", "--init", "--osds", 1).start()
        token = site.token(node, "--client")
        first, second = (site.mount(name, "a", "home", token) for name in "xy")
        command = second.command()
        second.command = lambda: ["setpriv", "--bounding-set", "-dac_read_search", *command]
        yield [Path(mount.start().mnt) for mount in (first, second)]


def test_stat_shows_another_mounts_append_beside_a_local_appender(mounts):
    for here, there in (mounts, mounts[::-1]):
        (here / "log").write_bytes(b"x" * 10)
        assert (here / "log").read_bytes() == b"x" * 10
        with opened(here / "log", os.O_WRONLY | os.O_APPEND) as fd:
            os.write(fd, b"y" * 10)
            with (there / "log").open("ab") as other:
                other.write(b"z" * 100)
            assert run("stat", "-c", "%s", here / "log").stdout == "120\n"


def test_a_mount_point_follows_a_directory_that_another_mount_moves(mounts):
    here, there = mounts
    for path in ("from/moved/point", "to"):
        (here / path).mkdir(parents=True)
    with mounted(here / "from/moved/point", "-t", "tmpfs", "tmpfs"):
        (here / "from/moved/point/file").write_text("kept")
        (there / "from/moved").rename(there / "to/moved")
        for _ in range(2):
            assert (here / "to/moved/point/file").read_text() == "kept"
        run("umount", here / "to/moved/point")


def test_inotify_reports_the_removal_of_the_last_of_two_links(mounts):
    top, libc = mounts[0] / "links", ctypes.CDLL(None)
    top.mkdir()
    (top / "a").touch()
    os.link(top / "a", top / "b")
    with open(libc.inotify_init(), "rb") as events:
        assert libc.inotify_add_watch(events.fileno(), bytes(top / "a"), IN_DELETE_SELF) > 0
        (top / "b").unlink()
        assert os.listdir(top) == ["a"]
        (top / "a").unlink()
        assert select.select([events], [], [], 60)[0]
