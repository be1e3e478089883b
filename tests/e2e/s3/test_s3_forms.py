"""Uploads from a browser: forms with a signed policy, and CORS requests from Chromium."""
import json
import os
import queue
import signal
import subprocess
import threading
import xml.etree.ElementTree as ET
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from cluster import run
from support.browser import FLAGS
from support.s3.access import client, create_key, form_body, http, outcome, post_form

PAGE = Path(__file__).parent / "clients/upload.html"


@pytest.fixture(scope="module")
def s3(shared):
    s3 = shared.s3(signature_version="s3v4")
    s3.create_bucket(Bucket="flat")
    return s3


def presign(s3, key, fields=None, conditions=(), bucket="home", **options):
    """The fields of a form whose policy allows exactly `fields`, with further `conditions`."""
    exact = [{name: value} for name, value in (fields or {}).items()]
    return s3.generate_presigned_post(bucket, key, fields, [*exact, *conditions], **options)["fields"]


@pytest.mark.parametrize("version,bucket,size", [("s3v4", "home", 5 << 20), ("s3", "flat", 100), ("s3v4", "flat", 0)])
def test_a_form_stores_its_file_with_its_fields(shared, s3, version, bucket, size):
    tags = "<Tagging><TagSet><Tag><Key>a b</Key><Value>&amp;</Value></Tag></TagSet></Tagging>"
    fields = {"acl": "public-read", "Content-Type": "a/b", "x-amz-meta-a": "1", "tagging": tags, "success_action_status": "201"}
    data = (b"\r\n--boundar!" + os.urandom(size))[:size]
    form = presign(shared.s3(signature_version=version), "in/${filename}", fields, [["content-length-range", size, size]], bucket)
    response = post_form(shared, bucket, form, data, "C:\\files\\<ü>; 100%+.txt")
    target = {"Bucket": bucket, "Key": "in/<ü>; 100%+.txt"}
    stored, reply = s3.get_object(**target), {element.tag: element.text for element in ET.fromstring(response.text)}
    assert (response.status, reply) == (201, target | {"ETag": stored["ETag"], "Location": response.getheader("Location")})
    assert (stored["Body"].read() == data, stored["ContentType"], stored["Metadata"]) == (True, "a/b", {"a": "1"})
    assert s3.get_object_tagging(**target)["TagSet"] == [{"Key": "a b", "Value": "&"}]
    assert http(shared, "HEAD", reply["Location"].removeprefix(shared.endpoint)).status == 200


def test_a_form_redirects_after_the_upload(shared, s3):
    response = post_form(shared, "home", presign(s3, "a&b", {"success_action_redirect": "https://example.com/done?id=1#top"}))
    etag = s3.head_object(Bucket="home", Key="a&b")["ETag"].strip('"')
    assert response.status == 303
    assert response.getheader("Location") == f"https://example.com/done?id=1&bucket=home&key=a%26b&etag=%22{etag}%22#top"


def test_a_form_that_exceeds_its_policy_changes_nothing(shared, s3):
    s3.put_object(Bucket="home", Key="kept", Body=b"kept")
    form = presign(s3, "kept", conditions=[["content-length-range", 2, 9], ["starts-with", "$Content-Type", "image/"]])
    form["Content-Type"] = "image/png"
    commits = shared.metrics()["holdfast_s3_commits_total"]
    for code, fields, data in [
        ("EntityTooSmall", form, b"1"), ("EntityTooLarge", form, b"0123456789"), ("AccessDenied", {"key": "kept"}, b"data"),
        ("AccessDenied", form | {"key": "other"}, b"data"), ("AccessDenied", form | {"acl": "public-read"}, b"data"),
        ("AccessDenied", form | {"Content-Type": "image/png, text/html"}, b"data"),
        ("AccessDenied", presign(s3, "kept", ExpiresIn=-1), b""),
        ("AccessDenied", presign(s3, "kept", bucket="flat") | {"bucket": "flat"}, b""),
        ("AccessDenied", presign(s3, "k", bucket="flat"), b""),
        ("SignatureDoesNotMatch", form | {"policy": presign(s3, "other")["policy"]}, b"data"),
        ("InvalidArgument", form | {"KEY": "other"}, b"data"), ("InvalidArgument", presign(s3, "${filename}") | {"key": ""}, b""),
        ("InvalidArgument", presign(s3, "kept", {"x-amz-meta-a": "a\r\nb"}), b""),
        ("BadDigest", form | {"x-amz-checksum-crc32": "AAAAAQ=="}, b"data"),
        ("NotImplemented", presign(s3, "kept", {"x-amz-copy-source": "home/kept"}), b""),
        ("NotImplemented", presign(s3, "kept", {"x-amz-server-side-encryption": "AES256"}), b""),
        ("MaxPostPreDataLengthExceededError", form | {"x-ignore-a": "x" * 40_000}, b"data"),
    ]:
        assert f"<Code>{code}<" in post_form(shared, "home", fields, data).text, (code, list(fields))
    headers, body = form_body(form, b"data")
    assert "MalformedPOSTRequest" in http(shared, "POST", "/home", headers, body[:-10]).text
    assert shared.metrics()["holdfast_s3_commits_total"] == commits
    # The policy covers no HTTP header.
    assert http(shared, "POST", "/home", headers | {"x-amz-acl": "public-read"}, body).status == 204
    assert outcome(client(shared, None).get_object, Bucket="home", Key="kept") == "AccessDenied"


@pytest.mark.full
def test_uploads_from_chromium(shared, s3, work):
    run("chromium", "--version")
    signer, results = client(shared, create_key(shared), signature_version="s3v4"), queue.Queue()

    def url(operation, bucket="home"):
        return signer.generate_presigned_url(operation, {"Bucket": bucket, "Key": "browser/put"})

    grants = {"put": url("put_object"), "get": url("get_object"), "withoutRules": url("put_object", "flat"),
              "form": signer.generate_presigned_post("home", "browser/${filename}")}

    class Site(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(grants).encode() if self.path == "/grants" else PAGE.read_bytes())

        def do_POST(self):
            results.put(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(204)
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Site) as site:
        origin = f"http://127.0.0.1:{site.server_port}"
        rule = {"AllowedOrigins": [origin], "AllowedMethods": ["GET", "PUT", "POST"], "AllowedHeaders": ["*"], "ExposeHeaders": ["ETag"]}
        s3.put_bucket_cors(Bucket="home", CORSConfiguration={"CORSRules": [rule]})
        threading.Thread(target=site.serve_forever, daemon=True).start()
        flags = [*FLAGS, f"--user-data-dir={work}/profile"]
        browser = subprocess.Popen(["chromium", *flags, origin], env=os.environ | {"HOME": work, "TMPDIR": work}, start_new_session=True)
        try:
            result = results.get(timeout=90)
        finally:
            os.killpg(browser.pid, signal.SIGKILL)
            browser.wait()
            site.shutdown()
    data = "grüße\r\n" * 100_000
    etag = s3.head_object(Bucket="home", Key="browser/put")["ETag"]
    assert result == {"put": 200, "etag": etag, "readBack": True, "form": 204, "withoutRules": "TypeError"}
    for key in ["browser/put", "browser/ü b.txt"]:
        assert s3.get_object(Bucket="home", Key=key)["Body"].read() == data.encode()
    assert outcome(s3.head_object, Bucket="flat", Key="browser/put") == "404"
