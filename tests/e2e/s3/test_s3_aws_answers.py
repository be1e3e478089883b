"""Headers, errors and listings that tools for AWS compare exactly."""
import datetime
import itertools
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster import HOLDFAST, run
from support.s3.access import client, gateway, http, outcome
from support.s3.calls import failure

NUMBERS = itertools.count()
ENFORCED = {"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}


@pytest.fixture(scope="module")
def shared(module_work):
    with gateway(module_work) as c:
        yield c


@pytest.fixture(scope="module")
def s3(shared):
    return client(shared, shared.keys, signature_version="s3v4")


@pytest.fixture
def bucket(s3):
    name = f"answers-{next(NUMBERS)}"
    s3.create_bucket(Bucket=name)
    return name


def abort_rule(name, prefix, days, status="Enabled"):
    return {"ID": name, "Status": status, "Filter": {"Prefix": prefix}, "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": days}}


def test_lifecycle_rules_keep_their_default_minimum_size(s3, bucket):
    field, rules = "TransitionDefaultMinimumObjectSize", [abort_rule("a", "", 1)]
    arguments = {"Bucket": bucket, "LifecycleConfiguration": {"Rules": rules}}
    for given, expected in [({field: "varies_by_storage_class"}, "varies_by_storage_class"), ({}, "all_storage_classes_128K")]:
        written, read = s3.put_bucket_lifecycle_configuration(**arguments, **given), s3.get_bucket_lifecycle_configuration(Bucket=bucket)
        assert (written.get(field), read.get(field), read["Rules"]) == (expected, expected, rules)
    assert outcome(s3.put_bucket_lifecycle_configuration, **arguments | {field: "other"}) == "InvalidRequest"


def test_an_upload_tells_when_a_rule_aborts_it(s3, bucket):
    rules = [abort_rule("late", "a", 9), abort_rule("the first", "a/", 3), abort_rule("off", "", 1, "Disabled")]
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})
    created = s3.create_multipart_upload(Bucket=bucket, Key="a/b")
    began = s3.list_multipart_uploads(Bucket=bucket)["Uploads"][0]["Initiated"]
    midnight = (began + datetime.timedelta(days=4)).replace(hour=0, minute=0, second=0, microsecond=0)
    for reply in [created, s3.list_parts(Bucket=bucket, Key="a/b", UploadId=created["UploadId"])]:
        assert (reply.get("AbortDate"), reply.get("AbortRuleId")) == (midnight, "the first")
    assert "AbortDate" not in s3.create_multipart_upload(Bucket=bucket, Key="b")


def test_a_missing_key_is_not_called_a_delete_marker(s3, bucket):
    for call in [s3.get_object, s3.head_object]:
        assert "x-amz-delete-marker" not in failure(call, Bucket=bucket, Key="absent")["ResponseMetadata"]["HTTPHeaders"]


def test_a_locked_bucket_refuses_to_suspend_versioning_in_the_words_of_aws(s3):
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    error = failure(s3.put_bucket_versioning, Bucket="locked", VersioningConfiguration={"Status": "Suspended"})["Error"]
    assert error["Code"] == "InvalidBucketState" and error["Message"].startswith("An Object Lock configuration is present on this bucket")


def test_deleting_an_empty_bucket_names_its_snapshot(shared, s3, bucket):
    run(HOLDFAST, "snapshot", "create", bucket, "monday", "--data", shared.data)
    s3.create_multipart_upload(Bucket=bucket, Key="unfinished")
    error = failure(s3.delete_bucket, Bucket=bucket)["Error"]
    assert error["Code"] == "InvalidBucketState" and f"holdfast snapshot delete {bucket} monday" in error["Message"]
    assert len(s3.list_multipart_uploads(Bucket=bucket)["Uploads"]) == 1
    run(HOLDFAST, "snapshot", "delete", bucket, "monday", "--data", shared.data)
    s3.delete_bucket(Bucket=bucket)


@pytest.mark.parametrize("shape", ["flat", "tree"])
def test_a_listing_has_only_the_prefixes_after_its_marker(shared, s3, shape):
    if shape == "tree":
        run(HOLDFAST, "fs", "create", shape, "--data", shared.data)
    else:
        s3.create_bucket(Bucket=shape)
    for key in ["d/a", "d/b", "d/c/x", "e/a"]:
        s3.put_object(Bucket=shape, Key=key)
    for call, field in [(s3.list_objects, "Marker"), (s3.list_objects_v2, "StartAfter"), (s3.list_object_versions, "KeyMarker")]:
        for prefix, marker, expected in [("", "d", ["d/", "e/"]), ("", "d/a", ["e/"]), ("d/", "d/a", ["d/c/"]), ("d/", "d/c/a", [])]:
            page = call(Bucket=shape, Prefix=prefix, Delimiter="/", **{field: marker})
            assert [entry["Prefix"] for entry in page.get("CommonPrefixes", [])] == expected, (field, marker)


def test_a_write_can_exclude_etags(s3, bucket):
    target = {"Bucket": bucket, "Key": "a"}

    def put(data, **conditions):
        s3.put_object(**target, Body=data, **conditions)

    def copy(data, **conditions):
        s3.put_object(Bucket=bucket, Key="source", Body=data)
        s3.copy_object(**target, CopySource=f"{bucket}/source", **conditions)

    def complete(data, **conditions):
        upload = target | {"UploadId": s3.create_multipart_upload(**target)["UploadId"]}
        parts = [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=data)["ETag"]}]
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts}, **conditions)

    for write in [put, copy, complete]:
        s3.delete_object(**target)
        assert outcome(write, data=b"old", IfNoneMatch='"other"', IfMatch="*") == "NoSuchKey"
        write(b"old", IfNoneMatch='"other"')
        etag = s3.head_object(**target)["ETag"]
        for conditions in [{"IfNoneMatch": etag}, {"IfNoneMatch": f'"other", {etag}'}, {"IfNoneMatch": '"other"', "IfMatch": '"third"'}]:
            assert outcome(write, data=b"refused", **conditions) == "PreconditionFailed"
        write(b"new", IfNoneMatch='"other"', IfMatch=etag)
        assert s3.get_object(**target)["Body"].read() == b"new"


def test_one_of_several_writers_that_exclude_their_own_content_wins(s3, bucket):
    data = os.urandom(1000)
    etag = s3.put_object(Bucket=bucket, Key="sample", Body=data)["ETag"]
    s3.put_object(Bucket=bucket, Key="a")
    with ThreadPoolExecutor(8) as pool:
        outcomes = list(pool.map(lambda _: outcome(s3.put_object, Bucket=bucket, Key="a", Body=data, IfNoneMatch=etag), range(8)))
    assert outcomes.count("ok") == 1 and set(outcomes) <= {"ok", "PreconditionFailed", "ConditionalRequestConflict"}


def test_the_errors_for_a_part_a_range_or_an_expiry_that_is_out_of_bounds(shared, s3, bucket):
    target = {"Bucket": bucket, "Key": "a"}
    s3.put_object(**target, Body=b"12345")
    assert outcome(s3.get_object, **target, PartNumber=2) == "InvalidPart"
    part = target | {"UploadId": s3.create_multipart_upload(**target)["UploadId"], "PartNumber": 1, "CopySource": target}
    assert [outcome(s3.upload_part_copy, **part, CopySourceRange=f"bytes={span}") for span in ["0-4", "0-5", "3-2"]] == [
        "ok", "InvalidRange", "InvalidArgument"]
    urls = [s3.generate_presigned_url("get_object", target, seconds) for seconds in [604_800, 604_801, 0, -7]]
    assert [http(shared, "GET", url.removeprefix(shared.endpoint)).status for url in urls] == [200, 403, 403, 403]


def test_enforced_ownership_turns_acls_off(shared, s3, bucket):
    target, refused = {"Bucket": bucket, "Key": "a"}, "AccessControlListNotSupported"
    s3.put_object(**target, ACL="public-read")
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    assert outcome(s3.put_bucket_ownership_controls, Bucket=bucket, OwnershipControls=ENFORCED) == "InvalidBucketAclWithObjectOwnership"
    s3.put_bucket_acl(Bucket=bucket, ACL="private")
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=ENFORCED)
    assert s3.get_bucket_ownership_controls(Bucket=bucket)["OwnershipControls"] == ENFORCED
    assert (http(shared, "GET", f"/{bucket}/a").status, len(s3.get_object_acl(**target)["Grants"])) == (403, 1)
    for call, arguments in [(s3.put_object, target), (s3.create_multipart_upload, target), (s3.put_object_acl, target),
                            (s3.copy_object, target | {"Key": "b", "CopySource": target}), (s3.put_bucket_acl, {"Bucket": bucket})]:
        assert outcome(call, **arguments, ACL="public-read") == outcome(call, **arguments, ACL="private") == refused
    s3.put_object(Bucket=bucket, Key="b", ACL="bucket-owner-full-control")
    assert outcome(client(shared, shared.keys, signature_version="s3").delete_bucket_ownership_controls, Bucket=bucket) == "InvalidRequest"
    s3.delete_bucket_ownership_controls(Bucket=bucket)
    assert outcome(s3.get_bucket_ownership_controls, Bucket=bucket) == "OwnershipControlsNotFoundError"
    assert http(shared, "GET", f"/{bucket}/a").status == 200


def test_a_new_bucket_takes_its_ownership_controls(s3):
    assert [outcome(s3.create_bucket, Bucket="owned", **options) for options in [
        {"ObjectOwnership": "Other"}, {"ObjectOwnership": "BucketOwnerEnforced", "ACL": "public-read"},
        {"ObjectOwnership": "ObjectWriter", "ACL": "public-read"}]] == ["InvalidArgument", "InvalidBucketAclWithObjectOwnership", "ok"]
    assert s3.get_bucket_ownership_controls(Bucket="owned")["OwnershipControls"] == {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}


def test_a_new_bucket_takes_its_tags(s3):
    tags = [{"Key": "team", "Value": "a & b"}]
    assert outcome(s3.create_bucket, Bucket="tagged", CreateBucketConfiguration={"Tags": tags * 2}) == "InvalidTag"
    s3.create_bucket(Bucket="tagged", CreateBucketConfiguration={"LocationConstraint": "eu-west-1", "Tags": tags})
    assert s3.get_bucket_tagging(Bucket="tagged")["TagSet"] == tags
