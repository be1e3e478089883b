"""What S3 clients see of a file that is changed through the mount."""
import gzip
import mmap
import os
import pathlib
import threading

import pytest
from botocore.exceptions import IncompleteReadError, ResponseStreamingError

from cluster import run
from support.syscalls import copy_file_range

# More than the read-ahead and the socket buffers hold.
SIZE = 32 << 20


@pytest.fixture(scope="module")
def s3(shared):
    return shared.s3()


def write(path, mode, data):
    with open(path, mode) as f:
        f.write(data)
        f.flush()
        os.fsync(f.fileno())


@pytest.mark.parametrize("origin,mode", [("mount", "wb"), ("put", "r+b")])
def test_a_download_during_an_overwrite_never_mixes_versions(shared, s3, origin, mode):
    if origin == "mount":
        write(shared.path(origin), "wb", b"A" * SIZE)
    else:
        s3.put_object(Bucket="home", Key=origin, Body=b"A" * SIZE)
    body = s3.get_object(Bucket="home", Key=origin)["Body"]
    assert body.read(1) == b"A"
    write(shared.path(origin), mode, b"B" * SIZE)
    try:
        for piece in body.iter_chunks(1 << 16):
            assert piece.count(b"A") == len(piece)
    except (IncompleteReadError, ResponseStreamingError):
        pass  # A broken-off transfer is a correct result.
    assert s3.get_object(Bucket="home", Key=origin)["Body"].read().count(b"B") == SIZE


def test_a_download_survives_changes_that_keep_its_bytes(shared, s3):
    write(shared.path("log"), "wb", b"A" * SIZE)
    body = s3.get_object(Bucket="home", Key="log")["Body"]
    write(shared.path("log"), "ab", b"B")
    os.chmod(shared.path("log"), 0o600)
    os.rename(shared.path("log"), shared.path("log.1"))
    os.unlink(shared.path("log.1"))
    assert body.read().count(b"A") == SIZE


@pytest.mark.parametrize("size", [1000, 6_000_001])
def test_a_file_that_keeps_growing_can_be_downloaded(shared, s3, size):
    write(shared.path("growing"), "wb", b"A" * size)
    done = threading.Event()

    def append():
        while not done.is_set():
            write(shared.path("growing"), "ab", b"B" * 100)

    writer = threading.Thread(target=append)
    writer.start()
    try:
        for _ in range(10):
            data = s3.get_object(Bucket="home", Key="growing")["Body"].read()
            assert (data.count(b"A", 0, size), data.count(b"B", size)) == (size, len(data) - size)
    finally:
        done.set()
        writer.join()


def test_user_metadata_ends_with_the_content_it_describes(shared, s3):
    def metadata(key="described"):
        head = s3.head_object(Bucket="home", Key=key)
        assert head["ContentType"] == "a/b"
        return head["Metadata"]

    s3.put_object(Bucket="home", Key="described", Body=b"old", ContentType="a/b", Metadata={"mtime": "1", "digest": "d"})
    os.chmod(shared.path("described"), 0o600)
    open(shared.path("described"), "r+b").close()
    assert metadata() == {"mtime": "1", "digest": "d"}
    os.utime(shared.path("described"), (5, 5))
    assert metadata() == {"digest": "d"}
    write(shared.path("described"), "r+b", b"new")
    s3.copy_object(Bucket="home", Key="copy", CopySource="home/described")
    assert metadata() == metadata("copy") == {}
    s3.copy_object(Bucket="home", Key="described", CopySource="home/described", MetadataDirective="REPLACE", ContentType="a/b",
                   Metadata={"mtime": "2"})
    assert metadata() == {"mtime": "2"}


def copy_range(path, _):
    source = f"{path}.source"
    write(source, "wb", bytes(1 << 20))
    with open(source, "rb") as reader, open(path, "r+b") as writer:
        assert copy_file_range(reader.fileno(), writer.fileno(), 1 << 20)


def store_in_mapping(path, _):
    with open(path, "r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        mapping[:3] = b"new"
        mapping.flush()


CONTENT_CHANGES = {
    "replace": lambda path, _: pathlib.Path(path).write_bytes(b"plain"),
    "overwrite": lambda path, _: write(path, "r+b", b"new"),
    "append": lambda path, _: write(path, "ab", b"more"),
    "shorten": lambda path, size: os.truncate(path, size // 2),
    "lengthen": lambda path, size: os.truncate(path, size * 2),
    "allocate": lambda path, size: run("fallocate", "--length", size * 2, path),
    "punch": lambda path, _: run("fallocate", "--punch-hole", "--length", 4096, path),
    "copy_range": copy_range,
    "mapping": store_in_mapping,
}


@pytest.mark.parametrize("change", CONTENT_CHANGES)
def test_headers_and_checksums_end_with_the_content_they_describe(shared, s3, change):
    of_name = {"ContentType": "a/b", "CacheControl": "no-cache", "ContentDisposition": "attachment"}
    of_content = {"ContentEncoding": "gzip", "ContentLanguage": "de"}

    def shown(ask, key):
        reply = ask(Bucket="home", Key=key, ChecksumMode="ENABLED")
        assert {name: reply[name] for name in of_name} == of_name
        return reply.keys() & {*of_content, "ChecksumSHA256"}

    body = gzip.compress(os.urandom(20_000))
    s3.put_object(Bucket="home", Key=change, Body=body, ChecksumAlgorithm="SHA256", **of_name, **of_content)
    path = shared.path(change)
    os.chmod(path, 0o600)
    os.utime(path, (5, 5))
    run("fallocate", "--keep-size", "--length", 1 << 20, path)
    assert shown(s3.head_object, change) == {*of_content, "ChecksumSHA256"}
    CONTENT_CHANGES[change](path, len(body))
    assert shown(s3.head_object, change) == shown(s3.get_object, change) == set()
    s3.copy_object(Bucket="home", Key=f"{change}.copy", CopySource=f"home/{change}")
    assert shown(s3.head_object, f"{change}.copy") == set()
    s3.copy_object(Bucket="home", Key=change, CopySource=f"home/{change}", MetadataDirective="REPLACE", **of_name, **of_content)
    assert shown(s3.head_object, change) == {*of_content}


def rclone(cluster, *args):
    remote = {"TYPE": "s3", "PROVIDER": "Other", "ENDPOINT": cluster.endpoint, "ACCESS_KEY_ID": cluster.keys[0],
              "SECRET_ACCESS_KEY": cluster.keys[1]}
    env = {"PATH": os.environ["PATH"], "HOME": cluster.work, "AWS_EC2_METADATA_DISABLED": "true"}
    run("rclone", *args, env=env | {f"RCLONE_CONFIG_S3_{name}": value for name, value in remote.items()})


# A multipart upload stores its MD5 in user metadata as well.
@pytest.mark.parametrize("key,flags", [("by-time", []), ("multipart", ["--s3-upload-cutoff", "0"])])
def test_rclone_sees_an_edit_of_the_same_size(shared, tmp_path, key, flags):
    up, down = tmp_path / "up", tmp_path / "down"
    up.write_text("old")
    os.utime(up, (1e9, 1e9))
    rclone(shared, "copyto", *flags, up, f"s3:home/{key}")
    rclone(shared, "copyto", f"s3:home/{key}", down)
    assert (down.read_text(), down.stat().st_mtime) == ("old", 1e9)
    pathlib.Path(shared.path(key)).write_text("new")
    rclone(shared, "copyto", f"s3:home/{key}", down)
    assert down.read_text() == "new"
