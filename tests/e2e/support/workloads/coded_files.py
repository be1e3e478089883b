"""Files and objects with known contents, for tests of a bucket's erasure code."""
import hashlib
import os

from cluster import delete_folder

# Whole copies, a coded stripe, several chunks.
SIZES = [1, 5000, 65536, 200_000, (4 << 20) + 17]
SIZE = 150_000


def content(name, size):
    return (hashlib.sha256(f"{name}/{size}".encode()).digest() * (size // 32 + 1))[:size]


def fill(c, bucket):
    for size in SIZES:
        c.s3().put_object(Bucket=bucket, Key=f"s3-{size}", Body=content(bucket, size))


def check(c, bucket, prefix="s3-"):
    for size in SIZES:
        got = c.s3().get_object(Bucket=bucket, Key=f"{prefix}{size}")["Body"].read()
        assert got == content(bucket, size), f"{bucket}/{prefix}{size}"


def fill_mount(c):
    for size in SIZES:
        with open(c.path(f"mnt-{size}"), "wb") as f:
            f.write(content("mnt", size))
            f.flush()
            os.fsync(f.fileno())


def check_mount(c):
    for size in SIZES:
        with open(c.path(f"mnt-{size}"), "rb") as f:
            assert f.read() == content("mnt", size), f"mnt-{size}"


def buckets(c):
    return {b["name"]: b for b in c.status()["buckets"]}


def lose(c, osd):
    delete_folder(os.path.join(c.data, f"osd.{osd}"))


def put(s3, number):
    s3.put_object(Bucket="home", Key=f"k{number}", Body=content(number, SIZE))


def verify(s3, numbers):
    for number in numbers:
        assert s3.get_object(Bucket="home", Key=f"k{number}")["Body"].read() == content(number, SIZE), number


def is_finished(status):
    return status["health"] == "ok" and not any(bucket.get("reencoding") for bucket in status["buckets"])
