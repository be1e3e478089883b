"""Tags, ACLs and CORS rules, on flat and tree buckets and on several gateways."""
import functools
import itertools
import os
import urllib.parse
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.releases.fixtures import migrated
from support.s3.access import client, create_key, http, outcome
from support.s3.calls import tagging, upload_in_parts
from support.s3.operations import allowed_operations

NUMBERS = itertools.count()
ORIGIN = "https://app.example.com"
RULES = [{"ID": "<uploads>", "AllowedOrigins": ["https://*.example.com"], "AllowedMethods": ["GET", "PUT"], "AllowedHeaders": ["X-Amz-*"],
          "ExposeHeaders": ["ETag"], "MaxAgeSeconds": 60},
         {"AllowedOrigins": ["*"], "AllowedMethods": ["HEAD"]}]


@pytest.fixture(scope="module")
def s3(shared):
    return shared.s3(parameter_validation=False)


@pytest.fixture(scope="module")
def anonymous(shared):
    return client(shared, None)


@pytest.fixture(params=["flat", "tree"])
def bucket(request, shared, s3):
    name = f"{request.param}-{next(NUMBERS)}"
    if request.param == "flat":
        s3.create_bucket(Bucket=name)
    else:
        run(HOLDFAST, "fs", "create", name, "--data", shared.data)
    return name


def tags_of(call, **target):
    return {tag["Key"]: tag["Value"] for tag in call(**target)["TagSet"]}


def preflight(cluster, bucket, method="PUT", origin=ORIGIN, headers="x-amz-acl, x-amz-meta-a"):
    asked = {"Origin": origin, "Access-Control-Request-Method": method, "Access-Control-Request-Headers": headers}
    return http(cluster, "OPTIONS", f"/{bucket}/k", asked)


def test_object_tags_change_without_the_object(s3, bucket):
    target, tags = {"Bucket": bucket, "Key": "a/k"}, {"<a> & b": "grüße=+\"", "empty": ""}
    stored = functools.partial(tags_of, s3.get_object_tagging, **target)
    s3.put_object(**target, Body=b"data", Tagging=urllib.parse.urlencode(tags))
    assert stored() == tags and s3.get_object(**target)["TagCount"] == 2
    listed = s3.list_objects_v2(Bucket=bucket)["Contents"]
    largest = {str(n).ljust(128, "語"): "語" * 256 for n in range(10)}
    s3.put_object_tagging(**target, **tagging(largest.items()))
    for bad in [[(str(n), "") for n in range(11)], [("k" * 129, "")], [("k", "v" * 257)], [("", "v")],
                [("k", "1"), ("k", "2")], [("a\nb", "")]]:
        assert outcome(s3.put_object_tagging, **target, **tagging(bad)) == "InvalidTag"
        assert outcome(s3.put_object, **target, Tagging=urllib.parse.urlencode(bad)) == "InvalidTag"
    assert stored() == largest and s3.list_objects_v2(Bucket=bucket)["Contents"] == listed
    assert not [name for name in s3.head_object(**target)["ResponseMetadata"]["HTTPHeaders"] if name.startswith("holdfast")]
    s3.delete_object_tagging(**target, VersionId="null")
    assert stored() == {}
    upload_in_parts(s3, target, Tagging="parts=1")
    assert stored() == {"parts": "1"}
    s3.put_object(**target)
    assert stored() == {}
    for key in ["absent", "a/"]:
        assert outcome(s3.put_object_tagging, Bucket=bucket, Key=key, **tagging([("k", "v")])) == "NoSuchKey"


def test_a_copy_takes_the_tags_of_its_source_and_not_its_acl(s3, anonymous, bucket):
    s3.put_object(Bucket=bucket, Key="source", Body=b"data", Tagging="old=1", ACL="public-read")
    target = {"Bucket": bucket, "Key": "copy"}
    for options, tags, read in [({}, {"old": "1"}, "AccessDenied"), ({"MetadataDirective": "REPLACE"}, {"old": "1"}, "AccessDenied"),
                                ({"TaggingDirective": "REPLACE", "Tagging": "new=2", "ACL": "public-read"}, {"new": "2"}, "ok"),
                                ({"TaggingDirective": "REPLACE"}, {}, "AccessDenied")]:
        s3.copy_object(**target, CopySource=f"{bucket}/source", **options)
        assert (tags_of(s3.get_object_tagging, **target), outcome(anonymous.get_object, **target)) == (tags, read)


def test_bucket_settings_end_with_their_bucket(s3, anonymous, bucket):
    largest = {str(n).ljust(128, "語"): "語" * 256 for n in range(50)}
    s3.put_bucket_tagging(Bucket=bucket, **tagging(largest.items()))
    assert outcome(s3.put_bucket_tagging, Bucket=bucket, **tagging([*largest.items(), ("more", "")])) == "InvalidTag"
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": RULES})
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    assert tags_of(s3.get_bucket_tagging, Bucket=bucket) == largest and s3.get_bucket_cors(Bucket=bucket)["CORSRules"] == RULES
    calls = [s3.get_bucket_tagging, s3.get_bucket_cors, anonymous.list_objects_v2]
    s3.delete_bucket(Bucket=bucket)
    assert [outcome(call, Bucket=bucket) for call in calls] == ["NoSuchBucket", "NoSuchBucket", "AccessDenied"]
    s3.create_bucket(Bucket=bucket)
    assert outcome(s3.create_bucket, Bucket=bucket, ACL="public-read") == "BucketAlreadyOwnedByYou"
    assert [outcome(call, Bucket=bucket) for call in calls] == ["NoSuchTagSet", "NoSuchCORSConfiguration", "AccessDenied"]


def test_an_acl_opens_only_its_own_object_or_listing(shared, s3, anonymous, bucket):
    stranger = client(shared, create_key(shared, "--bucket", "other"))
    for acl in ["private", "authenticated-read", "public-read"]:
        s3.put_object(Bucket=bucket, Key=acl, Body=b"data", ACL=acl)

    def reads(reader):
        keys = ["private", "authenticated-read", "public-read", "absent"]
        return [outcome(reader.get_object, Bucket=bucket, Key=key) for key in keys] + [outcome(reader.list_objects_v2, Bucket=bucket)]

    no = "AccessDenied"
    assert (reads(anonymous), reads(stranger)) == ([no, no, "ok", no, no], [no, "ok", "ok", no, no])
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    assert reads(anonymous) == [no, no, "ok", "NoSuchKey", "ok"]
    s3.put_bucket_acl(Bucket=bucket, ACL="authenticated-read")
    assert (reads(anonymous), reads(stranger)) == ([no, no, "ok", no, no], [no, "ok", "ok", "NoSuchKey", "ok"])

    target = {"Bucket": bucket, "Key": "public-read"}
    assert http(shared, "GET", f"/{bucket}/public-read?response-content-type=text/html").status == 400
    s3.put_object(**target, Body=b"replaced")
    assert outcome(anonymous.get_object, **target) == no
    upload_in_parts(s3, target, ACL="public-read")
    assert anonymous.get_object(**target)["Body"].read() == b"data"


def test_public_reads_allow_no_other_operation(shared, s3):
    s3.create_bucket(Bucket="guarded", ACL="public-read")
    s3.put_object(Bucket="guarded", Key="kept", Body=b"kept", ACL="public-read")
    upload = s3.create_multipart_upload(Bucket="guarded", Key="kept")["UploadId"]
    public = {"GetObject", "HeadObject", "HeadBucket", "ListObjects", "ListObjectsV2", "ListObjectVersions"}
    assert allowed_operations(shared, None, upload) == public
    assert allowed_operations(shared, create_key(shared, "--bucket", "other"), upload) == public | {"ListBuckets"}


def test_grants_are_accepted_where_they_equal_a_canned_acl(s3, anonymous, bucket):
    target = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**target, ACL="public-read")
    public = {name: s3.get_object_acl(**target)[name] for name in ["Owner", "Grants"]}
    everyone, owner = public["Grants"]
    s3.put_object_acl(**target, AccessControlPolicy=public | {"Grants": [owner]})
    for options in [{"ACL": "aws-exec-read"}, {"GrantRead": "id=other"},
                    {"AccessControlPolicy": public | {"Grants": [owner, everyone | {"Permission": "WRITE"}]}}]:
        assert outcome(s3.put_object_acl, **target, **options) == outcome(s3.put_bucket_acl, Bucket=bucket, **options) == "NotImplemented"
    assert outcome(s3.put_object_acl, **target) == "InvalidRequest"
    assert outcome(anonymous.get_object, **target) == "AccessDenied" and s3.get_bucket_acl(Bucket=bucket)["Grants"] == [owner]
    s3.put_object_acl(**target, AccessControlPolicy=public)
    assert outcome(anonymous.get_object, **target) == "ok"


def test_tags_and_the_acl_follow_a_file_on_the_mount(shared, s3, anonymous):
    Path(shared.path("page")).write_text("old")
    s3.put_object_acl(Bucket="home", Key="page", ACL="public-read")
    s3.put_object_tagging(Bucket="home", Key="page", **tagging([("k", "v")]))
    s3.put_bucket_tagging(Bucket="home", **tagging([("k", "v")]))
    Path(shared.path("page")).write_text("new")
    os.rename(shared.path("page"), shared.path("moved"))
    Path(shared.path("page")).write_text("private")
    assert anonymous.get_object(Bucket="home", Key="moved")["Body"].read() == b"new"
    assert outcome(anonymous.get_object, Bucket="home", Key="page") == "AccessDenied"
    assert tags_of(s3.get_object_tagging, Bucket="home", Key="moved") == {"k": "v"}
    assert os.listxattr(shared.mnt) == os.listxattr(shared.path("moved")) == []


def test_cors_rules_select_headers_and_grant_no_access(shared, s3, bucket):
    def cors(response):
        return response.status, {name[15:]: value for name, value in response.getheaders() if name.startswith("access-control-")}

    assert cors(preflight(shared, bucket)) == cors(preflight(shared, "absent")) == (403, {})
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": RULES})
    for change in [{"AllowedMethods": ["PATCH"]}, {"AllowedOrigins": ["*.*"]}, {"ExposeHeaders": ["a\nb"]}, {"MaxAgeSeconds": -1}]:
        assert outcome(s3.put_bucket_cors, Bucket=bucket, CORSConfiguration={"CORSRules": [RULES[0] | change]}) == "InvalidRequest"
    allowed = {"allow-origin": ORIGIN, "allow-credentials": "true", "allow-methods": "GET, PUT", "expose-headers": "ETag", "max-age": "60"}
    assert cors(preflight(shared, bucket)) == (200, allowed | {"allow-headers": "x-amz-acl, x-amz-meta-a"})
    for change in [{"method": "DELETE"}, {"origin": ORIGIN + ".org"}, {"headers": "x-amz-acl, other"}]:
        assert cors(preflight(shared, bucket, **change)) == (403, {})
    assert cors(http(shared, "PUT", f"/{bucket}/k", {"Origin": ORIGIN})) == (403, allowed)
    assert cors(http(shared, "HEAD", f"/{bucket}/k", {"Origin": "null"})) == (403, {"allow-origin": "*", "allow-methods": "HEAD"})
    assert http(shared, "GET", f"/{bucket}/k").getheader("Vary") == "Origin"
    s3.delete_bucket_cors(Bucket=bucket)
    assert cors(preflight(shared, bucket)) == (403, {})


def test_settings_apply_at_once_on_every_gateway(lab):
    a, b = lab.node("a", osds=1), lab.node("b", osds=0, options=["--roles", "gateway"])
    b.join(a.init())
    target = {"Bucket": "both", "Key": "k"}
    wait_for("the second gateway", lambda: outcome(b.s3().list_buckets) == "ok")
    b.s3().create_bucket(Bucket="both")
    for writer, reader in [(a, b), (b, a)]:
        s3, anonymous = writer.s3(), client(reader, None)

        def observed(reader=reader, anonymous=anonymous):
            return (outcome(anonymous.get_object, **target), outcome(anonymous.list_objects_v2, Bucket="both"),
                    preflight(reader, "both").status, tags_of(reader.s3().get_object_tagging, **target))

        s3.put_object(**target, ACL="public-read", Tagging="k=v")
        s3.put_bucket_acl(Bucket="both", ACL="public-read")
        s3.put_bucket_cors(Bucket="both", CORSConfiguration={"CORSRules": RULES})
        assert observed() == ("ok", "ok", 200, {"k": "v"})
        s3.put_object_acl(**target, ACL="private")
        s3.delete_object_tagging(**target)
        s3.put_bucket_acl(Bucket="both", ACL="private")
        s3.delete_bucket_cors(Bucket="both")
        assert observed() == ("AccessDenied", "AccessDenied", 403, {})


@pytest.mark.root
def test_the_settings_of_a_migrated_cluster_outlive_a_crash(work):
    with migrated(work, "mirrored") as c:
        s3, target = c.start().s3(), {"Bucket": "home", "Key": "new"}
        s3.put_object(**target, ACL="private")
        s3.put_object_acl(**target, ACL="private")
        s3.delete_bucket_cors(Bucket="home")
        changes = [(s3.create_bucket, {"Bucket": "opened", "ACL": "public-read"}), (s3.put_object, target | {"Tagging": "k=v"}),
                   (s3.put_object_acl, target | {"ACL": "public-read"}),
                   (s3.put_bucket_cors, {"Bucket": "home", "CORSConfiguration": {"CORSRules": RULES}})]
        assert {outcome(call, **arguments) for call, arguments in changes} == {"ok"}
        c.kill()
        anonymous = client(c.start(), None)
        assert outcome(anonymous.get_object, **target) == outcome(anonymous.head_bucket, Bucket="opened") == "ok"
        assert preflight(c, "home").status == 200 and tags_of(c.s3().get_object_tagging, **target) == {"k": "v"}
