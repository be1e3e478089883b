"""Buckets, local files and pictures for the tests of the console."""
import itertools
import struct
import zlib
from pathlib import Path

NUMBERS = itertools.count()


class Bucket:
    def __init__(self, cluster, versioning=None):
        self.s3, self.name = cluster.s3(), f"flat{next(NUMBERS)}"
        self.s3.create_bucket(Bucket=self.name)
        if versioning:
            self.set_versioning(versioning)

    def set_versioning(self, status):
        self.s3.put_bucket_versioning(Bucket=self.name, VersioningConfiguration={"Status": status})

    def put(self, key, body=b"old", **options):
        self.s3.put_object(Bucket=self.name, Key=key, Body=body, **options)

    def contents(self):
        keys = [entry["Key"] for entry in self.s3.list_objects_v2(Bucket=self.name).get("Contents", [])]
        return {key: self.s3.get_object(Bucket=self.name, Key=key)["Body"].read() for key in keys}

    def unfinished(self):
        return [upload["Key"] for upload in self.s3.list_multipart_uploads(Bucket=self.name).get("Uploads", [])]


def write(directory, name, content):
    path = Path(directory, name)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    return path


def png(width, height, pixel):
    def chunk(kind, data):
        return struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))

    rows = b"".join(b"\0" + b"".join(bytes(pixel(x, y)) for x in range(width)) for y in range(height))
    header = chunk(b"IHDR", struct.pack(">IIBBBBB", width, height, 8, 2, 0, 0, 0))
    return b"\x89PNG\r\n\x1a\n" + header + chunk(b"IDAT", zlib.compress(rows)) + chunk(b"IEND", b"")
