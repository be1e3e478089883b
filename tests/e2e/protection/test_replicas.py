"""A second site: real processes that replicate, fail and switch."""
import contextlib
import datetime
import errno
import json
import os
import random
import re
import shutil
import sqlite3
import stat
import subprocess
import sys
import time
from pathlib import Path

import pytest

from cluster import HOLDFAST, REPO, run, wait_for
from support import backends
from support.loopback import Site, address, cli, status_when
from support.mounting import mounted
from support.replicas import follow, objects, refusal, replica, start
from support.s3.access import client, create_key, outcome
from support.transcripts import missing, steps

MIB = 1 << 20
PAGE = "operate/second-site.md"


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site


@pytest.fixture
def a(site):
    return start(site, "a")


@pytest.fixture
def b(site):
    """A single process."""
    return site.process("b", "up", "data", "--osds", 1, "--s3", "0", "--metrics", "0").start()


def points(node, bucket="copy"):
    return [snapshot["name"] for snapshot in json.loads(cli(node, "snapshot", "list", bucket, "--json").stdout)]


def follow_manual(site: Site, nodes: dict, prompts: list[tuple[str, str, list[str]]]) -> None:
    """Both sites have one working directory, so no token needs copying. Neither has the mount of a packaged host."""
    for host, command, shown in (prompt for prompt in prompts if not prompt[1].startswith(("scp ", "umount "))):
        command = command.replace("10.0.0.1", address("a")).replace("10.0.0.2", address("b")).replace("holdfast", HOLDFAST, 1)
        output = run("bash", "-ec", command, cwd=site.work, input="", env={**os.environ, "HOLDFAST_DATA": nodes[host].data}).stdout
        assert not missing(shown, output), (command, output)


@pytest.mark.full
def test_the_manual_revokes_the_first_token_after_a_switch_back(site: Site) -> None:
    nodes = {host: start(site, host) for host in "ab"}
    cli(nodes["a"], "bucket", "create", "shared")
    nodes["a"].s3().put_object(Bucket="home", Key="first", Body=os.urandom(100_000))
    follow_manual(site, nodes, steps(PAGE, "Create a replica") + steps(PAGE, "The first site is lost"))
    demotion = [(host, command.replace("replica create", "replica demote"), shown) for host, command, shown in steps(PAGE, "Fail back")]
    follow_manual(site, nodes, demotion + steps(PAGE, "Switch over"))
    revocation = re.search(r"`(holdfast token revoke .*?)`", (REPO / "docs" / PAGE).read_text())[1]
    follow_manual(site, nodes, [("a", revocation, [])])
    assert re.findall(r"site-\w+", cli(nodes["a"], "token", "list").stdout) == ["site-b2"]
    nodes["a"].s3().put_object(Bucket="home", Key="second", Body=os.urandom(100_000))
    assert replica(nodes["b"], "sync", name="home")["last_round"]["data_bytes"] == 100_000


def test_the_manual_survives_the_loss_of_the_first_site_and_fails_back(site):
    nodes = {host: start(site, host) for host in "ab"}
    cli(nodes["a"], "bucket", "create", "shared")

    def read(heading):
        follow_manual(site, nodes, steps(PAGE, heading))

    def leave_upload(host):
        s3, where = nodes[host].s3(), {"Bucket": "home", "Key": "unfinished"}
        s3.upload_part(**where, UploadId=s3.create_multipart_upload(**where)["UploadId"], PartNumber=1, Body=b"part")

    def put(host, name):
        return outcome(client(nodes[host], key).put_object, Bucket="home", Key=name, Body=os.urandom(100_000))

    def seen(host):
        return objects(client(nodes[host], key), "home")

    key = create_key(nodes["a"], "app", "--bucket", "home")
    assert put("a", "reports/first") == "ok"
    before = seen("a")
    leave_upload("a")
    read("Create a replica")
    read("Verify it")
    cli(nodes["b"], "bucket", "clone", "home", "drill")
    assert list(objects(nodes["b"].s3(), "drill")) == list(before)
    nodes["a"].kill()
    shutil.rmtree(nodes["a"].data)
    read("The first site is lost")
    assert seen("b") == before and put("b", "second") == "ok"

    nodes["a"] = start(site, "a")
    read("Fail back")
    assert put("b", "just before the switch") == "ok"
    before = seen("b")
    leave_upload("b")
    read("Switch over")
    assert seen("a") == before and (put("a", "third"), put("b", "refused")) == ("ok", "InvalidBucketState")
    assert replica(nodes["b"], "sync", name="home")["last_round"]["data_bytes"] == 100_000
    assert seen("b") == seen("a")


@pytest.mark.root
def test_rsync_finds_no_difference_and_a_mount_stays_on_its_point(site, a, b):
    def differences(source, copy):
        return run("rsync", "-naHAXci", "--delete", "--numeric-ids", "--modify-window=-1", f"{source}/", f"{copy}/").stdout

    with mounted(a, "home") as live:
        (live / "outer/inner").mkdir(parents=True)
        (live / "outer/file").write_bytes(os.urandom(5 * MIB))
        (live / os.fsdecode(b"not utf-8 \xff\n")).write_text("x")
        with open(live / "sparse", "wb") as sparse:
            os.pwrite(sparse.fileno(), b"island", 9 * MIB)
            sparse.truncate(20 * MIB)
        os.link(live / "outer/file", live / "link")
        os.symlink(b"\xfe/nowhere", live / "symlink")
        for name, kind in [("fifo", stat.S_IFIFO), ("socket", stat.S_IFSOCK), ("null", stat.S_IFCHR)]:
            os.mknod(live / name, kind | 0o640, os.makedev(1, 3))
        os.chown(live / "link", 12, 34)
        os.chmod(live / "link", 0o6751)
        os.setxattr(live / "link", "user.binary", bytes(range(256)))
        run("setfacl", "-m", "u:5:rx,d:g:6:rwx", live, live / "outer")
        follow(site, a, b)
        replica(b, "sync")
        with mounted(b, "copy") as copy:
            assert differences(live, copy) == ""
            assert (copy / "sparse").stat().st_blocks == (live / "sparse").stat().st_blocks < 100
            with pytest.raises(OSError) as refused:
                (copy / "new").touch()
            assert refused.value.errno == errno.EROFS
            os.rename(live / "outer/inner", live / "inner")
            os.rename(live / "outer", live / "inner/outer")
            run("fallocate", "--punch-hole", "-o", 4096, "-l", MIB, live / "link")
            (live / "inner/outer/inherits").write_text("an ACL")
            (live / "fifo").unlink()
            assert replica(b, "sync")["last_round"]["data_bytes"] == len("an ACL")
            assert (copy / "outer/inner").is_dir() and not (copy / "inner").exists()
        with mounted(b, "copy") as copy:
            assert differences(live, copy) == ""
        assert objects(b.s3(), "copy")["link"] == objects(a.s3(), "home")["link"]
    assert replica(b, "verify", "--deep")["differences"] == 0
    cli(b, "meta", "check")


def test_versions_and_locks_travel_and_settings_wait_for_the_promotion(site, a, b):
    def versions(s3, bucket):
        listed = s3.list_object_versions(Bucket=bucket)
        return [{k: v for k, v in version.items() if k != "Owner"} for version in listed["Versions"] + listed["DeleteMarkers"]]

    def public():
        return [outcome(client(b, None).get_object, Bucket="copy", Key=key) for key in ["by-acl", "by-policy"]]

    source, copy = a.s3(), b.s3()
    source.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
    until = datetime.datetime.now(datetime.UTC).replace(microsecond=0) + datetime.timedelta(days=1)
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until, "ContentType": "a/b", "Metadata": {"c": "d"}}
    version = source.put_object(Bucket="vault", Key="k", Body=b"1", Tagging="e=f", **lock)["VersionId"]
    locked = {"Bucket": "copy", "Key": "k", "VersionId": version}
    source.put_object(Bucket="vault", Key="by-acl", Body=b"2", ACL="public-read")
    source.put_object(Bucket="vault", Key="by-policy", Body=b"3")
    follow(site, a, b, bucket="vault")
    replica(b, "sync")
    source.delete_object(Bucket="vault", Key="k")
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::vault/by-policy"}
    source.put_bucket_policy(Bucket="vault", Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    rules = [{"ID": "r", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 9}}]
    source.put_bucket_lifecycle_configuration(Bucket="vault", LifecycleConfiguration={"Rules": rules})
    cli(a, "quota", "set", "vault", "--files", 77)
    replica(b, "sync")

    assert versions(copy, "copy") == versions(source, "vault")
    assert all(copy.head_object(**locked)[field] == value for field, value in lock.items())
    assert copy.get_object_tagging(**locked)["TagSet"] == [{"Key": "e", "Value": "f"}]
    copy.copy_object(Bucket="home", Key="rescued", CopySource=locked)
    assert objects(copy, "home")["rescued"][2] == b"1"
    assert public() == ["AccessDenied"] * 2
    assert outcome(copy.get_bucket_lifecycle_configuration, Bucket="copy") == "NoSuchLifecycleConfiguration"
    replica(b, "promote", "--with-settings")
    assert public() == ["ok"] * 2 and outcome(copy.delete_object, **locked) == "AccessDenied"
    assert copy.get_bucket_lifecycle_configuration(Bucket="copy")["Rules"] == rules
    assert json.loads(cli(b, "quota", "list", "--json").stdout)[0]["quota"]["files"] == 77


def test_tokens_refusals_and_monitoring(site, a, b):
    a.s3().put_object(Bucket="home", Key="secret-name", Body=b"1")
    b.s3().put_object(Bucket="home", Key="own", Body=b"1")
    cli(a, "bucket", "create", "other")
    token = follow(site, a, b, "--keep-daily", "90", "--limit", "50M/s")
    first = replica(b, "sync")
    assert (first["keep_daily_s"], first["bytes_per_s"]) == (90 * 86400, 50 * MIB)
    for name, bucket, flags, why in [
        ("second", "other", [], "permission denied"),
        ("home", "home", [], "is not empty"),
        ("copy", "home", [], "is a replica already"),
        ("second", "home", ["--every", "1s"], "at most 10000 snapshots"),
        ("second", "home", ["--keep", "30"], "needs a unit"),
        ("second", "home", [], "another replica uses this token"),
    ]:
        assert why in refusal(b, "replica", "create", name, "--from", f"{address('a')}/{bucket}", "--token-file", token, *flags)
    assert "second" not in cli(b, "bucket", "list").stdout and token.read_text().strip() not in a.output + b.output
    assert "can only replicate" in run(HOLDFAST, "status", "--cluster", address("a"), "--token-file", token, check=False).stderr

    a.s3().delete_object(Bucket="home", Key="secret-name")
    assert replica(b, "sync")["held_points"] == [first["point"]]
    wait_for("the pin in the status", lambda: points(a, "home")[0] in cli(a, "replica", "status").stdout)
    cli(a, "token", "revoke", "copy")
    assert "revoked" in refusal(b, "replica", "sync", "copy")
    assert {"ReplicaFailing", "ReplicaPointHeld"} <= {condition["code"] for condition in b.status()["conditions"]}
    assert json.loads(b.get("/status.json")[1])["replicas"][0]["state"] == "stopped"
    metrics, rules = b.metrics(), (REPO / "packaging/alerts.yml").read_text()
    alerted = {name: metrics[name + '{bucket="copy"}'] for name in re.findall(r"holdfast_replica_\w+", rules)}
    assert alerted["holdfast_replica_held_points"] == 1
    wait_for("the pins to go", lambda: not points(a, "home"))

    cli(b, "replica", "set", "copy", "--token-file", site.token(a, "create", "new", "--replica", "--bucket", "home"))
    assert "--resync" in refusal(b, "replica", "sync", "copy")
    cli(b, "replica", "pause", "copy")
    assert replica(b, "sync", "--resync")["state"] == "paused"
    replica(b, "promote", "--at", first["point"])
    assert list(objects(b.s3(), "copy")) == ["secret-name"]


@pytest.mark.full
def test_a_promotion_warns_of_a_source_that_runs_but_refuses_its_token(site, a, b):
    token = site.token(a, "create", "peer", "--replica", "--bucket", "home")
    cli(b, "replica", "create", "copy", "--from", f"{address('a')}/home", "--token-file", token)
    replica(b, "sync")
    cli(a, "token", "revoke", "peer")
    a.s3().put_object(Bucket="home", Key="newer", Body=b"text")

    warning = cli(b, "replica", "promote", "copy").stderr
    assert "was not checked for newer writes" in warning and "revoked" in warning


def test_a_change_of_role_discards_newer_writes_only_by_force(site, a):
    def source(node, host):
        return "--from", f"{address(host)}/home", "--token-file", site.token(node, "create", "peer", "--replica", "--bucket", "home")

    b = start(site, "b")
    from_a, from_b = source(a, "a"), source(b, "b")
    cli(b, "replica", "create", "home", *from_a)
    replica(b, "sync", name="home")
    replica(b, "promote", name="home")
    b.s3().put_object(Bucket="home", Key="newer", Body=os.urandom(8 * MIB))
    assert "older primary" in refusal(b, "replica", "demote", "home", *from_a)
    cli(a, "replica", "demote", "home", *from_b, "--limit", "64K")
    cli(b, "replica", "demote", "home", *from_a)
    assert "newer writes" in refusal(a, "replica", "promote", "home")
    replica(a, "promote", "--force", name="home")
    assert "older primary" in refusal(b, "replica", "sync", "home") and list(objects(b.s3(), "home")) == ["newer"]

    replica(b, "promote", name="home")
    snapshot = re.search(r"demoted-\S+", cli(b, "replica", "demote", "home", *from_a, "--force").stdout)[0]
    replica(b, "sync", name="home")
    cli(b, "bucket", "clone", "home", "kept", "--snapshot", snapshot)
    assert (list(objects(b.s3(), "home")), list(objects(b.s3(), "kept"))) == ([], ["newer"])


@pytest.mark.full
def test_a_replica_that_a_deleted_file_had_filled_goes_on(site, a):
    b = site.process("b", "up", "data", "--osds", 1, "--capacity", "400M", "--s3", "0").start()
    s3 = a.s3()
    follow(site, a, b, "--every", "1h")
    replica(b, "sync")
    s3.put_object(Bucket="home", Key="small", Body=os.urandom(5 * MIB))
    s3.put_object(Bucket="home", Key="large", Body=os.urandom(MIB) * 450)
    assert "full" in refusal(b, "replica", "sync", "copy")
    s3.delete_object(Bucket="home", Key="large")
    replica(b, "sync")
    assert objects(b.s3(), "copy") == objects(s3, "home")


@pytest.mark.full
@pytest.mark.parametrize("how", ["recreated", "renamed"])
def test_a_token_does_not_cover_another_bucket_that_takes_the_name(site, a, b, how):
    for bucket in ["work", "other"]:
        cli(a, "bucket", "create", bucket)
        a.s3().put_object(Bucket=bucket, Key=bucket, Body=b"1")
    follow(site, a, b, bucket="work")
    point, before = replica(b, "sync")["point"], objects(b.s3(), "copy")
    cli(a, "bucket", "delete", "work", "--recursive", "--yes")
    cli(a, "bucket", *(["create"] if how == "recreated" else ["rename", "other"]), "work")
    assert "an earlier bucket named work" in refusal(b, "replica", "sync", "copy", "--resync")
    assert objects(b.s3(), "copy") == before
    cli(b, "replica", "set", "copy", "--token-file", site.token(a, "create", "new", "--replica", "--bucket", "work"))
    replica(b, "sync")
    cli(b, "bucket", "clone", "copy", "earlier", "--snapshot", point)
    assert list(objects(b.s3(), "copy")) == ([] if how == "recreated" else ["other"]) and objects(b.s3(), "earlier") == before


@pytest.mark.full
def test_a_new_code_sends_no_data(site, b):
    a = site.node("a", "--init", "--osds", 3, "--code", "2+1").start()
    for size in [100, 100_000, 5 * MIB]:
        a.s3().put_object(Bucket="home", Key=str(size), Body=os.urandom(size))
    follow(site, a, b)
    replica(b, "sync")
    cli(a, "bucket", "set", "home", "--code", "1+2", "--yes")
    status_when(a, lambda status: not any(bucket.get("reencoding") for bucket in status["buckets"]))
    a.s3().put_object(Bucket="home", Key="one byte", Body=b"1")
    assert replica(b, "sync")["last_round"]["data_bytes"] == 1
    assert replica(b, "verify", "--deep")["differences"] == 0


@pytest.mark.full
def test_a_restored_source_stops_the_replica_until_a_resync(site, a, b):
    a.s3().put_object(Bucket="home", Key="old", Body=os.urandom(MIB))
    follow(site, a, b)
    replica(b, "sync")
    cli(a, "meta", "backup", site.work / "backup")
    a.s3().put_object(Bucket="home", Key="lost", Body=b"1")
    point, before = replica(b, "sync")["point"], objects(b.s3(), "copy")
    a.stop()
    cli(a, "meta", "restore", site.work / "backup", "--yes")
    status_when(a.start())
    a.s3().put_object(Bucket="home", Key="new", Body=b"2")
    assert "--resync" in refusal(b, "replica", "sync", "copy") and objects(b.s3(), "copy") == before
    assert replica(b, "sync", "--resync")["last_round"]["data_bytes"] == 1
    cli(b, "bucket", "clone", "copy", "earlier", "--snapshot", point)
    assert objects(b.s3(), "copy") == objects(a.s3(), "home") and objects(b.s3(), "earlier") == before


@pytest.mark.full
@pytest.mark.timeout(1200)
def test_fifty_kills_lose_no_committed_page(site, a, b):
    def copied():
        status = replica(b, "status")
        return (status["round"] or status["last_round"] or {"data_bytes": 0})["data_bytes"]

    s3, rng, size = a.s3(), random.Random(1), 1024 * MIB
    s3.put_object(Bucket="home", Key="0", Body=os.urandom(16 * MIB))
    for number in range(1, 64):
        s3.copy_object(Bucket="home", Key=str(number), CopySource="home/0")
    follow(site, a, b, "--limit", "16M")
    progress = 0
    for kill in range(50):
        wait_for("a further page", lambda reached=progress: copied() > reached or reached == size)
        progress = copied()
        time.sleep(rng.random() / 4)
        victim = a if kill % 5 == 4 else b
        victim.kill()
        victim.start()
        assert copied() >= progress and b.s3().list_objects_v2(Bucket="copy")["KeyCount"] in (0, 64)
    cli(b, "replica", "set", "copy", "--limit", "none")
    wait_for("the end of the round", lambda: replica(b, "status")["point"], 600)
    assert replica(b, "verify", "--deep")["differences"] == 0
    cli(b, "meta", "check")


@pytest.mark.full
@pytest.mark.parametrize("backend", ["etcd", "store"])
def test_a_target_with_an_external_backend(site, a, backend):
    with backends.running(backend, site.work, mount=False) as target:
        follow(site, a, target)
        for size in [10, 9 * MIB]:
            a.s3().put_object(Bucket="home", Key=f"dir/{size}", Body=os.urandom(size))
            replica(target, "sync")
        assert objects(target.restart().s3(), "copy") == objects(a.s3(), "home")
        assert replica(target, "verify", "--deep")["differences"] == 0


@pytest.mark.full
def test_rounds_continue_in_both_directions_after_the_leader_of_three_hosts_is_lost(site):
    nodes, other = dict(zip("abc", site.three_voters(), strict=True)), start(site, "d")
    cli(nodes["a"], "bucket", "create", "shared", "--code", "2+1")
    follow(site, nodes["a"], other, bucket="shared", hosts="abc")
    follow(site, other, nodes["c"], "--code", "2+1", hosts="d")
    for has_lost_leader in [False, True]:
        if has_lost_leader:
            nodes.pop(next(node["host"] for node in status_when(nodes["a"])["nodes"] if node["leader"])).kill()
        node = nodes[max(nodes)]
        for source, bucket, target in [(node, "shared", other), (other, "home", node)]:
            source.s3().put_object(Bucket=bucket, Key=str(has_lost_leader), Body=os.urandom(5 * MIB))
            wait_for("a round", lambda target=target: cli(target, "replica", "sync", "copy", check=False).returncode == 0, 120)
            assert objects(target.s3(), "copy") == objects(source.s3(), bucket)


TRANSFERS = """
import random, sqlite3, sys
db = sqlite3.connect(sys.argv[1], isolation_level=None)
db.executescript("pragma synchronous = off; pragma cache_size = 2")
while True:
    moves = (f"update accounts set sum = sum + {n}, fill = randomblob(900) where id = {random.randrange(500)};" for n in [7, -7])
    db.executescript(f"begin; {''.join(moves)} insert into history values (1); commit")
"""


@contextlib.contextmanager
def running(*command, **options):
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, **options) as process:
        try:
            yield
            assert process.poll() is None, "the load has ended"
        finally:
            process.kill()


def copies_of_points(site, a, b, load):
    """Takes four points under `load`, and yields a local copy of each one's directory `db`."""
    with load:
        follow(site, a, b)
        wait_for("four points", lambda: replica(b, "sync") and len(points(b)) >= 4, 300)
    for name in points(b):
        with mounted(b, "copy", "--snapshot", name) as point:
            run("cp", "-a", point / "db", site.work / name)
        yield site.work / name


@pytest.mark.root
@pytest.mark.full
@pytest.mark.parametrize("journal", ["delete", "wal"])
def test_sqlite_starts_from_every_point(site, a, b, journal):
    counts = []
    with mounted(a, "home") as live:
        (live / "db").mkdir()
        with contextlib.closing(sqlite3.connect(live / "db/bank")) as db, db:
            db.execute(f"pragma journal_mode = {journal}").fetchall()
            db.executescript("create table accounts (id primary key, sum, fill); create table history (n)")
            db.executemany("insert into accounts values (?, 0, randomblob(900))", [(n,) for n in range(500)])
        for copy in copies_of_points(site, a, b, running(sys.executable, "-c", TRANSFERS, live / "db/bank")):
            with contextlib.closing(sqlite3.connect(copy / "bank")) as db:
                assert db.execute("pragma integrity_check").fetchall() == [("ok",)]
                assert db.execute("select sum(sum), count(*) from accounts").fetchone() == (0, 500)
                counts += db.execute("select count(*) from history").fetchone()
    assert counts == sorted(counts) and counts[0] < counts[-1]


@pytest.mark.root
@pytest.mark.full
@pytest.mark.timeout(900)
def test_postgresql_starts_from_every_point(site, a, b):
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None) or pytest.skip("PostgreSQL is not installed")
    sockets, counts = site.work / "sockets", []
    site.work.chmod(0o755)

    def postgres(program, *args):
        return run(programs / program, *args, user="nobody", cwd="/", timeout=300).stdout

    def query(what):
        return int(postgres("psql", "-h", sockets, "-Atc", f"select {what}", "postgres").strip() or 0)

    @contextlib.contextmanager
    def server(data):
        # Without fsync, only the point itself orders the log and the tables.
        settings = f"-c listen_addresses= -c fsync=off -c shared_buffers=1MB -k {sockets}"
        postgres("pg_ctl", "-D", data, "-w", "-l", sockets / "log", "-o", settings, "start")
        try:
            yield
        finally:
            postgres("pg_ctl", "-D", data, "-w", "-m", "immediate", "stop")

    @contextlib.contextmanager
    def load(data):
        with server(data):
            postgres("pgbench", "-h", sockets, "-i", "postgres")
            with running(programs / "pgbench", "-n", "-h", sockets, "-c", "4", "-T", "900", "postgres", user="nobody", cwd="/"):
                yield

    with mounted(a, "home") as live:
        for directory in [live / "db", sockets]:
            directory.mkdir(0o700)
            shutil.chown(directory, "nobody")
        postgres("initdb", "--no-sync", "--data-checksums", "-D", live / "db")
        for copy in copies_of_points(site, a, b, load(live / "db")):
            (copy / "postmaster.pid").unlink()
            with server(copy):
                sums = ["sum(abalance) from pgbench_accounts", "sum(bbalance) from pgbench_branches", "sum(delta) from pgbench_history"]
                assert len(set(map(query, sums))) == 1
                counts.append(query("count(*) from pgbench_history"))
    assert counts == sorted(counts) and counts[0] < counts[-1]
