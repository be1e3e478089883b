"""Requests that everyday clients send with their default settings."""
import http.client
import os
import pathlib
import urllib.parse

import pytest

from cluster import HOLDFAST, run, wait_for
from signer import Signer, raw, sha
from support.s3.access import command, gateway
from support.s3.calls import failure
from support.tiers import full


@pytest.fixture(scope="module")
def s3(shared):
    return shared.s3()


def signed(cluster, method, path, headers, body=b""):
    all_headers, _ = Signer(cluster).headers(method, path, sha(body), headers)
    return raw(cluster, method, path, {name: value.encode() for name, value in all_headers.items()}, body)


def test_s3cmd_works_with_its_default_region(shared, tmp_path):
    host, (key, secret) = urllib.parse.urlparse(shared.endpoint).netloc, shared.keys
    config = tmp_path / "s3cfg"
    config.write_text(f"[default]\naccess_key={key}\nsecret_key={secret}\nhost_base={host}\nhost_bucket={host}\nuse_https=False\n")
    (tmp_path / "file").write_text("data")

    def s3cmd(*args):
        return run("s3cmd", "-c", config, *args, env={"PATH": os.environ["PATH"], "AWS_EC2_METADATA_DISABLED": "true"}).stdout

    s3cmd("mb", "s3://by-s3cmd")
    assert "s3://by-s3cmd" in s3cmd("ls")
    s3cmd("put", tmp_path / "file", "s3://by-s3cmd/a b")
    assert raw(shared, "GET", s3cmd("signurl", "s3://by-s3cmd/a b", "+600").strip().removeprefix(shared.endpoint)) == (200, "data")


def test_urls_presigned_with_default_settings(shared, s3):
    target = {"Bucket": "home", "Key": "presigned"}
    url = s3.generate_presigned_url("put_object", Params=target | {"Metadata": {"a": "1"}, "ContentType": "a/b"})
    assert raw(shared, "PUT", url.removeprefix(shared.endpoint), {"content-type": "a/b", "x-amz-meta-a": "1"}, b"data")[0] == 200
    assert s3.head_object(**target)["Metadata"] == {"a": "1"}
    url = shared.aws("s3", "presign", "s3://home/presigned").stdout.strip()
    assert raw(shared, "GET", url.removeprefix(shared.endpoint)) == (200, "data")
    expired = s3.generate_presigned_url("get_object", Params=target, ExpiresIn=-10)
    assert raw(shared, "GET", expired.removeprefix(shared.endpoint))[0] == 403


def test_one_large_signed_chunk(shared, s3):
    data, signer, body = os.urandom(17 << 20), Signer(shared), b""
    length = {"x-amz-decoded-content-length": str(len(data))}
    headers, signature = signer.headers("PUT", "/home/chunk", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD", length)
    for chunk in (data, b""):
        signature = signer.sign("AWS4-HMAC-SHA256-PAYLOAD", signature, sha(b""), sha(chunk))
        body += f"{len(chunk):x};chunk-signature={signature}\r\n".encode() + chunk + b"\r\n"
    assert raw(shared, "PUT", "/home/chunk", headers, body)[0] == 200
    assert raw(shared, "PUT", "/home/chunk", headers, body[:1000] + bytes(100) + body[1100:])[0] == 403
    assert sha(s3.get_object(Bucket="home", Key="chunk")["Body"].read()) == sha(data)


def test_chunked_transfer_encoding(shared):
    headers, _ = Signer(shared).headers("PUT", "/home/unsized", sha(b"onetwo"))
    assert raw(shared, "PUT", "/home/unsized", headers, iter([b"one", b"two"]))[0] == 200
    assert raw(shared, "PUT", "/home/unsized", headers, iter([b"one"]))[0] == 400
    assert signed(shared, "GET", "/home/unsized", {}) == (200, "onetwo")


def test_not_modified_carries_the_validators(s3):
    etag = s3.put_object(Bucket="home", Key="cached", Body=b"x", CacheControl="max-age=5")["ETag"]
    expected = s3.head_object(Bucket="home", Key="cached")["ResponseMetadata"]["HTTPHeaders"]
    for call in (s3.get_object, s3.head_object):
        reply = failure(call, Bucket="home", Key="cached", IfNoneMatch=etag)["ResponseMetadata"]
        assert reply["HTTPStatusCode"] == 304
        assert all(reply["HTTPHeaders"][name] == expected[name] for name in ("etag", "last-modified", "cache-control"))


def test_an_unreadable_date_is_ignored(shared, s3):
    s3.put_object(Bucket="home", Key="dated", Body=b"x")
    for name in ("if-modified-since", "if-unmodified-since"):
        assert signed(shared, "GET", "/home/dated", {name: "yesterday"}) == (200, "x")


def test_a_missing_feature_can_be_turned_off(s3):
    s3.create_bucket(Bucket="unlocked", ObjectLockEnabledForBucket=False)
    s3.put_object(Bucket="unlocked", Key="k", Body=b"x", Tagging="")
    assert failure(s3.get_object_lock_configuration, Bucket="unlocked")["Error"]["Code"] == "ObjectLockConfigurationNotFoundError"


@pytest.mark.parametrize("headers", [
    {"content-disposition": 'attachment; filename="Größe.txt"'}, {"expires": "0"}, {f"x-amz-meta-k{n}": "v" for n in range(120)},
], ids=["utf-8", "expires", "many"])
def test_headers_are_returned_as_sent(shared, s3, monkeypatch, headers):
    monkeypatch.setattr(http.client, "_MAXHEADERS", 1000)
    assert signed(shared, "PUT", "/home/headers", headers, b"x")[0] == 200
    returned = s3.head_object(Bucket="home", Key="headers")["ResponseMetadata"]["HTTPHeaders"]
    assert {name: returned[name].encode("latin-1").decode() for name in headers} == headers


def upload_in_parts(s3, key, bodies):
    """Returns the arguments that complete the upload."""
    upload = {"Bucket": "home", "Key": key}
    upload["UploadId"] = s3.create_multipart_upload(**upload, ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT")["UploadId"]
    parts = [{"PartNumber": n, "ETag": s3.upload_part(**upload, PartNumber=n, Body=body)["ETag"]} for n, body in enumerate(bodies, 1)]
    return upload | {"MultipartUpload": {"Parts": parts}}


def test_completing_an_upload_and_its_retry_return_the_checksum(s3):
    upload = upload_in_parts(s3, "summed", [b"123456789"])
    for _ in range(2):
        reply = s3.complete_multipart_upload(**upload)
        assert (reply["ChecksumCRC32"], reply["ChecksumType"]) == ("y/Q5Jg==", "FULL_OBJECT")


def test_object_attributes(s3):
    done = s3.complete_multipart_upload(**upload_in_parts(s3, "parts", [bytes(5 << 20), b"end"]))
    target = {"Bucket": "home", "Key": "parts"}
    first = s3.get_object_attributes(**target, ObjectAttributes=["ETag", "Checksum", "ObjectSize", "ObjectParts"], MaxParts=1)
    assert (first["ETag"], first["ObjectSize"]) == (done["ETag"].strip('"'), (5 << 20) + 3)
    assert first["Checksum"] == {"ChecksumCRC32": done["ChecksumCRC32"], "ChecksumType": "FULL_OBJECT"}
    assert first["ObjectParts"]["IsTruncated"] and first["ObjectParts"]["TotalPartsCount"] == 2
    rest = s3.get_object_attributes(**target, ObjectAttributes=["ObjectParts"], PartNumberMarker=1)
    assert rest["ObjectParts"]["Parts"] == [{"PartNumber": 2, "Size": 3, "ChecksumCRC32": "APwzsQ=="}] and "ETag" not in rest


def test_empty_listing_parameters(s3):
    s3.put_object(Bucket="home", Key="listed/k", Body=b"x")
    page = s3.list_objects_v2(Bucket="home", Prefix="listed", Delimiter="", ContinuationToken="")
    assert [o["Key"] for o in page["Contents"]] == ["listed/k"]
    for call in (s3.list_objects, s3.list_objects_v2, s3.list_object_versions, s3.list_multipart_uploads):
        assert "Delimiter" not in call(Bucket="home", Delimiter="")


def test_a_bucket_can_be_emptied_by_versions(s3):
    s3.create_bucket(Bucket="versions")
    expected = [{"Key": key, "VersionId": "null"} for key in ("a", "b c+", "d/e")]
    for version in expected:
        s3.put_object(Bucket="versions", Key=version["Key"], Body=b"x")
    pages = s3.get_paginator("list_object_versions").paginate(Bucket="versions", PaginationConfig={"PageSize": 2})
    assert [{"Key": v["Key"], "VersionId": v["VersionId"]} for page in pages for v in page["Versions"]] == expected
    assert s3.head_object(Bucket="versions", **expected[0])["VersionId"] == "null"
    s3.delete_object(Bucket="versions", **expected[0])
    assert s3.delete_objects(Bucket="versions", Delete={"Objects": expected[1:]})["Deleted"] == expected[1:]
    assert "Versions" not in s3.list_object_versions(Bucket="versions")


def test_unfinished_uploads_do_not_keep_a_bucket(s3):
    s3.create_bucket(Bucket="unfinished")
    s3.create_multipart_upload(Bucket="unfinished", Key="upload")
    s3.put_object(Bucket="unfinished", Key="k", Body=b"x")
    assert failure(s3.delete_bucket, Bucket="unfinished")["Error"]["Code"] == "BucketNotEmpty"
    assert len(s3.list_multipart_uploads(Bucket="unfinished")["Uploads"]) == 1
    s3.delete_object(Bucket="unfinished", Key="k")
    s3.delete_bucket(Bucket="unfinished")
    assert failure(s3.head_bucket, Bucket="unfinished")["Error"]["Code"] == "404"


def test_a_file_from_the_mount_has_the_content_type_of_its_extension(shared, s3):
    for name, expected in [("page.html", "text/html"), ("PHOTO.JPG", "image/jpeg"), ("plain", "binary/octet-stream")]:
        pathlib.Path(shared.path(name)).write_text("x")
        assert s3.head_object(Bucket="home", Key=name)["ContentType"] == expected


def test_every_response_has_its_own_request_id(shared, s3):
    replies = [s3.list_buckets(), s3.list_buckets(), failure(s3.get_object, Bucket="home", Key="absent")]
    assert len({reply["ResponseMetadata"]["HTTPHeaders"]["x-amz-request-id"] for reply in replies}) == 3
    assert "<RequestId>" in raw(shared, "GET", "/")[1]


def test_directories_without_objects_can_be_found_and_removed(shared, s3):
    def conflict():
        return failure(s3.put_object, Bucket="home", Key="left")["Error"]["Message"]

    for name in ["left/a/b", "left/c"]:
        os.makedirs(shared.path(name))
    os.symlink("target", shared.path("left/c/link"))
    s3.put_object(Bucket="home", Key="left/a/")
    s3.delete_object(Bucket="home", Key="left/")
    assert "holds 'left/a/'" in conflict()
    s3.delete_object(Bucket="home", Key="left/a/")
    s3.delete_object(Bucket="home", Key="left/")
    assert "holds 'left/c/link'" in conflict() and os.path.isdir(shared.path("left/a/b"))
    os.unlink(shared.path("left/c/link"))
    assert "delete the key 'left/'" in conflict()
    s3.delete_object(Bucket="home", Key="left/")
    s3.put_object(Bucket="home", Key="left", Body=b"file")
    assert pathlib.Path(shared.path("left")).read_bytes() == b"file"


@pytest.mark.root
def test_a_tree_that_lists_nothing_names_what_blocks_its_deletion(shared, s3):
    point = pathlib.Path(shared.work, "hollow")
    point.mkdir()
    run(HOLDFAST, "fs", "create", "hollow", "--data", shared.data)
    run(HOLDFAST, "mount", shared.data, point, "--bucket", "hollow", "--background")
    (point / "a/b").mkdir(parents=True)
    run("umount", point)
    wait_for("the bucket to be unmounted", lambda: failure(s3.delete_bucket, Bucket="hollow")["Error"]["Code"] == "BucketNotEmpty")
    assert "delete the key 'a/'" in failure(s3.delete_bucket, Bucket="hollow")["Error"]["Message"]
    s3.delete_object(Bucket="hollow", Key="a/")
    s3.delete_bucket(Bucket="hollow")


def test_a_completed_upload_returns_its_url(shared, s3):
    target = {"Bucket": "home", "Key": "located/a b#ü"}
    upload = target | {"UploadId": s3.create_multipart_upload(**target)["UploadId"]}
    parts = [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"data")["ETag"]}]
    reply = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    assert reply["Location"] == f"{shared.endpoint}/home/located/a%20b%23%C3%BC"


def test_parts_keep_their_checksums_until_the_mount_writes(shared, s3):
    target, parts = {"Bucket": "home", "Key": "summed"}, []
    upload = target | {"UploadId": s3.create_multipart_upload(**target, ChecksumAlgorithm="SHA256")["UploadId"]}
    for number, body in [(2, bytes(5 << 20)), (7, b"end")]:
        reply = s3.upload_part(**upload, PartNumber=number, Body=body, ChecksumAlgorithm="SHA256")
        parts.append({"PartNumber": number, "ETag": reply["ETag"], "ChecksumSHA256": reply["ChecksumSHA256"]})
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    listed = s3.get_object_attributes(**target, ObjectAttributes=["ObjectParts"])["ObjectParts"]["Parts"]
    assert [part["ChecksumSHA256"] for part in listed] == [part["ChecksumSHA256"] for part in parts]
    last = s3.get_object(**target, PartNumber=2, ChecksumMode="ENABLED")
    assert (last["Body"].read(), last["ChecksumSHA256"], last["ChecksumType"]) == (b"end", parts[1]["ChecksumSHA256"], "COMPOSITE")
    pathlib.Path(shared.path("summed")).write_bytes(b"new")
    assert "ChecksumSHA256" not in s3.head_object(**target, PartNumber=1, ChecksumMode="ENABLED")


def test_reduced_redundancy_is_stored_like_any_other_object(s3):
    reduced = {"Bucket": "home", "StorageClass": "REDUCED_REDUNDANCY"}
    s3.put_object(**reduced, Key="reduced/put", Body=b"data")
    for key in ["reduced/put", "reduced/copy"]:
        s3.copy_object(**reduced, Key=key, CopySource="home/reduced/put")
    upload = {"Bucket": "home", "Key": "reduced/parts", "UploadId": s3.create_multipart_upload(**reduced, Key="reduced/parts")["UploadId"]}
    parts = [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"data")["ETag"]}]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})

    listed = s3.list_objects_v2(Bucket="home", Prefix="reduced/")["Contents"]
    stored = [(item["StorageClass"], s3.get_object(Bucket="home", Key=item["Key"])["Body"].read()) for item in listed]
    assert stored == [("STANDARD", b"data")] * 3
    assert failure(s3.put_object, Bucket="home", Key="cold", StorageClass="GLACIER")["Error"]["Code"] == "InvalidStorageClass"


@pytest.mark.root
@pytest.mark.parametrize("versioned", [False, full(True)])
def test_an_empty_directory_leaves_with_its_key_although_a_mount_has_made_it(work, versioned):
    def is_removed(name):
        # These are the requests of chmod and rmdir in s3fs.
        s3.put_object(Bucket="home", Key=f"{name}/", Metadata={"mode": "16832"})
        s3.delete_object(Bucket="home", Key=f"{name}/")
        return not os.path.exists(c.path(name))

    with gateway(work, mount=True) as c:
        s3, point = c.s3(), pathlib.Path(work, "subdir")
        if versioned:
            command(c, "bucket", "set", "home", "--keep-versions", "1d")
        for name in ["empty", "outer/inner", "limited/inner", "mounted"]:
            os.makedirs(c.path(name))
        command(c, "quota", "set", "home", "--path", "limited", "--files", 10)
        point.mkdir()
        run(HOLDFAST, "mount", c.data, point, "--subdir", "mounted", "--background")

        try:
            assert is_removed("empty") and is_removed("limited/inner")
            assert not any(map(is_removed, ["outer", "limited", "mounted"]))
        finally:
            run("umount", point)
        command(c, "meta", "check")
