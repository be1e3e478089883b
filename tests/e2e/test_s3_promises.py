"""What clients say of a request besides its body: conditions and checksums are held to, or the request is refused."""
import base64
import hashlib
import os
import socket
import urllib.parse
import zlib

import pytest

from signer import Signer, raw, sha
from support.s3.calls import code


@pytest.fixture(scope="module")
def s3(shared):
    return shared.s3()


@pytest.fixture(scope="module", params=["home", "flat"])
def bucket(request, s3):
    if request.param == "flat":
        s3.create_bucket(Bucket="flat")
    return request.param


def b64(raw_bytes):
    return base64.b64encode(raw_bytes).decode()


def crc32(data):
    return b64(zlib.crc32(data).to_bytes(4, "big"))


def read(s3, bucket, key):
    return s3.get_object(Bucket=bucket, Key=key)["Body"].read()


def test_a_copy_keeps_to_conditions_on_what_it_replaces(s3, bucket):
    s3.put_object(Bucket=bucket, Key="from", Body=b"new")
    etag = s3.put_object(Bucket=bucket, Key="to", Body=b"old")["ETag"]
    copy = lambda key, **k: s3.copy_object(Bucket=bucket, Key=key, CopySource={"Bucket": bucket, "Key": "from"}, **k)
    assert code(copy, "to", IfNoneMatch="*") == ("PreconditionFailed", 412)
    assert code(copy, "to", IfMatch='"other"') == ("PreconditionFailed", 412)
    assert read(s3, bucket, "to") == b"old"
    copy("to", IfMatch=etag)
    copy("to-new", IfNoneMatch="*")
    assert read(s3, bucket, "to") == read(s3, bucket, "to-new") == b"new"


def test_conditions_that_a_request_does_not_take_are_refused(shared, s3, bucket):
    etag = s3.put_object(Bucket=bucket, Key="there", Body=b"x")["ETag"]
    names = {"size": {"Size": 1}, "time": {"LastModifiedTime": 0}, "etag": {"ETag": '"other"'}, "right": {"ETag": etag}}
    for name in names:
        s3.put_object(Bucket=bucket, Key=f"many/{name}", Body=b"x")
    r = s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": f"many/{name}", **k} for name, k in names.items()]})
    assert [d["Key"] for d in r["Deleted"]] == ["many/right"]
    assert {e["Key"]: e["Code"] for e in r["Errors"]} == {"many/size": "NotImplemented", "many/time": "NotImplemented", "many/etag": "PreconditionFailed"}
    headers, _ = Signer(shared).headers("DELETE", f"/{bucket}/there", sha(b""), {"if-none-match": "*"})
    assert raw(shared, "DELETE", f"/{bucket}/there", headers)[0] == 501
    assert code(s3.get_object, Bucket=bucket, Key="there", ExpectedBucketOwner="123456789012") == ("AccessDenied", 403)
    assert read(s3, bucket, "there") == b"x"


def test_a_range_of_a_former_version_is_answered_with_the_whole(shared, s3):
    s3.put_object(Bucket="home", Key="resumed", Body=b"before")
    etag = s3.put_object(Bucket="home", Key="resumed", Body=b"after!")["ETag"]
    for said, want in [(etag, (206, "er!")), ('"former"', (200, "after!"))]:
        headers, _ = Signer(shared).headers("GET", "/home/resumed", sha(b""), {"range": "bytes=3-", "if-range": said})
        assert raw(shared, "GET", "/home/resumed", headers) == want


def test_a_completed_upload_is_what_is_said_of_the_whole(s3, bucket):
    bodies = [os.urandom(5 << 20), os.urandom(17)]
    whole = b"".join(bodies)
    for kind, algorithm, right in [
        ("FULL_OBJECT", "CRC32", crc32(whole)),
        ("COMPOSITE", "SHA256", b64(hashlib.sha256(b"".join(hashlib.sha256(b).digest() for b in bodies)).digest()) + "-2"),
    ]:
        upload = s3.create_multipart_upload(Bucket=bucket, Key="whole", ChecksumAlgorithm=algorithm, ChecksumType=kind)["UploadId"]
        parts = []
        for n, body in enumerate(bodies, 1):
            made = s3.upload_part(Bucket=bucket, Key="whole", UploadId=upload, PartNumber=n, Body=body, ChecksumAlgorithm=algorithm)
            parts.append({"PartNumber": n, "ETag": made["ETag"]})
        complete = lambda **k: s3.complete_multipart_upload(Bucket=bucket, Key="whole", UploadId=upload, MultipartUpload={"Parts": parts}, **k)
        field = f"Checksum{algorithm}"
        assert code(complete, **{field: crc32(b"other") if algorithm == "CRC32" else b64(bytes(32)) + "-2"}) == ("BadDigest", 400)
        assert code(complete, MpuObjectSize=len(whole) - 1) == ("InvalidRequest", 400)
        assert code(complete, ChecksumType={"FULL_OBJECT": "COMPOSITE", "COMPOSITE": "FULL_OBJECT"}[kind]) == ("InvalidRequest", 400)
        assert code(complete, ChecksumSHA1=b64(bytes(20)))[1] == 501
        assert code(s3.get_object, Bucket=bucket, Key="whole")[0] == "NoSuchKey"
        assert complete(**{field: right}, ChecksumType=kind, MpuObjectSize=len(whole))[field] == right
        assert read(s3, bucket, "whole") == whole
        s3.delete_object(Bucket=bucket, Key="whole")


def test_newer_checksums_are_verified_and_unknown_ones_refused(shared, s3, bucket):
    body = b"123456789"
    for name, right in [("sha512", b64(hashlib.sha512(body).digest())), ("md5", b64(hashlib.md5(body).digest())), ("xxhash64", "jLhB20DmroM=")]:
        for value, want in [(b64(bytes(8)), 400), (right, 200)]:
            header = {f"x-amz-checksum-{name}": value}
            headers, _ = Signer(shared).headers("PUT", f"/{bucket}/newer-{name}", sha(body), header)
            status, text = raw(shared, "PUT", f"/{bucket}/newer-{name}", headers, body)
            assert status == want and (want == 200 or "BadDigest" in text), (name, text)
    headers, _ = Signer(shared).headers("PUT", f"/{bucket}/unknown", sha(body), {"x-amz-checksum-blake3": right})
    assert raw(shared, "PUT", f"/{bucket}/unknown", headers, body)[0] == 501
    assert code(s3.get_object, Bucket=bucket, Key="unknown")[0] == "NoSuchKey"


@pytest.mark.parametrize("payload", ["STREAMING-UNSIGNED-PAYLOAD-TRAILER", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"])
def test_a_checksum_behind_the_body_has_to_come_and_to_be_right(shared, s3, payload):
    body, signer = os.urandom(100_000), Signer(shared)
    signed = "HMAC" in payload

    def send(trailer, announced="x-amz-checksum-crc32"):
        more = {"x-amz-decoded-content-length": str(len(body)), "content-encoding": "aws-chunked", "x-amz-trailer": announced}
        headers, previous = signer.headers("PUT", "/home/trailed", payload, more)
        out = b""
        for piece in (body[:65536], body[65536:], b""):
            previous = signer.sign("AWS4-HMAC-SHA256-PAYLOAD", previous, sha(b""), sha(piece))
            out += f"{len(piece):x}".encode() + (f";chunk-signature={previous}".encode() if signed else b"") + b"\r\n"
            out += piece + b"\r\n" if piece else b""
        if trailer:
            out += f"{trailer}\r\n".encode()
            if signed:
                signature = signer.sign("AWS4-HMAC-SHA256-TRAILER", previous, sha(f"{trailer}\n".encode()))
                out += f"x-amz-trailer-signature:{signature}\r\n".encode()
        return raw(shared, "PUT", "/home/trailed", headers, out + b"\r\n")

    right = f"x-amz-checksum-crc32:{crc32(body)}"
    for refused, status, said in [
        (lambda: send(f"x-amz-checksum-crc32:{crc32(b'')}"), 400, "BadDigest"),
        (lambda: send(None), 400, "MalformedTrailerError"),
        (lambda: send(right, "x-amz-checksum-crc32c"), 400, "MalformedTrailerError"),
        (lambda: send(right, "x-amz-checksum-blake3"), 501, "NotImplemented"),
    ]:
        got, text = refused()
        assert got == status and f"<Code>{said}</Code>" in text, text
        assert code(s3.get_object, Bucket="home", Key="trailed")[0] == "NoSuchKey"
    assert send(right)[0] == 200
    assert read(s3, "home", "trailed") == body
    s3.delete_object(Bucket="home", Key="trailed")


def test_a_deletion_of_many_is_held_against_its_checksum(shared, s3):
    s3.put_object(Bucket="home", Key="kept", Body=b"x")
    delete = b"<Delete><Object><Key>kept</Key></Object></Delete>"
    for said, want in [({"x-amz-checksum-crc32": crc32(b"other")}, 400), ({"content-md5": b64(bytes(16))}, 400), ({"x-amz-checksum-crc32": crc32(delete)}, 200)]:
        assert read(s3, "home", "kept") == b"x"
        headers, _ = Signer(shared).headers("POST", "/home", "UNSIGNED-PAYLOAD", said, "delete=")
        status, text = raw(shared, "POST", "/home?delete=", headers, delete)
        assert status == want and (want == 200 or "<Code>BadDigest</Code>" in text), text
    assert code(s3.get_object, Bucket="home", Key="kept")[0] == "NoSuchKey"


def test_an_unsigned_form_is_refused_before_its_file_is_read(shared):
    u = urllib.parse.urlparse(shared.endpoint)
    form = f'--b\r\nContent-Disposition: form-data; name="key"\r\n\r\nk\r\n--b\r\nContent-Disposition: form-data; name="file"; filename="f"\r\n\r\n'
    with socket.create_connection((u.hostname, u.port), timeout=30) as c:
        c.sendall(f"POST /home HTTP/1.1\r\nHost: {u.netloc}\r\nContent-Type: multipart/form-data; boundary=b\r\nContent-Length: 1000000\r\n\r\n{form}".encode())
        assert c.recv(1000).startswith(b"HTTP/1.1 403 ")
