"""Details of bucket policies that policies written for AWS rely on."""
import datetime
import itertools
import json
import ssl
from http.client import HTTPSConnection
from pathlib import Path
from unittest import mock

import pytest

from cluster import HOLDFAST, run, wait_for
from signer import Signer, raw, sha
from support.s3.access import Authority, client, create_key, gateway, http, outcome, post_form
from support.s3.policies import NO, allow, deny, document, set_policy

NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def shared(module_work):
    with gateway(module_work) as c:
        yield c


@pytest.fixture(scope="module")
def root(shared):
    return client(shared, shared.keys, signature_version="s3v4")


@pytest.fixture(scope="module")
def guest(shared):
    return create_key(shared, "--no-bucket")


@pytest.fixture
def bucket(root):
    name = f"details-{next(NUMBERS)}"
    root.create_bucket(Bucket=name)
    return name


def delete_one_of_many(s3, bucket, **entry):
    return s3.delete_objects(Bucket=bucket, Delete={"Objects": [entry]}).get("Errors", [{"Code": "ok"}])[0]["Code"]


def all_but(actions, bucket):
    statement = deny("*", actions, f"{bucket}/*")
    statement["NotAction"] = statement.pop("Action")
    return statement


def test_a_deny_of_version_deletes_protects_objects_without_versioning(shared, root, bucket):
    def deletes(name, key="kept/a"):
        return [outcome(root.delete_object, Bucket=name, Key=key), delete_one_of_many(root, name, Key=key)]

    run(HOLDFAST, "fs", "create", "tree", "--data", shared.data)
    for name in ["tree", bucket]:
        root.put_object(Bucket=name, Key="kept/a", Body=b"data")
        set_policy(root, name, deny("*", "DeleteObjectVersion", f"{name}/kept/*"))
        assert (deletes(name), deletes(name, "other")) == ([NO, NO], ["ok", "ok"])
    for status, expected in [("Suspended", NO), ("Enabled", "ok")]:
        root.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})
        assert deletes(bucket) == [expected] * 2
        assert root.get_object(Bucket=bucket, Key="kept/a", VersionId="null")["Body"].read() == b"data"


def test_not_action_spares_what_it_lists(root, bucket):
    target = {"Bucket": bucket, "Key": "a"}
    root.put_object(**target)
    set_policy(root, bucket, all_but("GetObjectVersion DeleteObject", bucket))
    assert [outcome(call, **target, **version) for call in [root.get_object, root.delete_object]
            for version in [{"VersionId": "null"}, {}]] == ["ok", NO, NO, "ok"]


def test_a_policy_can_require_conditional_deletes(root, bucket):
    target = {"Bucket": bucket, "Key": "a"}
    set_policy(root, bucket, deny("*", "DeleteObject", f"{bucket}/*", Null={"s3:if-match": "true"}))
    for delete in [lambda etag: outcome(root.delete_object, **target, **({"IfMatch": etag} if etag else {})),
                   lambda etag: delete_one_of_many(root, bucket, Key="a", **({"ETag": etag} if etag else {}))]:
        etag = root.put_object(**target)["ETag"]
        assert [delete(given) for given in [None, '"other"', etag]] == [NO, "PreconditionFailed", "ok"]
        assert outcome(root.get_object, **target) == "NoSuchKey"


def test_an_excluded_etag_is_no_way_around_a_ban_on_overwrites(shared, root, guest, bucket):
    s3, target = client(shared, guest), {"Bucket": bucket, "Key": "a"}
    set_policy(root, bucket, allow(guest, "*Object", f"{bucket}/*", Null={"s3:if-none-match": "false"}),
               allow(guest, "Get*", f"{bucket}/*"))
    assert [outcome(s3.put_object, **target, IfNoneMatch=etag) for etag in ["*", '"other"']] == ["ok", NO]
    # The answer would tell a key that cannot read whether it guessed the content.
    set_policy(root, bucket, allow(guest, "PutObject", f"{bucket}/*"))
    assert outcome(s3.put_object, **target, IfNoneMatch='"guess"') == NO


def test_the_initiator_lists_and_aborts_its_upload(shared, root, guest, bucket):
    s3, target, rights = client(shared, guest), {"Bucket": bucket, "Key": "a"}, allow(guest, "*Object", f"{bucket}/*")

    def outcomes(upload):
        return [outcome(call, **target, UploadId=upload) for call in [s3.list_parts, s3.abort_multipart_upload]]

    set_policy(root, bucket, rights, deny(guest, "AbortMultipartUpload", f"{bucket}/*"))
    own, foreign = (sender.create_multipart_upload(**target)["UploadId"] for sender in [s3, root])
    assert outcomes(own) == ["ok", NO]
    set_policy(root, bucket, rights)
    assert [outcomes(upload) for upload in [foreign, own, own]] == [[NO, NO], ["ok", "ok"], ["NoSuchUpload"] * 2]
    root.delete_bucket_policy(Bucket=bucket)
    assert outcomes(own) == [NO, NO]


def test_only_a_key_that_may_list_learns_that_an_object_is_missing(shared, root, guest, bucket):
    s3, rights = client(shared, guest), allow(guest, "*", f"{bucket}/*")
    root.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    root.delete_object(Bucket=bucket, Key="deleted")

    def outcomes(key):
        target = {"Bucket": bucket, "Key": key}
        return {outcome(call, **target | more) for call, more in [
            (s3.get_object, {}), (s3.head_object, {}), (s3.get_object, {"VersionId": "null"}), (s3.get_object_tagging, {}),
            (s3.get_object_acl, {}), (s3.get_object_attributes, {"ObjectAttributes": ["ETag"]}), (s3.delete_object_tagging, {}),
            (s3.copy_object, {"Key": "copy", "CopySource": target})]}

    set_policy(root, bucket, rights)
    assert outcomes("absent") == outcomes("deleted") == {NO, "403"}
    set_policy(root, bucket, rights, allow(guest, "ListBucket", bucket))
    assert outcomes("absent") == outcomes("deleted") == {"NoSuchKey", "NoSuchVersion", "404"}


def test_conditions_see_the_principal(shared, root, guest, bucket):
    def readers(**conditions):
        set_policy(root, bucket, allow("*", "GetObject", f"{bucket}/*"), deny("*", "GetObject", f"{bucket}/*", **conditions))
        return [outcome(client(shared, key).get_object, Bucket=bucket, Key="a") for key in [None, guest, shared.keys]]

    root.put_object(Bucket=bucket, Key="a")
    assert readers(ArnNotEquals={"aws:PrincipalArn": f"arn:aws:iam::123456789012:user/{guest[0]}"}) == [NO, "ok", NO]
    assert readers(StringLike={"aws:PrincipalArn": "arn:aws:iam::*:root"}) == ["ok", "ok", NO]
    assert readers(StringEquals={"aws:PrincipalType": "Anonymous"}) == [NO, "ok", "ok"]
    assert readers(Bool={"aws:PrincipalIsAWSService": False, "aws:ViaAWSService": False}) == ["ok", NO, NO]
    assert readers(DateLessThan={"aws:CurrentTime": "2020-01-01T00:00:00+0000"}) == ["ok"] * 3
    assert readers(DateGreaterThan={"aws:CurrentTime": "2020-01-01T00:00:00+0000"}) == [NO] * 3


def test_conditions_see_the_age_of_a_signature_and_the_hash_of_the_body(shared, root, bucket):
    target = {"Bucket": bucket, "Key": "a"}

    def presigned(s3, minutes_ago=0):
        then = datetime.datetime.now(datetime.timezone.utc) - datetime.timedelta(minutes=minutes_ago)
        with mock.patch("botocore.auth.get_current_datetime", return_value=then):
            url, form = s3.generate_presigned_url("put_object", target), s3.generate_presigned_post(bucket, "a")
        return {http(shared, "PUT", url.removeprefix(shared.endpoint)).status, post_form(shared, bucket, form["fields"]).status}

    set_policy(root, bucket, deny("*", "PutObject", f"{bucket}/*", NumericGreaterThan={"s3:signatureAge": 600_000}))
    version_2 = client(shared, shared.keys, signature_version="s3")
    assert [presigned(root), presigned(root, 11), presigned(version_2)] == [{200, 204}, {403}, {403}]
    assert outcome(root.put_object, **target) == "ok"

    set_policy(root, bucket, deny("*", "PutObject", f"{bucket}/*", StringEquals={"s3:x-amz-content-sha256": "UNSIGNED-PAYLOAD"}))
    signed = [Signer(shared).headers("PUT", f"/{bucket}/a", payload)[0] for payload in [sha(b"data"), "UNSIGNED-PAYLOAD"]]
    assert [raw(shared, "PUT", f"/{bucket}/a", headers, b"data")[0] for headers in signed] == [200, 403]
    assert presigned(root) == {403}


def test_conditions_see_the_tls_version(work):
    authority = Authority(work)
    certificate, key = authority.issue("server")
    with gateway(work, "--tls-cert", certificate, "--tls-key", key) as c:
        set_policy(client(c, c.keys, verify=str(authority.certificate)), "home", allow("*", "ListBucket", "home"),
                   deny("*", "ListBucket", "home", NumericLessThan={"s3:TlsVersion": 1.3}))
        for version, status in [(ssl.TLSVersion.TLSv1_2, 403), (ssl.TLSVersion.TLSv1_3, 200)]:
            context = ssl.create_default_context(cafile=authority.certificate)
            context.maximum_version = version
            connection = HTTPSConnection(c.endpoint.removeprefix("https://"), context=context, timeout=30)
            connection.request("GET", "/home")
            assert connection.getresponse().status == status
            connection.close()


def test_indentation_does_not_count_towards_the_size_of_a_policy(shared, root, bucket):
    policy = json.loads(document(*(allow("*", "GetObject", f"{bucket}/{number} a") for number in range(100))))
    indented = json.dumps(policy, indent=16)
    assert len(indented) > 64 << 10
    root.put_bucket_policy(Bucket=bucket, Policy=indented)
    root.put_object(Bucket=bucket, Key="99 a")
    assert json.loads(root.get_bucket_policy(Bucket=bucket)["Policy"]) == policy
    assert http(shared, "GET", f"/{bucket}/99%20a").status == 200


def test_conditions_see_the_client_behind_a_trusted_proxy(work):
    def status(address, scheme="https", proxy="127.0.0.2"):
        return http(c, "GET", "/home", {"X-Forwarded-For": address, "X-Forwarded-Proto": scheme}, source=proxy).status

    log = Path(work, "access.log")
    with gateway(work, "--s3-trusted-proxy", "127.0.0.2,fd00::/64", "--access-log", log) as c:
        set_policy(c.s3(), "home", allow("*", "ListBucket", "home", IpAddress={"aws:SourceIp": ["127.0.0.0/8", "10.0.0.0/8"]}),
                   deny("*", "ListBucket", "home", Bool={"aws:SecureTransport": False}))
        assert [status(address) for address in ["10.0.0.1", "192.0.2.1", "10.0.0.1, 192.0.2.1", "unknown"]] == [200, 403, 403, 400]
        assert status("10.0.0.1", "http") == status("10.0.0.1", proxy="127.0.0.3") == 403
        wait_for("the log", lambda: log.read_text().count("\n") == 7)
        assert {json.loads(line)["remote"] for line in log.read_text().splitlines()} == {
            "127.0.0.1", "127.0.0.2", "127.0.0.3", "10.0.0.1", "192.0.2.1"}
    for value, reason in [("proxy.example.com", "write an IP address"), ("0.0.0.0/0", "name only the proxies")]:
        assert reason in run(HOLDFAST, "up", work, "--s3", "0", "--s3-trusted-proxy", value, check=False).stderr
