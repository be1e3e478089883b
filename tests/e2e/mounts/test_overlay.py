"""The mount as the upper layer of overlayfs, compared with a local filesystem."""
import contextlib
import ctypes
import os
import stat
import subprocess
import sys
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


USER = "setpriv --reuid 1234 --regid 1234 --clear-groups"
PRIVILEGED = {
    "touched": "touch $f", "moved": "mv $f $f.new", "linked": "ln $f $f.new", "labelled": "setfattr -n user.a -v 1 $f",
    "written": "echo more >> $f", "truncated": "truncate -s 100 $f", "given": "chown 7:8 $f", "same-owner": "chown 5:6 $f",
    "resized": f"{sys.executable} -Sc 'import os, sys; os.truncate(sys.argv[1], 100)' $f",
    "no-owner": "chown : $f", "user-writes": f"{USER} sh -c 'echo more >> $0' $f", "user-truncates": f"{USER} truncate -s 100 $f",
    "user-empties": f"{USER} sh -c ': > $0' $f", "user-opens": f"{USER} sh -c ': >> $0' $f",
}


@pytest.mark.parametrize("options", ["metacopy=off", "redirect_dir=on,metacopy=on"])
def test_set_id_bits_and_capabilities_fare_as_on_a_local_upper_layer(cluster, work, options):
    names = " ".join(PRIVILEGED)
    make = "echo data > $f; chown 5:6 $f; chmod 6777 $f; setcap cap_net_raw+ep $f"
    run("sh", "-ec", f"mkdir lower; cd lower; for f in {names}; do {make}; done", cwd=work)
    changes = "; ".join(f"f={name}; {command}" for name, command in PRIVILEGED.items())
    describe = "stat -c '%n %a %u:%g %s' *; getcap *"

    with overlay(work, Path(work, "local"), options) as sh:
        expected = sh(f"{changes}; {describe}")
    assert {"touched 6777 5:6 5", "touched cap_net_raw=ep", "same-owner 777 5:6 5", "user-writes 777 5:6 10"} < {*expected.splitlines()}
    with overlay(work, Path(cluster.mnt), options) as sh:
        assert sh(f"{changes}; {describe}").splitlines() == expected.splitlines()
    cluster.restart()
    with overlay(work, Path(cluster.mnt), options) as sh:
        assert sh(describe).splitlines() == expected.splitlines()


def test_a_namespace_keeps_set_group_id_only_for_a_group_that_it_maps(cluster, work):
    def modes_after_new_acls(directory):
        for name, group in [("mapped", 100_005), ("unmapped", 5)]:
            run("install", "-o", 100_000, "-g", group, "-m", "2755", "/dev/null", directory / name)

        as_root = "setpriv --reuid 0 --regid 0 --clear-groups"
        script = f"echo; read mapped; exec {as_root} sh -ec 'setfacl -m u:7:r mapped unmapped; cp -a mapped copy'"
        command = ["unshare", "--user", "--keep-caps", "sh", "-ec", script]
        os.chown(directory, 100_000, 100_000)
        with subprocess.Popen(command, cwd=directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as container:
            container.stdout.readline()
            for ids in ("uid_map", "gid_map"):
                Path(f"/proc/{container.pid}/{ids}").write_text("0 100000 1000")
            container.communicate(b"\n")
        assert container.returncode == 0
        return [stat.S_IMODE((directory / name).stat().st_mode) for name in ("mapped", "copy", "unmapped")]

    Path(work, "local").mkdir()
    assert modes_after_new_acls(Path(cluster.mnt)) == modes_after_new_acls(Path(work, "local")) == [0o2755, 0o2755, 0o755]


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
