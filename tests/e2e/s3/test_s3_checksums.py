"""The newer checksums in multipart uploads and copies."""
import base64
import hashlib

import pytest

from support.s3.access import gateway, outcome

PARTS = [bytes(5 << 20), b"end"]


@pytest.fixture(scope="module")
def shared(module_work):
    with gateway(module_work) as c:
        yield c


def encoded(algorithm, data):
    return base64.b64encode(hashlib.new(algorithm, data).digest()).decode()


@pytest.mark.parametrize("algorithm", ["SHA512", "MD5"])
def test_an_upload_and_a_copy_have_the_checksum(shared, algorithm):
    s3, field = shared.s3(), f"Checksum{algorithm}"
    source, target = {"Bucket": "home", "Key": f"{algorithm}-source"}, {"Bucket": "home", "Key": algorithm}
    first, last = (encoded(algorithm, part) for part in PARTS)
    assert s3.put_object(**source, Body=PARTS[1], **{field: last})[field] == last
    for options in [{}, {"ChecksumAlgorithm": algorithm}]:
        assert s3.copy_object(**target, CopySource=source, **options)["CopyObjectResult"][field] == last

    assert outcome(s3.create_multipart_upload, **target, ChecksumAlgorithm=algorithm, ChecksumType="FULL_OBJECT") == "InvalidRequest"
    upload = target | {"UploadId": s3.create_multipart_upload(**target, ChecksumAlgorithm=algorithm)["UploadId"]}
    assert outcome(s3.upload_part, **upload, PartNumber=1, Body=b"other", **{field: first}) == "BadDigest"
    s3.upload_part(**upload, PartNumber=1, Body=PARTS[0], **{field: first})
    assert s3.upload_part_copy(**upload, PartNumber=2, CopySource=source)["CopyPartResult"][field] == last
    parts = [{name: part[name] for name in ["PartNumber", "ETag", field]} for part in s3.list_parts(**upload)["Parts"]]

    whole = encoded(algorithm, base64.b64decode(first) + base64.b64decode(last)) + "-2"
    assert s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})[field] == whole
    assert s3.head_object(**target, ChecksumMode="ENABLED")[field] == whole
    attributes = s3.get_object_attributes(**target, ObjectAttributes=["ObjectParts"])
    assert [part[field] for part in attributes["ObjectParts"]["Parts"]] == [first, last]
