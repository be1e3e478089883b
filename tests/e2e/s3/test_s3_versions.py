"""Versioning, object lock and lifecycle rules, as S3 clients and mounts see them."""
import datetime
import os
import re
import time
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from cluster import HOLDFAST, run, wait_for
from support.backends import BACKENDS, LOCAL, STORE, running
from support.mounting import add_mount
from support.s3.access import User, client, create_key, http, outcome
from support.s3.calls import FAR, SHORT_DAY, set_rules, set_versioning
from support.s3.policies import allow, deny, set_policy
from support.tiers import IS_ROOT


@pytest.fixture(scope="module", params=BACKENDS)
def shared(request, module_work):
    with running(request.param, module_work, mount=IS_ROOT) as c:
        yield c


def versioned(s3, bucket):
    s3.create_bucket(Bucket=bucket)
    set_versioning(s3, bucket)
    return {"Bucket": bucket, "Key": "k"}


def versions(s3, bucket):
    """The ids of the objects and of the delete markers."""
    listing = s3.list_object_versions(Bucket=bucket)
    return [[entry["VersionId"] for entry in listing.get(kind, [])] for kind in ["Versions", "DeleteMarkers"]]


def refusal(call, **arguments):
    with pytest.raises(ClientError) as raised:
        call(**arguments)
    metadata = raised.value.response["ResponseMetadata"]
    return metadata["HTTPStatusCode"], metadata["HTTPHeaders"].get("x-amz-delete-marker")


def test_every_operation_addresses_the_version_that_it_names(shared):
    s3, target = shared.s3(), {"Bucket": "history", "Key": "k"}
    s3.create_bucket(Bucket="history")
    s3.put_object(**target, Body=b"before")
    set_versioning(s3, "history")
    first = target | {"VersionId": s3.put_object(**target, Body=b"first")["VersionId"]}
    upload = target | {"UploadId": s3.create_multipart_upload(**target)["UploadId"]}
    part = s3.upload_part_copy(**upload, PartNumber=1, CopySource=target | {"VersionId": "null"})
    second = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["CopyPartResult"]["ETag"]}]})
    marker = target | {"VersionId": s3.delete_object(**target)["VersionId"]}
    assert versions(s3, "history") == [[second["VersionId"], first["VersionId"], "null"], [marker["VersionId"]]]
    assert (refusal(s3.get_object, **target), refusal(s3.head_object, **marker)) == ((404, "true"), (405, "true"))
    assert outcome(s3.copy_object, **target, CopySource=marker) == "InvalidRequest"
    assert outcome(s3.get_object, **first | {"Key": "other"}) == "NoSuchVersion"
    assert s3.list_objects_v2(Bucket="history")["KeyCount"] == 0 and outcome(s3.delete_bucket, Bucket="history") == "BucketNotEmpty"

    tags = [{"Key": "a", "Value": "b"}]
    assert s3.put_object_tagging(**first, Tagging={"TagSet": tags})["VersionId"] == first["VersionId"]
    assert (s3.get_object_tagging(**first)["TagSet"], s3.get_object_tagging(**target, VersionId="null")["TagSet"]) == (tags, [])
    assert s3.get_object_attributes(**first, ObjectAttributes=["ObjectSize"])["ObjectSize"] == 5
    assert s3.delete_object(**marker)["DeleteMarker"] and s3.get_object(**target)["Body"].read() == b"before"
    restored = s3.copy_object(**target, CopySource=first)
    assert restored["CopySourceVersionId"] == first["VersionId"] and s3.get_object(**target)["VersionId"] == restored["VersionId"]

    set_versioning(s3, "history", "Suspended")
    assert "VersionId" not in s3.put_object(**target, Body=b"suspended")
    shared.restart()
    s3 = shared.s3()
    objects, _ = versions(s3, "history")
    assert [s3.get_object(**target, VersionId=id)["Body"].read() for id in objects] == [b"suspended", b"first", b"before", b"first"]
    s3.delete_objects(Bucket="history", Delete={"Objects": [{"Key": "k", "VersionId": id} for id in objects]})
    s3.delete_bucket(Bucket="history")


def test_a_repeated_completion_makes_no_version_and_needs_the_same_parts(shared):
    s3 = shared.s3()
    upload = versioned(s3, "repeated")
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    used, unused = ({"Parts": [{"PartNumber": n, "ETag": s3.upload_part(**upload, PartNumber=n, Body=bytes(n))["ETag"]}]} for n in (1, 2))
    first, again = (s3.complete_multipart_upload(**upload, MultipartUpload=used) for _ in range(2))
    assert (again["ETag"], again["VersionId"]) == (first["ETag"], first["VersionId"])
    assert outcome(s3.complete_multipart_upload, **upload, MultipartUpload=unused) == "NoSuchUpload"
    assert versions(s3, "repeated") == [[first["VersionId"]], []]


def test_a_listing_has_versions_and_markers_in_one_order(shared):
    s3 = shared.s3()
    target = versioned(s3, "ordered") | {"Key": "<Version>&"}
    ids = [call(**target)["VersionId"] for call in [s3.put_object, s3.delete_object] * 2]
    s3.put_bucket_acl(Bucket="ordered", ACL="public-read")
    listed = re.findall(r"<(Version|DeleteMarker)>.*?<VersionId>(\w+)", http(shared, "GET", "/ordered?versions").text)
    assert listed == list(zip(["DeleteMarker", "Version"] * 2, reversed(ids), strict=True))


def test_each_version_has_its_own_acl(shared):
    s3, anonymous = shared.s3(), client(shared, None)
    target = versioned(s3, "acls")
    private, public = (target | {"VersionId": s3.put_object(**target, ACL=acl)["VersionId"]} for acl in ["private", "public-read"])
    marker = target | {"VersionId": s3.delete_object(**target)["VersionId"]}
    asked = [public, private, marker, target, target | {"VersionId": "0" * 16}]
    assert [outcome(anonymous.get_object, **version) for version in asked] == ["ok", *["AccessDenied"] * 4]


def test_no_key_removes_a_locked_version(shared):
    root, own = shared.s3(), client(shared, create_key(shared, "--bucket", "vault"))
    target = {"Bucket": "vault", "Key": "k"}
    own.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
    root.put_object_lock_configuration(Bucket="vault", ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule})
    locks = [{}, {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": FAR}, {"ObjectLockLegalHoldStatus": "ON"}]
    governed, compliant, held = (target | {"VersionId": own.put_object(**target, Body=b"x", **lock)["VersionId"]} for lock in locks)
    copy = target | {"VersionId": own.copy_object(**target, CopySource=compliant)["VersionId"]}
    assert (own.head_object(**compliant)["ObjectLockRetainUntilDate"], own.head_object(**copy)["ObjectLockMode"]) == (FAR, "GOVERNANCE")
    assert outcome(own.put_object, **target, ObjectLockMode="COMPLIANCE") == "InvalidArgument"
    assert outcome(own.put_object, **target, ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate="2001-01-01") == "InvalidArgument"
    assert outcome(root.put_object, Bucket="home", Key="k", **locks[1]) == "InvalidRequest"

    url = shared.s3(signature_version="s3").generate_presigned_url("put_object", target).removeprefix(shared.endpoint)
    assert "Version 4" in http(shared, "PUT", url + "&legal-hold", body="<LegalHold><Status>OFF</Status></LegalHold>").text

    bypass = {"BypassGovernanceRetention": True}
    for s3, protected in [(own, [governed, compliant, held]), (root, [compliant, held])]:
        for version in protected:
            assert outcome(s3.delete_object, **version, **bypass) == "AccessDenied"
        objects = [{"Key": "k", "VersionId": version["VersionId"]} for version in protected]
        assert len(s3.delete_objects(Bucket="vault", Delete={"Objects": objects}, **bypass)["Errors"]) == len(objects)
        assert outcome(s3.put_object_retention, **compliant, Retention={}, **bypass) == "AccessDenied"
    assert outcome(own.put_object_retention, **governed, Retention={}, **bypass) == "AccessDenied"
    assert [outcome(root.delete_object, **governed, **flags) for flags in [{}, bypass]] == ["AccessDenied", "ok"]
    assert outcome(set_versioning, s3=root, bucket="vault", status="Suspended") == "InvalidBucketState"


def allowed_on_a_version(root, s3):
    """Sends every operation that takes a version id to a noncurrent version. Returns those that succeeded."""
    target = {"Bucket": "by-key", "Key": "k"}
    old = target | {"VersionId": root.put_object(**target, Body=b"old")["VersionId"]}
    other = root.put_object(**target)["VersionId"]
    part = target | {"UploadId": root.create_multipart_upload(**target)["UploadId"], "PartNumber": 1}
    calls = {
        **dict.fromkeys(["get_object", "head_object", "get_object_acl", "get_object_tagging", "delete_object_tagging"], old),
        "get_object_attributes": old | {"ObjectAttributes": ["ETag"]}, "put_object_acl": old | {"ACL": "private"},
        "put_object_tagging": old | {"Tagging": {"TagSet": []}},
        "copy_object": target | {"CopySource": old}, "upload_part_copy": part | {"CopySource": old}, "delete_object": old,
    }
    codes = {name: outcome(getattr(s3, name), **arguments) for name, arguments in calls.items()}
    outcome(s3.delete_objects, Bucket="by-key", Delete={"Objects": [{"Key": "k", "VersionId": other}]})
    codes["delete_objects"] = "AccessDenied" if other in versions(root, "by-key")[0] else "ok"
    assert set(codes.values()) <= {"ok", "AccessDenied", "403"}, codes
    return {name for name, code in codes.items() if code == "ok"}


def test_every_operation_on_a_version_with_every_kind_of_key(shared):
    root, guest = shared.s3(), create_key(shared, "--no-bucket")
    versioned(root, "by-key")
    everything = allowed_on_a_version(root, root)
    kinds = [(None, set()), (guest, set()), (create_key(shared, "--bucket", "by-key"), everything),
             (create_key(shared, "--read-only"), {name for name in everything if name.startswith(("get", "head"))})]
    assert len(everything) == 12
    for key, expected in kinds:
        assert allowed_on_a_version(root, client(shared, key)) == expected
    reads = {"get_object", "head_object"}
    for actions, expected in [
        ("GetObject PutObject DeleteObject GetObjectAttributes GetObjectAcl PutObjectAcl GetObjectTagging PutObjectTagging", set()),
        ("GetObjectVersion PutObject", reads | {"copy_object", "upload_part_copy"}),
        ("GetObjectVersion GetObjectVersionAttributes", reads | {"get_object_attributes"}),
        ("DeleteObjectVersion", {"delete_object", "delete_objects"}),
        ("GetObjectVersionAcl PutObjectVersionTagging", {"get_object_acl", "put_object_tagging"}),
        ("PutObjectVersionAcl GetObjectVersionTagging DeleteObjectVersionTagging",
         {"put_object_acl", "get_object_tagging", "delete_object_tagging"}),
    ]:
        set_policy(root, "by-key", allow(guest, actions, "by-key/*"))
        assert allowed_on_a_version(root, client(shared, guest)) == expected, actions


def test_a_policy_limits_locks_and_cannot_grant_a_bypass(shared):
    root, member, own = shared.s3(), create_key(shared), create_key(shared, "--bucket", "governed")
    s3, target, bypass = client(shared, member), {"Bucket": "governed", "Key": "k"}, {"BypassGovernanceRetention": True}
    root.create_bucket(Bucket="governed", ObjectLockEnabledForBucket=True)
    version = target | {"VersionId": root.put_object(**target, ObjectLockLegalHoldStatus="OFF")["VersionId"]}
    set_policy(root, "governed", allow(own, "*", "governed/*"), deny(member, "BypassGovernanceRetention GetObjectRetention", "governed/*"),
               deny(member, "PutObjectRetention", "governed/*", NumericGreaterThan={"s3:object-lock-remaining-retention-days": 10}),
               deny(member, "PutObjectLegalHold", "governed/*", StringEquals={"s3:object-lock-legal-hold": "ON"}))
    dates = [FAR, datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=1)]
    retentions = [{"Mode": "GOVERNANCE", "RetainUntilDate": date} for date in dates]
    assert [outcome(s3.put_object_retention, **version, Retention=retention) for retention in retentions] == ["AccessDenied", "ok"]
    assert [outcome(s3.put_object_legal_hold, **version, LegalHold={"Status": hold}) for hold in ["ON", "OFF"]] == ["AccessDenied", "ok"]
    assert [name for name in s3.head_object(**version) if "Lock" in name] == ["ObjectLockLegalHoldStatus"]
    deleters = [s3, client(shared, own), root]
    assert [outcome(c.delete_object, **version, **bypass) for c in deleters] == ["AccessDenied", "AccessDenied", "ok"]


def test_a_mount_shows_the_current_versions(shared):
    s3 = shared.s3()
    target = versioned(s3, "mounted")
    s3.put_object(**target, Body=b"first")
    point, _ = add_mount(shared, "mounted", "--bucket", "mounted")
    assert (point / "k").read_bytes() == b"first"
    second = s3.put_object(**target, Body=b"second")["VersionId"]
    assert (point / "k").read_bytes() == b"second"
    marker = s3.delete_object(**target)["VersionId"]
    assert os.listdir(point) == [] and not (point / "k").exists()
    for id in [marker, second]:
        s3.delete_object(**target, VersionId=id)
    assert (point / "k").read_bytes() == b"first"


@pytest.mark.parametrize("backend", BACKENDS)
def test_lifecycle_rules_survive_a_crash_and_free_space(work, backend):
    with running(backend, work, osds=1, mount=False, env=SHORT_DAY) as c:
        s3, target = c.s3(), {"Bucket": "logs", "Key": "tmp/k"}
        s3.create_bucket(Bucket="logs", ObjectLockEnabledForBucket=True)
        set_rules(s3, "logs", {"ID": "a b", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 2},
                               "NoncurrentVersionExpiration": {"NoncurrentDays": 1},
                               "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}})
        assert s3.put_object(**target, Body=os.urandom(100_000))["Expiration"].endswith('00:00:00 GMT", rule-id="a%20b"')
        s3.create_multipart_upload(**target)
        kept = s3.put_object(Bucket="logs", Key="kept")["VersionId"]
        held = s3.put_object(Bucket="logs", Key="tmp/held", ObjectLockLegalHoldStatus="ON")["VersionId"]
        c.kill()
        s3 = c.start().s3()
        wait_for("the rules to finish", lambda: (found := versions(s3, "logs"))[0] == [kept, held] and len(found[1]) == 1)
        assert "Uploads" not in s3.list_multipart_uploads(Bucket="logs")
        wait_for("the data to be freed", lambda: c.metrics()["holdfast_meta_stripes_deleted_total"] > 0)
        worker = next(worker for worker in c.status()["workers"] if worker["name"] == "lifecycle")
        assert worker["done"] > 0 and worker["last_error"] is None


@pytest.mark.parametrize("backend", [LOCAL, STORE])
def test_rules_in_restored_metadata_wait_for_the_confirmation(work, backend):
    with running(backend, work, osds=1, mount=False) as c:
        def meta(*args):
            run(HOLDFAST, "admin", "meta", *args, "--data", c.data)

        s3 = c.s3()
        s3.create_bucket(Bucket="restored")
        s3.put_object(Bucket="restored", Key="k")
        due = time.time() + 1
        set_rules(s3, "restored", {"Expiration": {"Days": 1}})
        meta("backup", Path(work, "backup"))
        c.stop()
        meta("restore", Path(work, "backup"), "--yes")
        wait_for("the object to be due", lambda: time.time() > due)
        c.env |= SHORT_DAY
        s3 = c.start().s3()
        wait_for("a pass to be due", lambda: any(worker["name"] == "lifecycle" and worker["pending"] for worker in c.status()["workers"]))
        assert outcome(s3.head_object, Bucket="restored", Key="k") == "ok"
        meta("confirm")
        wait_for("the object to expire", lambda: outcome(s3.head_object, Bucket="restored", Key="k") == "404")


def test_rclone_lists_and_restores_old_versions(shared, work):
    s3 = shared.s3()
    target, user = versioned(s3, "rclone"), User(work, shared.endpoint, "rclone", create_key(shared, "--bucket", "rclone"), "")
    (user.home / ".rclone.conf").write_text(f"[remote]\ntype = s3\nprovider = Other\nendpoint = {user.endpoint}\n"
                                            f"access_key_id = {user.key[0]}\nsecret_access_key = {user.key[1]}\n")
    s3.put_object(**target, Body=b"first")
    # rclone names an old version by its time, and `--s3-version-at` takes whole seconds.
    between = int(time.time()) + 1
    wait_for("the next second", lambda: time.time() > between + 0.1)
    s3.put_object(**target, Body=b"second")
    names = user.run("rclone", "lsf", "--s3-versions", "remote:rclone").stdout.split()
    (old,) = set(names) - {"k"}
    assert len(names) == 2 and user.run("rclone", "cat", "--s3-versions", f"remote:rclone/{old}").stdout == "first"
    s3.delete_object(**target)
    s3.put_object(Bucket="rclone", Key="later")
    user.run("rclone", "copy", "--s3-version-at", time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(between)), "remote:rclone", "restored")
    assert {path.name: path.read_bytes() for path in (user.home / "restored").iterdir()} == {"k": b"first"}


@pytest.mark.full
@pytest.mark.parametrize("backend", BACKENDS)
def test_restic_works_on_a_versioned_bucket_with_an_expiry_rule(work, backend):
    with running(backend, work, osds=1, mount=False, env=SHORT_DAY) as c:
        s3, user = c.s3(), User(work, c.endpoint, "restic", create_key(c, "--bucket", "restic"), "")
        versioned(s3, "restic")
        set_rules(s3, "restic", {"NoncurrentVersionExpiration": {"NoncurrentDays": 1}, "Expiration": {"ExpiredObjectDeleteMarker": True}})

        def restic(*args):
            user.run("restic", "-r", f"s3:{c.endpoint}/restic", *args, RESTIC_PASSWORD="password")

        restic("init")
        for data in [os.urandom(300_000), os.urandom(300_000)]:
            Path(work, "file").write_bytes(data)
            restic("backup", "file")
        restic("forget", "--keep-last", "1", "--prune")
        current = s3.list_objects_v2(Bucket="restic")["KeyCount"]
        wait_for("the pruned files to expire", lambda: [len(ids) for ids in versions(s3, "restic")] == [current, 0])
        assert c.metrics()["holdfast_meta_lifecycle_expired_total"] > 0
        restic("check", "--read-data")
        restic("restore", "latest", "--target", "restored")
        assert Path(work, "restored/file").read_bytes() == data
