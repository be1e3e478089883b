"""Common programs meet the differences that docs/reference/posix.md lists. Each gives the right result, or fails visibly."""
import errno
import fcntl
import mmap
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import Cluster, filesystem, run, wait_for
from support.loopback import Site, cli
from support.syscalls import RWF_NOAPPEND, pwrite_with_flags

pytestmark = [pytest.mark.root, pytest.mark.full]

MIB = 1 << 20


@pytest.fixture(scope="module")
def site(module_work):
    """A node, and two remote mounts of its bucket."""
    with Site(module_work) as site:
        node = site.node("a", "--init", "--osds", 1).start()
        token = site.token(node, "--client")
        yield node, [site.mount(name, "a", "home", token).start() for name in "xy"]


@pytest.fixture
def both(site, request):
    """A new directory, as each mount shows it."""
    x, y = (Path(mount.mnt, request.node.name) for mount in site[1])
    x.mkdir()
    return x, y


def sh(directory, script, check=True):
    return run("bash", "-ec", f"set -o pipefail; {script}", cwd=directory, check=check, timeout=300)


def on_both(both, script):
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda directory: sh(directory, script), both))


def test_fallocate_extends_and_digs_holes_without_changing_data(both, tmp_path):
    x, y = both
    (tmp_path / "f").write_bytes(os.urandom(5000) + bytes(3 * MIB) + b"end")

    sh(x, f"cp {tmp_path}/f .; for f in f {tmp_path}/f; do fallocate -l 8M $f; fallocate -n -l 9M $f; fallocate -d $f; done")
    sh(y, f"cmp f {tmp_path}/f; mkdir out; tar -cS f | tar -C out -x; cmp f out/f")
    assert sh(x, "fallocate -c -l 4096 f", check=False).returncode == 1


def test_a_write_to_an_allocated_range_reports_a_full_cluster(work):
    with filesystem(work, 128) as point:
        c = Cluster(work, dirs=[f"{point}/data"], osds=1).start()
        try:
            sh(c.mnt, "fallocate -l 24M written; fallocate -l 24M mapped")
            assert "No space left" in sh(c.mnt, "cat /dev/zero > filler", check=False).stderr
            assert "No space left" in sh(c.mnt, "dd if=/dev/zero of=written bs=1M count=24 conv=notrunc", check=False).stderr

            # Linkers write their output in this way, without msync.
            descriptor = os.open(c.path("mapped"), os.O_RDWR)
            with pytest.raises(OSError) as refusal:
                try:
                    with mmap.mmap(descriptor, 0) as pages:
                        pages[:] = b"x" * len(pages)
                finally:
                    os.close(descriptor)
            assert refusal.value.errno == errno.ENOSPC
        finally:
            c.destroy()


def test_tail_follows_a_file_that_another_mount_writes(both, tmp_path):
    x, y = both
    (x / "log").write_text("first\n")

    with open(tmp_path / "out", "w") as out, subprocess.Popen(["tail", "-f", y / "log"], stdout=out) as tail:
        try:
            wait_for("the first line", (tmp_path / "out").read_text)
            sh(x, "echo second >> log")
            wait_for("the second line", lambda: (tmp_path / "out").read_text() == "first\nsecond\n")
        finally:
            tail.kill()


def test_programs_report_the_missing_ioctls_or_do_without(both):
    sh(both[0], "head -c 1M /dev/urandom > f; cp --reflink=auto f copy; cmp f copy")
    sh(both[0], "mkdir tree; cp f tree; mkfs.ext4 -q -d tree image 8M; debugfs -R 'cat f' image | cmp - f")
    for command in ["chattr +i f", "lsattr f", "cp --reflink=always f clone"]:
        assert sh(both[0], command, check=False).returncode != 0, command


def test_a_clamped_time_keeps_its_order_and_the_birth_time_is_kept(both):
    x, y = both
    born = sh(x, "touch now; touch -d 2400-01-01 late; touch -d 1600-01-01 early; stat -c %.W now").stdout

    assert sh(y, "ls -tr").stdout.split() == ["early", "now", "late"]
    assert sh(y, "echo more >> now; stat -c %.W now").stdout == born != "0.000000000\n"


def test_a_write_with_noappend_stays_at_its_offset(both):
    x, y = both
    (x / "f").write_bytes(b"abc")

    with open(x / "f", "ab", buffering=0) as file:
        sh(y, "printf def >> f")
        pwrite_with_flags(file.fileno(), b"X", 1, RWF_NOAPPEND)
    assert (y / "f").read_bytes() == b"aXcdef"


def test_locks_on_files_serialise_two_mounts(both):
    sh(both[0], "echo 0 > count; sqlite3 db 'create table t(n); insert into t values (0)'")

    on_both(both, "for i in $(seq 30); do flock lock sh -c 'echo $(($(cat count) + 1)) > count'; done")
    on_both(both, "for i in $(seq 30); do sqlite3 -cmd '.timeout 100000' db 'update t set n = n + 1'; done")
    assert sh(both[1], "cat count; sqlite3 db 'select n from t' 'pragma integrity_check'").stdout.split() == ["60", "60", "ok"]


def test_a_signal_ends_the_wait_for_a_lock_without_running_the_command(both):
    x, y = both
    with open(x / "lock", "w") as held:
        fcntl.flock(held, fcntl.LOCK_EX)
        assert sh(y, "flock -w 1 lock touch ran", check=False).returncode == 1
        assert sh(y, "timeout 1 flock lock touch ran", check=False).returncode == 124
    assert not (x / "ran").exists()


def test_copies_keep_attributes_and_acls_or_fail(both):
    x, y = both
    sh(x, "mkdir d; echo text > d/f; setfattr -n user.big -v $(printf %060000d 1) d/f; setfacl -m u:4100:r,g:4200:rw d/f")

    sh(y, "cp -a d cp; rsync -aAX d/ rsync; mkdir tar; tar --xattrs --acls -C d -c f | tar --xattrs --acls -C tar -x")
    assert len({sh(x / copy, "getfattr -d f; getfacl -n f").stdout for copy in ["d", "cp", "rsync", "tar"]}) == 1
    assert sh(x, "for i in 1 2 3 4; do setfattr -n user.$i -v $(printf %060000d 1) d/f; done", check=False).returncode == 1
    assert sh(x, "setfacl -m $(seq -s, -f u:%g:r 5000 5600) d/f", check=False).returncode == 1


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("is_mapped", [False, True])
def test_copies_within_the_bucket_have_the_unsynced_data_of_a_sparse_file(both, is_mapped, is_shared):
    writer = """if True:
        import mmap, os, sys
        file = open(sys.argv[1], "r+b", buffering=0)
        target = mmap.mmap(file.fileno(), 0) if sys.argv[2] == "True" else file
        target.seek((5 << 20) + 100)
        target.write(b"data")
        print(flush=True)
        sys.stdin.read()"""
    copiers = ["cp {0} out/", "cat {0} > out/{0}", "tar -cS {0} | tar -C out -x", "install {0} out/", "rsync -S {0} out/"]
    copiers.append(f"{sys.executable} -c 'import shutil; shutil.copy(\"{{0}}\", \"out\")'")
    (both[0] / "out").mkdir()

    for number, (reader, copier) in enumerate((reader, copier) for reader in both for copier in copiers):
        name = f"f{number}"
        sh(reader, f"truncate -s 8M {name}; stat {name}")
        command = [sys.executable, "-c", writer, both[0] / name, str(is_mapped)]
        with open(both[1] / name, "r+b" if is_shared else "rb"), subprocess.Popen(command, stdin=-1, stdout=-1) as process:
            assert process.stdout.readline() == b"\n"
            sh(reader, copier.format(name))

        is_equal = (reader / "out" / name).read_bytes() == bytes(5 * MIB + 100) + b"data" + bytes(3 * MIB - 104)
        assert is_equal, (reader, copier)


def test_a_set_id_bit_survives_a_copy_by_root_but_no_write_by_a_user(both):
    x, y = both
    sh(x, "chmod 777 .; cp /bin/true program; chmod 6777 program; cp -p program copy")

    sh(y, "setpriv --reuid 4100 --regid 4100 --clear-groups sh -c 'echo >> program'")
    assert sh(x, "stat -c %a program copy").stdout.split() == ["777", "6777"]


def test_programs_tell_a_file_from_its_snapshot_and_find_hard_links(site, both):
    x, y = both
    sh(x, "echo old > f; ln f link")
    cli(site[0], "snapshot", "create", "home", "before")
    sh(x, "echo new > f")

    former = y.parent / ".snapshots/before" / y.name
    assert sh(y, f"cmp f {former}/f", check=False).returncode == sh(y, f"diff -r . {former}", check=False).returncode == 1
    sh(y, f"mkdir out; tar -c f link -C {former} --transform 's,^\\./,old-,' ./f | tar -C out -x")
    assert sh(x, "cat out/f out/old-f; stat -c %h out/link").stdout.split() == ["new", "old", "2"]


def test_an_overlay_keeps_its_changes_in_the_mount(both, tmp_path):
    (tmp_path / "gone").touch()
    (tmp_path / "changed").write_text("old\n")
    mount = f"mount -t overlay -o lowerdir={tmp_path},upperdir=upper,workdir=work overlay top"

    sh(both[0], f"mkdir upper work top; unshare -m sh -ec '{mount}; rm top/gone; sed -i s/old/new/ top/changed'")
    assert sh(both[1], f"unshare -m sh -ec '{mount}; ls top; cat top/changed'").stdout.split() == ["changed", "new"]
