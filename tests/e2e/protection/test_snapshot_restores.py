"""A snapshot restore loses nothing that it was not asked to replace, and says beforehand what it will do."""
import json
import os
import pathlib

import pytest

from cluster import HOLDFAST, run, wait_for
from support.backups import listed, snapshot

pytestmark = pytest.mark.root


def restore(c, bucket, *args):
    return json.loads(snapshot(c, "restore", bucket, "s", "--json", *args).stdout)


def quota(c, *args):
    return run(HOLDFAST, "quota", *args, "--data", c.data).stdout


def write(c, path, text):
    file = pathlib.Path(c.path(path))
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    return file


def test_a_dry_run_lists_the_changes_and_the_restore_makes_them(cluster):
    c = cluster
    edited, gone, _ = (write(c, f"teams/a/{name}", "old") for name in ("edited", "gone", "same"))
    snapshot(c, "create", "home", "s")
    edited.write_text("new")
    gone.unlink()
    added = write(c, "added", "new")
    lines = snapshot(c, "restore", "home", "s", "--dry-run").stdout.splitlines()
    assert {"replace teams/a/edited", "create teams/a/gone", "remove added"} < {" ".join(line.split()) for line in lines}
    plan = restore(c, "home", "--dry-run")
    assert (len(listed(c)), edited.read_text(), added.exists(), plan["replaced"]) == (1, "new", True, 1)

    done = restore(c, "home")
    assert [[reply[field] for field in ("restored", "removed", "unchanged")] for reply in (plan, done)] == [[2, 1, 1]] * 2
    assert [entry["expires_ns"] for entry in listed(c)] == [None, done["before_expires_ns"]]
    assert done["before_expires_ns"] - listed(c)[1]["created_ns"] == 7 * 86400 * 10**9
    assert "has the previous state until " in snapshot(c, "restore", "home", "s").stdout


@pytest.mark.full
def test_no_version_is_destroyed_while_versioning_is_suspended(cluster):
    s3 = cluster.s3()
    s3.create_bucket(Bucket="flat")
    s3.put_object(Bucket="flat", Key="k", Body=b"first")
    s3.put_bucket_versioning(Bucket="flat", VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket="flat", Key="k", Body=b"second")
    snapshot(cluster, "create", "flat", "s")
    s3.put_object(Bucket="flat", Key="k", Body=b"third")
    s3.put_bucket_versioning(Bucket="flat", VersioningConfiguration={"Status": "Suspended"})
    restore(cluster, "flat")
    ids = [version["VersionId"] for version in s3.list_object_versions(Bucket="flat")["Versions"]]
    bodies = [s3.get_object(Bucket="flat", Key="k", VersionId=version)["Body"].read() for version in ids]
    assert bodies == [b"second", b"third", b"second", b"first"]


@pytest.mark.full
def test_a_link_above_the_path_is_not_replaced(cluster):
    write(cluster, "app/conf/f", "old")
    snapshot(cluster, "create", "home", "s")
    os.rename(cluster.path("app"), cluster.path("app-v2"))
    os.symlink("app-v2", cluster.path("app"))
    refused = snapshot(cluster, "restore", "home", "s", "--path", "app/conf/f", check=False)
    assert refused.returncode == 1 and "app is a symbolic link now" in refused.stderr
    assert (os.readlink(cluster.path("app")), len(listed(cluster))) == ("app-v2", 1)


@pytest.mark.full
def test_a_second_restore_leaves_an_open_file_alone(cluster):
    file = write(cluster, "dir/log", "old")
    snapshot(cluster, "create", "home", "s")
    file.unlink()
    assert restore(cluster, "home")["restored"] == 1
    with file.open("a") as writer:
        assert restore(cluster, "home")["restored"] == 0
        writer.write(" and new")
    assert file.read_text() == "old and new"


@pytest.mark.full
def test_a_quota_applies_again(cluster):
    write(cluster, "teams/a/f", "old")
    quota(cluster, "set", "home", "--path", "teams/a", "--bytes", "1M")
    snapshot(cluster, "create", "home", "s")
    os.rename(cluster.path("teams"), cluster.path("groups"))
    assert "the quota on /teams/a" in snapshot(cluster, "restore", "home", "s").stdout
    assert [(entry["path"], entry["bytes"]) for entry in json.loads(quota(cluster, "list", "--json"))] == [("/teams/a", 3)]


@pytest.mark.full
def test_an_expiry_rule_counts_from_the_restore(cluster):
    s3 = cluster.s3()
    s3.create_bucket(Bucket="flat")
    rule = {"ID": "daily", "Status": "Enabled", "Filter": {"Prefix": ""}, "Expiration": {"Days": 1}}
    s3.put_bucket_lifecycle_configuration(Bucket="flat", LifecycleConfiguration={"Rules": [rule]})

    def written(key):
        s3.put_object(Bucket="flat", Key=key, Body=b"data")
        return s3.head_object(Bucket="flat", Key=key)["LastModified"]

    old = written("k")
    snapshot(cluster, "create", "flat", "s")
    s3.delete_object(Bucket="flat", Key="k")
    wait_for("the next second", lambda: written("clock") > old)
    restore(cluster, "flat")
    assert s3.head_object(Bucket="flat", Key="k")["LastModified"] > old


@pytest.mark.full
def test_a_removed_hard_link_is_not_charged(cluster):
    file = write(cluster, "store/f", "data")
    os.mkdir(cluster.path("d"))
    os.link(file, cluster.path("d/f"))
    quota(cluster, "set", "home", "--path", "d", "--bytes", "1K")
    os.unlink(cluster.path("d/f"))
    cluster.sync()
    assert json.loads(quota(cluster, "list", "--json"))[0]["bytes"] == 0
    file.write_bytes(bytes(4096))
    run(HOLDFAST, "admin", "meta", "check", "--data", cluster.data)


def test_a_restore_names_the_acls_that_it_brings_back(cluster):
    c, s3 = cluster, cluster.s3()
    for key in ("closed", "deleted", "edited"):
        s3.put_object(Bucket="home", Key=key, Body=b"old", ACL="public-read")
    snapshot(c, "create", "home", "s")
    s3.put_object_acl(Bucket="home", Key="closed", ACL="private")
    s3.delete_object(Bucket="home", Key="deleted")
    s3.put_object(Bucket="home", Key="edited", Body=b"new", ACL="public-read")
    for flags in (["--dry-run"], []):
        assert restore(c, "home", *flags)["warnings"] == ["the restore brings back the ACL public-read of closed and 1 more"]
    assert restore(c, "home")["warnings"] == []


def test_the_dry_run_of_a_schedule_has_the_limit_of_the_real_one(cluster):
    refused = snapshot(cluster, "schedule", "home", "--every", "1min", "--keep", "1y", "--dry-run", check=False)
    assert refused.returncode == 1 and "at most 2000 snapshots" in refused.stderr
