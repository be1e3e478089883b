"""A tree's history is not lost, and stays within its limits."""
import errno
import json
import os
import shutil
import time
from datetime import datetime, timedelta, timezone
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, filesystem, run, wait_for
from support import version_history
from support.loopback import Site, cli
from support.s3.access import outcome
from support.s3.event_consumers import Receiver, new_bucket, subscribe, webhook
from support.sizes import MIB
from support.version_history import HOME, contents, finish, keep, versions

pytestmark = pytest.mark.root
home, top = version_history.home, version_history.top
QUIET = 2.2


def conditions(node):
    return {condition["code"]: condition["text"] for condition in node.status()["conditions"]}


@pytest.mark.full
def test_an_overwrite_keeps_quiet_contents_before_the_worker_arrives(cluster):
    keep(cluster)
    emptied, patched, late = paths = [Path(cluster.path(name)) for name in ["emptied", "patched", "late"]]
    for path in paths[:2]:
        path.write_text("first")
    cluster.stop()
    time.sleep(QUIET)
    cluster.start()
    emptied.write_text("second")
    with open(patched, "r+") as file:
        file.write("second")
    late.write_text("first")
    time.sleep(QUIET)
    late.write_text("second")
    finish(cluster)
    assert [contents(cluster, path) for path in paths] == [[b"second", b"first"]] * 3


@pytest.mark.full
def test_each_append_after_a_pause_keeps_a_version_on_a_remote_mount(work):
    with Site(work) as site:
        node = keep(site.node("a", "--init", "--osds", 1).start())
        mount = site.mount("m", "a", "home", site.token(node, "create", "scoped", "--client", "--bucket", "home")).start()
        for letter in "abcd":
            with open(mount.path("log"), "a") as log:
                log.write(letter)
            time.sleep(QUIET)
        finish(node)
        assert list(version_history.history(node.s3(), "log").values()) == [b"abcd", b"abc", b"ab", b"a"]


def test_a_purge_removes_a_secret_that_was_just_overwritten_and_names_its_other_paths(home, top):
    for name in ["secret", "edited"]:
        (top / name).write_text("secret")
    finish(home)
    run("bash", "-ec", "echo other > secret; mv edited edited~; echo other > edited; rm edited~", cwd=top)
    assert json.loads(versions("purge", top / "secret", "--yes", "--json").stdout)["versions"] == 1
    assert contents(home, top / "secret") == [b"other\n"]
    assert "edited~" in versions("purge", top / "edited", "--yes").stderr


def test_shortening_asks_although_a_rule_for_a_prefix_is_shorter(home):
    s3 = home.s3()
    cli(home, "bucket", "create", "asked")
    cli(home, "bucket", "set", "asked", "--keep-versions", "forever")
    rule = {"ID": "tmp", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
    s3.put_bucket_lifecycle_configuration(Bucket="asked", LifecycleConfiguration={"Rules": [rule]})
    assert "pass --yes" in cli(home, "bucket", "set", "asked", "--keep-versions", "3d", check=False).stderr
    assert "3 is read as 3 days" in cli(home, "bucket", "set", "asked", "--keep-versions", "3", "--yes").stderr
    assert "2 is read as 2 seconds" in cli(home, "disk", "offline", "99", "--for", "2", check=False).stderr
    cli(home, "bucket", "set", "asked", "--keep-versions", "4d")
    cli(home, "quota", "set", "asked", "--bytes", "1P")
    for command in ["bucket info", "quota list"]:
        assert "asked keeps old versions for 4 days; they take 0 B" in cli(home, *command.split(), "asked").stdout

    assert "VersionRuleReplaced" not in conditions(home)
    s3.put_bucket_lifecycle_configuration(Bucket="asked", LifecycleConfiguration={"Rules": [rule]})
    warning = conditions(home)["VersionRuleReplaced"]
    assert "asked for 4 days" in warning
    cli(home, *warning.split("`")[1].split()[1:], "--yes")
    assert "VersionRuleReplaced" not in conditions(home)
    cli(home, "bucket", "delete", "asked")


@pytest.mark.full
def test_awaited_events_keep_their_former_period(home):
    s3 = home.s3()
    bucket = new_bucket(s3)
    with Receiver() as receiver:
        receiver.answer = lambda message: 503
        subscribe(home, bucket, receiver)
        s3.put_object(Bucket=bucket, Key="awaited")
        assert "read as 1 second" in cli(home, "bucket", "set", bucket, "--keep-events", "1").stderr
        time.sleep(4)
        assert webhook(home, bucket)["backlog"] == 1
        receiver.answer = lambda message: 200
        assert len(receiver.wait(1)) == 1


def test_a_locked_version_keeps_its_metadata_and_its_mode(cluster):
    s3 = keep(cluster).s3()
    s3.put_object_lock_configuration(**HOME, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
    where = {**HOME, "Key": "file"}
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": datetime.now(timezone.utc) + timedelta(days=1)}
    where["VersionId"] = s3.put_object(**where, Body=b"data", Metadata={"mtime": "5", "mc-attrs": "x"}, **lock)["VersionId"]
    before = s3.head_object(**where)
    path = Path(cluster.path("file"))
    run("bash", "-ec", "touch -d 2020-02-02 file; chmod 600 file", cwd=cluster.mnt)
    finish(cluster)
    after = s3.head_object(**where)
    assert (after["Metadata"], after["LastModified"]) == (before["Metadata"], before["LastModified"]) and before["Metadata"]

    current = s3.head_object(**HOME, Key="file")
    assert current["Metadata"] == {}
    assert outcome(s3.get_object, **HOME, Key="file", VersionId=current["VersionId"], IfUnmodifiedSince=current["LastModified"]) == "ok"
    path.unlink()
    versions("restore", path, "--version-id", where["VersionId"])
    assert path.stat().st_mode & 0o777 == 0o644
    cli(cluster, "meta", "check")


@pytest.mark.full
def test_history_stays_within_the_quota_and_a_directory_s_quota_returns(cluster):
    limited = Path(keep(cluster).path("limited"))
    limited.mkdir()
    (limited / "file").write_bytes(os.urandom(3 * MIB))
    cli(cluster, "quota", "set", "home", "--path", "/limited", "--bytes", "20M")
    cli(cluster, "quota", "set", "home", "--bytes", "8M")
    results = []
    for _ in range(3):
        finish(cluster)
        results.append(run("dd", "if=/dev/urandom", f"of={limited / 'file'}", "bs=1M", "count=3", "conv=notrunc", check=False).stderr)
    assert ["quota exceeded" in said for said in results] == [False, True, True]
    shutil.rmtree(limited)
    versions("restore", limited, "--last")
    quotas = {quota["path"]: quota for quota in json.loads(cli(cluster, "quota", "list", "--json").stdout)}
    assert (quotas["/limited"]["quota"]["bytes"], quotas["/limited"]["bytes"]) == (20 * MIB, 3 * MIB)
    cli(cluster, "meta", "check")


@pytest.mark.full
def test_rm_and_purge_work_while_the_metadata_s_disk_is_full(work):
    with filesystem(work, 192) as device, Site(work) as site:
        node = keep(site.adopt(Cluster(work, dirs=[os.path.join(device, "data")], osds=1)).start())
        tree = Path(node.path("tree"))
        tree.mkdir()
        for number in range(200):
            (tree / str(number)).write_text("data")
        finish(node)
        run("dd", "if=/dev/zero", f"of={device}/other", "bs=64k", check=False)
        for number in range(20_000):
            try:
                Path(node.path(f"new{number}")).touch()
            except OSError as error:
                assert error.errno == errno.ENOSPC
                if node.status()["space"]["state"] == "metadata_full":
                    break
        assert "versions purge" in conditions(node)["VersionsFillMetadata"]
        shutil.rmtree(tree)
        assert json.loads(versions("purge", tree, "--yes", "--json").stdout)["versions"] == 200


def test_a_bucket_can_be_deleted_after_its_listed_versions(home, top):
    s3 = home.s3()
    where = {"Bucket": "emptied"}
    cli(home, "bucket", "create", "emptied")
    cli(home, "bucket", "set", "emptied", "--keep-versions", "7d")
    for first, second in [("out", "out/part-0"), ("deep/er/file", "deep")]:
        s3.put_object(**where, Key=first)
        s3.delete_object(**where, Key=first)
        s3.put_object(**where, Key=second)
    listed = s3.list_object_versions(**where)
    for version in listed["DeleteMarkers"] + listed["Versions"]:
        s3.delete_object(**where, Key=version["Key"], VersionId=version["VersionId"])
    assert outcome(s3.delete_bucket, **where) == "ok"
    cli(home, "meta", "check")


@pytest.mark.full
def test_the_records_of_directories_do_not_keep_a_bucket(cluster):
    root = Path(keep(cluster).path("a"))
    (root / "b/c").mkdir(parents=True)
    (root / "link").symlink_to("b")
    time.sleep(QUIET)
    shutil.rmtree(root)
    assert len(json.loads(versions("list", root, "--json").stdout)) == 8
    cluster.stop()
    cluster.mnt = None
    s3 = cluster.start().s3()
    wait_for("the deletion", lambda: outcome(s3.delete_bucket, **HOME) == "ok")


def test_the_output_of_date_and_a_downloaded_key_are_accepted(home, top, work):
    for zone in ["UTC0", "CET-1CEST,M3.5.0,M10.5.0/3"]:
        env = {**os.environ, "TZ": zone}
        versions("restore", top, "--at", run("date", env=env).stdout, env=env)
    tables = ["\ufeffAccess key ID,Secret access key\r\nAKIAFIRST,first/secret+\r\n",
              "AWSAccessKeyId=AKIASECOND\nAWSSecretKey=second/secret=",
              'User name,Password,Access key ID,Secret access key,Console login link\n"a,b",,AKIATHIRD,"third/secret",https://example.com\n']
    for number, table in enumerate(tables):
        Path(work, "keys.csv").write_text(table)
        cli(home, "key", "create", f"csv{number}", "--import", Path(work, "keys.csv"))
    assert all(name in cli(home, "key", "list").stdout for name in ["AKIAFIRST", "AKIASECOND", "AKIATHIRD"])
    Path(work, "keys.csv").write_text(tables[0] + "AKIAMORE,another/secret\n")
    assert "exactly one key" in run(HOLDFAST, "key", "create", "--import", Path(work, "keys.csv"), "--data", home.data, check=False).stderr
