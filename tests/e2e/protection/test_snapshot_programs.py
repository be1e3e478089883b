"""Snapshots and flat buckets as archivers, backup tools and file servers see them."""
import ctypes
import errno
import json
import os
import pathlib
import shutil
import tarfile

import pytest
from botocore.exceptions import ClientError

from cluster import HOLDFAST, run
from support.mounting import mounted

pytestmark = pytest.mark.root

LIBC = ctypes.CDLL(None, use_errno=True)
AT_FDCWD = -100


def take(c, bucket, name):
    run(HOLDFAST, "snapshot", "create", bucket, name, "--data", c.data)


def numbers(root):
    """The inode number of each path. Listings must agree with stat."""
    found = {}
    for entry in os.scandir(root):
        found[entry.name] = os.lstat(entry.path).st_ino
        assert entry.inode() == found[entry.name], entry.path
        if entry.is_dir():
            found |= {f"{entry.name}/{path}": number for path, number in numbers(entry.path).items()}
    return found


@pytest.fixture(scope="module")
def site(shared):
    """The tree bucket home and the flat bucket keys, each with the snapshot `first`."""
    package = pathlib.Path(shared.path("package"))
    (package / "deep").mkdir(parents=True)
    (package / "package.json").write_text('{"name": "p", "version": "1.0.0"}')
    for name in "abc":
        (package / name).write_text(name)
        os.link(package / name, package / "deep" / name)
    s3 = shared.s3()
    s3.create_bucket(Bucket="keys")
    for key in ["package/a", "package/deep/a", "1/2/3/4/5/6/7/8/a"]:
        s3.put_object(Bucket="keys", Key=key, Body=b"a")
    for bucket in ["home", "keys"]:
        take(shared, bucket, "first")
    return shared


@pytest.mark.parametrize("binding", ["dev", "fuser"])
@pytest.mark.parametrize("bucket", ["home", "keys"])
def test_inode_numbers_fit_a_double_and_differ_between_snapshots(site, bucket, binding):
    with mounted(site, bucket, "-o", f"binding={binding}") as point:
        live, kept = set(numbers(point).values()), {os.stat(point / ".snapshots").st_ino, *numbers(point / ".snapshots").values()}
    assert max(live | kept) < 2**53 and not live & kept and len(kept) >= len(live) + 2


@pytest.mark.full
def test_npm_packs_the_hard_links_of_a_snapshot(site):
    if not shutil.which("npm"):
        pytest.skip("needs npm")
    env = os.environ | {"npm_config_cache": f"{site.work}/npm", "npm_config_update_notifier": "false"}
    run("npm", "pack", "--offline", site.path(".snapshots/first/package"), cwd=site.work, env=env)
    with tarfile.open(f"{site.work}/p-1.0.0.tgz") as archive:
        assert [archive.extractfile(f"package/{folder}{name}").read().decode() for folder in ["", "deep/"] for name in "abc"] == [*"abcabc"]


@pytest.mark.parametrize("bucket", ["home", "keys"])
def test_an_incremental_backup_of_mounted_snapshots_reads_only_the_changes(site, bucket):
    def back_up(name):
        archive = f"{site.work}/{bucket}.tar"
        with mounted(site, bucket, "--snapshot", name) as point:
            assert not os.access(point / "package/a", os.W_OK) and not (point / ".snapshots").exists()
            run("tar", "-c", "-g", f"{archive}.snar", "--no-check-device", "-f", archive, "-C", point, ".")
            return numbers(point), [line for line in run("tar", "-tf", archive).stdout.split() if not line.endswith("/")]

    first, files = back_up("first")
    site.s3().put_object(Bucket=bucket, Key="package/new", Body=b"new")
    take(site, bucket, "second")
    second, changed = back_up("second")
    assert "./package/a" in files and changed == ["./package/new"] and first.items() < second.items()
    with mounted(site, bucket) as point:
        assert numbers(point) == second
    refused = run(HOLDFAST, "mount", site.data, point, "--bucket", bucket, "--snapshot", "missing", "--background", check=False)
    assert "no snapshot named missing" in refused.stderr


def handle_of(path):
    handle = ctypes.create_string_buffer((128).to_bytes(4, "little"), 8 + 128)
    assert LIBC.name_to_handle_at(AT_FDCWD, os.fsencode(path), handle, ctypes.byref(ctypes.c_int()), 0) == 0
    return handle


def open_handle(point, handle):
    """The inode number and the names or bytes behind a handle, or the errno."""
    root = os.open(point, os.O_RDONLY)
    fd, error = LIBC.open_by_handle_at(root, handle, os.O_RDONLY), ctypes.get_errno()
    os.close(root)
    if fd < 0:
        return errno.errorcode[error]
    try:
        return os.fstat(fd).st_ino, sorted(os.listdir(fd)) if os.path.isdir(fd) else os.read(fd, 100)
    finally:
        os.close(fd)


@pytest.mark.parametrize(("bucket", "flags"), [("home", ()), ("keys", ()), ("keys", ("--snapshot", "first"))])
def test_file_handles_outlive_the_mount(site, bucket, flags):
    paths = ["package/deep", "package/a"] + ["1/2/3/4/5/6/7/8"] * (bucket == "keys")
    if not flags:
        paths = [f".snapshots/first/{path}" for path in paths] + [".snapshots/first", ".snapshots", *paths]
    with mounted(site, bucket, *flags) as point:
        handles = {path: handle_of(point / path) for path in paths}
        wanted = {path: open_handle(point, handle) for path, handle in handles.items()}
    assert "ESTALE" not in wanted.values()
    for path, handle in handles.items():
        with mounted(site, bucket, *flags) as point:
            assert open_handle(point, handle) == wanted[path], path


@pytest.mark.parametrize("bucket", ["home", "keys"])
def test_a_snapshot_was_born_when_it_was_taken(site, bucket):
    taken = json.loads(run(HOLDFAST, "snapshot", "list", bucket, "--json", "--data", site.data).stdout)[0]["created_ns"]
    with mounted(site, bucket) as point:
        born = run("stat", "-c", "%.9W", point / ".snapshots/first").stdout
    if float(born) == 0:
        pytest.skip("this kernel asks FUSE for no birth times")
    assert int(born.replace(".", "")) == taken


@pytest.mark.parametrize("shape", ["tree", "flat"])
def test_s3_cannot_hide_the_snapshots(site, shape):
    s3 = site.s3()
    if shape == "tree":
        run(HOLDFAST, "fs", "create", shape, "--data", site.data)
    else:
        s3.create_bucket(Bucket=shape)
    upload = {"Bucket": shape, "Key": ".snapshots/begun"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}]}
    s3.put_object(Bucket=shape, Key=".snapshots.txt", Body=b"x")
    take(site, shape, "s")
    for write in [lambda: s3.put_object(Bucket=shape, Key=".snapshots/x", Body=b"x"), lambda: s3.put_object(Bucket=shape, Key=".snapshots"),
                  lambda: s3.copy_object(Bucket=shape, Key=".snapshots/x", CopySource=f"{shape}/.snapshots.txt"),
                  lambda: s3.create_multipart_upload(Bucket=shape, Key=".snapshots/x"),
                  lambda: s3.complete_multipart_upload(**upload, MultipartUpload=parts)]:
        with pytest.raises(ClientError, match="reserved while the bucket has snapshots"):
            write()
    run(HOLDFAST, "snapshot", "delete", shape, "s", "--yes", "--data", site.data)
    s3.complete_multipart_upload(**upload, MultipartUpload=parts)
    # The name is the user's now.
    take(site, shape, "s")
    s3.put_object(Bucket=shape, Key=".snapshots/x", Body=b"x")
