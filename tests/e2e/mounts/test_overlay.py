"""The mount as the upper layer of overlayfs, compared with a local filesystem."""
import contextlib
import ctypes
import os
import stat
from pathlib import Path

import pytest

from cluster import HOLDFAST, run

HAS_OVERLAYFS = "overlay" in Path("/proc/filesystems").read_text()
pytestmark = [pytest.mark.root, pytest.mark.skipif(not HAS_OVERLAYFS, reason="the kernel has no overlayfs")]
RENAME_WHITEOUT, AT_FDCWD = 4, -100
LOWER = """mkdir -p lower/kept lower/gone/deep lower/moved/in lower/opaque; cd lower
    for f in a b c d e kept/f gone/deep/f moved/in/f opaque/f; do echo $f > $f; done; seq 100000 > large; truncate -s 9M sparse
    ln -s a soft; mkfifo pipe; ln e hard; setfattr -n user.x -v 1 c; setfacl -m u:7:r c; chown 5:6 d"""
CHANGES = """echo more >> a; mv b renamed; rm d kept/f; chmod 600 c pipe; chown -h 7 soft; mv c kept/c; echo new > new; mv new e
    rm -r gone opaque; mkdir opaque; echo own > opaque/own; mv moved elsewhere; echo again > d; ln a linked
    echo X | dd of=large bs=1 seek=70000 conv=notrunc status=none; echo end >> sparse; mkdir fresh; mv fresh gone; rmdir gone
    mkdir -m 777 shared; setpriv --reuid 1234 sh -ec 'echo user > shared/f; mv shared/f shared/g'"""
DESCRIBE = """find . ! -type d -printf '%p %y %m %U:%G %s %l\\n' -o -printf '%p %m\\n' | sort; find . -type f | sort | xargs md5sum
    getfattr -d -m - kept/c"""


@contextlib.contextmanager
def overlay(work, layers, options):
    merged = Path(work, "merged")
    for directory in (merged, layers / "upper", layers / "work"):
        directory.mkdir(parents=True, exist_ok=True)
    run("mount", "-t", "overlay", "test", merged, "-o", f"lowerdir={work}/lower,upperdir={layers}/upper,workdir={layers}/work,{options}")
    try:
        yield lambda script: run("sh", "-ec", script, cwd=merged).stdout
    finally:
        run("umount", merged)


def check_like_a_local_upper_layer(work, layers, remount, options="index=off"):
    run("sh", "-ec", LOWER, cwd=work)
    with overlay(work, Path(work, "local"), options) as sh:
        expected = sh(f"{CHANGES}; {DESCRIBE}")
    with overlay(work, layers, options) as sh:
        assert sh(f"{CHANGES}; {DESCRIBE}") == expected
    remount()
    with overlay(work, layers, options) as sh:
        assert sh(DESCRIBE) == expected


def rename_with_whiteout(source, target):
    failed = ctypes.CDLL(None, use_errno=True).renameat2(AT_FDCWD, os.fsencode(source), AT_FDCWD, os.fsencode(target), RENAME_WHITEOUT)
    return ctypes.get_errno() if failed else 0


@pytest.mark.parametrize("options", ["index=off", "redirect_dir=on,metacopy=on", "userxattr"])
def test_a_local_mount_is_an_upper_layer(cluster, work, options):
    check_like_a_local_upper_layer(work, Path(cluster.mnt), cluster.restart, options)


def test_a_remote_mount_is_an_upper_layer(lab):
    lab.cluster("a", osds=1, code="1+0")
    x = lab.mount("x")
    check_like_a_local_upper_layer(lab.work, Path(x.mnt), x.restart)


def test_both_mounts_see_a_whiteout_at_once(cluster, work):
    first, second = Path(cluster.mnt), Path(work, "second")
    second.mkdir()
    run(HOLDFAST, "mount", cluster.data, second, "--background")
    (first / "a").write_text("moved")
    assert [os.listdir(mount) for mount in (first, second)] == [["a"]] * 2 and (second / "a").is_file()
    assert rename_with_whiteout(first / "a", first / "b") == 0
    for mount in (first, second):
        whiteout = (mount / "a").stat()
        assert (whiteout.st_mode, whiteout.st_rdev) == (stat.S_IFCHR, 0)
        assert sorted(os.listdir(mount)) == ["a", "b"] and (mount / "b").read_text() == "moved"
