"""Trees for S3 users: from CreateBucket, from a flat bucket, and with lifecycle rules."""
import json
import os
import subprocess
import time
from pathlib import Path

import pytest

from cluster import Cluster, run, wait_for
from support.backends import BACKENDS, running
from support.clocks import Clock
from support.lifetimes import Supervised
from support.loopback import Site
from support.s3.access import client, command, create_key, gateway, outcome
from support.s3.calls import SHORT_DAY, set_rules


def shapes(cluster):
    return {bucket["name"]: bucket["shape"] for bucket in json.loads(command(cluster, "bucket", "list", "--json").stdout)}


def listing(s3, bucket):
    return {item["Key"]: (item["ETag"], item["LastModified"] if item["Size"] else None)
            for item in s3.list_objects_v2(Bucket=bucket).get("Contents", [])}


def test_create_bucket_makes_the_chosen_shape(work):
    with gateway(work) as c:
        s3 = client(c, create_key(c, "--bucket", "before,after,locked"))
        s3.create_bucket(Bucket="before")
        command(c, "cluster", "set", "--new-buckets", "tree")
        s3.create_bucket(Bucket="after")
        s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
        assert shapes(c) == {"home": "tree", "before": "flat", "after": "tree", "locked": "tree"}
        assert "tree" in command(c, "cluster", "set").stdout
        s3.delete_bucket(Bucket="after")


@pytest.mark.root
@pytest.mark.parametrize("backend", BACKENDS)
def test_a_flat_bucket_clones_into_a_tree_or_its_unfit_keys_are_listed(work, backend):
    with running(backend, work, osds=1) as c:
        s3, data, unfit = c.s3(), os.urandom(300_000), ["2026", "a//b", "../up", "full/", "x" * 256]
        s3.create_bucket(Bucket="photos")
        for key, body in {"2026/06/a.jpg": data, "2026.txt": b"text", "2026/": b"", "empty/": b"", **dict.fromkeys(unfit, b"1")}.items():
            s3.put_object(Bucket="photos", Key=key, Body=body, Tagging="a=b")
        command(c, "snapshot", "create", "photos", "unfit")
        clone = "bucket", "clone", "photos", "work", "--shape", "tree"
        refusals = [command(c, *clone, check=False)]
        s3.delete_objects(Bucket="photos", Delete={"Objects": [{"Key": key} for key in unfit]})
        for refused in [*refusals, command(c, *clone, "--snapshot", "unfit", check=False)]:
            assert refused.returncode == 1 and {line.split('"')[1] for line in refused.stdout.splitlines()} == set(unfit)
        assert "work" not in shapes(c)
        command(c, *clone)
        assert listing(s3, "work") == listing(s3, "photos") and s3.get_object(Bucket="work", Key="2026.txt")["TagCount"] == 1
        assert "cannot be cloned" in command(c, "bucket", "clone", "work", "back", "--shape", "flat", check=False).stderr
        command(c, "bucket", "delete", "photos", "--recursive", "--yes")
        command(c, "admin", "meta", "check")
        c.options += ["--bucket", "work"]
        c.restart()
        os.rename(c.path("2026/06"), c.path("empty/june"))
        assert Path(c.path("empty/june/a.jpg")).read_bytes() == data


@pytest.mark.root
@pytest.mark.parametrize("is_remote", [False, True])
def test_rules_expire_the_files_of_a_tree_unless_they_are_open(work, is_remote):
    with Site(work) as site:
        node = site.node("a", "--init") if is_remote else site.process("a", "up", "data", "--s3", "0", "--mount", "mnt", mount=True)
        node.env |= SHORT_DAY
        s3 = node.start().s3()
        top = Path((site.mount("x", "a", "home", site.token(node, "--client")).start() if is_remote else node).mnt)
        for name in ["tmp", "month"]:
            (top / name).mkdir()
            (top / name / "copied").write_text("old")
            os.utime(top / name / "copied", (0, 0))
        (top / "tmp/log").write_text("first\n")
        with open(top / "tmp/log", "a") as log:
            os.fsync(log.fileno())
            for key in ["tmp/put/a", "tmp/put/b"]:
                s3.put_object(Bucket="home", Key=key)
            assert sorted(os.listdir(top / "tmp")) == ["copied", "log", "put"]
            abort = {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}}
            set_rules(s3, "home", {"Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 1}, **abort},
                      {"ID": "slow", "Filter": {"Prefix": "month/"}, "Expiration": {"Days": 3000}})
            assert "AbortDate" in s3.create_multipart_upload(Bucket="home", Key="tmp/upload")
            wait_for("the upload to be aborted", lambda: "Uploads" not in s3.list_multipart_uploads(Bucket="home"))
            wait_for("the closed files to expire", lambda: set(os.listdir(top / "tmp")) <= {"log"})
            log.write("second\n")
            log.flush()
            assert (top / "tmp/log").read_text() == "first\nsecond\n"
        wait_for("the log to expire", lambda: not os.listdir(top / "tmp"))
        for reply in [s3.head_object(Bucket="home", Key="month/copied"), s3.put_object(Bucket="home", Key="month/put")]:
            assert reply["Expiration"].endswith('rule-id="slow"')
        command(node, "admin", "meta", "check")


@pytest.mark.root
def test_an_open_file_does_not_expire_while_its_mount_restarts(work):
    c = Cluster(work, osds=1, options=["--supervise", "--on-loss", "continue"], env=SHORT_DAY)
    try:
        served = Supervised(c.start().mnt, c.mnt, run, c.process)
        set_rules(c.s3(), "home", {"Expiration": {"Days": 1}})
        with open(c.path("log"), "a") as log:
            os.fsync(log.fileno())
            Path(c.path("closed")).touch()
            wait_for("the closed file to expire", lambda: "closed" not in os.listdir(c.mnt))
            for replace in [served.restart, served.crash] * 2:
                replace()
                assert os.listdir(c.mnt) == ["log"]
        wait_for("the log to expire", lambda: not os.listdir(c.mnt))
    finally:
        c.destroy()


@pytest.mark.root
def test_rules_spare_new_files_of_a_slow_clock_moved_directories_and_the_root_of_a_mount(work):
    clock = Clock(work)
    clock.shift(-40 * 86400)
    with Site(work) as site:
        node = site.node("a", "--init")
        node.env |= SHORT_DAY
        s3, token = node.start().s3(), site.token(node, "--client")
        for key in ["project/old", "short/mounted/last"]:
            s3.put_object(Bucket="home", Key=key)
        slow, part = (site.mount(name, "a", "home", token) for name in "xy")
        slow.env |= clock.env
        part.args += ("--subdir", "short/mounted")
        top, below = Path(slow.start().mnt), Path(part.start().mnt)
        (top / "month").mkdir()
        (top / "month/new").write_text("new")
        (top / "trash").mkdir()
        set_rules(s3, "home", *({"ID": prefix, "Filter": {"Prefix": f"{prefix}/"}, "Expiration": {"Days": days}}
                                for prefix, days in [("month", 3000), ("short", 3), ("trash", 3)]))
        wait_for("the last file below the mount to expire", lambda: not os.listdir(below))
        (below / "next").write_text("next")
        assert s3.get_object(Bucket="home", Key="short/mounted/next")["Body"].read() == b"next"
        assert (top / "month/new").read_text() == "new"

        moved = time.time()
        os.rename(top / "project", top / "trash/project")
        wait_for("the moved file to expire", lambda: not os.listdir(top / "trash/project"))
        assert time.time() >= moved + 3
        command(node, "admin", "meta", "check")


@pytest.mark.root
def test_a_program_keeps_its_working_directory_when_s3_deletes_the_last_key(work):
    with Site(work) as site:
        node = site.node("a", "--init").start()
        s3, mount = node.s3(), site.mount("x", "a", "home", site.token(node, "--client")).start()
        s3.put_object(Bucket="home", Key="jobs/out/first")
        script = "echo 1 > second; echo written; read; echo 2 > third"
        with subprocess.Popen(["bash", "-ec", script], cwd=mount.path("jobs/out"), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as shell:
            shell.stdout.readline()
            for name in ["first", "second"]:
                s3.delete_object(Bucket="home", Key=f"jobs/out/{name}")
            shell.communicate(b"\n")
        assert shell.returncode == 0 and s3.get_object(Bucket="home", Key="jobs/out/third")["Body"].read() == b"2\n"

        s3.delete_object(Bucket="home", Key="jobs/out/third")
        upload = s3.create_multipart_upload(Bucket="home", Key="large")["UploadId"]
        mount.stop()
        wait_for("the bucket to be unmounted", lambda: outcome(s3.delete_bucket, Bucket="home") == "BucketNotEmpty")
        assert os.listdir(mount.start().path("jobs")) == ["out"], "a refused deletion has removed a directory"

        s3.abort_multipart_upload(Bucket="home", Key="large", UploadId=upload)
        mount.stop()
        wait_for("the deletion of the bucket", lambda: outcome(s3.delete_bucket, Bucket="home") == "ok")


@pytest.mark.root
def test_deleting_all_versions_and_markers_empties_a_tree(work):
    with Site(work) as site:
        node = site.node("a", "--init").start()
        s3, mount = node.s3(), site.mount("x", "a", "home", site.token(node, "--client")).start()
        s3.put_bucket_versioning(Bucket="home", VersioningConfiguration={"Status": "Enabled"})
        os.makedirs(mount.path("project/src"))
        for key in ["project/notes", "project/src/main", "project/src/main"]:
            s3.put_object(Bucket="home", Key=key, Body=b"text")
        run("rm", "-r", mount.path("project"))

        listed = s3.list_object_versions(Bucket="home")
        assert (len(listed["DeleteMarkers"]), len(listed["Versions"])) == (2, 3)
        for version in listed["DeleteMarkers"] + listed["Versions"]:
            s3.delete_object(Bucket="home", Key=version["Key"], VersionId=version["VersionId"])
        assert os.listdir(mount.mnt) == []
        mount.stop()
        wait_for("the deletion of the bucket", lambda: outcome(s3.delete_bucket, Bucket="home") == "ok")
