"""Writes files and objects to a cluster and records what they must contain, as JSON-compatible values."""
import hashlib
import os
import random
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from cluster import Cluster, write_directly
from support.syscalls import copy_file_range

BLOCK, MIB = 4096, 1 << 20
BUCKET = "objects"
MTIME_NS = 1_700_000_000_123_456_789


def content(seed: str, size: int) -> bytes:
    """Bytes that compress well, although no two blocks are equal."""
    blocks = ((hashlib.sha256(f"{seed}/{at}".encode()).digest()[:7] * 586)[:BLOCK] for at in range(0, size, BLOCK))
    return b"".join(blocks)[:size]


def digest(data: bytes | bytearray) -> str:
    return hashlib.sha256(data).hexdigest()


@dataclass
class Dataset:
    files: dict[str, str] = field(default_factory=dict)
    objects: dict[str, dict[str, Any]] = field(default_factory=dict)
    upload: dict[str, str] | None = None
    rounds: int = 0
    xattrs: dict[str, dict[str, str]] = field(default_factory=dict)
    tags: dict[str, list[dict[str, str]]] = field(default_factory=dict)

    def write(self, c: Cluster, name: str, size: int, hole: int = 0) -> None:
        data, path = content(name, size), Path(c.path(name))
        path.parent.mkdir(parents=True, exist_ok=True)
        with open(path, "wb") as f:
            f.seek(hole)
            f.write(data)
            f.flush()
            os.fsync(f.fileno())
        self.files[name] = digest(bytes(hole) + data)

    def fragment(self, c: Cluster, name: str, writes: int) -> None:
        """Overwrites random ranges: aligned direct writes, then a few unaligned buffered ones."""
        data = bytearray(Path(c.path(name)).read_bytes())
        assert digest(data) == self.files[name], name
        rng = random.Random(self.files[name])
        for _ in range(writes):
            piece = content(str(rng.random()), BLOCK * rng.choice([1, 1, 1, 2, 16]))
            at = rng.randrange(0, len(data) - len(piece), BLOCK)
            write_directly(c.path(name), at, piece)
            data[at:at + len(piece)] = piece
        with open(c.path(name), "r+b", buffering=0) as f:
            for _ in range(5):
                piece, at = rng.randbytes(77), rng.randrange(len(data) - 77)
                os.pwrite(f.fileno(), piece, at)
                data[at:at + len(piece)] = piece
            os.fsync(f.fileno())
        self.files[name] = digest(data)

    def delete(self, c: Cluster, name: str) -> None:
        os.unlink(c.path(name))
        del self.files[name]

    def put(self, s3: Any, key: str, size: int) -> None:
        data, headers = content(key, size), {"ContentType": "text/x-fixture", "Metadata": {"size": str(size)}}
        etag = s3.put_object(Bucket=BUCKET, Key=key, Body=data, **headers)["ETag"]
        self.objects[key] = {"sha256": digest(data), "ETag": etag, **headers}

    def begin_upload(self, s3: Any, key: str) -> None:
        self.upload = {"Bucket": BUCKET, "Key": key, "UploadId": s3.create_multipart_upload(Bucket=BUCKET, Key=key)["UploadId"]}
        s3.upload_part(**self.upload, PartNumber=1, Body=content("part 1", 5 * MIB))
        s3.upload_part(**self.upload, PartNumber=3, Body=content("part 3", 1000))

    def complete_upload(self, s3: Any) -> None:
        assert self.upload
        s3.upload_part(**self.upload, PartNumber=2, Body=content("part 2", 5 * MIB))
        parts = [{"PartNumber": p["PartNumber"], "ETag": p["ETag"]} for p in s3.list_parts(**self.upload)["Parts"]]
        etag = s3.complete_multipart_upload(**self.upload, MultipartUpload={"Parts": parts})["ETag"]
        data = content("part 1", 5 * MIB) + content("part 2", 5 * MIB) + content("part 3", 1000)
        self.objects[self.upload["Key"]] = {"sha256": digest(data), "ETag": etag}
        self.upload = None

    def link(self, c: Cluster) -> None:
        self.write(c, "a dir/größe", 10)
        os.link(c.path("a dir/größe"), c.path("hardlink"))
        os.symlink("a dir/größe", c.path("symlink"))
        self.files["hardlink"] = self.files["symlink"] = self.files["a dir/größe"]
        os.chmod(c.path("hardlink"), 0o604)
        os.utime(c.path("hardlink"), ns=(MTIME_NS, MTIME_NS))

    def populate(self, c: Cluster) -> None:
        """Fills a new cluster."""
        for size in (0, 1, 4095, 4096, 70_000, MIB + 1):
            self.write(c, f"sizes/{size}", size)
        for n in range(20):
            self.write(c, f"small/{n}", 100 + 997 * n)
        self.write(c, "sparse", 5000, hole=4 * MIB + 3)
        self.write(c, "fragmented", 5 * MIB)
        self.fragment(c, "fragmented", 300)
        self.write(c, "fragmented-small", 256 << 10)
        self.fragment(c, "fragmented-small", 40)
        self.write(c, "truncated", 300_000)
        os.truncate(c.path("truncated"), 100_001)
        self.files["truncated"] = digest(content("truncated", 100_001))
        self.link(c)
        self.delete(c, "small/0")
        s3 = c.s3()
        s3.create_bucket(Bucket=BUCKET)
        for key, size in (("empty", 0), ("a//b ü", 900), ("large", MIB + 17)):
            self.put(s3, key, size)
        s3.copy_object(Bucket=BUCKET, Key="copy", CopySource=f"{BUCKET}/large")
        self.objects["copy"] = self.objects["large"]
        c.sync()

    def populate_sparingly(self, c: Cluster) -> None:
        """Fills a new cluster with the least that `modify` and `verify` need."""
        for n in range(10):
            self.write(c, f"small/{n}", 100 + n)
        self.write(c, "fragmented", 80_000)
        self.write(c, "fragmented-small", 5000)
        self.link(c)
        s3 = c.s3()
        s3.create_bucket(Bucket=BUCKET)
        for key in ("large", "copy"):
            self.put(s3, key, 2000)

    def populate_level_2(self, c: Cluster) -> None:
        """Adds extended attributes, S3 tags, and files that share their stripes with one that `modify` overwrites."""
        for name, offset, size in (("shared/whole", 0, 5 * MIB), ("shared/part", 777, MIB)):
            os.makedirs(c.path("shared"), exist_ok=True)
            with open(c.path("fragmented"), "rb") as source, open(c.path(name), "wb") as copy:
                assert copy_file_range(source.fileno(), copy.fileno(), size, offset) == size
                self.files[name] = digest(os.pread(source.fileno(), size, offset))
        self.xattrs = {"shared": {"user.empty": ""}, "sizes/4096": {"user.colour": "blue", "user.long": "x" * 3000}}
        for name, values in self.xattrs.items():
            for key, value in values.items():
                os.setxattr(c.path(name), key, value.encode())
        self.tags = {"large": [{"Key": "tier", "Value": "cold"}]}
        for key, tags in self.tags.items():
            c.s3().put_object_tagging(Bucket=BUCKET, Key=key, Tagging={"TagSet": tags})
        c.sync()

    def queue_changes(self, c: Cluster) -> None:
        """Creates, renames and deletes small files without an fsync in between, so that the mount commits them in batches."""
        os.mkdir(c.path("queued"))
        for n in range(30):
            Path(c.path(f"queued/{n}.tmp")).write_bytes(content(f"queued/{n}", 200 + n))
            os.rename(c.path(f"queued/{n}.tmp"), c.path(f"queued/{n}"))
            self.files[f"queued/{n}"] = digest(content(f"queued/{n}", 200 + n))
        self.delete(c, "queued/7")
        c.sync()

    def modify(self, c: Cluster, writes: int = 30) -> None:
        """Durably creates, overwrites and deletes data. Completes the unfinished upload."""
        self.rounds += 1
        s3 = c.s3()
        if self.upload:
            self.complete_upload(s3)
        self.fragment(c, "fragmented", writes)
        self.delete(c, f"small/{self.rounds}")
        for size in (MIB + 5, 50_000, 300):
            name, previous = f"new/{size}.{self.rounds}", f"new/{size}.{self.rounds - 1}"
            self.write(c, name, size)
            self.put(s3, name, size)
            if previous in self.files:
                self.delete(c, previous)
                s3.delete_object(Bucket=BUCKET, Key=previous)
                del self.objects[previous]
        c.sync()

    def verify(self, c: Cluster) -> None:
        """Checks every name and every byte."""
        mount = Path(c.path())
        assert {str(p.relative_to(mount)): digest(p.read_bytes()) for p in mount.rglob("*") if not p.is_dir()} == self.files
        linked = os.stat(mount / "a dir/größe")
        assert (linked.st_nlink, linked.st_mode, linked.st_mtime_ns) == (2, 0o100604, MTIME_NS)
        assert os.readlink(mount / "symlink") == "a dir/größe"
        for name, values in self.xattrs.items():
            assert {key: os.getxattr(mount / name, key).decode() for key in os.listxattr(mount / name)} == values
        s3 = c.s3()
        assert {key: s3.get_object_tagging(Bucket=BUCKET, Key=key)["TagSet"] for key in self.tags} == self.tags
        assert [o["Key"] for o in s3.list_objects_v2(Bucket=BUCKET)["Contents"]] == sorted(self.objects)
        for key, expected in self.objects.items():
            found = s3.get_object(Bucket=BUCKET, Key=key)
            found["sha256"] = digest(found["Body"].read())
            assert {name: found[name] for name in expected} == expected, key
        assert digest(s3.get_object(Bucket="home", Key="fragmented-small")["Body"].read()) == self.files["fragmented-small"]
        uploads = [u["UploadId"] for u in s3.list_multipart_uploads(Bucket=BUCKET).get("Uploads", [])]
        assert uploads == ([self.upload["UploadId"]] if self.upload else [])
