"""Clones, renames and recursive deletions of buckets, `snapshot diff` and `info`, through the commands."""
import json
import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support.loopback import Site, cli
from support.s3.access import client, create_key, gateway, outcome

BODY = os.urandom(3 << 20)


def command(cluster, *args, check=True):
    return run(HOLDFAST, *args, "--data", cluster.data, check=check)


def refusal(cluster, *args):
    result = command(cluster, *args, check=False)
    assert result.returncode == 1, result.stdout
    return result.stderr


def info(*args):
    return json.loads(run(HOLDFAST, "info", *args, "--json").stdout)


def test_keys_and_policies_follow_a_bucket_and_reach_no_successor(work):
    with gateway(work) as cluster:
        root, key = cluster.s3(), client(cluster, create_key(cluster, "app", "--bucket", "live"))
        stale = client(cluster, create_key(cluster, "stale", "--bucket", "copy"))
        root.create_bucket(Bucket="live")
        for name in ["open", "secret"]:
            root.put_object(Bucket="live", Key=name, Body=BODY, ACL="public-read")
        deny = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::live/secret"}
        root.put_bucket_policy(Bucket="live", Policy=json.dumps({"Statement": [deny]}))

        assert "the S3 key stale" in refusal(cluster, "bucket", "clone", "live", "copy")
        assert "the S3 key stale" in refusal(cluster, "bucket", "rename", "live", "copy")
        assert "no snapshot named absent" in refusal(cluster, "bucket", "clone", "live", "other", "--snapshot", "absent")
        assert "already exists" in refusal(cluster, "bucket", "clone", "live", "home")
        assert "not a valid bucket name" in refusal(cluster, "bucket", "rename", "live", "No")
        command(cluster, "bucket", "clone", "live", "copy", "--allow-keys")
        assert stale.get_object(Bucket="copy", Key="open")["Body"].read() == BODY
        assert [outcome(other.get_object, Bucket="copy", Key="open") for other in [key, client(cluster, None)]] == ["AccessDenied"] * 2

        command(cluster, "bucket", "rename", "live", "moved")
        assert [outcome(key.get_object, Bucket="moved", Key=name) for name in ["open", "secret"]] == ["ok", "AccessDenied"]
        assert "the S3 key app no longer lists moved" in command(cluster, "bucket", "delete", "moved", "--recursive", "--dry-run").stdout
        command(cluster, "bucket", "delete", "moved", "--recursive")
        for name in ["live", "moved"]:
            root.create_bucket(Bucket=name)
            assert outcome(key.list_objects_v2, Bucket=name) == "AccessDenied"
        assert "app" in command(cluster, "key", "list").stdout
        assert outcome(stale.get_object, Bucket="copy", Key="secret") == "AccessDenied"
        root.delete_bucket_policy(Bucket="copy")
        assert stale.get_object(Bucket="copy", Key="secret")["Body"].read() == BODY
        root.put_object(Bucket="live", Key="dir/file", Body=BODY)
        assert [info(path, "--bucket", "live", "--data", cluster.data)["files"] for path in ["dir", "dir/"]] == [1, 1]
        root.delete_object(Bucket="live", Key="dir/file")

        root.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
        version = root.put_object(Bucket="vault", Key="held", Body=b"x", ObjectLockLegalHoldStatus="ON")["VersionId"]
        assert '"held": it has a legal hold' in refusal(cluster, "bucket", "delete", "vault", "--recursive")
        assert "object lock" in refusal(cluster, "bucket", "rename", "vault", "elsewhere")
        root.put_object_legal_hold(Bucket="vault", Key="held", VersionId=version, LegalHold={"Status": "OFF"})
        for name in ["vault", "copy"]:
            command(cluster, "fs", "delete", name, "-r")
        wait_for("the space", lambda: cluster.status()["space"]["live"] < len(BODY))


@pytest.mark.root
def test_diff_and_info_on_a_mount(work):
    cluster = Cluster(work, s3=False)
    try:
        cluster.start()
        os.mkdir(cluster.path("dir"))
        Path(cluster.path("dir/big")).write_bytes(BODY)
        command(cluster, "snapshot", "create", "home", "first")
        Path(cluster.path("dir/odd\nname")).write_bytes(b"small")
        assert command(cluster, "snapshot", "diff", "home", "first").stdout == "added     dir/odd\\nname\n"
        assert json.loads(command(cluster, "snapshot", "diff", "home", "first", "--json").stdout) == [
            {"change": "added", "path": "dir/odd\nname", "directory": False, "from": None}]
        assert "is mounted" in refusal(cluster, "bucket", "delete", "home", "--recursive")

        with open(cluster.path("dir/big"), "rb"):
            big = info(cluster.path("dir/big"))
        assert (big["path"], big["bytes"], big["health"], big["spare_shards"], len(big["open"])) == ("dir/big", len(BODY), "ok", 2, 1)
        assert [code["code"] for code in big["codes"]] == ["4+2"] and [osd["state"] for osd in big["osds"]] == ["up"] * 6
        assert [info(cluster.path(path))["files"] for path in ["", "dir/.", ".snapshots/first/dir"]] == [2, 2, 1]
        assert info("./dir/big", "--bucket", "home", "--data", cluster.data)["osds"] == big["osds"]
        assert info("/dir/big", "--bucket", "home", "--snapshot", "first", "--data", cluster.data)["osds"] == big["osds"]
        for path, why in [(work, "not on a Holdfast mount"), (cluster.path("absent"), "has no file or directory /absent")]:
            assert why in run(HOLDFAST, "info", path, check=False).stderr

        cluster.stop()
        shutil.rmtree(big["osds"][0]["path"])
        cluster.start()
        damaged = info(cluster.path("dir/big"))
        assert (damaged["health"], damaged["spare_shards"], damaged["osds"][0]["state"]) == ("degraded", 1, "lost")
    finally:
        cluster.destroy()


@pytest.mark.root
def test_a_token_for_a_clone_outlasts_the_source_and_a_rename(work):
    with Site(work) as site:
        a = site.node("a", "--init").start()
        cli(a, "bucket", "create", "golden")
        for key, body in [("big", BODY), ("small", b"small")]:
            a.s3().put_object(Bucket="golden", Key=key, Body=body)
        cli(a, "bucket", "clone", "golden", "team")
        token = site.token(a, "--client", "--bucket", "team")
        cli(a, "bucket", "delete", "golden", "--recursive")
        cli(a, "bucket", "rename", "team", "crew")
        cli(a, "bucket", "create", "team")
        assert "does not allow the bucket team; it allows crew" in site.mount("x", "a", "team", token).refusal()
        x = site.mount("x", "a", "crew", token).start()
        assert [Path(x.path(name)).read_bytes() for name in ["big", "small"]] == [BODY, b"small"]
        with open(x.path("big"), "rb"):
            assert [opener["kind"] for opener in info(x.path("big"), "--data", a.data)["open"]] == ["mount"]
        assert "is mounted" in cli(a, "bucket", "rename", "crew", "other", check=False).stderr


@pytest.mark.parametrize("words", ["rename other new", "delete other"])
def test_a_command_waits_for_a_mount_that_is_ending(cluster, words):
    point = Path(cluster.work, "other")
    point.mkdir()
    command(cluster, "bucket", "create", "other")
    run(HOLDFAST, "mount", cluster.data, point, "--bucket", "other", "--background")
    with ThreadPoolExecutor() as pool:
        changed = pool.submit(command, cluster, "bucket", *words.split())
        try:
            wait_for("the audit line", lambda: f'{words.split()[0]} the bucket "other"' in cluster.output)
        finally:
            run("umount", point)
        changed.result()
    assert "other" not in [bucket["name"] for bucket in cluster.status()["buckets"]]
