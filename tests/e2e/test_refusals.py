"""What must be refused: one sentence, a non-zero exit, nothing harmed."""
import json
import os
import socket
import threading

import pytest

from cluster import HOLDFAST, Cluster, copy_sparse, delete_folder, run
from support.commands import refused


@pytest.fixture(scope="module")
def stopped(tmp_path_factory, module_work):
    """A cluster that was started once and stopped."""
    c = Cluster(module_work, mount=False, s3=False)
    c.start()
    c.stop()
    return c


def copy(stopped, work):
    to = os.path.join(work, "copy")
    copy_sparse(stopped.data, to)
    return to


def test_a_folder_with_foreign_files(work):
    d = os.path.join(work, "mine")
    os.mkdir(d)
    open(os.path.join(d, "thesis.tex"), "w").write("precious")
    said = refused("up", d, says="thesis.tex", unchanged=work)
    assert len(said.splitlines()) == 1, said


def test_a_filesystem_with_too_little_room_for_a_new_cluster(work):
    point = os.path.join(work, "small")
    os.mkdir(point)
    run("mount", "-t", "tmpfs", "-o", "size=60m", "none", point)
    try:
        data = os.path.join(point, "data")
        refused("up", data, "--osds", "6", says="needs at least 92 MiB (OSDs: 6)", unchanged=point)
        run("mount", "-o", "remount,size=100m", point)
        c = Cluster(point, mount=False, s3=False)
        c.start()
        c.stop()
    finally:
        run("umount", point)


def test_a_folder_named_twice_and_an_address_that_is_none(work):
    d = os.path.join(work, "d")
    os.mkdir(d)
    refused("up", d, os.path.join(d, "..", "d"), says="given twice", unchanged=work)
    refused("up", d, "--s3", "127.0.0.1", says="write ADDRESS:PORT", unchanged=work)
    refused("up", d, "--s3", "localhost:99999", says="write ADDRESS:PORT", unchanged=work)


@pytest.mark.root
def test_a_bucket_that_a_new_cluster_cannot_have(work):
    os.mkdir(os.path.join(work, "mnt"))
    refused("up", os.path.join(work, "d"), "--mount", os.path.join(work, "mnt"), "--bucket", "photos", says="no bucket photos", unchanged=work)


def test_a_folder_of_another_cluster(stopped, work):
    other = Cluster(os.path.join(work, "o"), dirs=[os.path.join(work, "a"), os.path.join(work, "b")], mount=False, s3=False)
    other.start()
    other.stop()
    refused("up", os.path.join(work, "a"), stopped.data, says="another cluster")


def test_a_newer_format(stopped, work):
    d = copy(stopped, work)
    p = os.path.join(d, "holdfast.json")
    f = json.load(open(p))
    f["format"] = 99
    json.dump(f, open(p, "w"))
    refused("up", d, says="newer", unchanged=d)


def test_half_formatted(stopped, work):
    d = copy(stopped, work)
    p = os.path.join(d, "holdfast.json")
    f = json.load(open(p))
    f["state"] = "formatting"
    json.dump(f, open(p, "w"))
    refused("up", d, says="half formatted", unchanged=d)


def test_an_osd_of_another_cluster(stopped, work):
    d = copy(stopped, work)
    other = Cluster(os.path.join(work, "o"), mount=False, s3=False)
    other.start()
    other.stop()
    delete_folder(os.path.join(d, "osd.2"))
    copy_sparse(os.path.join(other.data, "osd.2"), os.path.join(d, "osd.2"))
    refused("up", d, says="another cluster")


def test_in_use_by_a_live_process(work):
    c = Cluster(work, mount=False, s3=False)
    c.start()
    refused("up", c.data, says="in use")
    assert c.responsive_status()["health"] == "ok"
    c.stop()


def test_a_code_that_the_osds_cannot_carry(work, stopped):
    refused("up", os.path.join(work, "d"), "--osds", "3", "--code", "4+2", says="needs 6 OSDs")
    assert not os.path.exists(os.path.join(work, "d"))
    refused("up", stopped.data, "--code", "2+1", says="does not match", unchanged=stopped.data)
    refused("up", stopped.data, "--osds", "4", says="does not match", unchanged=stopped.data)


@pytest.mark.parametrize("args,says", [
    (["--osds", "0"], "0"),
    (["--osds", "lots"], "lots"),
    (["--osds", "-1"], "-1"),
    (["--code", "4"], "4+2"),
    (["--code", "0+2"], "out of range"),
    (["--code", "x+y"], "not a code"),
    (["--memory", "12 parsecs"], "not a size"),
    (["--memory", "1K"], "at least"),
    (["--s3", "nowhere"], "nowhere"),
    (["--frobnicate"], "frobnicate"),
    (["-o", "ro"], "--mount"),
])
def test_nonsense_values(work, args, says):
    refused("up", os.path.join(work, "d"), *args, says=says)
    assert not os.path.exists(os.path.join(work, "d"))


def test_a_nonsense_mount_option(work):
    os.mkdir(os.path.join(work, "m"))
    refused("up", os.path.join(work, "d"), "--mount", os.path.join(work, "m"), "-o", "frobnicate", says="frobnicate")
    assert not os.path.exists(os.path.join(work, "d"))


def test_a_missing_mount_point(work):
    refused("up", os.path.join(work, "d"), "--mount", os.path.join(work, "nothing"), says="nothing")
    assert not os.path.exists(os.path.join(work, "d"))


def test_a_busy_mount_point(work):
    m = os.path.join(work, "m")
    os.mkdir(m)
    run("mount", "-t", "proc", "none", m)
    try:
        refused("up", os.path.join(work, "d"), "--mount", m, says="already mounted")
    finally:
        run("umount", m)
    assert not os.path.exists(os.path.join(work, "d"))


@pytest.mark.root
def test_a_mount_point_over_or_in_the_data_folder(work):
    d = os.path.join(work, "d")
    os.mkdir(d)
    refused("up", d, "--mount", d, says="overlap")
    os.mkdir(os.path.join(work, "m"))
    refused("up", os.path.join(work, "m", "data"), "--mount", os.path.join(work, "m"), says="overlap")
    assert os.listdir(d) == [] and os.listdir(os.path.join(work, "m")) == []


def test_a_data_folder_without_its_cluster_file(stopped, work):
    d = copy(stopped, work)
    os.unlink(os.path.join(d, "holdfast.json"))
    refused("up", d, says="restore that file", unchanged=d)


def test_a_mount_point_that_is_a_file(work):
    m = os.path.join(work, "f")
    open(m, "w").close()
    refused("up", os.path.join(work, "d"), "--mount", m, says="not a")


@pytest.mark.root
def test_no_dev_fuse(work):
    os.mkdir(os.path.join(work, "m"))
    # A mount namespace with an empty /dev would keep the filesystems of concurrent tests alive after they unmount them.
    hidden = ["strace", "-f", "-o", os.devnull, "-P", "/dev/fuse", "-e", "inject=%file:error=ENOENT"]
    r = run(*hidden, HOLDFAST, "up", f"{work}/d", "--mount", f"{work}/m", check=False)
    assert r.returncode != 0 and "/dev/fuse is missing" in r.stderr, r.stderr
    assert not os.path.exists(os.path.join(work, "d"))


def test_a_taken_port(work):
    with socket.socket() as s:
        s.bind(("127.0.0.1", 0))
        s.listen()
        refused("up", os.path.join(work, "d"), "--s3", f"127.0.0.1:{s.getsockname()[1]}", says="in use")
    assert not os.path.exists(os.path.join(work, "d"))


def test_an_unknown_subcommand(work):
    refused("upp", says="upp")
    refused(says="usage")


def test_status_of_what_does_not_run(stopped, work):
    refused("status", "--data", stopped.data, says="no holdfast process")
    refused("status", "--data", work, says="not a holdfast data directory")
    refused("admin", "sync", work, says="not a holdfast mount")


def test_the_metadata_folder_is_missing(stopped, work):
    d = copy(stopped, work)
    delete_folder(os.path.join(d, "meta"))
    refused("up", d, says="metadata", unchanged=d)


def test_what_is_stored_is_private(work):
    c = Cluster(work, mount=False, s3=False, osds=1)
    c.start()
    assert os.stat(c.data).st_mode & 0o777 == 0o700
    assert os.stat(os.path.join(c.data, "credentials")).st_mode & 0o777 == 0o600
    assert os.stat(os.path.join(c.data, "admin.sock")).st_mode & 0o777 == 0o600
    c.stop()
