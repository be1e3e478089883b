"""Which events a change makes, how rules and listeners select them, and who may see them."""
import contextlib
import ctypes
import datetime
import json
import os
import re
import ssl
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from cluster import HOLDFAST, run, wait_for
from support import backends
from support.commands import refusal
from support.loopback import cli
from support.manual import one_host
from support.releases.fixtures import migrated
from support.s3.access import Authority, assume_role, client, create_key, gateway, http, identity, outcome, policy_key, post_form
from support.s3.calls import set_rules
from support.s3.event_consumers import (
    DELETE, MARKER, PUT, RESPONSE_BODY, Listener, Receiver, cursor, feed, find, gap, get_rules, key_of, new_bucket, put_rules, replay, rule,
    subscribe, summary, warning, webhook,
)
from support.servers.s3_servers import reserve_port
from support.transcripts import blocks


@pytest.fixture
def receiver():
    with Receiver() as receiver:
        yield receiver


@pytest.fixture(scope="module")
def s3(shared):
    return shared.s3()


@pytest.mark.parametrize("backend", backends.BACKENDS)
def test_each_kind_of_write_reaches_every_consumer(work, backend):
    with backends.running(backend, work, osds=1, mount=False, env={"HOLDFAST_TEST_LIFECYCLE_DAY_SECONDS": "1"}) as c:
        s3 = c.s3()
        for bucket in [new_bucket(s3), "home"]:
            s3.put_object(Bucket=bucket, Key="earlier")
            with Receiver() as receiver, Listener(c, bucket) as listener:
                subscribe(c, bucket, receiver)
                start = cursor(c, bucket)
                etag = s3.put_object(Bucket=bucket, Key="a b+é", Body=b"12345")["ETag"]
                assert post_form(c, bucket, s3.generate_presigned_post(bucket, "form")["fields"]).status == 204
                s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/form")
                upload = {"Bucket": bucket, "Key": "parts"}
                upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
                parts = [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"12")["ETag"]}]
                assert outcome(s3.put_object, Bucket=bucket, Key="form", IfNoneMatch="*") == "PreconditionFailed"
                for _ in range(2):
                    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
                    s3.delete_object(Bucket=bucket, Key="form")
                set_rules(s3, bucket, {"Filter": {"Prefix": "copy"}, "Expiration": {"Date": datetime.datetime(2020, 1, 1)}})

                common = [("ObjectCreated:Post", "form"), ("ObjectCreated:Copy", "copy"),
                          ("ObjectCreated:CompleteMultipartUpload", "parts"), (DELETE, "form")]
                records = receiver.wait(6)
                assert summary(records) == [(PUT, "a+b%2B%C3%A9"), *common, ("LifecycleExpiration:Delete", "copy")]
                assert listener.wait(6) == [(PUT, "a b+é"), *common, (DELETE, "copy")]
                assert records[0]["s3"]["object"].items() >= {"size": 5, "eTag": etag.strip('"')}.items()
                events = feed(c, bucket, start)
                assert len(events) == 6 and replay(events) == {"a b+é": ("file", 5), "parts": ("file", 2)}
                assert feed(c, bucket, events[3]["cursor"]) == events[4:]
        c.kill()
        assert feed(c.start(), bucket, start) == events
        cli(c, "meta", "check")


@pytest.mark.parametrize("shape", ["flat", "tree"])
def test_versions_and_restores_replay_to_the_listing(shared, s3, receiver, shape):
    bucket = f"versions-{shape}"
    if shape == "tree":
        cli(shared, "bucket", "create", bucket)
    else:
        s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    subscribe(shared, bucket, receiver)
    target = {"Bucket": bucket, "Key": "key"}
    ids = [s3.put_object(**target, Body=b"x" * size)["VersionId"] for size in (1, 2, 3)]
    cli(shared, "snapshot", "create", bucket, "three")
    marker = s3.delete_object(**target)["VersionId"]
    assert replay(feed(shared, bucket)) == {}
    for version, size in [(marker, 3), (ids[0], 3), (ids[2], 2)]:
        s3.delete_object(**target, VersionId=version)
        assert replay(feed(shared, bucket)) == {"key": ("file", size)}
    assert [(record["eventName"], record["s3"]["object"]["versionId"]) for record in receiver.wait(7)] == [
        *((PUT, version) for version in ids), (MARKER, marker), (DELETE, marker), (DELETE, ids[0]), (DELETE, ids[2])]
    s3.put_object(Bucket=bucket, Key="later")
    cli(shared, "snapshot", "restore", bucket, "three", "--yes")
    assert sorted(summary(receiver.wait(10)[8:])) == [(PUT, "key"), (MARKER, "later")]
    assert replay(feed(shared, bucket)) == {"key": ("file", 3)}


def test_changes_through_a_mount_replay_to_find(shared, s3, receiver):
    root = Path(shared.path())
    subscribe(shared, "home", receiver)

    def step(script, *expected):
        known = len(receiver.wait(0))
        run("bash", "-ec", script, cwd=root)
        shared.sync()
        assert sorted(summary(receiver.wait(known + len(expected))[known:])) == sorted(expected)
        wait_for("the feed to give the tree", lambda: replay(feed(shared, "home"), listed) == find(root))

    # A listing shows a file that has not finished.
    with open(root / "tmp", "w"):
        shared.sync()
        listed = find(root)
        os.rename(root / "tmp", root / "saved")
    step(r"mkdir -p old/sub; echo 1 > old/a; echo 22 > old/sub/b; ln -s a old/link; mkfifo pipe; echo hidden > $'\xff'",
         (PUT, "saved"), (PUT, "old/a"), (PUT, "old/sub/b"))
    step("mv saved moved; ln moved second; chmod 600 old/a", (DELETE, "saved"), (PUT, "moved"), (PUT, "second"))
    step("mv old new", (DELETE, "old/"), (PUT, "new/a"), (PUT, "new/sub/b"))
    step("mv new/link second; mv new/a moved", (DELETE, "second"), (DELETE, "new/a"), (PUT, "moved"))
    assert [event["raw_path"] for event in feed(shared, "home") if "raw_path" in event] == [[255]]

    with Listener(shared, "home") as listener:
        at_cwd, exchange = -100, 2
        assert ctypes.CDLL(None).renameat2(at_cwd, bytes(root / "new"), at_cwd, bytes(root / "moved"), exchange) == 0
        removed = [(DELETE, "moved"), (DELETE, "new/"), (DELETE, "new/sub/b")]
        assert sorted(listener.wait(5)) == [(PUT, "moved/sub/b"), (PUT, "new"), *removed]
        for key in ["moved/", "empty/"]:
            s3.put_object(Bucket="home", Key=key)
            s3.delete_object(Bucket="home", Key=key)
        assert listener.wait(9)[5:] == [(PUT, "moved/"), (DELETE, "moved/"), (PUT, "empty/"), (DELETE, "empty/")]
    assert replay(feed(shared, "home"), listed) == find(root)


def test_rules_read_back_and_select_each_record_once(shared, s3, receiver):
    bucket = new_bucket(s3)
    subscribe(shared, bucket, receiver)
    arn = f"arn:minio:sqs::{bucket}:webhook"
    rules = [rule(arn, ["s3:ObjectCreated:*", "s3:ObjectAccessed:*"], prefix="in/", suffix=".jpg") | {"Id": "photos"},
             rule(arn, prefix="in/a")]
    put_rules(s3, bucket, rules)
    assert get_rules(s3, bucket) == rules
    for key in ["out/a.jpg", "in/b.txt", "in/a b.jpg"]:
        s3.put_object(Bucket=bucket, Key=key)
    wait_for("the delivery", lambda: receiver.messages and webhook(shared, bucket)["backlog"] == 0)
    [message] = receiver.messages
    assert (message["EventName"], message["Key"], key_of(message)) == (f"s3:{PUT}", f"{bucket}/in/a b.jpg", "in%2Fa+b.jpg")

    cli(shared, "bucket", "clone", bucket, "cloned")
    assert get_rules(s3, "cloned") == []
    assert "2 rules" in cli(shared, "webhook", "delete", bucket, "--dry-run").stdout
    cli(shared, "webhook", "set", bucket, "--remove-bucket", bucket, "--add-bucket", "cloned")
    put_rules(s3, "cloned", rules)
    assert get_rules(s3, bucket) == []
    cli(shared, "webhook", "delete", bucket)
    assert get_rules(s3, "cloned") == []
    cli(shared, "meta", "check")


def test_bad_rules_urls_and_cursors_get_a_reason(shared, s3, receiver):
    bucket, other = new_bucket(s3), new_bucket(s3)
    subscribe(shared, bucket, receiver)
    subscribe(shared, other, receiver)
    for rules, why in [
        ([rule(other)], "this bucket has no webhook"), ([rule("absent")], "this bucket has no webhook"),
        ([rule("arn:minio:sqs::a:kafka")], "is neither"), ([rule(bucket, ["s3:ObjectCreated"])], "is not supported"),
        ([rule(bucket, ["s3:ObjectAccessed:*"])], "never occur"), ([rule(bucket)] * 101, "at most 100"),
        ([rule(bucket, prefix="x" * 1000)] * 70, "64 KiB"), ([rule(bucket, suffix="x" * 1025)], "1024 bytes"),
        ([rule(bucket, infix="x")], "one prefix and one suffix"), ([rule(bucket) | {"Id": "a"}] * 2, "Two rules"),
    ]:
        with pytest.raises(ClientError, match=f"InvalidArgument.*{why}"):
            put_rules(s3, bucket, rules)
    assert get_rules(s3, bucket) == [rule(bucket)]
    for options in [{"events": ["put"]}, {"events": ["s3:ObjectAccessed:Get"]}, {"ping": "0"}]:
        assert "InvalidArgument" in Listener(shared, bucket, **options).error

    for url, why in [("127.0.0.1/hook", "must start with"), ("ftp://127.0.0.1", "must start with"), ("http://", "malformed"),
                     ("http://127.0.0.1:99999", "port"), (f"{receiver.url} x", "space"), (receiver.url + "x" * 2048, "2,048")]:
        assert why in refusal(shared, "webhook", "create", "bad", "--url", url), url
    for line, why in [
        ("webhook create a:b --url URL", "letters, digits"), (f"webhook create {bucket} --url URL", "exists"),
        ("webhook create bad --url URL --bucket absent", "no bucket absent"), ("webhook create bad --url URL --secret-file -", "16 to"),
        ("webhook test bad", "no webhook bad"), (f"events {bucket} --after 17", "not a cursor"), ("events absent", "no bucket absent"),
        (f"bucket set {bucket} --keep-events soon", "write a duration"),
    ]:
        assert why in refusal(shared, *line.replace("URL", receiver.url).split()), line


def test_a_subscriber_learns_only_what_it_may_list(shared, s3, receiver):
    bucket = new_bucket(s3)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    subscribe(shared, bucket, receiver)
    key = policy_key(shared, ("Allow ListenBucketNotification PutBucketNotification", bucket),
                     ("Allow ListBucket", bucket, {"StringLike": {"s3:prefix": "own/*"}}),
                     ("Allow ListBucket", bucket, {"StringEquals": {"s3:delimiter": "/"}}))
    own = client(shared, key)
    for affixes in [{}, {"prefix": "own"}, {"prefix": "other/"}]:
        assert Listener(shared, bucket, key, delimiter="/", **affixes).status == 403
        assert outcome(put_rules, s3=own, bucket=bucket, rules=[rule(bucket, **affixes)]) == "AccessDenied"
    # Earlier releases stored such a Deny, which applies to nothing.
    lister = policy_key(shared, ("Allow ListBucket", bucket), ("Deny ListenBucketNotification", f"{bucket}/*"))
    assert Listener(shared, bucket, lister).status == 403

    put_rules(own, bucket, [rule(bucket, prefix="own/")])
    with Listener(shared, bucket, key, prefix="own/") as listener:
        old, _, _ = (s3.put_object(Bucket=bucket, Key=name)["VersionId"] for name in ["own/a", "other/a", "own/a"])
        s3.delete_object(Bucket=bucket, Key="own/a", VersionId=old)
        s3.delete_object(Bucket=bucket, Key="own/a")
        assert listener.wait(3) == summary(receiver.wait(3)) == [(PUT, "own/a"), (PUT, "own/a"), (MARKER, "own/a")]
        assert "versionId" not in json.dumps([listener.records, receiver.messages])


def bucket_policy(*statements):
    policy = json.loads(identity(*statements))
    return json.dumps(policy | {"Statement": [statement | {"Principal": "*"} for statement in policy["Statement"]]})


def test_a_stream_ends_with_its_rights_and_rules_stay(shared, s3, receiver):
    bucket = new_bucket(s3)
    subscribe(shared, bucket, receiver)
    deleted, renewed, kept = (create_key(shared, "--bucket", bucket) for _ in range(3))
    put_rules(client(shared, deleted), bucket, [rule(bucket)])
    *revoked, last = listeners = [Listener(shared, bucket, key, ping="1") for key in [deleted, assume_role(shared, deleted), renewed, kept]]
    s3.put_object(Bucket=bucket, Key="1")
    assert all(listener.wait(1) for listener in listeners)
    cli(shared, "key", "delete", deleted[0])
    cli(shared, "key", "set", renewed[0], "--new-secret")
    s3.put_object(Bucket=bucket, Key="2")
    assert all(listener.ended.wait(30) and len(listener.records) == 1 for listener in revoked)
    wait_for("a ping", lambda: last.wait(2) and last.pings)
    s3.put_bucket_policy(Bucket=bucket, Policy=bucket_policy(("Deny ListenBucketNotification", bucket)))
    assert last.ended.wait(30)
    assert len(receiver.wait(2)) == 2 and deleted[0] in cli(shared, "webhook", "list").stdout

    s3.put_bucket_policy(Bucket=bucket, Policy=bucket_policy(("Allow *", bucket)))
    assert [http(shared, "GET", f"/{bucket}{query}").status for query in ["", "?events=s3:ObjectCreated:*"]] == [200, 403]
    with Listener(shared, bucket) as returned:
        s3.put_object(Bucket=bucket, Key="3")
        assert returned.wait(1) == [(PUT, "3")]


def test_a_failing_key_holds_back_only_itself_even_past_its_bucket(shared, s3, receiver):
    bucket = new_bucket(s3)
    subscribe(shared, bucket, receiver)
    start = cursor(shared, bucket)
    receiver.answer = lambda message: 503 if summary(message["Records"]) == [(PUT, "stuck")] else 200
    for key in ["stuck", "free"]:
        s3.put_object(Bucket=bucket, Key=key)
        s3.delete_object(Bucket=bucket, Key=key)
    assert summary(receiver.wait(2)) == [(PUT, "free"), (DELETE, "free")]
    assert "HTTP 503" in wait_for("the warning", lambda: warning(shared, "WebhookFailing", bucket))

    s3.delete_bucket(Bucket=bucket)
    s3.create_bucket(Bucket=bucket)
    assert "earlier one" in gap(shared, bucket, start)
    assert outcome(put_rules, s3=s3, bucket=bucket, rules=[rule(bucket)]) == "InvalidArgument"
    cli(shared, "meta", "check")
    with Receiver() as repaired:
        cli(shared, "webhook", "set", bucket, "--url", repaired.url)
        assert {record["s3"]["bucket"]["name"] for record in repaired.wait(4)} == {bucket}
        assert [name for name, key in summary(repaired.records()) if key == "stuck"] == [PUT, DELETE]
        assert len({headers["webhook-id"] for _, headers, _ in receiver.attempts + repaired.attempts}) == 4
        wait_for("the warning to end", lambda: not warning(shared, "WebhookFailing", bucket))


def test_posts_verify_tls_follow_no_redirect_and_reveal_no_secret(work):
    def serving(directory):
        Path(work, directory).mkdir()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*Authority(Path(work, directory)).issue("receiver"))
        return Receiver(context)

    with serving("known") as known, serving("unknown") as unknown, gateway(work, env={"SSL_CERT_FILE": f"{work}/known/authority.crt"}) as c:
        url = known.url.replace("https://", " HTTPS://user:pass%40word@") + "?token=in-the-query"
        secret = cli(c, "webhook", "create", "ops", "--url", url).stdout.strip()
        shown = cli(c, "webhook", "test", "ops").stdout
        known.answer = lambda message: 307
        shown += refusal(c, "webhook", "test", "ops") + cli(c, "webhook", "list", "--json").stdout + json.dumps(c.status())
        assert [(path, headers["authorization"]) for path, headers, _ in known.attempts] == [
            ("/hook?token=in-the-query", "Basic dXNlcjpwYXNzQHdvcmQ=")] * 2
        cli(c, "meta", "backup", f"{work}/backup")
        cli(c, "webhook", "set", "ops", "--url", unknown.url)
        assert "certificate" in refusal(c, "webhook", "test", "ops") and not unknown.attempts
        c.stop()
        shown += c.output + run(HOLDFAST, "dump", c.data).stdout + Path(work, "backup").read_text(errors="replace")
        assert "HTTP 307" in shown and not re.search(f"{secret}|in-the-query|pass%40|{RESPONSE_BODY}", shown)


def test_listeners_share_a_reader_and_events_cost_no_command(work):
    def growth(action):
        before = c.metrics()
        action()
        return [c.metrics()[name] - before[name] for name in ["holdfast_meta_commands_total", "holdfast_meta_reads_total"]]

    def is_quiet():
        pings = listeners[-1].pings
        commands, reads = growth(lambda: wait_for("two pings", lambda: listeners[-1].pings >= pings + 2))
        return commands == 0 and reads < len(listeners) / 4

    with gateway(work) as c, Receiver() as receiver, contextlib.ExitStack() as stack:
        s3 = c.s3()
        bucket = new_bucket(s3)
        s3.put_object(Bucket=bucket, Key="first")
        subscribe(c, bucket, receiver)
        listeners = [stack.enter_context(Listener(c, bucket, ping="1")) for _ in range(256)]
        assert "256 listeners" in Listener(c, bucket).error
        # Other background work commits now and then.
        wait_for("two pings without a command", is_quiet)

        receiver.hang()
        assert growth(lambda: [s3.put_object(Bucket=bucket, Key=str(n)) for n in range(20)])[0] < 25
        assert all(len(listener.wait(20)) == 20 for listener in listeners)
        listeners.pop().__exit__()
        wait_for("the free slot", lambda: stack.enter_context(Listener(c, bucket)).status == 200)
        c.stop()
        assert "cut off" not in c.output


def test_a_migrated_cluster_indexes_its_names_for_events(work, receiver):
    with migrated(work, "backup2") as c:
        s3 = c.start().s3()
        wait_for("the names to be indexed", lambda: cli(c, "events", "home", check=False).returncode == 0)
        subscribe(c, "home", receiver)
        s3.put_object(Bucket="home", Key="upgraded")
        assert summary(receiver.wait(1)) == [(PUT, "upgraded")]


@pytest.mark.root
def test_the_manual_and_its_receiver(work, receiver):
    def post(headers, body):
        try:
            return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
                urllib.request.Request(f"http://127.0.0.1:{port}", body, headers)).status
        except OSError as error:
            return getattr(error, "code", None)

    page, printed = "use/events.md", Path(work, "printed")
    with one_host(work) as reader, contextlib.ExitStack() as stack:
        port = str(stack.enter_context(reserve_port()).getsockname()[1])
        program = [sys.executable, "-c", blocks(page, "Write a receiver", "python").replace("8080", port)]
        stack.callback(stack.enter_context(subprocess.Popen(program, cwd=work, stdout=stack.enter_context(printed.open("w")))).kill)
        reader.env |= {name: value for name, value in reader.s3_env.items() if name.startswith("AWS_")}
        wait_for("the receiver", lambda: post({}, None))

        reader.enter(blocks(page, "Send events to a webhook", "sh").replace("8080", port))
        reader.expect(page, "Send events to a webhook", wait_for("the event", printed.read_text))
        reader.follow(page, "Follow the feed")
        assert "acknowledged" in reader.enter(blocks(page, "Hear of failures", "sh").replace("8080", port))

        cli(reader, "webhook", "set", "ops", "--url", receiver.url)
        cli(reader, "webhook", "test", "ops")
        _, headers, body = receiver.attempts[0]
        assert post(headers, body) == 204
        assert [post(headers, body.upper()), post(headers | {"webhook-id": "other"}, body), post({}, body)] == [401] * 3
