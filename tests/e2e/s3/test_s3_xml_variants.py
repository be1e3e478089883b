"""Changes the numbers, text and elements of every XML body. Each variant is refused, or takes effect with its exact meaning.

Python's XML parser says what a variant means. SEEDS=7 runs another seed.
"""
import dataclasses
import datetime
import os
import random
import re
from collections.abc import Callable
from xml.etree import ElementTree

import pytest

from support.s3.access import command, gateway
from support.s3.requests import send

SEED = os.environ.get("SEEDS", "1")
VARIANTS = 60
NUMBERS = {"Days", "Years", "NoncurrentDays", "NewerNoncurrentVersions", "DaysAfterInitiation", "ObjectSizeGreaterThan",
           "ObjectSizeLessThan", "MaxAgeSeconds", "PartNumber"}
BOOLEANS = {"BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets", "ExpiredObjectDeleteMarker", "Quiet",
            "BucketKeyEnabled"}
# What goes into a value, at any place.
PIECES = [",", ",000", " ", " 000", ".5", "e3", "0", "7", "-", "+", "x", "9" * 22, "\n", "٣", "ü", "&amp;", "&lt;", "&#49;", "&#x20;", "&",
          "<![CDATA[&]]>", "<![CDATA[5]]>", "<![CDATA[<a>]]>", "<![CDATA[]]>", "<!-- 1 -->", "<?note 2?>", "<b/>"]


def xml(name, *children, **values):
    return f"<{name}>{''.join(children)}{''.join(f'<{tag}>{value}</{tag}>' for tag, value in values.items())}</{name}>"


def variants(document, name):
    """The document itself, and then others with one or two changes."""
    rng = random.Random(f"{SEED} {name}")

    def change(text):
        values = list(re.finditer(r"(?<=>)[^<>]+(?=</)", text))
        if not values:
            return text
        tag = rng.choice(list(re.finditer(r"<(\w+)(?=[ >])", text)))
        whole = re.compile(rf"<{tag[1]}\b.*?</{tag[1]}>", re.S).match(text, tag.start())
        kind = rng.randrange(10)
        if kind < 6:
            # Numbers are few, and get half of these changes.
            value = rng.choice(rng.choice([values, [value for value in values if value[0].isdigit()] or values]))
            at = rng.randint(value.start(), value.end())
            if kind == 0:
                return f"{text[:at]}<![CDATA[{text[at:value.end()]}]]>{text[value.end():]}"
            return text[:at] + rng.choice(PIECES) + text[at:]
        if not whole:
            return text
        renamed = rng.choice([tag[1] + "s", tag[1].lower(), tag[1][:-1]])
        replacements = [
            "", whole[0] * 2, f"<{tag[1]}/>", f"{whole[0]}text", whole[0] + xml(renamed, "1"), f"<!--{whole[0]}-->",
            f"<![CDATA[{whole[0]}]]>", *[re.sub(rf"(</?){tag[1]}\b", rf"\g<1>{renamed}", whole[0])] * 3]
        return text[:whole.start()] + rng.choice(replacements) + text[whole.end():]

    yield document
    for _ in range(VARIANTS):
        yield change(change(document)) if rng.random() < 0.2 else change(document)


def value_of(name, text):
    """Raises if the text is not of the element's type."""
    word = text.strip(" \t\r\n")
    if name in NUMBERS:
        assert re.fullmatch(r"[+-]?[0-9]+", word), f"{text!r} was taken for a number"
        return int(word)
    if name in BOOLEANS:
        return {"true": True, "false": False}[word.lower()]
    if name.endswith("Date"):
        # Object lock keeps milliseconds.
        return datetime.datetime.fromisoformat(word).astimezone(datetime.UTC).isoformat(timespec="milliseconds")
    return word if name == "Queue" else text


def meaning(document):
    """The path and the value of each element that says something. Stray text has the path of its parent."""
    def leaves(node, path):
        name = node.tag.rpartition("}")[2]
        stray = "".join([node.text or "", *(child.tail or "" for child in node)])
        if len(node) == 0 and (stray or name in NUMBERS | BOOLEANS):
            yield f"{path}/{name}", value_of(name, stray)
        elif stray.strip():
            yield f"{path}/{name}", stray
        for child in node:
            yield from leaves(child, f"{path}/{name}")

    return sorted((leaf for leaf in leaves(ElementTree.fromstring(document), "") if leaf[1] is not False), key=repr)


@dataclasses.dataclass
class Setting:
    """`{object}` in the target is a new object for each variant. `matters` leaves out what the gateway need not store or may add."""
    target: str
    document: str
    matters: Callable[[str, object], bool] = lambda _path, _value: True


TAGS = xml("Tagging", xml("TagSet", xml("Tag", Key="team", Value="R and D"), xml("Tag", Key="year", Value="2030")))
GRANTEE = '<Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="{}">{}</Grantee>'
ACL = xml("AccessControlPolicy", xml("AccessControlList",
          xml("Grant", GRANTEE.format("Group", xml("URI", "http://acs.amazonaws.com/groups/global/AllUsers")), Permission="READ"),
          xml("Grant", GRANTEE.format("CanonicalUser", xml("ID", "holdfast")), Permission="FULL_CONTROL")))
LIFECYCLE = xml(
    "LifecycleConfiguration",
    xml("Rule", xml("Filter", xml("And", xml("Tag", Key="k", Value="v"), Prefix="tmp/", ObjectSizeGreaterThan=10, ObjectSizeLessThan=5000)),
        xml("Expiration", Days=3650), xml("NoncurrentVersionExpiration", NoncurrentDays=30, NewerNoncurrentVersions=5), Status="Enabled"),
    xml("Rule", xml("Filter", Prefix="old/"), xml("Expiration", Date="2040-01-01T00:00:00Z"),
        xml("AbortIncompleteMultipartUpload", DaysAfterInitiation=14), Status="Enabled"))
KEY_FILTER = xml("Filter", xml("S3Key", xml("FilterRule", Name="prefix", Value="photos/")))

SETTINGS = {
    "lifecycle": Setting("/plain?lifecycle", LIFECYCLE, lambda path, _: not path.endswith("/ID")),
    "cors": Setting("/plain?cors", xml("CORSConfiguration", *[
        xml("CORSRule", ID="site", AllowedMethod="GET", AllowedOrigin=origin, MaxAgeSeconds=3600)
        for origin in ["https://a.example", "*"]])),
    "bucket-tags": Setting("/plain?tagging", TAGS),
    "object-tags": Setting("/plain/{object}?tagging", TAGS),
    "block": Setting("/blocked?publicAccessBlock", xml(
        "PublicAccessBlockConfiguration", BlockPublicAcls="true", IgnorePublicAcls="false", BlockPublicPolicy="true",
        RestrictPublicBuckets="true")),
    "ownership": Setting("/blocked?ownershipControls", xml("OwnershipControls", xml("Rule", ObjectOwnership="BucketOwnerPreferred"))),
    "notification": Setting("/blocked?notification", xml("NotificationConfiguration", xml(
        "QueueConfiguration", KEY_FILTER, Id="thumbs", Queue="arn:minio:sqs::hook:webhook", Event="s3:ObjectCreated:*")),
        lambda path, _: not path.endswith("/Name")),
    # The elements of other servers are ignored here.
    "versioning": Setting("/blocked?versioning", xml("VersioningConfiguration", Status="Enabled"),
                          lambda path, _: path.endswith("/Status")),
    "lock": Setting("/locked?object-lock", xml(
        "ObjectLockConfiguration", xml("Rule", xml("DefaultRetention", Mode="GOVERNANCE", Days=3650)), ObjectLockEnabled="Enabled")),
    "retention": Setting("/held/{object}?retention", xml("Retention", Mode="GOVERNANCE", RetainUntilDate="2040-01-01T00:00:00Z")),
    "legal-hold": Setting("/held/{object}?legal-hold", xml("LegalHold", Status="ON")),
    "bucket-acl": Setting("/plain?acl", ACL, lambda path, _: "/Owner/" not in path and not path.endswith("/DisplayName")),
    "object-acl": Setting("/plain/{object}?acl", ACL, lambda path, _: "/Owner/" not in path and not path.endswith("/DisplayName")),
}


@pytest.fixture(scope="module")
def shared(module_work):
    with gateway(module_work) as c:
        for name in ["plain", "blocked", "locked", "held"]:
            c.s3().create_bucket(Bucket=name, ObjectLockEnabledForBucket=name in ("locked", "held"))
        command(c, "webhook", "create", "hook", "--url", c.endpoint, "--bucket", "blocked")
        yield c


def is_refused(status, text):
    assert status in (200, 204, 400, 403, 404, 501), text
    return status >= 400


def check_outcomes(refusals):
    assert not refusals[0], "the unchanged document is refused"
    assert any(refusals) and refusals.count(False) > 1


@pytest.mark.parametrize("name", SETTINGS)
def test_a_setting_is_stored_as_it_is_meant(shared, name):
    setting, refusals = SETTINGS[name], []

    def essence(document):
        return {leaf for leaf in meaning(document) if setting.matters(*leaf)}

    def stored(target):
        status, text = send(shared, "GET", target)
        return essence(text) if status == 200 else set()

    target = None
    for number, variant in enumerate(variants(setting.document, name)):
        if target is None or "{object}" in setting.target and not refusals[-1]:
            target = setting.target.format(object=f"{name}-{number}")
            if "{object}" in setting.target:
                assert send(shared, "PUT", target.partition("?")[0], "1")[0] == 200
            expected = stored(target)

        refusals.append(is_refused(*send(shared, "PUT", target, variant)))
        if not refusals[-1]:
            expected = essence(variant)
        assert stored(target) == expected, variant
    check_outcomes(refusals)


def test_exactly_the_named_keys_are_deleted(shared):
    def existing():
        return {entry["Key"] for entry in s3.list_objects_v2(Bucket="deleted").get("Contents", [])}

    s3, refusals = shared.s3(), []
    s3.create_bucket(Bucket="deleted")
    for variant in variants(xml("Delete", xml("Object", Key="RD.txt"), xml("Object", Key="2030"), Quiet="false"), "delete"):
        for key in {"RD.txt", "2030"} - existing():
            s3.put_object(Bucket="deleted", Key=key, Body=b"")

        status, text = send(shared, "POST", "/deleted?delete", variant)
        refusals.append(is_refused(status, text))
        said = [] if refusals[-1] else meaning(variant)
        assert {path for path, _ in said} <= {"/Delete/Object/Key"}, variant
        named = {key for _, key in said}
        assert existing() == {"RD.txt", "2030"} - named, variant
        assert refusals[-1] or {key for path, key in meaning(text) if path.endswith("/Key")} == named, variant
    check_outcomes(refusals)


def test_an_upload_is_completed_with_the_named_part_or_not_at_all(shared):
    s3, target, refusals, upload = shared.s3(), {"Bucket": "plain", "Key": "joined"}, [], None
    # The parts are equal, so only the number tells which one is meant.
    document = xml("CompleteMultipartUpload", xml("Part", PartNumber=1, ETag='"c4ca4238a0b923820dcc509a6f75849b"'))
    for variant in variants(document, "complete"):
        if not upload:
            upload = s3.create_multipart_upload(**target)["UploadId"]
            s3.upload_part(**target, UploadId=upload, PartNumber=1, Body=b"1")

        refusals.append(is_refused(*send(shared, "POST", f"/plain/joined?uploadId={upload}", variant)))
        if not refusals[-1]:
            assert meaning(variant) == meaning(document) and s3.get_object(**target)["Body"].read() == b"1", variant
            upload = None
    check_outcomes(refusals)


def test_a_new_bucket_has_the_named_tags(shared):
    def tags(document):
        return [(path.rpartition("/")[2], value) for path, value in meaning(document) if re.search("/(Tags|TagSet)(/|$)", path)]

    document, refusals = xml("CreateBucketConfiguration", xml("Tags", xml("Tag", Key="year", Value="2030"))), []
    for number, variant in enumerate(variants(document, "create")):
        name = f"/new-{number}"
        refusals.append(is_refused(*send(shared, "PUT", name, variant)))
        status, text = send(shared, "GET", f"{name}?tagging")
        if refusals[-1]:
            assert "NoSuchBucket" in text, variant
        else:
            assert (tags(text) if status == 200 else []) == tags(variant), variant
    check_outcomes(refusals)


def test_an_encryption_rule_is_confirmed_only_as_it_stands(shared):
    """The gateway stores nothing of it."""
    rule = xml("Rule", xml("BlockedEncryptionTypes", EncryptionType="SSE-C"), BucketKeyEnabled="false")
    document, refusals = xml("ServerSideEncryptionConfiguration", rule), []
    for variant in variants(document, "encryption"):
        refusals.append(is_refused(*send(shared, "PUT", "/plain?encryption", variant)))
        if not refusals[-1]:
            assert {(path, value.strip()) for path, value in meaning(variant)} <= set(meaning(document)), variant
    check_outcomes(refusals)
