"""Events and versions say who has made each change, and only administrators learn from where."""
import json
import os
import socket
import sys
from pathlib import Path

import pytest

from cluster import HOLDFAST, run
from support import backends
from support.commands import refusal
from support.loopback import Site, cli, status_when
from support.manual import one_host
from support.s3.access import client, create_key, policy_key
from support.s3.event_consumers import Listener, Receiver, new_bucket, put_rules, rule
from support.version_history import finish, keep

pytestmark = pytest.mark.root
ALICE, BOB, CAROL = 7001, 7002, 7003

# Each user's change follows the previous one at once, so they share a batch.
QUEUED = f"""
import mmap, os
os.umask(0)

def act(uid):
    os.seteuid(0)
    os.seteuid(uid)

def write(path, mode="w"):
    with open(path, mode) as file:
        file.write("text")

act({ALICE}); os.mkdir("new"); write("new/written"); write("new/touched")
act({BOB}); os.unlink("removed"); os.close(os.open("new/touched", os.O_WRONLY)); write("appended", "a")
act({CAROL}); os.rename("old", "moved"); os.truncate("cut", 1)
act({ALICE}); os.chmod("private", 0o600)

act({BOB})
with open("mapped", "r+b") as file:
    pages = mmap.mmap(file.fileno(), 0)
act({CAROL})
pages[0] = 0
pages.close()
"""


def as_user(uid, directory, *args):
    """`holdfast` has no token there, and cannot reach the data directory."""
    with open(HOLDFAST, "rb") as binary:
        args = [f"/proc/self/fd/{binary.fileno()}" if arg == "holdfast" else arg for arg in args]
        return run(*args, cwd=directory, env={}, pass_fds=[binary.fileno()], user=uid, group=uid, extra_groups=[]).stdout


def events(node, *flags, bucket="home"):
    return [json.loads(line) for line in cli(node, "events", bucket, "--json", *flags).stdout.splitlines()[1:]]


def who(record):
    caller = record.get("caller", {})
    return caller.get("uid", caller.get("key", caller.get("kind")))


def newest(node, path):
    """The newest version of each path."""
    return {version["path"]: version for version in reversed(json.loads(cli(node, "versions", "list", path, "--json").stdout))}


def watch(node):
    cli(keep(node), "bucket", "set", "home", "--keep-events", "1d")
    return node


def check_callers(work, node, mount):
    """Returns the callers of the changes through the mount."""
    for directory in Path(mount.mnt).parents:
        if directory.is_relative_to(work):
            directory.chmod(0o711)

    top = Path(mount.path("top"))
    run("sh", "-ec", "umask 0; mkdir -p top/old; cd top; for f in removed appended cut private mapped old/file; do echo text > $f; done; "
        f"chown {ALICE} private removed", cwd=top.parent)
    finish(node)
    start = cli(node, "events", "home").stdout.strip()

    run(sys.executable, "-c", QUEUED, cwd=top)
    mount.sync()
    finish(node)

    recorded = events(node, "--after", start, "--attributes")
    assert sorted((event["change"], event["path"].removeprefix("top/"), who(event)) for event in recorded) == [
        ("attributes", "private", ALICE), ("created", "appended", BOB), ("created", "cut", CAROL), ("created", "mapped", BOB),
        ("created", "moved/file", CAROL), ("created", "new", ALICE), ("created", "new/touched", ALICE), ("created", "new/written", ALICE),
        ("removed", "removed", BOB), ("renamed", "moved", CAROL)]
    assert {path.removeprefix("top/"): who(version) for path, version in newest(node, "home:/top").items()} == {
        "appended": BOB, "cut": CAROL, "mapped": BOB, "moved/file": CAROL, "new/touched": ALICE, "new/written": ALICE, "old": CAROL,
        "old/file": CAROL, "private": 0, "removed": BOB}

    # The owner learns who it was, but not from where.
    seen = json.loads(as_user(ALICE, top, "holdfast", "versions", "list", "removed", "--json"))
    assert [version["caller"] for version in seen] == [{"kind": "user", "uid": BOB}, {"kind": "user", "uid": 0}]
    assert f" uid {BOB} " in as_user(ALICE, top, "holdfast", "versions", "list", "removed")

    as_user(ALICE, top, "holdfast", "versions", "restore", "removed")
    recorded.append(newest(node, "home:/top")["top/removed"])
    assert who(recorded[-1]) == ALICE == who(events(node, "--path", "top/removed")[-1])

    key = create_key(node, "--bucket", "home")
    client(node, key).delete_object(Bucket="home", Key="top/cut")
    cli(node, "versions", "restore", "home:/top/cut")
    assert [who(event) for event in events(node, "--path", "top/cut")] == [0, CAROL, key[0], "administrator"]
    cli(node, "meta", "check")
    return [record["caller"] for record in recorded]


@pytest.mark.parametrize("backend", backends.BACKENDS)
def test_queued_changes_writeback_and_restores_name_their_user(work, backend):
    with backends.running(backend, work, osds=1) as c:
        assert not any("token" in caller for caller in check_callers(work, watch(c), c))

        before = events(c, "--all", "--attributes")
        c.kill()
        assert events(c.start(), "--all", "--attributes") == before


@pytest.mark.full
def test_on_several_hosts_administrators_see_the_host_and_the_token(work):
    with Site(work) as site:
        nodes = site.three_voters()
        host = next(node["host"] for node in status_when(nodes[0])["nodes"] if not node["leader"])
        follower = watch(next(node for node in nodes if Path(node.work).name == host))
        mount = site.mount("m", "abc", "home", site.token(follower, "create", "desks", "--client", "--bucket", "home")).start()

        callers = check_callers(work, follower, mount)

        assert {(caller["host"], caller["token_name"]) for caller in callers} == {(socket.gethostname(), "desks")}
        line = cli(follower, "events", "home", "--user", BOB, "--path", "top/removed").stdout.splitlines()[1]
        assert line.endswith(f"  removed  top/removed  by uid {BOB} on {socket.gethostname()} (token desks)")
        assert events(follower, "--path", "top/cut")[2]["caller"]["host"] == host


def test_each_s3_change_names_its_key_and_filters_select_events(shared):
    root = shared.s3()
    bucket = new_bucket(root)
    root.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    cli(shared, "bucket", "set", bucket, "--keep-events", "1d")
    key = create_key(shared, "--bucket", bucket)
    s3 = client(shared, key)

    first = root.put_object(Bucket=bucket, Key="a/first", Body=b"1")["VersionId"]
    cli(shared, "snapshot", "create", bucket, "before")
    s3.copy_object(Bucket=bucket, Key="a/copy", CopySource=f"{bucket}/a/first")
    upload = {"Bucket": bucket, "Key": "ab"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    parts = [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"12")["ETag"]}]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    s3.put_object_tagging(Bucket=bucket, Key="ab", Tagging={"TagSet": [{"Key": "k", "Value": "v"}]})
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "a/copy"}]})
    cli(shared, "snapshot", "restore", bucket, "before", "--yes")
    root.delete_object(Bucket=bucket, Key="a/first", VersionId=first)

    def selected(*flags):
        return [(event["change"], event["path"]) for event in events(shared, *flags, bucket=bucket)]

    by_key = [("created", "a/copy"), ("created", "ab"), ("removed", "a/copy")]
    assert selected("--user", key[0]) == by_key
    assert selected("--user", key[0], "--attributes") == [*by_key[:2], ("attributes", "ab"), by_key[2]]
    assert selected("--user", shared.keys[0]) == [("created", "a/first"), ("removed", "a/first")]
    assert selected("--user", "administrator") == [("removed", "ab")]
    assert {path: who(version) for path, version in newest(shared, f"{bucket}:/").items()} == {"a/copy": key[0], "ab": "administrator"}

    assert selected("--user", key[0], "--path", "/a/") == [by_key[0], by_key[2]]
    assert selected("--since", "2 hours ago") == selected("--all")
    everything = events(shared, "--all", bucket=bucket)
    between = (everything[-2]["time_ns"] + everything[-1]["time_ns"]) / 2e9
    assert selected("--since", f"@{between}") == [("removed", "a/first")]

    assert "no event matches" in cli(shared, "events", bucket, "--user", "no such user").stderr
    assert "unless it lies on a mount" in cli(shared, "events", bucket, "--path", "/mnt/a/copy").stderr
    assert "is not on a mount" in refusal(shared, "events", bucket, "--path", "../a")
    assert all(cli(shared, "events", bucket, *flags, check=False).returncode == 2 for flags in [("--since", "soon"), ("--user", "")])


def test_a_path_on_a_mount_selects_its_events_after_the_file_is_gone(cluster):
    cli(cluster, "bucket", "set", "home", "--keep-events", "1d")
    os.mkdir(cluster.path("docs"))
    for name in ["gone", "other"]:
        cluster.s3().put_object(Bucket="home", Key=f"docs/{name}", Body=b"text")
    os.unlink(cluster.path("docs/gone"))
    cluster.sync()

    found = events(cluster, "--path", cluster.path("docs/gone"))
    assert [(event["change"], event["path"]) for event in found] == [("created", "docs/gone"), ("removed", "docs/gone")]
    relative = run(HOLDFAST, "events", "home", "--json", "--path", "./gone", "--data", cluster.data, cwd=cluster.path("docs"))
    assert [json.loads(line) for line in relative.stdout.splitlines()[1:]] == found

    cli(cluster, "bucket", "create", "other")
    assert "is a mount of the bucket home" in refusal(cluster, "events", "other", "--path", cluster.path("docs"))


def test_only_subscribers_who_may_read_an_object_learn_its_caller(shared):
    def principals(records):
        return [record["userIdentity"]["principalId"] for record in records]

    bucket = new_bucket(shared.s3())
    subscribes = ("Allow ListBucket ListenBucketNotification PutBucketNotification", bucket)
    reader = policy_key(shared, subscribes, ("Allow GetObject", f"{bucket}/open/*"))
    writer = create_key(shared, "--bucket", bucket)

    with Receiver() as receiver, Listener(shared, bucket, reader) as listener:
        cli(shared, "webhook", "create", bucket, "--url", receiver.url, "--bucket", bucket)
        put_rules(client(shared, reader), bucket, [rule(bucket, prefix=prefix) for prefix in ["open/", "closed/"]])
        s3 = client(shared, writer)
        for key in ["open/a", "closed/a"]:
            s3.put_object(Bucket=bucket, Key=key)
            s3.delete_object(Bucket=bucket, Key=key)

        listener.wait(4)
        assert principals(receiver.wait(4)) == principals(listener.records) == [writer[0], writer[0], "", ""]


def test_the_manual_finds_out_who_did_it(work):
    os.chmod(work, 0o711)
    with one_host(work) as reader:
        reader.follow("use/events.md", "Find out who did it")
