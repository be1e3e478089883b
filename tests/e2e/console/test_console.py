"""The console's port and its sign-in link. The other test_console files follow a user in Chromium."""
import json
import os
import re
import shutil
import signal
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from cluster import HOLDFAST, REPO, run, wait_for
from support.clocks import Clock
from support.console_page import Page, call, console_url, link, request
from support.s3.access import client, command, create_key, gateway, policy_key

HTML = b"<script>document.title = 'ran'</script>"


@pytest.fixture(scope="module")
def c(module_work):
    with gateway(module_work, "--console", "0", "--s3-domain", "s3.localhost", "--access-log", f"{module_work}/access.log") as cluster:
        cluster.console = console_url(cluster)
        yield cluster


def redeem(cluster):
    status, reply = call(console_url(cluster), "RedeemLink", link(cluster).partition("#link=")[2])
    assert status == 200, reply
    return reply


def presigned(c, endpoint, key, **parameters):
    s3 = client(SimpleNamespace(endpoint=endpoint), c.keys, signature_version="s3v4")
    return s3.generate_presigned_url("get_object", {"Bucket": "home", "Key": key, **parameters})


@pytest.mark.skipif(not shutil.which("chromium"), reason="needs Chromium")
def test_a_key_signs_in_and_uploads(c, work):
    file = Path(work, "first upload.bin")
    file.write_bytes(os.urandom(100_000))
    with Page(work) as page:
        assert not page.sign_in(c.console, c.keys)
        page.click("home")
        page.sees("Upload files")
        assert "Uploaded 1 of 1 file" in page.upload(file)
        assert file.name in page.names()
    assert c.s3().get_object(Bucket="home", Key=file.name)["Body"].read() == file.read_bytes()
    wait_for("the line of the access log", lambda: "/home/first%20upload.bin" in Path(c.work, "access.log").read_text())


def test_every_s3_response_is_a_download_whatever_is_stored_or_asked_for(c):
    stored = {"ContentType": "text/html", "ContentDisposition": "inline", "ContentEncoding": "gzip", "CacheControl": "max-age=99"}
    c.s3().put_object(Bucket="home", Key="site/page.html", Body=HTML, **stored)
    plain = presigned(c, c.console, "site/page.html")
    overridden = presigned(c, c.console, "site/page.html", ResponseContentType="text/javascript", ResponseContentDisposition="inline")
    for url, headers, expected in [
        (plain, {}, 200), (overridden, {}, 200), (plain, {"Range": "bytes=0-5"}, 206), (plain, {"If-None-Match": "*"}, 304),
        (presigned(c, c.console, "missing.html"), {}, 404), (f"{c.console}/home/site/page.html", {}, 403), (f"{c.console}/home", {}, 403),
        (f"{c.console}/%5Fconsole/main.js", {}, 400), (f"{c.console}/_readyz", {}, 200),
    ]:
        status, got, _ = request(url, **headers)
        assert (status, got.get_all("Content-Type"), got["X-Content-Type-Options"]) == (expected, ["application/octet-stream"], "nosniff")
        assert got["Content-Disposition"].startswith("attachment") and got["Content-Security-Policy"].startswith("sandbox;")
        assert got["Cache-Control"] == "no-store" and "Content-Encoding" not in got
    assert request(plain)[2] == HTML and request(f"{c.console}/_console/../home/site/page.html")[0] == 404


def test_the_s3_port_serves_html_and_never_the_console(c):
    c.s3().put_object(Bucket="home", Key="page.html", Body=HTML, ContentType="text/html")
    _, headers, _ = request(presigned(c, c.endpoint, "page.html"))
    assert headers["Content-Type"] == "text/html" and "Content-Security-Policy" not in headers
    assert [request(c.endpoint + path)[0] for path in ["/", "/_console/", "/_console/main.js"]] == [403, 400, 400]
    assert request(f"{c.endpoint}/_console/api/ListKeys", "POST", Authorization=f"Bearer {redeem(c)['credential']}")[0] in (400, 403)


def test_other_sites_get_no_cookie_no_cors_and_no_frame(c):
    c.s3().create_bucket(Bucket="open", ACL="public-read")
    c.s3().put_bucket_cors(Bucket="open", CORSConfiguration={"CORSRules": [{"AllowedOrigins": ["*"], "AllowedMethods": ["GET"]}]})
    origin = {"Origin": "http://other.localhost", "Access-Control-Request-Method": "GET"}
    assert request(f"{c.endpoint}/open", **origin)[1]["Access-Control-Allow-Origin"] == "*"
    for method, path in [("GET", "/open"), ("OPTIONS", "/open"), ("GET", "/_console/"), ("OPTIONS", "/_console/api/ListKeys"),
                         ("POST", "/_console/api/ListKeys")]:
        _, headers, _ = request(c.console + path, method, **origin)
        assert not [name for name in headers if name.lower().startswith(("access-control", "set-cookie"))]
        assert "frame-ancestors 'none'" in headers["Content-Security-Policy"]
    # A bucket's host name would let a key pass for one of the console's paths.
    assert [request(f"{url}/?list-type=2", Host="open.s3.localhost")[0] for url in (c.endpoint, c.console)] == [200, 403]


def test_only_a_credential_from_a_link_administers_a_single_process(c):
    session = redeem(c)
    for bearer in [None, *c.keys, *(session["key"][part] for part in ["id", "secret", "token"]), link(c).partition("#link=")[2]]:
        assert call(c.console, "CreateBucket", bearer, {"name": "never"})[0] == 401
    assert request(f"{c.console}/_console/api/ListKeys", "POST", "{not json", Cookie=f"token={session['credential']}")[0] == 401
    for method in ["RevealKeys", "CreateConsoleLink", "DeleteBucket", "DeleteSnapshot", "CreateClientToken"]:
        assert call(c.console, method, session["credential"], {"name": "home"})[0] == 404
    for message in [{"name": 7}, {"name": "x" * 300_000}]:
        assert call(c.console, "CreateBucket", session["credential"], message)[0] == 400
    assert call(c.console, "CreateBucket", session["credential"], {"name": "made"}) == (200, {})
    assert 'audit: a console link from 127.0.0.1: create the bucket "made": done' in c.output
    assert 11.9 * 3600 < session["key"]["expires_s"] - time.time() <= 12 * 3600
    assert not [secret for secret in [session["credential"], session["key"]["secret"]] if secret in c.output]


def test_a_folder_has_the_rights_that_one_of_its_names_can_have(c):
    def ask(key, prefix, endpoint=c.console):
        signed = AWSRequest("GET", f"{endpoint}/home?console-rights={prefix.replace('/', '%2F')}")
        S3SigV4Auth(Credentials(*key), "s3", "us-east-1").add_auth(signed)
        return request(signed.url, **signed.headers)[2]

    def rights(key, prefix):
        return {name for name, is_given in json.loads(ask(key, prefix)).items() if is_given}

    assert rights(create_key(c, "--read-only"), "") == {"read", "versions", "uploads"}
    assert rights(create_key(c, "--bucket", "other"), "") == set()
    key = policy_key(c, ("Allow GetObject", "home/*"), ("Allow PutObject DeleteObject", "home/${aws:username}/* home/photos/*.jpg"),
                     ("Deny DeleteObject", "home/*/kept/* home/photos/a.jpg"), ("Deny *", "home/*", {"Null": {"aws:Referer": "false"}}))
    assert [rights(key, prefix) for prefix in ["", "other/", f"{key[0]}/kept/"]] == [{"read"}, {"read"}, {"read", "write"}]
    assert rights(key, f"{key[0]}/") == rights(key, "photos/") == {"read", "write", "delete"}
    assert request(f"{c.console}/home?console-rights=a")[0] == 403 and b"InvalidArgument" in ask(key, "a" * 1025)
    assert b"ListBucketResult" in ask(c.keys, "a/", c.endpoint)


def test_the_credential_for_a_token_is_not_renewed_and_ends_after_twelve_hours(work):
    clock = Clock(work)
    with gateway(work, "--console", "0", "--listen", "127.0.0.1:0", "--init", env=clock.env) as c:
        url, token = console_url(c), command(c, "token", "create", "operator", "--admin", "--expires", "2d").stdout.strip()
        credential = call(url, "GetSession", token)[1]["credential"]
        assert call(url, "GetSession", credential)[1]["credential"] is None
        assert [call(url, "GetHealth", bearer)[0] for bearer in [credential, credential[:-4], None]] == [200, 401, 401]
        clock.shift(12 * 3600 + 1)
        assert [call(url, "GetHealth", bearer)[0] for bearer in [credential, token]] == [401, 200]


def test_plain_http_signs_in_only_on_localhost(c):
    secret = link(c).partition("#link=")[2]
    status, reply = call(c.console, "RedeemLink", secret, Host="console.test")
    assert status == 403 and "--tls-cert" in reply["message"]
    assert b"HTTPS or localhost" in request(f"{c.console}/", "POST", "Action=AssumeRole", Host="console.test")[2]
    assert call(c.console, "RedeemLink", secret, Host="console.test", Origin="https://console.test")[0] == 200
    assert call(c.console, "RedeemLink", secret)[0] == 401


def test_the_command_takes_the_browsers_address_and_a_bucket(c):
    assert re.fullmatch(rf"{c.console}/_console/#link=[0-9a-f]{{64}}", link(c))
    assert re.fullmatch(r"https://a.test/_console/#link=\w+&bucket=home", link(c, "--url", "HTTPS://a.test/", "--bucket", "s3://home/"))
    for flags in [("--url", "a.test"), ("--url", "https://a.test/path"), ("--bucket", "a&b")]:
        assert command(c, "console", *flags, check=False).returncode == 2


@pytest.mark.full
def test_the_console_is_off_by_default_and_needs_its_own_port(c, work):
    with gateway(work) as plain:
        assert "console:" not in plain.output and "--console" in command(plain, "console", check=False).stderr
    assert "--s3" in run(HOLDFAST, "up", f"{work}/new", "--console", "0", check=False).stderr
    taken = run(HOLDFAST, "up", f"{work}/new", "--s3", "0", "--console", c.console, check=False)
    assert "cannot serve the console on" in taken.stderr and not os.path.exists(f"{work}/new")


def test_a_new_root_secret_ends_links_and_their_credentials(work):
    with gateway(work, "--console", "0") as c:
        url, unused, credential = console_url(c), link(c).partition("#link=")[2], redeem(c)["credential"]
        command(c, "key", "set", "--root", "--new-secret")
        assert [call(url, "RedeemLink", unused)[0], call(url, "ListKeys", credential)[0]] == [401, 401]
        assert call(url, "ListKeys", redeem(c)["credential"])[0] == 200


@pytest.mark.full
def test_a_link_ends_after_a_minute_and_its_credential_after_twelve_hours_or_a_restart(work):
    clock = Clock(work)
    with gateway(work, "--console", "0", env=clock.env) as c:
        url, late, credential = console_url(c), link(c).partition("#link=")[2], redeem(c)["credential"]
        clock.shift(61)
        assert [call(url, "RedeemLink", late)[0], call(url, "ListKeys", credential)[0]] == [401, 200]
        clock.shift(12 * 3600 + 1)
        assert call(url, "ListKeys", credential)[0] == 401
        credential = redeem(c)["credential"]
        assert call(console_url(c.restart()), "ListKeys", credential)[0] == 401


@pytest.mark.full
@pytest.mark.root
def test_the_link_of_the_quickstart_opens_the_files_that_it_wrote(work):
    # The copy writes its report here. Its `holdfast` leaves out the benchmark, which test_bench.py runs.
    for name in ["scripts/quickstart.sh", "scripts/temporary-cluster.sh", "fio-jobs/seq-write.fio"]:
        Path(work, name).parent.mkdir(exist_ok=True)
        shutil.copy(REPO / name, Path(work, name))
    wrapper = Path(work, "holdfast")
    wrapper.write_text(f'#!/bin/sh\n[ "$1" = bench ] || exec {HOLDFAST} "$@"\n')
    wrapper.chmod(0o755)
    settings = {"KEEP": "1", "HOLDFAST": str(wrapper), "VENV": os.sys.prefix, "TMPDIR": work}
    with Page(work) as page:
        output = run(f"{work}/scripts/quickstart.sh", env=os.environ | settings, timeout=500).stdout
        try:
            page.visit(re.search(r"^  console +(\S+)", output, re.M)[1])
            assert {"big.bin", "from-the-mount.bin", "hello.txt"} <= set(page.names())
            page.click("hello.txt")
            page.sees("written through the mount", ".preview")
        finally:
            os.kill(int(re.search(r"\(pid (\d+)\)", output)[1]), signal.SIGTERM)
            wait_for("the unmount", lambda: work not in Path("/proc/mounts").read_text())
