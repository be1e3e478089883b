"""Ways to mount: beside a running `up`, in the background, through mount(8), without root, and flat buckets."""
import errno
import json
import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support import mounting
from support.mounting import FS_TYPE, add_mount, directory, start_as_ordinary_user
from support.workloads import several_mounts

sandbox = mounting.sandbox

pytestmark = pytest.mark.root


def test_mounts_beside_one_process_are_coherent_and_drained(work):
    c = Cluster(work, osds=1, s3=False, options=["--memory", "64M"])
    try:
        first, (second, _) = Path(c.start().mnt), add_mount(c, "second")
        with open(first / "f", "w+b", buffering=0) as a, open(second / "f", "r+b", buffering=0) as b:
            for n in range(20):
                writer, reader = (a, b) if n % 3 else (b, a)
                os.pwrite(writer.fileno(), bytes([n]) * 5000, 0)
                assert os.pread(reader.fileno(), 9000, 0) == bytes([n]) * 5000
        run(HOLDFAST, "fs", "create", "other", "--data", c.data)
        third, _ = add_mount(c, "third", "--bucket", "other")
        assert c.status()["mounts"] == [str(first), str(second), str(third)] and not os.listdir(third)
        assert f"mounted on {third}" in run(HOLDFAST, "fs", "delete", "other", "--data", c.data, check=False).stderr
        assert f"pid={c.process.pid}," not in run("ss", "-tanp").stdout
        body = os.urandom(12 << 20)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda point: (point / point.name).write_bytes(body), [first, second, third]))
        run("umount", first)
        wait_for("status drops the first mount", lambda: c.status()["mounts"] == [str(second), str(third)])
        run(HOLDFAST, "admin", "sync", third)
        (second / "last").write_text("unsynced")
        c.restart()
        assert f" {second} " not in Path("/proc/mounts").read_text()
        assert (first / "last").read_text() == "unsynced" and (first / "second").read_bytes() == body
    finally:
        c.destroy()


def test_a_bucket_is_free_after_umount_while_s3_is_still_served(work):
    c = Cluster(work, osds=1)
    try:
        Path(c.start().mnt, "f").write_text("unsynced")
        assert mounting.count_sessions(c) == 1
        run("umount", c.mnt)
        wait_for("the end of the session", lambda: mounting.count_sessions(c) == 0)

        run(HOLDFAST, "bucket", "rename", "home", "renamed", "--data", c.data)
        assert c.s3().get_object(Bucket="renamed", Key="f")["Body"].read() == b"unsynced"
        point, _ = add_mount(c, "again", "--bucket", "renamed")
        assert (point / "f").read_text() == "unsynced"
        c.stop()
    finally:
        c.destroy()


@pytest.mark.parametrize("end", ["signal", "umount"])
def test_a_foreground_mount_ends(shared, end):
    point = directory(shared.work, end)
    with subprocess.Popen([HOLDFAST, "mount", "data", end], cwd=shared.work, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert "ready\n" in process.stdout
            (point / end).write_text("kept")
            if end == "signal":
                process.terminate()
            else:
                run("umount", point)
            assert process.wait(60) == 0
        finally:
            process.kill()
    assert not point.is_mount() and Path(shared.path(end)).read_text() == "kept"


def test_a_bad_mount_request_changes_nothing(shared):
    free, before = directory(shared.work, "free"), shared.status()["mounts"]
    for arguments, message in [
        ([shared.data, shared.mnt], "already mounted"),
        ([shared.data, free / "absent"], "does not exist"),
        ([shared.data, shared.work], "overlap"),
        ([shared.data, directory(shared.mnt, "inner")], "contain each other"),
        ([shared.data, free, "--bucket", "absent"], "holdfast bucket create absent"),
        ([shared.data, free, "-o", "nonsense"], "unknown mount option"),
        ([shared.data, free, "-o", "retry"], "only in /etc/fstab"),
        ([shared.data, free, "-o", "root_squash"], "token create --root-squash"),
        ([shared.data, free, "--memory", "1G"], "--token-file"),
        (["127.0.0.1/shared", free], "--token-file"),
    ]:
        result = run(HOLDFAST, "mount", *arguments, "--background", check=False)
        assert result.returncode and message in result.stderr
    assert shared.status()["mounts"] == before


def test_a_flat_bucket_mounts_read_only(shared):
    s3 = shared.s3()
    s3.create_bucket(Bucket="flat")
    for key in ["a", "a.txt", "a/b", "a//hidden", "./hidden", "empty/", "x" * 256, "deep/er/é"]:
        s3.put_object(Bucket="flat", Key=key, Body=b"" if key.endswith("/") else key.encode())
    point, output = add_mount(shared, "flat", "--bucket", "flat")
    assert "read-only" in output and "hidden" in output and os.statvfs(point).f_flag & os.ST_RDONLY
    assert sorted(run("find", point, "-printf", "%P:%y ").stdout.split()) == [
        ":d", "a.txt:f", "a/b:f", "a:d", "deep/er/é:f", "deep/er:d", "deep:d", "empty:d"]
    body = os.urandom(300_000)
    with open(point / "a/b") as old:
        s3.put_object(Bucket="flat", Key="a/b", Body=body)
        assert (point / "a/b").read_bytes() == body and old.read() == "a/b"
    for key in ["a/b", "a//hidden"]:
        s3.delete_object(Bucket="flat", Key=key)
    assert (point / "a").read_text() == "a" and not (point / "absent").exists()
    run("mount", "--internal-only", "-o", "remount,rw", point)
    for change in [(point / "new").touch, (point / "a").unlink, lambda: (point / "a").write_text("x")]:
        with pytest.raises(OSError) as error:
            change()
        assert error.value.errno == errno.EROFS


@pytest.mark.full
def test_a_flat_directory_lists_across_pages(shared):
    s3, names = shared.s3(), [f"a.{n:04}" for n in range(600)]
    s3.create_bucket(Bucket="pages")
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda key: s3.put_object(Bucket="pages", Key=key), ["a", *names, "a/b"]))
    point, _ = add_mount(shared, "pages", "--bucket", "pages")
    assert os.listdir(point) == [*names, "a"] and (point / "a").is_dir()


def test_fstab_mount_and_remount(sandbox):
    sh, work = sandbox.start().sh, sandbox.work
    sh('mkdir sbin a b; for t in "" fuse. fuseblk.; do ln -s "$HF" sbin/mount.${t}holdfast; done; mount --bind sbin /sbin')
    Path(work, "fstab").write_text(f"{work}/data {work}/a holdfast defaults,noatime,bucket=home,nofail 0 0\n")
    silent = sh(f"mount -aT fstab; mount -aT fstab; mount -t fuse.holdfast label b -o ro,nosuid,data={work}/data")
    assert silent.stdout + silent.stderr == ""
    shown = sh('for m in a b; do findmnt -rno SOURCE,FSTYPE,VFS-OPTIONS "$PWD/$m"; done').stdout.splitlines()
    assert shown == [f"{work}/data {FS_TYPE} rw,noatime", f"label {FS_TYPE} ro,nosuid,relatime"]
    assert sh('mount -o remount,rw b; echo one > b/f; "$HF" admin sync b; cat a/f').stdout == "one\n"
    assert "Read-only" in sh("echo two > a/f; mount -o remount,ro a; touch a/f", check=False).stderr
    sandbox.kill()
    sandbox.start()
    assert sh("umount -l b; mount -T fstab $PWD/a; cat a/f").stdout == "two\n"
    assert sh("mount -t holdfast data b -o nonsense", check=False).returncode == 1
    for command in ["mount -t holdfast data b -o bucket=absent", "mount -o remount,dirsync a"]:
        assert sh(command, check=False).returncode == 32
    assert sh("mount -st holdfast data b -o nonsense; cat b/f").stdout == "two\n"
    assert "mount namespace" in run(HOLDFAST, "mount", sandbox.data, f"{work}/b", check=False).stderr


@pytest.mark.full
def test_an_ordinary_users_mounts_take_turns_and_keep_every_line(sandbox):
    shutil.copy(several_mounts.__file__, sandbox.work)
    sh = start_as_ordinary_user(sandbox)
    sh('"$HF" mount da,ta b --background; /usr/bin/python3 several_mounts.py mounts_that_take_turns_keep_every_line 600 a b a')


def test_an_ordinary_user_mounts_through_fusermount3(sandbox):
    sh = start_as_ordinary_user(sandbox)
    assert sh('"$HF" mount da,ta b --background >&2; echo one > a/f; "$HF" admin sync a; cat b/f; fusermount3 -u b').stdout == "one\n"
    sandbox.kill()
    assert sandbox.start().sh("cat a/f").stdout == "one\n"
    sandbox.stop()
    assert f"{sandbox.work}/a " not in sh("cat /proc/mounts").stdout


def test_a_remote_mount_in_the_background(lab):
    [node] = lab.cluster(hosts="a", osds=1, code="1+0")
    x = lab.mount("x", start=False)
    helper, log = Path(x.dir, "mount.holdfast"), Path(x.dir, "log")
    helper.symlink_to(HOLDFAST)
    failed = x.run(HOLDFAST, "mount", f"{node.address}/absent", x.mnt, "--token-file", x.token, "--background", check=False)
    assert failed.returncode == 1 and "no bucket absent" in failed.stderr
    started = x.run(helper, f"{node.address}/shared", x.mnt, "-o", f"_netdev,token_file={x.token},memory=128M,log-file={log}")
    assert started.stdout + started.stderr == "" and "mounted" in log.read_text()
    status = json.loads(x.run(HOLDFAST, "status", x.mnt, "--json").stdout)
    process = Path(f"/proc/{status['pid']}")
    assert status["memory_bytes"] == 128 << 20 and os.getsid(status["pid"]) == status["pid"] and os.readlink(process / "cwd") == "/"
    Path(x.path("f")).write_text("unsynced")
    run("umount", x.mnt)
    wait_for("the process exits", lambda: not (process / "exe").exists())
    node.run(HOLDFAST, "mount", node.data, x.mnt, "--bucket", "shared", "--background")
    assert Path(x.path("f")).read_text() == "unsynced"
    node.stop()
