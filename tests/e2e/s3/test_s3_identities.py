"""Imported keys, identity policies and temporary keys, and the rights that a limited key must not gain."""
import json
from pathlib import Path

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from cluster import wait_for
from support.backends import BACKENDS, running
from support.loopback import Site
from support.s3.access import (
    assume_role, client, command, create_key, gateway, http, identity, key_command, listed_keys, outcome, policy_key, post_form, settled,
)
from support.s3.calls import FAR
from support.s3.operations import IMPLEMENTED, allowed_operations
from support.s3.policies import NO, allow, deny, set_policy

TABLE = [("Allow *", "guarded/table/*"), ("Allow ListBucket", "guarded", {"StringLike": {"s3:prefix": "table/*"}})]


@pytest.fixture(scope="module")
def shared(module_work):
    with gateway(module_work, osds=2) as c:
        c.s3().create_bucket(Bucket="guarded")
        yield c


def imported(cluster, key, *flags):
    file = Path(cluster.work, "app.credentials")
    file.write_text(f"[app]\naws_access_key_id = {key[0]}\naws_secret_access_key = {key[1]}\n", "utf-16")
    return key_command(cluster, "create", "--import", file, *flags, check=False)


def upload_beside_an_object(s3):
    for key in ["anchor", "kept"]:
        s3.put_object(Bucket="guarded", Key=key, Body=b"kept")
    return s3.create_multipart_upload(Bucket="guarded", Key="kept")["UploadId"]


@pytest.mark.parametrize("bucket", ["quota", "tree", "code", "class", "policy", "plain"])
def test_a_bucket_key_cannot_shed_settings_by_creating_its_bucket_again(shared, bucket):
    root, key = shared.s3(), create_key(shared, "--bucket", bucket)
    if bucket == "tree":
        command(shared, "bucket", "create", bucket)
    else:
        client(shared, key).create_bucket(Bucket=bucket)
    if bucket == "quota":
        command(shared, "quota", "set", bucket, "--bytes", "1M")
    elif bucket == "code":
        command(shared, "bucket", "set", bucket, "--code", "2+0", "--yes")
    elif bucket == "class":
        command(shared, "disk", "set", *(str(osd["id"]) for osd in shared.status()["osds"]), "--class", "nvme")
        command(shared, "bucket", "set", bucket, "--class", "nvme")
    elif bucket == "policy":
        set_policy(root, bucket, deny(key, "PutBucketPolicy DeleteBucketPolicy", bucket))
    outcomes = [outcome(s3.delete_bucket, Bucket=bucket) for s3 in (client(shared, key), root)]
    assert outcomes == (["ok", "NoSuchBucket"] if bucket == "plain" else [NO, "ok"])


def test_a_delete_that_compares_an_etag_needs_the_right_to_read(shared):
    root, key = shared.s3(), create_key(shared, "--no-bucket")
    root.create_bucket(Bucket="compared")
    set_policy(root, "compared", allow(key, "DeleteObject*", "compared/*"), allow(key, "GetObject*", "compared/readable"))
    s3 = client(shared, key)

    def single(etag, **entry):
        return outcome(s3.delete_object, Bucket="compared", IfMatch=etag, **entry)

    def batch(etag, **entry):
        return s3.delete_objects(Bucket="compared", Delete={"Objects": [entry | {"ETag": etag}]}).get("Errors", [{"Code": "ok"}])[0]["Code"]

    for delete in [single, batch]:
        for version in [{}, {"VersionId": "null"}]:
            etag, _ = (root.put_object(Bucket="compared", Key=name)["ETag"] for name in ["hidden", "readable"])
            assert [delete(tag, Key="hidden", **version) for tag in ['"0"', etag, "*"]] == [NO, NO, "ok"]
            assert [delete(tag, Key="readable", **version) for tag in ['"0"', etag]] == ["PreconditionFailed", "ok"]


def test_a_key_keeps_its_id_and_secret_and_bad_ones_change_nothing(shared):
    key = "app@example.com", "s3cr/t+with=signs"
    assert imported(shared, key).returncode == imported(shared, key).returncode == 0
    for version in ["s3", "s3v4"]:
        assert outcome(client(shared, key, signature_version=version).head_bucket, Bucket="home") == "ok"
    namesake = create_key(shared, key[0])
    assert namesake[0] not in key_command(shared, "delete", key[0], "--dry-run").stdout
    before, file = listed_keys(shared), Path(shared.work, "bad.json")
    for other, flags, message in [((key[0], "another secret"), [], "exists"), (key, ["--read-only"], "exists"), (shared.keys, [], "root"),
                                  (key[::-1], [], "access key id"), (("new", "short"), [], "too short")]:
        refused = imported(shared, other, *flags)
        assert refused.returncode and message in refused.stderr and key[1] not in refused.stderr
    for text, message in [(identity(("Allow admin:*", "*")), "admin:*"), (identity(("Allow *", "${ldap:user}")), "ldap:user"),
                          (identity(("Deny ListBucket", "home/*")), "no action applies"), ("", "JSON"),
                          (json.dumps({"Statement": allow("*", "*", "home")}), "Principal")]:
        file.write_text(text)
        assert message in key_command(shared, "create", "--policy", file, check=False).stderr
    assert listed_keys(shared) == before and key[1] not in shared.output


def test_an_identity_policy_governs_every_operation(shared):
    upload = upload_beside_an_object(shared.s3())
    closed = policy_key(shared, ("Allow *", "*"), ("Deny *", "guarded guarded/*"))
    set_policy(shared.s3(), "guarded", allow(closed, "*", "guarded", "guarded/*"))
    assert allowed_operations(shared, closed, upload) == {"ListBuckets"}
    assert allowed_operations(shared, policy_key(shared, ("Allow *", "guard*")), upload) == IMPLEMENTED | {"PostObject"}
    for action in ["clone", "rename"]:
        assert "may allow more" in command(shared, "bucket", action, "guarded", "unguarded", check=False).stderr


def test_the_dialect_decides_how_far_a_policy_reaches(shared):
    root = shared.s3()
    root.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    for dialect, expected in [("aws", [NO] * 4), ("minio", ["ok", "NoSuchKey", "ok", "ok"])]:
        statement = "Allow ListBucket GetObject PutObject DeleteObject BypassGovernanceRetention", "locked/*"
        s3, target = client(shared, policy_key(shared, statement, flags=["--dialect", dialect])), {"Bucket": "locked", "Key": dialect}
        version = root.put_object(**target, ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=FAR)["VersionId"]
        assert [outcome(s3.list_objects_v2, Bucket="locked"), outcome(s3.get_object, Bucket="locked", Key="absent"),
                outcome(s3.put_object, **target, Tagging="a=b"),
                outcome(s3.delete_object, **target, VersionId=version, BypassGovernanceRetention=True)] == expected
        s3 = client(shared, policy_key(shared, ("Allow *", "*"), ("Deny GetObjectVersion", "*"), flags=["--dialect", dialect]))
        assert outcome(s3.get_object, **target) == {"aws": "ok", "minio": NO}[dialect]
    s3 = client(shared, policy_key(shared, ("Allow CreateBucket", "own-*")))
    options = [{"ACL": "public-read"}, {"ObjectLockEnabledForBucket": True}, {}]
    assert [outcome(s3.create_bucket, Bucket="own-1", **option) for option in options] == [NO, NO, "ok"]


@pytest.mark.parametrize("version", ["s3v4", "s3"])
def test_a_temporary_key_stays_inside_its_prefix(shared, version):
    root, key = shared.s3(), assume_role(shared, shared.keys, Policy=identity(*TABLE))
    upload = upload_beside_an_object(root)
    # Neither a policy that is open to all nor the parent's own upload widens it.
    set_policy(root, "guarded", allow("*", "*", "guarded", "guarded/*"))
    if version == "s3v4":
        assert allowed_operations(shared, key, upload) == set()
    root.delete_bucket_policy(Bucket="guarded")
    s3, inside = client(shared, key, signature_version=version), {"Bucket": "guarded", "Key": "table/copy"}
    part = inside | {"UploadId": s3.create_multipart_upload(**inside)["UploadId"], "PartNumber": 1}
    for name, code, statuses in [("table/a", "ok", [204, 200, 200]), ("kept", NO, [403] * 3)]:
        put, get = (s3.generate_presigned_url(call, {"Bucket": "guarded", "Key": name}).removeprefix(shared.endpoint)
                    for call in ["put_object", "get_object"])
        form = post_form(shared, "guarded", s3.generate_presigned_post("guarded", name)["fields"])
        assert [form.status, http(shared, "PUT", put, body=b"new").status, http(shared, "GET", get).status] == statuses
        assert outcome(s3.copy_object, **inside, CopySource=f"guarded/{name}") == code
        assert outcome(s3.upload_part_copy, **part, CopySource=f"guarded/{name}") == code
        assert outcome(s3.list_objects, Bucket="guarded", Prefix=name) == code
    batch = client(shared, key).delete_objects(Bucket="guarded", Delete={"Objects": [{"Key": "table/a"}, {"Key": "kept"}]})
    assert [[entry["Key"] for entry in batch[result]] for result in ["Deleted", "Errors"]] == [["table/a"], ["kept"]]
    assert root.get_object(Bucket="guarded", Key="kept")["Body"].read() == b"kept"


def test_a_temporary_key_never_exceeds_its_parent(shared):
    for parent in [create_key(shared, "--read-only", "--bucket", "guarded"), policy_key(shared, ("Allow ListBucket", "guarded"))]:
        for parameters in [{}, {"Policy": identity(("Allow *", "*"))}]:
            key = assume_role(shared, parent, **parameters)
            s3 = client(shared, key)
            assert [outcome(s3.list_objects, Bucket=bucket) for bucket in ["guarded", "home"]] == ["ok", NO]
            assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["guarded"]
            assert outcome(s3.put_object, Bucket="guarded", Key="new") == outcome(assume_role, cluster=shared, key=key) == NO
    applied = shared.metrics()["holdfast_s3_commits_total"]
    for parameters, code in [({"DurationSeconds": 43200}, "ok"), ({"DurationSeconds": 0}, "ValidationError"),
                             ({"PolicyArns": [{"arn": "narrow"}]}, "ValidationError"), ({"Policy": ""}, "MalformedPolicyDocument"),
                             ({"Policy": identity(*TABLE * 30)}, "PackedPolicyTooLarge")]:
        assert outcome(assume_role, cluster=shared, key=parent, **parameters) == code
    assert shared.metrics()["holdfast_s3_commits_total"] == applied
    request = AWSRequest("POST", f"{shared.endpoint}/", data="Action=AssumeRole&DurationSeconds=1000")
    SigV4Auth(Credentials(*parent), "sts", "us-east-1").add_auth(request)
    sent = [(dict(request.headers), request.data), (dict(request.headers), request.data.replace("1000", "9000")), ({}, request.data)]
    assert [http(shared, "POST", "/", *parts).status for parts in sent] == [200, 403, 403]


def test_expired_altered_and_orphaned_tokens_fail_on_every_gateway(work):
    with Site(work) as site:
        a = site.node("a", "--init").start()
        b = site.joiner("b", site.token(a), "--roles", "gateway").start()
        parent, policy = ("catalog", "catalog-secret"), Path(work, "policy.json")
        policy.write_text(identity(("Allow *", "*")))
        assert imported(b, parent, "--policy", policy).returncode == 0
        brief, key, other = (assume_role(b, parent, DurationSeconds=seconds) for seconds in [1, 3600, 3600])

        def everywhere(key):
            return {settled(node, key) for node in (a, b)}

        assert everywhere(key) == {"ok"}
        altered = key[2][:40] + "AB"[key[2][40] == "A"] + key[2][41:]
        for token in [altered, key[2][:-4], other[2]]:
            assert everywhere((*key[:2], token)) == {"InvalidToken"}
        assert everywhere((key[0], parent[1], key[2])) == {"SignatureDoesNotMatch"}
        assert everywhere(key[:2]) == {"InvalidAccessKeyId"}
        wait_for("the token to expire", lambda: everywhere(brief) == {"ExpiredToken"})
        key_command(a, "delete", parent[0])
        assert everywhere(key) == {"InvalidAccessKeyId"}
        imported(a, parent)
        assert (everywhere(parent), everywhere(key)) == ({"ok"}, {"InvalidAccessKeyId"})


@pytest.mark.parametrize("backend", BACKENDS)
def test_policies_and_tokens_outlive_a_crash(work, backend):
    with running(backend, work, osds=1, mount=False) as c:
        rule = "Allow PutObject", "home/own/*"
        keys = assume_role(c, c.keys, Policy=identity(rule)), policy_key(c, rule)
        command(c, "admin", "meta", "check")
        c.kill()
        c.start()
        for key in keys:
            assert [outcome(client(c, key).put_object, Bucket="home", Key=name) for name in ["own/a", "other"]] == ["ok", NO]
