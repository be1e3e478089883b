"""What the records, filters and posts mean to programs that were written for AWS, MinIO or release 0.5.0."""
import base64
import email.utils
import hmac
import ipaddress
import json
import ssl
import subprocess
import sys
import time
from pathlib import Path

import pytest

from cluster import run, wait_for
from support.commands import refusal
from support.loopback import cli
from support.s3.access import EC_KEY, Authority, client, gateway, outcome, policy_key
from support.s3.event_consumers import (
    DELETE, MARKER, PUT, Listener, Receiver, get_rules, new_bucket, put_rules, rule, subscribe, summary, warning, webhook,
)
from support.servers.s3_servers import reserve_port

# As docs/use/events.md of release 0.5.0 has it.
RECEIVER_OF_0_5_0 = """
import base64, hmac, http.server, json, pathlib, time, urllib.parse

class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        secret = pathlib.Path("secret").read_bytes().strip()
        body = self.rfile.read(int(self.headers["Content-Length"]))
        sent = self.headers["webhook-timestamp"]
        signed = f"{self.headers['webhook-id']}.{sent}.".encode() + body
        expected = "v1," + base64.b64encode(hmac.digest(secret, signed, "sha256")).decode()
        if not hmac.compare_digest(expected, self.headers.get("webhook-signature", "")) or abs(time.time() - int(sent)) > 300:
            return self.send_error(401)
        for record in json.loads(body).get("Records", []):
            print(record["eventName"], urllib.parse.unquote_plus(record["s3"]["object"]["key"]), flush=True)
        self.send_response(204)
        self.end_headers()

http.server.ThreadingHTTPServer(("127.0.0.1", 8080), Receiver).serve_forever()
"""


@pytest.fixture
def receiver():
    with Receiver() as receiver:
        yield receiver


@pytest.fixture(scope="module")
def s3(shared):
    return shared.s3()


def minio_rule(bucket, **affixes):
    return rule(f"arn:minio:sqs::{bucket}:webhook", **affixes)


def metadata_of(records):
    return {record["s3"]["object"]["key"]: record["s3"]["object"].get("userMetadata") for record in records}


def is_signed_with(key, attempt):
    _, headers, body = attempt
    signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
    return headers["webhook-signature"] == "v1," + base64.b64encode(hmac.digest(key, signed, "sha256")).decode()


def test_records_name_the_client_and_show_metadata_only_to_readers(shared, s3, receiver):
    bucket = new_bucket(s3)
    subscribe(shared, bucket, receiver)
    put_rules(s3, bucket, [minio_rule(bucket)])
    limited = policy_key(shared, ("Allow ListenBucketNotification PutBucketNotification ListBucket", bucket),
                         ("Allow GetObject", f"{bucket}/open*"),
                         ("Deny GetObject", f"{bucket}/*", {"StringEquals": {"s3:ExistingObjectTag/class": "secret"}}))
    writer = client(shared, shared.keys, user_agent="writer/1")
    described = {"Bucket": bucket, "ContentType": "a/b", "Metadata": {"made-by": "me"}}
    shown = {"content-type": "a/b", "X-Amz-Meta-Made-By": "me"}
    with Listener(shared, bucket) as full, Listener(shared, bucket, limited) as partial:
        writer.put_object(Key="open", **described)
        writer.put_object(Key="open-tagged", Tagging="class=secret", **described)
        writer.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/open")
        upload = {"Bucket": bucket, "Key": "parts", "UploadId": writer.create_multipart_upload(Key="parts", **described)["UploadId"]}
        parts = [{"PartNumber": 1, "ETag": writer.upload_part(**upload, PartNumber=1, Body=b"1")["ETag"]}]
        writer.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
        writer.delete_object(Bucket=bucket, Key="copy")
        writer.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "parts"}]})
        assert full.wait(6) == partial.wait(6) == summary(receiver.wait(6))
    for records in [full.records, receiver.wait(6)]:
        assert [record["s3"]["object"].get("userMetadata") for record in records] == [shown] * 4 + [None] * 2
        assert all(record["source"]["userAgent"].startswith("writer/1") for record in records)
        assert records[0]["s3"]["object"]["contentType"] == "a/b"
    assert metadata_of(partial.records[:4]) == {"open": shown, "open-tagged": None, "copy": None, "parts": None}
    assert "contentType" not in partial.records[1]["s3"]["object"]

    put_rules(client(shared, limited), bucket, [minio_rule(bucket)])
    writer.put_object(Key="closed", **described)
    assert metadata_of(receiver.wait(7)[6:]) == {"closed": None}


@pytest.mark.parametrize("shape", ["flat", "tree"])
def test_a_listener_hears_of_no_removal_while_the_key_exists(shared, s3, shape):
    bucket = f"listened-{shape}"
    if shape == "tree":
        cli(shared, "bucket", "create", bucket)
    else:
        s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    target = {"Bucket": bucket, "Key": "key"}
    ids = [s3.put_object(**target, Body=b"x" * size)["VersionId"] for size in (1, 2, 3)]
    with Listener(shared, bucket) as listener:
        s3.delete_object(**target, VersionId=ids[0])
        s3.delete_object(**target, VersionId=ids[2])
        marker = s3.delete_object(**target)["VersionId"]
        assert listener.wait(2) == [(PUT, "key"), (MARKER, "key")]
        s3.delete_object(**target, VersionId=marker)
        s3.delete_object(**target, VersionId=ids[1])
        assert listener.wait(4)[2:] == [(PUT, "key"), (DELETE, "key")]
        assert [record["s3"]["object"].get("size") for record in listener.records] == [2, None, 2, None]


def test_a_filter_means_what_it_means_to_the_system_of_its_arn(shared, s3, receiver):
    bucket = new_bucket(s3)
    subscribe(shared, bucket, receiver)
    rules = [minio_rule(bucket, prefix="*/raw/", suffix="*.jpg"), rule(bucket, prefix="my+photos/year%3D1/"), rule(bucket, suffix="*.txt")]
    put_rules(s3, bucket, rules)
    assert get_rules(s3, bucket) == rules
    with Listener(shared, bucket, suffix=".j?g") as listener:
        for key in ["a.txt", "raw/a.jpeg", "my photos/year=1/a", "x/raw/a.jpg"]:
            s3.put_object(Bucket=bucket, Key=key)
        assert listener.wait(1) == [(PUT, "x/raw/a.jpg")]
    records = receiver.wait(2)
    assert summary(records) == [(PUT, "my+photos/year%3D1/a"), (PUT, "x%2Fraw%2Fa.jpg")]
    assert ipaddress.ip_address(records[0]["requestParameters"]["sourceIPAddress"]).is_unspecified

    # A wildcard reaches further than a listing of the same text.
    key = policy_key(shared, ("Allow ListenBucketNotification PutBucketNotification", bucket),
                     ("Allow ListBucket", bucket, {"StringEquals": {"s3:prefix": "*"}}))
    assert Listener(shared, bucket, key, prefix="*").status == 403
    assert outcome(put_rules, s3=client(shared, key), bucket=bucket, rules=[minio_rule(bucket, prefix="*")]) == "AccessDenied"


def test_a_receiver_that_follows_the_manual_of_0_5_0_keeps_working(shared, s3, work):
    bucket = new_bucket(s3)
    with reserve_port() as reserved:
        port = str(reserved.getsockname()[1])
        created = cli(shared, "webhook", "create", bucket, "--url", f"http://127.0.0.1:{port}/hook", "--bucket", bucket)
        Path(work, "secret").write_text(created.stdout)
        put_rules(s3, bucket, [rule(bucket, ["s3:ObjectCreated:*"])])
        with subprocess.Popen([sys.executable, "-c", RECEIVER_OF_0_5_0.replace("8080", port)], cwd=work, stdout=subprocess.PIPE) as program:
            try:
                wait_for("the receiver", lambda: cli(shared, "webhook", "test", bucket, check=False).returncode == 0)
                s3.put_object(Bucket=bucket, Key="my cat.jpg")
                wait_for("the delivery", lambda: webhook(shared, bucket)["backlog"] == 0)
            finally:
                program.kill()
            assert program.stdout.read() == b"ObjectCreated:Put my cat.jpg\n"


def test_a_standard_secret_and_a_bearer_token_outlast_other_changes(shared, work, receiver):
    def sent(*change):
        if change:
            cli(shared, "webhook", "set", "bearer", *change)
        cli(shared, "webhook", "test", "bearer")
        assert is_signed_with(base64.b64decode(secret.removeprefix("whsec_")), receiver.attempts[-1])
        return receiver.attempts[-1][0], receiver.attempts[-1][1].get("authorization")

    token = Path(work, "token")
    token.write_text("first-token\r\n")
    secret = cli(shared, "webhook", "create", "bearer", "--url", receiver.url, "--standard-secret", "--bearer-token-file", token).stdout
    assert secret.startswith("whsec_") and sent() == ("/hook", "Bearer first-token")
    assert sent("--url", receiver.url + "2") == ("/hook2", "Bearer first-token")
    token.write_text("Bearer second-token")
    assert sent("--bearer-token-file", token) == ("/hook2", "Bearer second-token")
    assert "not both" in refusal(shared, "webhook", "set", "bearer", "--url", receiver.url.replace("//", "//a:b@"))
    for text, why in [("two words", "one word"), ("a\nb", "one word"), ("\n", "is empty")]:
        token.write_text(text)
        assert why in refusal(shared, "webhook", "set", "bearer", "--bearer-token-file", token)
    assert "-token" not in cli(shared, "webhook", "list", "--json").stdout + shared.output
    assert sent("--no-bearer-token") == ("/hook2", None)


@pytest.mark.full
@pytest.mark.parametrize("as_date", [False, True])
def test_a_retry_waits_as_long_as_the_receiver_asks(shared, s3, receiver, as_date):
    def answer(_):
        times.append(time.time())
        receiver.headers = {"Retry-After": email.utils.formatdate(times[0] + 4, usegmt=True) if as_date else "3"}
        return 429 if len(times) == 1 else 200

    bucket, times = new_bucket(s3), []
    subscribe(shared, bucket, receiver)
    receiver.answer = answer
    s3.put_object(Bucket=bucket, Key="key")
    receiver.wait(1)
    assert len(times) == 2 and times[1] - times[0] >= 3


@pytest.mark.full
def test_a_receiver_that_answers_400_for_a_minute_loses_nothing(shared, s3, receiver):
    bucket = new_bucket(s3)
    subscribe(shared, bucket, receiver)
    receiver.answer = lambda message: 400
    s3.put_object(Bucket=bucket, Key="key")
    wait_for("ten attempts", lambda: len(receiver.attempts) >= 10, 120)
    receiver.answer = lambda message: 200
    assert summary(receiver.wait(1, 120)) == [(PUT, "key")] and webhook(shared, bucket)["lost"] == 0


@pytest.mark.full
def test_delivery_resumes_once_the_trust_store_has_the_certificate(work):
    def self_signed(name, *options):
        paths = f"{work}/{name}.crt", f"{work}/{name}.key"
        run("openssl", "req", "-x509", "-nodes", "-newkey", *EC_KEY, "-subj", "/CN=receiver", "-addext", "subjectAltName=IP:127.0.0.1",
            *options, "-out", paths[0], "-keyout", paths[1])
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*paths)
        return Receiver(context)

    store = Authority(work).certificate
    with (self_signed("default") as default, self_signed("proper", "-addext", "basicConstraints=critical,CA:FALSE") as proper,
          gateway(work, env={"SSL_CERT_FILE": str(store)}) as c):
        subscribe(c, "home", default)
        assert "CA:FALSE" in refusal(c, "webhook", "test", "home")
        cli(c, "webhook", "set", "home", "--url", proper.url)
        c.s3().put_object(Bucket="home", Key="key")
        assert "to the trust store" in wait_for("the warning", lambda: warning(c, "WebhookFailing"))
        store.write_text(store.read_text() + Path(work, "proper.crt").read_text())
        assert summary(proper.wait(1, 120)) == [(PUT, "key")]


def test_an_export_moves_webhooks_with_their_rules(work, receiver):
    def export(cluster, *flags):
        return cli(cluster, "cluster", "export", *flags).stdout

    def load(text, *flags, **options):
        Path(work, "settings.json").write_text(text)
        return cli(new, "cluster", "import", Path(work, "settings.json"), *flags, **options)

    for name in ["old", "new"]:
        Path(work, name).mkdir()
    Path(work, "token").write_text("the-token")
    with gateway(f"{work}/old") as old, gateway(f"{work}/new") as new:
        bucket = new_bucket(old.s3())
        secret = cli(old, "webhook", "create", bucket, "--url", f"{receiver.url}?private", "--bucket", f"{bucket},home",
                     "--bearer-token-file", f"{work}/token").stdout.strip()
        cli(old, "webhook", "create", "ops", "--url", receiver.url, "--health", "--standard-secret")
        rules = [rule(bucket, prefix="a&b") | {"Id": "one"}, minio_rule(bucket, suffix="*.jpg")]
        put_rules(old.s3(), bucket, rules)
        cli(old, "bucket", "set", bucket, "--keep-events", "3d")
        plain, complete = export(old), export(old, "--with-secrets")
        assert not any(text in plain for text in [secret, "private", "the-token", "whsec_"])
        assert "webhook ops stays behind" in load(plain, "--dry-run").stderr

        for field, value, why in [("url", "ftp://a", "must start with"), ("secret", "short", "16 to"), ("buckets", ["x"], "no bucket")]:
            broken = json.loads(complete)
            broken["webhooks"][1][field] = value
            refused = load(json.dumps(broken), check=False).stderr
            assert why in refused and "nothing was changed" in refused
        checked = load(complete, "--dry-run")
        assert "set notifications" in checked.stdout and "stays behind" not in checked.stderr
        load(complete)
        assert export(new, "--with-secrets") == complete and get_rules(new.s3(), bucket) == rules
        assert [load(text).stdout for text in [complete, plain]] == ["nothing to change\n"] * 2
        new.s3().put_object(Bucket=bucket, Key="a.jpg")
        receiver.wait(1)
        [attempt] = [attempt for attempt in receiver.attempts if attempt[0] == "/hook?private"]
        assert is_signed_with(secret.encode(), attempt) and attempt[1]["authorization"] == "Bearer the-token"


def test_status_shows_the_largest_buckets_and_all_on_request(work):
    with gateway(work) as c:
        names = [new_bucket(c.s3()) for _ in range(22)]
        c.s3().put_object(Bucket=names[-1], Key="key", Body=b"1")
        short, long = (cli(c, "status", *flags).stdout.split() for flags in [[], ["--all"]])
        assert "and 3 smaller buckets;" in " ".join(short) and names[-1] in short and set(names) <= set(long)
