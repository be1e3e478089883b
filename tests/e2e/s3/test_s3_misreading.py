"""Requests that a lenient parser would take for others, which destroy or expose data."""
import itertools
import json
from pathlib import Path

import pytest

from support.s3.access import command, gateway, outcome, post_form
from support.s3.policies import allow, block, set_policy
from support.s3.requests import send

NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def shared(module_work):
    with gateway(module_work) as c:
        yield c


@pytest.fixture
def s3(shared):
    return shared.s3()


@pytest.fixture
def bucket(s3):
    name = f"bucket-{next(NUMBERS)}"
    s3.create_bucket(Bucket=name)
    return name


def keys(s3, bucket):
    return [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


def expiry(days, prefix=""):
    rule = f"<Status>Enabled</Status><Filter><Prefix>{prefix}</Prefix></Filter><Expiration><Days>{days}</Days></Expiration>"
    return f"<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>"


def test_days_that_are_no_whole_number_are_refused_by_name(shared, s3, bucket):
    for days in ["3,650", "1 000", "1e3", "1.5", "1e+22", "99999999999"]:
        status, text = send(shared, "PUT", f"/{bucket}?lifecycle", expiry(days))
        assert status == 400 and "Days must be a whole number of at most 2147483647" in text, days
    assert outcome(s3.get_bucket_lifecycle_configuration, Bucket=bucket) == "NoSuchLifecycleConfiguration"


def test_a_settings_file_passes_the_same_checks(shared, s3, bucket):
    exported = json.loads(command(shared, "cluster", "export").stdout)
    file = Path(shared.work, "settings.json")

    def load(lifecycle):
        entry = next(entry for entry in exported["buckets"] if entry["name"] == bucket)
        entry.setdefault("s3", {})["lifecycle"] = lifecycle
        file.write_text(json.dumps(exported))
        return command(shared, "cluster", "import", file, check=False)

    assert "Days must be a whole number" in load(expiry("3,650")).stderr
    assert load(expiry(3650, "<![CDATA[R&D/]]>")).returncode == 0
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"][0]["Filter"] == {"Prefix": "R&D/"}


def test_cdata_is_text(shared, s3, bucket):
    for key in ["RD.txt", "R&D.txt"]:
        s3.put_object(Bucket=bucket, Key=key, Body=b"1")
    assert send(shared, "POST", f"/{bucket}?delete", "<Delete><Object><Key>R<![CDATA[&]]>D.txt</Key></Object></Delete>")[0] == 200
    assert keys(s3, bucket) == ["RD.txt"]

    set_policy(s3, bucket, allow("*", "PutObject PutObjectTagging", f"{bucket}/*"))
    tagging = "<Tagging><TagSet><Tag><Key>team</Key><Value><![CDATA[R&D]]></Value></Tag></TagSet></Tagging>"
    assert send(shared, "PUT", f"/{bucket}/RD.txt?tagging", tagging)[0] == 200
    assert post_form(shared, bucket, {"key": "posted", "tagging": tagging}).status == 204
    for key in ["RD.txt", "posted"]:
        assert s3.get_object_tagging(Bucket=bucket, Key=key)["TagSet"] == [{"Key": "team", "Value": "R&D"}]


def test_a_misspelled_element_changes_nothing(shared, s3, bucket):
    block(s3, bucket, "BlockPublicPolicy")
    flags = "<BlockPublicAcls>true</BlockPublicAcls><BlockPublicPolicies>true</BlockPublicPolicies>"
    for setting, body, name in [
        ("publicAccessBlock", f"<PublicAccessBlockConfiguration>{flags}</PublicAccessBlockConfiguration>", "BlockPublicPolicies"),
        ("notification", "<NotificationConfiguration><QueueConfigurations/></NotificationConfiguration>", "QueueConfigurations"),
        ("lifecycle", expiry(1).replace("</Rule>", "</Rule><Prefix>tmp/</Prefix>"), "Prefix"),
    ]:
        status, text = send(shared, "PUT", f"/{bucket}?{setting}", body)
        assert status == 400 and "MalformedXML" in text and f"{name} is not an element" in text, setting
    assert s3.get_public_access_block(Bucket=bucket)["PublicAccessBlockConfiguration"]["BlockPublicPolicy"]


def test_an_empty_version_or_condition_leaves_the_object_alone(shared, s3, bucket):
    target, source = {"Bucket": bucket, "Key": "a"}, {"x-amz-copy-source": f"{bucket}/b"}
    s3.put_object(**target, Body=b"kept", Tagging="k=v")
    s3.put_object(Bucket=bucket, Key="b", Body=b"other")
    upload = s3.create_multipart_upload(**target)["UploadId"]
    etag = s3.upload_part(**target, UploadId=upload, PartNumber=1, Body=b"part")["ETag"]
    parts = f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"

    for method, query, body, headers in [
        ("DELETE", "?versionId=", "", {}),
        ("DELETE", "?versionId", "", {}),
        ("DELETE", "?tagging&versionId=", "", {}),
        ("PUT", "?tagging&versionId=", "<Tagging><TagSet/></Tagging>", {}),
        ("PUT", "?acl&versionId=", "", {"x-amz-acl": "public-read"}),
        ("PUT", "?legal-hold&versionId=", "<LegalHold><Status>OFF</Status></LegalHold>", {}),
        ("PUT", "?retention&versionId=", "<Retention/>", {}),
        ("DELETE", "", "", {"if-match": ""}),
        *(("PUT", "", "new", {name: ""}) for name in ["if-match", "if-none-match"]),
        *(("POST", f"?uploadId={upload}", parts, {name: ""}) for name in ["if-match", "if-none-match"]),
        ("PUT", "", "", {"x-amz-copy-source": f"{bucket}/b?versionId="}),
        *(("PUT", "", "", source | {f"x-amz-copy-source-if-{name}": ""})
          for name in ["match", "none-match", "modified-since", "unmodified-since"]),
        ("PUT", f"?partNumber=1&uploadId={upload}", "", source | {"x-amz-copy-source-range": ""}),
    ]:
        status, text = send(shared, method, f"/{bucket}/a{query}", body, headers)
        assert status == 400 and "cannot be empty" in text, (method, query, headers, text)
    for method, query in [("DELETE", "?uploadId="), ("PUT", "?partNumber=1&uploadId="), ("PUT", f"?partNumber=&uploadId={upload}")]:
        assert send(shared, method, f"/{bucket}/a{query}")[0] in (400, 404), query

    assert send(shared, "GET", f"/{bucket}/a?versionId=") == (200, "kept") and s3.get_object_tagging(**target)["TagSet"]
    for entry in ["<Key>a</Key><ETag/>", "<Key/>", "<Key>b</Key><VersionId/>"]:
        assert send(shared, "POST", f"/{bucket}?delete", f"<Delete><Object>{entry}</Object></Delete>")[0] == 200
    assert keys(s3, bucket) == ["a"]


def test_a_control_character_in_a_number_is_the_senders_fault(shared):
    for target in ["/home?max-keys=a%01b", "/home?fetch-owner=%01&list-type=2", "/?max-buckets=%00", "/home/a?partNumber=1%1B"]:
        status, text = send(shared, "GET", target)
        assert status == 400 and "InvalidArgument" in text and target.split("?")[1].split("=")[0] in text, text
