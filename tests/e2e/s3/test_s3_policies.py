"""Bucket policies and the public access block hold on every path to the data."""
import functools
import itertools
import os
import stat
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.backends import BACKENDS, LOCAL, running
from support.s3.access import Authority, client, create_key, gateway, http, key_command, outcome, post_form
from support.s3.calls import tagging, upload_in_parts
from support.s3.operations import IMPLEMENTED, READS, UNCONFIGURED, allowed_operations
from support.s3.policies import NO, allow, block, deny, document, set_policy, statement
from support.tiers import IS_ROOT, full

NUMBERS = itertools.count()
WRITES = {"PutObject", "PostObject", "CreateMultipartUpload", "UploadPart", "CompleteMultipartUpload"}
COPIES = {"CopyObject", "UploadPartCopy"}
POLICY_OPERATIONS = {"GetBucketPolicy", "PutBucketPolicy", "DeleteBucketPolicy"}
BLOCK_CHANGES = {"PutPublicAccessBlock", "DeletePublicAccessBlock"}
WITHOUT_POLICY = {"ListBuckets", "CreateBucket"}
# The actions of each operation, as AWS documents them. Other operations need the action of their own name.
ACTIONS = {
    **dict.fromkeys(WRITES, "PutObject"), **dict.fromkeys(COPIES, "PutObject GetObject"),
    **dict.fromkeys(["HeadBucket", "ListObjects", "ListObjectsV2"], "ListBucket"),
    **dict.fromkeys(BLOCK_CHANGES, "PutBucketPublicAccessBlock"), "GetPublicAccessBlock": "GetBucketPublicAccessBlock",
    "HeadObject": "GetObject", "GetObjectAttributes": "GetObject GetObjectAttributes", "DeleteObjects": "DeleteObject",
    "ListObjectVersions": "ListBucketVersions", "ListMultipartUploads": "ListBucketMultipartUploads",
    "ListParts": "ListMultipartUploadParts", "DeleteBucketCors": "PutBucketCors", "DeleteBucketTagging": "PutBucketTagging",
    "DeleteBucketOwnershipControls": "PutBucketOwnershipControls", "PutBucketNotificationConfiguration": "PutBucketNotification",
    **dict.fromkeys(["GetBucketLifecycle", "GetBucketLifecycleConfiguration"], "GetLifecycleConfiguration"),
    **dict.fromkeys(["PutBucketLifecycle", "PutBucketLifecycleConfiguration", "DeleteBucketLifecycle"], "PutLifecycleConfiguration"),
    **dict.fromkeys(["PutBucketEncryption", "DeleteBucketEncryption"], "PutEncryptionConfiguration"),
    "GetObjectLockConfiguration": "GetBucketObjectLockConfiguration", "PutObjectLockConfiguration": "PutBucketObjectLockConfiguration",
    **{name: action for name, (action, _) in UNCONFIGURED.items()},
}


@pytest.fixture(scope="module", params=BACKENDS)
def shared(request, module_work):
    with running(request.param, module_work, mount=IS_ROOT) as c:
        yield c


@pytest.fixture(scope="module")
def root(shared):
    return shared.s3()


@pytest.fixture(scope="module")
def guest(shared):
    return create_key(shared, "--no-bucket")


@pytest.fixture(scope="module")
def member(shared):
    return create_key(shared)


@pytest.fixture
def bucket(root):
    name = f"policy-{next(NUMBERS)}"
    root.create_bucket(Bucket=name)
    return name


def guarded(shared, root, key, *statements, **options):
    """The operations that a key may send to a bucket with this policy, which has one object and one upload."""
    if outcome(root.create_bucket, Bucket="guarded") != "ok":
        root.delete_bucket_policy(Bucket="guarded")
        root.delete_public_access_block(Bucket="guarded")
    root.put_object(Bucket="guarded", Key="anchor")
    upload = root.create_multipart_upload(Bucket="guarded", Key="kept")["UploadId"]
    root.put_object(Bucket="guarded", Key="kept", Body=b"kept")
    set_policy(root, "guarded", *statements)
    return allowed_operations(shared, key, upload, **options)


def test_every_operation_with_every_kind_of_key_under_a_policy(shared, root, guest, member):
    everything, all_of = ("*", "guarded", "guarded/*"), IMPLEMENTED | {"PostObject"}
    allowed = functools.partial(guarded, shared, root)
    reader = create_key(shared, "--read-only", "--no-bucket")
    public = all_of - POLICY_OPERATIONS - BLOCK_CHANGES - {"CreateBucket"}
    assert allowed(None, allow("*", *everything)) == public - COPIES - {"ListBuckets"}
    assert allowed(guest, allow("*", *everything)) == public
    assert allowed(reader, allow(reader, *everything)) == READS
    assert allowed(guest, allow(member, *everything)) == {"ListBuckets"}
    closed = allow("*", *everything), deny("*", *everything)
    assert allowed(None, *closed) == set()
    need_version_4 = BLOCK_CHANGES | {"PutObjectRetention", "PutObjectLegalHold"}
    need_version_4 |= {"PutBucketOwnershipControls", "DeleteBucketOwnershipControls", "PutBucketEncryption", "DeleteBucketEncryption"}
    assert allowed(member, *closed) == allowed(member, *closed, signature_version="s3") - need_version_4 == WITHOUT_POLICY
    assert allowed(shared.keys, *closed) == WITHOUT_POLICY | POLICY_OPERATIONS
    assert root.get_object(Bucket="guarded", Key="kept")["Body"].read() == b"kept"


@pytest.mark.parametrize("shared", [LOCAL], indirect=True)
@pytest.mark.parametrize("effect, stride", [("Allow", 10), full("Allow", 1), full("Deny", 1)])
def test_each_action_governs_its_own_operations(shared, root, guest, member, effect, stride):
    needs = {name: set(ACTIONS.get(name, name).split()) for name in (IMPLEMENTED | {"PostObject"}) - WITHOUT_POLICY}
    for actions in sorted({" ".join(sorted(actions)) for actions in needs.values()})[::stride]:
        key, named = guest if effect == "Allow" else member, set(actions.split())
        found = guarded(shared, root, key, statement(effect, key, actions, "guarded", "guarded/*"), only=needs)
        if effect == "Allow":
            assert found == {name for name in needs if needs[name] <= named}, actions
        else:
            named |= {"ListBucketVersions"} if "ListBucket" in named else set()
            assert set(needs) - found == {name for name in needs if needs[name] & named}, actions


@pytest.mark.parametrize("shape", ["flat", "tree"])
def test_a_denied_prefix_is_closed_on_every_path(shared, root, member, shape):
    if shape == "tree":
        run(HOLDFAST, "fs", "create", shape, "--data", shared.data)
    else:
        root.create_bucket(Bucket=shape)
    secret, s3 = {"Bucket": shape, "Key": "secret/a b"}, client(shared, member)
    for key in [secret["Key"], "open/a", "open/b"]:
        root.put_object(Bucket=shape, Key=key, Body=b"old")
    begun = secret | {"UploadId": s3.create_multipart_upload(**secret)["UploadId"]}
    parts = {"Parts": [{"PartNumber": 1, "ETag": s3.upload_part(**begun, PartNumber=1, Body=b"new")["ETag"]}]}
    elsewhere = {"Bucket": "home", "Key": "loot"}
    elsewhere_part = elsewhere | {"UploadId": s3.create_multipart_upload(**elsewhere)["UploadId"], "PartNumber": 1}
    set_policy(root, shape, deny(member, "GetObject PutObject DeleteObject", f"{shape}/secret/*"))

    assert {outcome(call, **arguments) for call, arguments in [
        (s3.get_object, secret), (s3.get_object, secret | {"VersionId": "null"}), (s3.put_object, secret),
        (s3.get_object_attributes, secret | {"ObjectAttributes": ["ETag"]}),
        (s3.delete_object, secret), (s3.delete_object, secret | {"VersionId": "null"}),
        (s3.copy_object, secret | {"CopySource": f"{shape}/open/a"}), (s3.copy_object, elsewhere | {"CopySource": secret}),
        (s3.copy_object, elsewhere | {"CopySource": secret | {"VersionId": "null"}}),
        (s3.upload_part_copy, elsewhere_part | {"CopySource": secret}), (s3.create_multipart_upload, secret),
        (s3.upload_part, begun | {"PartNumber": 2}), (s3.complete_multipart_upload, begun | {"MultipartUpload": parts}),
    ]} == {NO}
    assert outcome(s3.complete_multipart_upload, **begun | {"Key": "open/c"}, MultipartUpload=parts) == "NoSuchUpload"
    for alias in ["open/../secret/a b", "./secret/a b", "/secret/a b"]:
        assert outcome(s3.get_object, Bucket=shape, Key=alias) != "ok"
        outcome(s3.put_object, Bucket=shape, Key=alias, Body=b"new")
        outcome(s3.delete_object, Bucket=shape, Key=alias)
    entries = [{"Key": secret["Key"]}, {"Key": "open/b"}, {"Key": secret["Key"], "VersionId": "null"}]
    deleted = s3.delete_objects(Bucket=shape, Delete={"Objects": entries})
    assert ([entry["Key"] for entry in deleted["Deleted"]], [error["Code"] for error in deleted["Errors"]]) == (["open/b"], [NO, NO])
    for version in ["s3", "s3v4"]:
        signer = client(shared, member, signature_version=version)
        for method, name in [("GET", "get_object"), ("PUT", "put_object"), ("DELETE", "delete_object")]:
            assert http(shared, method, signer.generate_presigned_url(name, secret).removeprefix(shared.endpoint)).status == 403
        fields = signer.generate_presigned_post(shape, "secr${filename}")["fields"]
        assert post_form(shared, shape, fields | {"key": "secret/${filename}"}, filename="a b").status == 403
        assert post_form(shared, shape, fields, filename="ecy").status == 204
    assert root.get_object(**secret)["Body"].read() == b"old"


def test_a_key_without_buckets_gets_a_prefix_of_its_own(shared, root, guest, bucket):
    set_policy(root, bucket, allow(guest, "GetObject PutObject DeleteObject", f"{bucket}/${{aws:username}}/*"),
               allow(guest, "ListBucket", bucket, StringLike={"s3:prefix": "${aws:username}/*"}))
    s3, own = client(shared, guest), {"Bucket": bucket, "Key": f"{guest[0]}/a"}
    upload_in_parts(s3, own)
    assert s3.get_object(**own, ResponseContentType="a/b")["ContentType"] == "a/b"
    assert [outcome(s3.list_objects_v2, Bucket=bucket, **asked) for asked in [{"Prefix": own["Key"]}, {"Prefix": ""}, {}]] == ["ok", NO, NO]
    assert [outcome(s3.get_object, Bucket=bucket, Key=key) for key in [own["Key"] + "b", "other"]] == ["NoSuchKey", NO]
    options = [{"ACL": "private"}, {"ACL": "public-read"}, {"Tagging": "a=b"}, {"Key": "other"}]
    assert [outcome(s3.put_object, **own | option) for option in options] == ["ok", NO, NO, NO]
    assert s3.list_buckets()["Buckets"] == []


def test_conditions_see_the_tags_and_the_acl_that_an_object_gets(shared, root, guest, bucket):
    s3, objects, target = client(shared, guest), f"{bucket}/*", {"Bucket": bucket, "Key": "new"}
    for team in ["red", "blue"]:
        root.put_object(Bucket=bucket, Key=team, Tagging=f"team={team}")
    set_policy(root, bucket, allow(guest, "GetObject GetObjectTagging", objects, StringEquals={"s3:ExistingObjectTag/team": "red"}))
    assert [outcome(s3.get_object, Bucket=bucket, Key=key) for key in ["red", "blue", "absent"]] == ["ok", NO, NO]
    assert outcome(s3.get_object_tagging, Bucket=bucket, Key="blue") == NO

    set_policy(root, bucket, allow(guest, "GetObject GetObjectTagging", objects),
               allow(guest, "PutObject PutObjectTagging", objects, StringEquals={"s3:RequestObjectTag/team": "red"}))
    assert [outcome(s3.put_object, **target, Tagging=tags) for tags in ["team=red", "team=blue", ""]] == ["ok", NO, NO]
    assert [outcome(s3.put_object_tagging, **target, **tagging([("team", team)])) for team in ["red", "blue"]] == ["ok", NO]
    copy = functools.partial(outcome, s3.copy_object, **target, CopySource=f"{bucket}/blue", Tagging="team=red")
    assert (copy(), copy(TaggingDirective="REPLACE")) == (NO, "ok")
    upload_in_parts(s3, target, Tagging="team=red")
    foreign = root.create_multipart_upload(**target, Tagging="team=blue")["UploadId"]
    assert outcome(s3.upload_part, **target, UploadId=foreign, PartNumber=1) == NO

    set_policy(root, bucket, allow(guest, "*", objects),
               deny(guest, "PutObject", objects, StringEquals={"s3:RequestObjectTag/team": "blue"}))
    assert [outcome(s3.copy_object, **target, CopySource=f"{bucket}/{team}") for team in ["red", "blue"]] == ["ok", NO]

    set_policy(root, bucket, allow(guest, "PutObject PutObjectAcl", objects, StringEquals={"s3:x-amz-acl": "bucket-owner-full-control"}))
    upload_in_parts(s3, target, ACL="bucket-owner-full-control")
    assert outcome(s3.create_multipart_upload, **target) == outcome(s3.put_object_acl, **target, ACL="public-read") == NO


def test_conditions_see_the_connection_and_not_what_a_client_claims(shared, root, bucket):
    def statuses(headers=None, **conditions):
        set_policy(root, bucket, allow("*", "GetObject PutObject", f"{bucket}/*", **conditions))
        return {http(shared, "PUT", f"/{bucket}/a", headers).status, http(shared, "GET", f"/{bucket}/a", headers).status}

    claims = {"X-Forwarded-For": "10.0.0.1", "X-Forwarded-Proto": "https", "Referer": "https://example.com/a"}
    both = {"aws:SourceIp": ["127.0.0.0/8", "10.0.0.0/8"]}
    assert statuses(claims, IpAddress=both, StringLike={"aws:Referer": "https://example.com/*"}) == {200}
    assert statuses(claims, IpAddress={"aws:SourceIp": "10.0.0.0/8"}) == statuses(claims, Bool={"aws:SecureTransport": "true"}) == {403}
    assert statuses(DateGreaterThan={"aws:CurrentTime": "2020-01-01T00:00:00Z"}) == {200}
    assert statuses(DateLessThan={"aws:CurrentTime": "2020-01-01T00:00:00Z"}) == {403}
    set_policy(root, bucket, deny("*", "GetObject", f"{bucket}/*", StringEquals={"s3:authType": "REST-QUERY-STRING"}))
    target = {"Bucket": bucket, "Key": "a"}
    assert http(shared, "GET", root.generate_presigned_url("get_object", target).removeprefix(shared.endpoint)).status == 403
    assert outcome(root.get_object, **target) == "ok"


def test_a_policy_sees_https_and_host_addressing(work):
    authority = Authority(work)
    certificate, key = authority.issue("server")
    with gateway(work, "--s3-domain", "s3.test") as c:
        c.s3().put_object(Bucket="home", Key="a")
        set_policy(c.s3(), "home", allow("*", "GetObject", "home/a"))
        assert [http(c, "GET", path, {"Host": "home.s3.test"}).status for path in ["/a", "/home/a", "/_readyz"]] == [200, 403, 403]
        set_policy(c.s3(), "home", deny("*", "*", "home", "home/*", Bool={"aws:SecureTransport": False}))
        assert outcome(c.s3().get_object, Bucket="home", Key="a") == NO
        c.kill()
        c.options = [*c.options, "--tls-cert", str(certificate), "--tls-key", str(key)]
        s3 = client(c.start(), c.keys, verify=str(authority.certificate))
        assert outcome(s3.get_object, Bucket="home", Key="a") == outcome(s3.get_bucket_policy, Bucket="home") == "ok"


def test_anonymous_writes_need_a_policy_or_an_acl(shared, root, bucket):
    def statuses(key):
        return [http(shared, "PUT", f"/{bucket}/{key}", body=b"data").status, post_form(shared, bucket, {"key": key}).status,
                http(shared, "DELETE", f"/{bucket}/{key}").status]

    assert statuses("drop/a") == [403] * 3
    set_policy(root, bucket, allow("*", "PutObject", f"{bucket}/drop/*"))
    assert (statuses("drop/a"), statuses("a")) == ([200, 204, 403], [403] * 3)
    assert post_form(shared, bucket, {"key": "drop/a", "acl": "public-read"}).status == 403
    root.put_bucket_acl(Bucket=bucket, ACL="public-read-write")
    assert statuses("a") == [200, 204, 204] and http(shared, "PUT", f"/{bucket}?acl", {"x-amz-acl": "private"}).status == 403
    block(root, bucket, "IgnorePublicAcls", "RestrictPublicBuckets")
    assert statuses("drop/a") == [403] * 3


def test_a_policy_can_forbid_overwrites(shared, root, bucket):
    set_policy(root, bucket, allow("*", "PutObject", f"{bucket}/*", Null={"s3:if-none-match": "false"}))
    conditions = [{"If-None-Match": "*"}, {"If-None-Match": "*"}, {"If-None-Match": ""}, {}]
    assert [http(shared, "PUT", f"/{bucket}/a", headers, b"data").status for headers in conditions] == [200, 412, 403, 403]


def test_a_drop_box_tells_nothing_about_other_uploads(shared, root):
    run(HOLDFAST, "fs", "create", "drop", "--data", shared.data)
    target = {"Bucket": "drop", "Key": "reports/secret"}
    upload = root.create_multipart_upload(**target)["UploadId"]
    part = {"PartNumber": 1, "ETag": root.upload_part(**target, UploadId=upload, PartNumber=1, Body=b"data")["ETag"]}
    root.complete_multipart_upload(**target, UploadId=upload, MultipartUpload={"Parts": [part]})
    set_policy(root, "drop", allow("*", "PutObject", "drop/*"))
    conflict = http(shared, "PUT", "/drop/reports", body=b"data")
    assert conflict.status == 409 and "secret" not in conflict.text
    guess = {"Bucket": "drop", "Key": "mine", "UploadId": upload, "MultipartUpload": {"Parts": [part | {"ETag": "0" * 32}]}}
    assert outcome(client(shared, None).complete_multipart_upload, **guess) == "NoSuchUpload"
    assert post_form(shared, "drop", {"key": "form", "success_action_redirect": "https://example.com"}).status == 204


def test_an_anonymous_upload_clears_the_setuid_bit(shared, root):
    program = Path(shared.path("program"))
    program.write_text("old")
    program.chmod(0o4755)
    set_policy(root, "home", allow("*", "PutObject", "home/program"))
    assert http(shared, "PUT", "/home/program", body=b"new").status == 200
    assert (program.read_text(), stat.S_IMODE(program.stat().st_mode), os.listxattr(shared.mnt)) == ("new", 0o755, [])
    root.delete_bucket_policy(Bucket="home")


def test_each_flag_of_the_public_access_block(shared, root, guest, bucket):
    def readers():
        return [outcome(client(shared, key).get_object, Bucket=bucket, Key=name)
                for key, name in [(None, "acl"), (None, "a"), (guest, "a")]]

    def is_public():
        return root.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"]["IsPublic"]

    target, public = {"Bucket": bucket, "Key": "acl"}, allow("*", "GetObject", f"{bucket}/a")
    named = allow(guest, "GetObject", f"{bucket}/a")
    root.put_object(**target, ACL="public-read")
    root.put_object(Bucket=bucket, Key="a")
    grants = {name: root.get_object_acl(**target)[name] for name in ["Owner", "Grants"]}
    assert not is_public()
    set_policy(root, bucket, public, named)
    assert is_public()
    for flag, expected in [("IgnorePublicAcls", [NO, "ok", "ok"]), ("RestrictPublicBuckets", ["ok", NO, "ok"])]:
        block(root, bucket, flag)
        shown = root.get_public_access_block(Bucket=bucket)["PublicAccessBlockConfiguration"]
        assert (readers(), [name for name in shown if shown[name]]) == (expected, [flag])

    block(root, bucket, "BlockPublicAcls", "BlockPublicPolicy")
    assert outcome(root.put_public_access_block, Bucket=bucket, PublicAccessBlockConfiguration={}) == "MalformedXML"
    assert readers() == ["ok"] * 3
    opened = target | {"ACL": "public-read"}
    assert {outcome(call, **arguments) for call, arguments in [
        (root.put_object, opened), (root.create_multipart_upload, opened), (root.copy_object, opened | {"CopySource": f"{bucket}/a"}),
        (root.put_object_acl, opened), (root.put_object_acl, target | {"AccessControlPolicy": grants}),
        (root.put_bucket_acl, {"Bucket": bucket, "ACL": "authenticated-read"}),
        (root.put_bucket_policy, {"Bucket": bucket, "Policy": document(public)}),
    ]} == {NO}
    form = root.generate_presigned_post(bucket, "form", {"acl": "public-read"}, [{"acl": "public-read"}])
    assert post_form(shared, bucket, form["fields"]).status == 403
    set_policy(root, bucket, named)
    assert not is_public()
    root.delete_public_access_block(Bucket=bucket)
    assert outcome(root.get_public_access_block, Bucket=bucket) == "NoSuchPublicAccessBlockConfiguration"


def test_a_refused_policy_changes_nothing_and_a_policy_ends_with_its_bucket(shared, root, bucket):
    anonymous, deleted = client(shared, None), create_key(shared)
    key_command(shared, "delete", deleted[0])
    kept = document(allow("*", "ListBucket", bucket)) + "\n"
    root.put_bucket_policy(Bucket=bucket, Policy=kept)
    for text in ["", "<a>", "[" * 10_000, document(allow("*", "ListBucket", bucket) | {"Sid": " " * 30_000}),
                 document(allow(deleted, "ListBucket", bucket)),
                 document(deny("*", "ListBucket", bucket, StringEquals={"<aws:SourceVpc>\x01": "a"}))]:
        assert outcome(root.put_bucket_policy, Bucket=bucket, Policy=text) == "MalformedPolicy", text[:50]
    assert root.get_bucket_policy(Bucket=bucket)["Policy"] == kept and outcome(anonymous.list_objects_v2, Bucket=bucket) == "ok"
    root.delete_bucket(Bucket=bucket)
    root.create_bucket(Bucket=bucket)
    assert (outcome(root.get_bucket_policy, Bucket=bucket), outcome(anonymous.list_objects_v2, Bucket=bucket)) == ("NoSuchBucketPolicy", NO)


def test_a_policy_applies_at_once_on_every_gateway(lab):
    a, b = lab.node("a", osds=1), lab.node("b", osds=0, options=["--roles", "gateway"])
    b.join(a.init())
    target = {"Bucket": "both", "Key": "k"}
    wait_for("the second gateway", lambda: outcome(b.s3().list_buckets) == "ok")
    b.s3().create_bucket(Bucket="both")
    b.s3().put_object(**target)
    for writer, reader in [(a, b), (b, a)]:
        s3, readers = writer.s3(), [client(reader, None), reader.s3()]
        for rule, expected in [(allow, ["ok", "ok"]), (deny, [NO, NO])]:
            set_policy(s3, "both", rule("*", "GetObject", "both/*"))
            assert [outcome(one.get_object, **target) for one in readers] == expected
        s3.delete_bucket_policy(Bucket="both")
        assert [outcome(one.get_object, **target) for one in readers] == [NO, "ok"]
    assert http(b, "GET", "/_readyz").status == 200
    a.kill()
    wait_for("the gateway to report the outage", lambda: http(b, "GET", "/_readyz").status == 503)
