"""A request runs as the operation it names, with all its options, or it changes nothing."""
import email.utils
import http.client
import json
import urllib.parse

import botocore
import pytest
from botocore.auth import S3SigV4Auth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from signer import Signer, raw, sha
from support.s3.access import outcome
from support.s3.operations import IMPLEMENTED, UNCONFIGURED, contents, example


@pytest.fixture(scope="module")
def s3(shared):
    return shared.s3(parameter_validation=False, inject_host_prefix=False)


def send(s3, operation, **known):
    """Sends an operation with its required arguments and returns the HTTP status."""
    shape = s3.meta.service_model.operation_model(operation).input_shape
    arguments = {name: known.get(name, value) for name, value in example(shape).items()}
    try:
        return getattr(s3, botocore.xform_name(operation))(**arguments)["ResponseMetadata"]["HTTPStatusCode"]
    except ClientError as e:
        return e.response["ResponseMetadata"]["HTTPStatusCode"]


def read(s3, key):
    return s3.get_object(Bucket="home", Key=key)["Body"].read()


def presign(cluster, method, path, options):
    request = AWSRequest(method, f"{cluster.endpoint}{path}?{urllib.parse.urlencode(options, quote_via=urllib.parse.quote)}")
    S3SigV4QueryAuth(Credentials(*cluster.keys), "s3", "us-east-1").add_auth(request)
    return request.url[len(cluster.endpoint):]


def test_every_unimplemented_operation_of_the_model_changes_nothing(shared, s3):
    operations = set(s3.meta.service_model.operation_names)
    assert IMPLEMENTED | {"RenameObject", "UpdateObjectEncryption"} <= operations
    s3.create_bucket(Bucket="empty")
    s3.put_object(Bucket="home", Key="kept", Body=b"kept")
    before, commits = contents(s3), shared.metrics()["holdfast_s3_commits_total"]
    # A mistaken request could overwrite the object, delete the empty bucket or create the absent one.
    statuses = {(name, bucket): send(s3, name, Bucket=bucket, Key="kept")
                for name in sorted(operations - IMPLEMENTED) for bucket in ("home", "empty", "absent")}
    assert {(name, status) for (name, _), status in statuses.items() if status != 501} == set()
    assert shared.metrics()["holdfast_s3_commits_total"] == commits
    assert contents(s3) == before and read(s3, "kept") == b"kept"
    for name in sorted(IMPLEMENTED):
        assert send(s3, name, Bucket="scratch", CopySource="home/kept") < 500, name


@pytest.mark.parametrize("method,query,headers", [
    ("PUT", "future=", {}), ("PUT", "partNumber=1", {}), ("PUT", "uploadId=1", {}), ("PUT", "append=&position=4", {}),
    ("DELETE", "future=", {}), ("DELETE", "acl=", {}), ("DELETE", "uploads=", {}),
    ("PUT", "", {"x-amz-rename-source": "other"}), ("PUT", "", {"content-range": "bytes 4-6/7"}),
])
def test_a_write_that_is_not_understood_changes_nothing(shared, s3, method, query, headers):
    s3.put_object(Bucket="home", Key="kept", Body=b"kept")
    signed, _ = Signer(shared).headers(method, "/home/kept", sha(b"new"), headers, query)
    assert raw(shared, method, f"/home/kept?{query}", signed, b"new")[0] == 501
    assert read(s3, "kept") == b"kept"


def test_a_read_of_an_unknown_subresource_gets_no_listing(shared, s3):
    s3.put_object(Bucket="home", Key="kept", Body=b"kept")
    for path, query, status in [
        ("/home", {"events": ""}, 400), ("/", {"events": "a"}, 501),
        ("/home", {"replication-metrics": "2"}, 501), ("/home", {"future": ""}, 501), ("/home/kept", {"lambdaArn": "a"}, 501),
        ("/home", {"prefix": "", "marker": "", "_": "17", "metadata": "true"}, 200), ("/", {"prefix": ""}, 200),
    ]:
        assert raw(shared, "GET", presign(shared, "GET", path, query))[0] == status, query


def test_harmless_parameters_keep_working(shared):
    # The JavaScript SDK adds these to a presigned upload. The checksum is that of an empty body.
    options = {"x-id": "PutObject", "X-Amz-Content-Sha256": "UNSIGNED-PAYLOAD", "x-amz-checksum-crc32": "AAAAAA==",
               "x-amz-sdk-checksum-algorithm": "CRC32"}
    assert raw(shared, "PUT", presign(shared, "PUT", "/home/extra", options), body=b"data")[0] == 200
    assert raw(shared, "GET", presign(shared, "GET", "/home/extra", {"v": "2", "download": "", "session": "a"})) == (200, "data")


def test_options_in_the_query_act_like_headers(shared, s3):
    def put(key, options, body=b""):
        return raw(shared, "PUT", presign(shared, "PUT", f"/home/{key}", options), body=body)[0]

    assert put("source", {"x-amz-meta-a": "1 + 1", "X-Amz-Meta-B": "2", "Content-Type": "a/b"}, b"data") == 200
    head = s3.head_object(Bucket="home", Key="source")
    assert (head["Metadata"], head["ContentType"]) == ({"a": "1 + 1", "b": "2"}, "a/b")
    assert put("copy", {"x-amz-copy-source": "/home/source"}) == 200
    assert put("copy", {"x-amz-copy-source": "/home/source", "x-amz-copy-source-if-match": '"other"'}) == 412
    assert put("copy", {"x-amz-server-side-encryption": "AES256"}) == 501
    assert put("copy", {"x-amz-checksum-crc32": "AAAAAQ=="}, b"other") == 400
    assert put("copy", {"x-amz-meta-a": "line\nbreak"}) == 400
    assert put("copy", {"x-amz-meta-a": "1", "X-Amz-Meta-A": "2"}) == 400
    assert read(s3, "copy") == b"data"
    assert s3.head_object(Bucket="home", Key="copy", ResponseContentType="c/d")["ContentType"] == "c/d"


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_a_presigned_url_takes_no_unsigned_options(shared, s3, version):
    s3.put_object(Bucket="home", Key="private", Body=b"private")
    url = shared.s3(signature_version=version).generate_presigned_url("put_object", Params={"Bucket": "home", "Key": "granted"})
    path = url[len(shared.endpoint):]
    assert raw(shared, "PUT", path, body=b"mine")[0] == 200
    assert raw(shared, "PUT", path + "&x-amz-copy-source=home/private")[0] == 403
    assert raw(shared, "PUT", path, {"x-amz-copy-source": "home/private"})[0] == 403
    assert raw(shared, "PUT", path.replace("granted", "private"))[0] == 403
    assert (read(s3, "granted"), read(s3, "private")) == (b"mine", b"private")


@pytest.mark.parametrize("method,path,query,length", [
    ("POST", "/home", "delete=", 1 << 30), ("POST", "/home/k", "uploadId=1", 1 << 30), ("PUT", "/new", "", 1 << 30),
    ("PUT", "/home/k", "", 6 << 30),
])
def test_an_oversized_request_is_refused_from_its_declared_length(shared, method, path, query, length):
    headers, _ = Signer(shared).headers(method, path, "UNSIGNED-PAYLOAD", {}, query)
    connection = http.client.HTTPConnection(urllib.parse.urlparse(shared.endpoint).netloc, timeout=30)
    connection.request(method, f"{path}?{query}", headers=headers | {"Content-Length": str(length)})
    assert connection.getresponse().status == 400


@pytest.mark.parametrize("declared", [True, False])
def test_a_client_that_sends_an_oversized_body_gets_the_error(shared, declared):
    body = b"<Delete>" + b"<Object><Key>k</Key></Object>" * 2_000_000 + b"</Delete>"
    headers, _ = Signer(shared).headers("POST", "/home", "UNSIGNED-PAYLOAD", {}, "delete=")
    status, text = raw(shared, "POST", "/home?delete=", headers, body if declared else iter([body]))
    assert status == 400 and "MaxMessageLengthExceeded" in text


def test_a_setting_that_cannot_be_set_reads_as_not_configured(s3):
    for name, (_, expected) in UNCONFIGURED.items():
        call, arguments = getattr(s3, botocore.xform_name(name)), example(s3.meta.service_model.operation_model(name).input_shape)
        assert [outcome(call, **arguments | {"Bucket": bucket}) for bucket in ["home", "absent"]] == [expected, "NoSuchBucket"], name
        assert send(s3, name, Bucket="home") == (200 if expected == "ok" else 404)


def test_a_signature_mismatch_names_the_host(shared):
    signed, _ = Signer(shared).headers("GET", "/home", sha(b""))
    changed = {name: value for name, value in signed.items() if name.lower() != "host"} | {"Host": "<upstream>:9000"}
    for path, headers in [("/home", changed), (presign(shared, "GET", "/home", {}), {"Host": changed["Host"]})]:
        status, text = raw(shared, "GET", path, headers)
        assert status == 403 and "<Code>SignatureDoesNotMatch" in text and "&lt;upstream&gt;:9000" in text


def test_a_signature_may_take_its_time_from_the_date_header(shared):
    request = AWSRequest("GET", f"{shared.endpoint}/home", {"Date": "replaced by the signer"})
    S3SigV4Auth(Credentials(*shared.keys), "s3", "us-east-1").add_auth(request)
    headers = dict(request.headers)
    assert "X-Amz-Date" not in headers and raw(shared, "GET", "/home", headers)[0] == 200
    assert raw(shared, "GET", "/home", headers | {"Date": email.utils.formatdate(0)})[0] == 403


def test_signed_headers_may_be_listed_in_any_order(shared):
    headers, _ = Signer(shared).headers("GET", "/home", sha(b""))
    headers["Authorization"] = headers["Authorization"].replace(";x-amz-date", "").replace("=host;", "=x-amz-date;host;")
    assert "=x-amz-date;" in headers["Authorization"] and raw(shared, "GET", "/home", headers)[0] == 200


def test_the_parameter_x_id_does_not_choose_the_operation(shared, s3):
    s3.create_bucket(Bucket="x-id")
    headers, _ = Signer(shared).headers("DELETE", "/x-id", sha(b""), query="cors=&x-id=DeleteBucket")
    assert raw(shared, "DELETE", "/x-id?cors=&x-id=DeleteBucket", headers)[0] == 204

    target, tags = {"Bucket": "x-id", "Key": "k"}, b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
    s3.put_object(**target)
    url = shared.s3(signature_version="s3").generate_presigned_url("put_object", target)
    assert raw(shared, "PUT", url.removeprefix(shared.endpoint) + "&x-id=PutObjectTagging", body=tags)[0] == 200
    assert s3.get_object(**target)["Body"].read() == tags and s3.get_object_tagging(**target)["TagSet"] == []


def test_replies_show_control_characters_as_replacement_characters(s3):
    bucket, key, shown = {"Bucket": "controls"}, "a\x01", "a\ufffd"
    s3.create_bucket(**bucket)
    upload = s3.create_multipart_upload(**bucket, Key=key)
    target = bucket | {"Key": key, "UploadId": upload["UploadId"]}
    parts = [{"PartNumber": 1, "ETag": s3.upload_part(**target, PartNumber=1, Body=b"x")["ETag"]}]
    replies = [upload, s3.list_parts(**target), *s3.list_multipart_uploads(**bucket)["Uploads"]]
    replies += [s3.complete_multipart_upload(**target, MultipartUpload={"Parts": parts})]
    replies += s3.delete_objects(**bucket, Delete={"Objects": [{"Key": key}]})["Deleted"]
    assert [reply["Key"] for reply in replies] == [shown] * 5

    s3.put_bucket_cors(**bucket, CORSConfiguration={"CORSRules": [{"ID": key, "AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]})
    assert s3.get_bucket_cors(**bucket)["CORSRules"][0]["ID"] == shown
    assert s3.list_buckets(Prefix=key)["Prefix"] == shown


def test_the_readiness_path_needs_no_key(shared):
    assert raw(shared, "GET", "/_readyz") == (200, "ok\n") and raw(shared, "HEAD", "/_readyz") == (200, "")


def test_a_policy_returns_with_its_own_line_ends(s3):
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::line-ends/*"}
    text = json.dumps({"Version": "2012-10-17", "Statement": [statement]}, indent=1).replace("\n", "\r\n")
    s3.create_bucket(Bucket="line-ends")

    s3.put_bucket_policy(Bucket="line-ends", Policy=text)
    assert s3.get_bucket_policy(Bucket="line-ends")["Policy"] == text


def test_an_empty_option_counts_as_absent(shared, s3):
    def put(name):
        signed, _ = Signer(shared).headers("PUT", "/home/options", sha(name.encode()), {name: ""}, "")
        return raw(shared, "PUT", "/home/options", signed, name.encode())[0]

    for option in ["acl", "storage-class", "grant-read", "website-redirect-location", "server-side-encryption", "object-lock-mode",
                   "server-side-encryption-aws-kms-key-id", "object-lock-legal-hold", "expected-bucket-owner", "sdk-checksum-algorithm"]:
        assert (put(f"x-amz-{option}"), read(s3, "options")) == (200, f"x-amz-{option}".encode())
    assert raw(shared, "PUT", presign(shared, "PUT", "/home/options", {"x-amz-acl": ""}), body=b"kept")[0] == 200
    for needed in ["x-amz-copy-source", "x-amz-write-offset-bytes"]:
        assert put(needed) >= 400 and read(s3, "options") == b"kept"

    upload = s3.create_multipart_upload(Bucket="home", Key="options")["UploadId"]
    for path, query, empty in [
        ("/home", {}, "max-keys encoding-type"), ("/home", {"list-type": 2}, "max-keys fetch-owner"),
        ("/home", {"versions": ""}, "max-keys key-marker version-id-marker"), ("/home", {"uploads": ""}, "max-uploads upload-id-marker"),
        ("/home/options", {"uploadId": upload}, "max-parts part-number-marker"), ("/", {}, "max-buckets"),
        ("/home/options", {}, "response-expires"),
    ]:
        status, _ = raw(shared, "GET", presign(shared, "GET", path, query | dict.fromkeys(empty.split(), "")))
        assert status == 200, empty


@pytest.mark.parametrize("date", ["Sun, 7 Mar 2021 10:00:00 GMT", "Sunday, 07-Mar-21 10:00:00 GMT", "Sun Mar 7 10:00:00 2021"])
def test_every_form_of_a_date_is_a_condition(shared, s3, date):
    def status(method, path, headers):
        return raw(shared, method, path, Signer(shared).headers(method, path, sha(b""), headers, "")[0], b"")[0]

    s3.put_object(Bucket="home", Key="dated", Body=b"dated")
    assert status("GET", "/home/dated", {"if-unmodified-since": date}) == 412

    source = {"x-amz-copy-source": "/home/dated"}
    assert status("PUT", "/home/dated-copy", source | {"x-amz-copy-source-if-unmodified-since": date}) == 412
    assert status("PUT", "/home/dated-copy", source | {"x-amz-copy-source-if-modified-since": date}) == 200


def test_a_part_of_an_upload_cannot_be_read(shared, s3):
    s3.put_object(Bucket="home", Key="parts", Body=b"former")
    upload = s3.create_multipart_upload(Bucket="home", Key="parts")["UploadId"]
    s3.upload_part(Bucket="home", Key="parts", UploadId=upload, PartNumber=1, Body=b"part")

    for method in ("GET", "HEAD"):
        assert raw(shared, method, presign(shared, method, "/home/parts", {"uploadId": upload, "partNumber": 1}))[0] == 501
