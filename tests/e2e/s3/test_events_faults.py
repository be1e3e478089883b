"""Events and health messages while receivers, disks, mounts and leaders fail."""
import json
import os
import random
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, delete_folder, filesystem, run, wait_for
from support.clocks import Clock
from support.commands import refusal
from support.loopback import Site, address, cli, start_together, status_when
from support.replicas import follow
from support.s3.access import create_key, gateway, outcome
from support.s3.event_consumers import (
    PUT, Listener, Receiver, cursor, feed, find, gap, get_rules, key_of, new_bucket, replay, subscribe, summary, warning, webhook,
)
from support.tiers import full

MIB = 1 << 20


@pytest.fixture
def receiver():
    with Receiver() as receiver:
        yield receiver


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site


def leader_of(nodes):
    host = next(node["host"] for node in status_when(nodes[0])["nodes"] if node["leader"])
    return next(node for node in nodes if Path(node.work).name == host)


def test_a_hung_receiver_shows_in_status_and_then_loses_counted_events(work, receiver):
    clock = Clock(work)
    with gateway(work, env=clock.env) as c:
        s3 = c.s3()
        bucket = new_bucket(s3)
        subscribe(c, bucket, receiver)
        start, lapsing = cursor(c, bucket), cursor(c, "home")
        receiver.hang()
        began = time.monotonic()
        for n in range(40):
            s3.put_object(Bucket=bucket, Key=str(n))
        assert "no answer within 10 s" in wait_for("the warning", lambda: warning(c, "WebhookFailing"))
        # Each timeout gives the next 16 records a turn.
        assert 16 <= len(receiver.attempts) <= 16 * (1 + (time.monotonic() - began) // 10)
        assert webhook(c, bucket)["backlog"] == 40 and not warning(c, "WebhookBehind")
        clock.shift(16 * 60)
        assert warning(c, "WebhookBehind") and c.metrics()[f'holdfast_webhook_lag_seconds{{webhook="{bucket}"}}'] > 900

        clock.skip(25 * 3600)
        assert "40 events" in wait_for("the loss", lambda: warning(c, "WebhookLostEvents"))
        assert "trimmed" in gap(c, bucket, start)
        wait_for("the recording to end", lambda: "events" not in cli(c, "bucket", "info", "home").stdout)
        assert "not recorded" in gap(c, "home", lapsing)
        cli(c, "bucket", "set", "home", "--keep-events", "3 days")
        assert "not recorded" in gap(c, "home", lapsing)
        metrics = c.restart().metrics()
        assert (metrics[f'holdfast_webhook_lost_events_total{{webhook="{bucket}"}}'], metrics["holdfast_event_log_bytes"]) == (40, 0)


@pytest.mark.parametrize("days", [-30, full(30)])
def test_waiting_events_outlast_a_wrong_clock_and_a_restart_with_it(work, receiver, days):
    clock = Clock(work)
    with gateway(work, env=clock.env) as c:
        s3 = c.s3()
        bucket = new_bucket(s3)
        subscribe(c, bucket, receiver)
        receiver.answer = lambda message: 503
        for n in range(3):
            s3.put_object(Bucket=bucket, Key=str(n))
        clock.shift(days * 86400)
        c.restart()
        attempts = len(receiver.attempts)
        wait_for("further attempts", lambda: len(receiver.attempts) >= attempts + 15)
        clock.shift(0)
        receiver.answer = lambda message: 200
        assert summary(receiver.wait(3)) == [(PUT, str(n)) for n in range(3)] and webhook(c, bucket)["lost"] == 0


@pytest.mark.full
def test_a_record_is_skipped_after_ten_rejections(work, receiver):
    with gateway(work) as c:
        subscribe(c, "home", receiver)
        receiver.answer = lambda message: 200 if message["Records"][0]["s3"]["object"]["size"] else random.choice([413, 422])
        for body in [b"", b"data"]:
            c.s3().put_object(Bucket="home", Key="key", Body=body)
        receiver.wait(1, 120)
        assert len(receiver.attempts) == 11 and wait_for("the count", lambda: webhook(c, "home")["lost"]) == 1


def test_restored_metadata_breaks_cursors_and_posts_nothing_until_it_is_confirmed(work, receiver):
    with gateway(work) as c:
        subscribe(c, "home", receiver)
        start = cursor(c, "home")
        cli(c, "meta", "backup", f"{work}/backup")
        c.s3().put_object(Bucket="home", Key="undone")
        receiver.wait(1)
        cli(c, "webhook", "delete", "home")
        c.stop()
        cli(c, "meta", "restore", f"{work}/backup", "--yes")
        c.start().s3().put_object(Bucket="home", Key="restored")
        assert "restored" in gap(c, "home", start)
        wait_for("a lag", lambda: webhook(c, "home")["lag_s"] >= 3)
        assert len(receiver.attempts) == 1 and "meta confirm" in warning(c, "WebhookFailing")
        cli(c, "meta", "confirm", "--yes")
        assert summary(receiver.wait(2)) == [(PUT, "undone"), (PUT, "restored")]


@pytest.mark.full
def test_dead_consumers_neither_fill_a_small_device_nor_stop_deletes(work, receiver):
    def log_bytes():
        return c.metrics()["holdfast_event_log_bytes"]

    with filesystem(work, 512) as point, gateway(work, dirs=[f"{point}/data"]) as c:
        s3 = c.s3()
        bucket = new_bucket(s3)
        subscribe(c, bucket, receiver)
        receiver.hang()
        start, small = cursor(c, bucket), cursor(c, "home")
        s3.put_object(Bucket="home", Key="oldest")
        keys = [f"{n:01000}" for n in range(3000)]
        with Listener(c, bucket, reads=False) as stalled, Listener(c, bucket) as healthy, ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda key: s3.put_object(Bucket=bucket, Key=key), keys))
            assert len(healthy.wait(len(keys))) == len(keys)
            stalled.read()
            assert len(stalled.records) < len(keys) and stalled.records == healthy.records[:len(stalled.records)]
        assert log_bytes() > 3 * MIB

        run("fallocate", "--length", shutil.disk_usage(point).free - 20 * MIB, f"{point}/filler")
        wait_for("trimming", lambda: log_bytes() <= 20 * MIB / 8)
        assert "trimmed" in gap(c, bucket, start) and len(feed(c, "home", small)) == 1
        wait_for("the count", lambda: webhook(c, bucket)["lost"] + len(feed(c, bucket)) == len(keys))

        os.unlink(f"{point}/filler")
        while (answer := outcome(s3.put_object, Bucket=bucket, Key=os.urandom(4).hex(), Body=bytes(8 * MIB))) == "ok":
            pass
        assert answer == "InsufficientStorage"
        start = cursor(c, bucket)
        assert len(s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in keys[:500]]})["Deleted"]) == 500
        assert len(feed(c, bucket, start)) == 500


@pytest.mark.full
def test_a_replica_copies_no_rules_and_emits_nothing_until_its_promotion(site, receiver):
    a = site.node("a", "--init", "--osds", 1).start()
    b = site.process("b", "up", "data", "--osds", 1, "--s3", "0").start()
    subscribe(a, "home", receiver)
    follow(site, a, b)
    cli(b, "replica", "sync", "copy")
    assert get_rules(b.s3(), "copy") == [] and "replica" in refusal(b, "events", "copy") and Listener(b, "copy").status == 409
    with Receiver() as second:
        subscribe(b, "copy", second)
        a.s3().put_object(Bucket="home", Key="copied")
        cli(b, "replica", "sync", "copy")
        cli(b, "replica", "promote", "copy")
        b.s3().put_object(Bucket="copy", Key="own")
        assert summary(second.wait(1)) == [(PUT, "own")] and len(feed(b, "copy")) == 1


@pytest.mark.root
@pytest.mark.full
@pytest.mark.parametrize("linger", ["0", "3s", "24h"])
def test_the_file_of_a_crashed_mount_is_incomplete(site, receiver, linger):
    a = site.node("a", "--init", "--osds", 1, "--linger", linger).start()
    mount = site.mount("x", "a", "home", site.token(a, "--client")).start()
    subscribe(a, "home", receiver)
    script = "import os, sys; f = open(sys.argv[1], 'wb', 0); f.write(b'half'); os.fsync(f); print(flush=True); sys.stdin.read()"
    with subprocess.Popen([sys.executable, "-c", script, mount.path("cut")], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        writer.stdout.readline()
        Path(mount.path("whole")).write_text("whole")
        receiver.wait(1)
        mount.kill()

    if linger == "24h":
        # The mount may only be paused, so its file stays unfinished until another client needs it.
        wait_for("a lingering mount", lambda: '"lingering"' in cli(a, "client", "list", "--json").stdout)
        assert len(receiver.wait(1)) == 1
        assert a.s3().get_object(Bucket="home", Key="cut")["Body"].read() == b"half"

    objects = [record["s3"]["object"] for record in receiver.wait(2, 120)]
    assert [(found["key"], found.get("incomplete")) for found in objects] == [("whole", None), ("cut", True)]


@pytest.mark.root
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("kills,files", [(1, 20), full(30, 1700)])
def test_no_event_is_missing_or_invented_while_leaders_are_killed(site, receiver, kills, files):
    """Each round makes two changes for each file. Links are reported at once, so the expected records are exact."""
    def change(round_number):
        for n in range(files):
            os.link(root / "seed", root / f"{round_number}-{n}")
            expected[f"{round_number}-{n}"] = [PUT]
        for n in range(files - 2):
            os.unlink(root / f"{round_number}-{n}")
            expected[f"{round_number}-{n}"].append("ObjectRemoved:Delete")
        (root / f"written-{round_number}").write_text("x" * round_number)
        expected[f"written-{round_number}"] = [PUT]

    nodes = site.three_voters()
    cli(nodes[0], "bucket", "create", "shared", "--code", "2+1")
    gateway_node = site.joiner("g", site.token(nodes[0]), "--roles", "gateway").start()
    root = Path(site.mount("x", "abc", "shared", site.token(nodes[0], "--client")).start().mnt)
    subscribe(gateway_node, "shared", receiver)
    listener = site.enter_context(Listener(gateway_node, "shared", create_key(nodes[0], "--read-only")))
    token, followed = site.token(nodes[0], "create", "feed", "--admin", "--read-only"), site.work / "followed"
    command = [HOLDFAST, "events", "shared", "--all", "--follow", "--json",
               "--cluster", ",".join(map(address, "abc")), "--token-file", token]
    site.callback(site.enter_context(subprocess.Popen(command, stdout=site.enter_context(followed.open("w")))).kill)
    nodes[1].s3().put_object(Bucket="shared", Key="seed")
    wait_for("the feed", followed.read_text)
    expected = {"seed": [PUT]}
    with ThreadPoolExecutor(1) as pool:
        for round_number in range(kills):
            leader, goal = leader_of(nodes), len(receiver.messages) + random.randrange(1, files)
            writing = pool.submit(change, round_number)
            wait_for("deliveries", lambda goal=goal: len(receiver.messages) >= goal)
            leader.kill()
            leader.start()
            writing.result()

    count = sum(map(len, expected.values()))
    assert summary(receiver.wait(count, 300)) == listener.wait(count)
    first_arrivals = {}
    for message in {json.dumps(message): message for message in receiver.messages}.values():
        first_arrivals.setdefault(key_of(message), []).append(message["Records"][0]["eventName"])
    assert first_arrivals == expected and webhook(nodes[0], "shared")["lost"] == 0
    wait_for("the feed", lambda: followed.read_text().count("\n") == 1 + count)
    assert replay(map(json.loads, followed.read_text().splitlines()[1:])) == find(root)
    cli(nodes[0], "meta", "check")


def posted(receiver, field, code=None, **fields):
    """Takes the health messages up to one with the condition `code` in `field`. Without a code, `field` may have only warnings."""
    def matches(message):
        codes = [found["code"] for found in message[field] if code or found["severity"] not in ("note", "warning")]
        return message.items() >= fields.items() and (code in codes if code else not codes)

    message = wait_for(f"{code} in {field}", lambda: next(filter(matches, list(receiver.messages)), None), 200)
    del receiver.messages[:receiver.messages.index(message) + 1]
    return message


@pytest.mark.full
@pytest.mark.timeout(900)
def test_a_failed_disk_its_recovery_and_a_heartbeat_are_posted(site, receiver):
    clock = Clock(site.work)
    env = clock.env | {"HOLDFAST_TEST_FOLDERS_ARE_DEVICES": "1"}
    c = site.adopt(Cluster(site.work, dirs=[site.work / f"disk{n}" for n in range(4)], code="2+2", mount=False, env=env)).start()
    c.s3().put_object(Bucket="home", Key="data", Body=bytes(MIB))
    receiver.answer = lambda message: 500
    cli(c, "webhook", "create", "ops", "--url", receiver.url, "--health")
    wait_for("the first attempt", lambda: receiver.attempts, 120)
    assert "HTTP 500" in wait_for("the warning", lambda: warning(c, "WebhookFailing"))
    receiver.answer = lambda message: 200
    posted(receiver, "conditions", reason="start", health="ok")

    delete_folder(site.work / "disk3")
    message = posted(receiver, "raised", "OsdLost", reason="change", health="degraded")
    [cause] = [cause for cause in message["causes"] if cause["severity"] == "degraded"]
    assert "holdfast disk replace osd.3" in cause["text"] and message["text"].splitlines()[1] == cause["text"]
    cli(c, "disk", "replace", "3", site.work / "new", "--yes")
    posted(receiver, "conditions", reason="change", health="ok")
    clock.shift(3600)
    posted(receiver, "conditions", reason="heartbeat")
    assert not any(b"WebhookFailing" in body for _, _, body in receiver.attempts), "a brief condition was posted"


@pytest.mark.full
@pytest.mark.timeout(900)
def test_a_node_posts_a_lost_quorum_even_after_its_restart(site, receiver):
    nodes = a, b, c = site.three_voters()
    cli(b, "webhook", "create", "ops", "--url", receiver.url, "--health")
    posted(receiver, "conditions", reason="start")
    wait_for("the files", lambda: all(Path(node.data, "health.webhooks").exists() for node in nodes))
    survivor = leader_of(nodes)
    others = [node for node in (a, b, c) if node is not survivor]
    for node in others:
        node.kill()
    posted(receiver, "raised", "NoLeader", health="failed", host=Path(survivor.work).name)
    survivor.kill()
    with ThreadPoolExecutor(1) as pool:
        starting = pool.submit(others[0].start, 300)
        posted(receiver, "raised", "NoLeader", host=Path(others[0].work).name)
        start_together(survivor, others[1])
        starting.result()
    posted(receiver, "cleared", "NoLeader", host=Path(others[0].work).name)
