"""A restore of the metadata never makes things worse: it spares a running cluster, keeps redundancy, and says what returns."""
import json
import os
import shutil
import socketserver
import threading
import time

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from cluster import Cluster, run, wait_for
from support.loopback import Site, address, cli, start_together, status_when, voters
from support.multihost import PATIENCE
from support.s3.access import create_key
from support.servers import etcd_servers
from support.workloads.coded_files import SIZE, content, is_finished, lose, put, verify
from support.workloads.objects import assert_objects, put_objects

MIB = 1 << 20


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site


def single(site, **settings):
    return site.adopt(Cluster(site.work, mount=False, **settings)).start()


def meta(node, *args, **options):
    return cli(node, "admin", "meta", *args, **options)


def is_readable(s3, numbers):
    try:
        verify(s3, numbers)
    except (BotoCoreError, ClientError):
        return False
    return True


def live_bytes(c):
    return sum(osd["live"] for osd in c.status()["osds"])


def test_restore_and_recover_refuse_while_another_voter_runs(site):
    a, b, c = site.three_voters()
    meta(a, "backup", site.work / "backup")
    put(a.s3(), 0)
    b.stop()
    for command in (["admin", "meta", "restore", site.work / "backup"], ["cluster", "recover"]):
        refused = cli(b, *command, "--yes", check=False)
        assert refused.returncode == 1 and "other voters are running: a (" in refused.stderr and "node remove" in refused.stderr
    verify(b.start().s3(), [0])
    assert voters(status_when(c)) == ["a", "b", "c"]


class RefusingServer(socketserver.TCPServer):
    """Answers every TLS handshake with the fatal alert `protocol_version`, as an incompatible release might."""
    allow_reuse_address = True

    def finish_request(self, request, _):
        request.recv(1 << 16)
        request.sendall(bytes([21, 3, 3, 0, 2, 2, 70]))


@pytest.mark.full
def test_restore_and_recover_refuse_while_a_voter_s_address_refuses_the_handshake(site):
    a, b, c = site.three_voters()
    meta(a, "backup", site.work / "backup")
    for node in (a, b, c):
        node.kill()

    host, port = address("b").split(":")
    with RefusingServer((host, int(port)), None) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        results = [cli(a, *words, "--yes", check=False) for words in (["meta", "restore", site.work / "backup"], ["cluster", "recover"])]
        server.shutdown()

    assert all(result.returncode == 1 and "refuses the TLS handshake" in result.stderr for result in results), results
    cli(a, "cluster", "recover", "--yes")


@pytest.mark.parametrize("command", ["restore", "recover"])
@pytest.mark.full
def test_an_abandoned_restore_does_not_take_over_after_an_outage(site, command):
    a, b, c = site.three_voters()
    meta(a, "backup", site.work / "backup")
    for node in (a, b, c):
        node.stop()
    cli(b, *(["admin", "meta", "restore", site.work / "backup"] if command == "restore" else ["cluster", "recover"]), "--yes")
    restored_s = int(time.time())
    start_together(a, c)

    def has_recorded_a_later_change(node):
        put(a.s3(), 0)
        return int(os.stat(f"{node.data}/history").st_mtime) > restored_s

    wait_for("the histories", lambda: has_recorded_a_later_change(a) and has_recorded_a_later_change(c))
    a.kill()
    c.kill()
    # The restored node meets no leader, and the others have none when they meet it.
    b.start()
    start_together(a, c)
    assert b.process.wait(PATIENCE) == 1 and "still leads the cluster" in b.output
    # Neither gateway has opened its session at the restored node.
    verify(a.s3(), [0])
    verify(c.s3(), [0])
    assert "made changes after that" in a.output


@pytest.mark.full
@pytest.mark.root
@pytest.mark.parametrize("heals", ["before its startup", "after it has led"])
def test_a_running_majority_outlasts_a_restore_behind_a_partition(lab, heals):
    a, b, c = lab.cluster(osds=1, code="1+2")
    a.cli("admin", "meta", "backup", f"{lab.work}/backup")
    b.stop()
    objects = put_objects(a, "after-the-backup")
    b.isolate()
    b.cli("admin", "meta", "restore", f"{lab.work}/backup", "--yes")
    if heals == "after it has led":
        b.start().rejoin()
    else:
        b.rejoin()
        b.start(wait=False)
    assert b.process.wait(PATIENCE) == 1 and "still leads the cluster" in b.output
    objects |= put_objects(c, "later")

    # The refusal lasts, so the order of the next startups does not matter.
    a.stop()
    c.stop()
    assert b.start(wait=False).process.wait(PATIENCE) == 1 and "an earlier startup found" in b.output
    lab.start_all([a, c])
    assert_objects(a, objects)


@pytest.mark.full
@pytest.mark.root
@pytest.mark.parametrize("flags", [[], ["--accept-stale"]])
def test_on_etcd_a_restore_on_one_node_loses_nothing(work, flags):
    with etcd_servers.Site(work) as site:
        site.start_etcd()
        site.start_store()
        a = site.node("a", mount=False).start()
        b = site.node("b", join=a, mount=False).start()
        meta(a, "backup", site.work / "backup")
        put(a.s3(), 0)
        b.stop()
        assert "etcd is unchanged" in meta(b, "restore", site.work / "backup", "--yes").stdout
        put(a.s3(), 1)
        b.options += flags
        b.start()
        a.stop()
        verify(b.s3(), [0, 1])


def test_a_restore_after_a_change_of_code_and_two_lost_osds_regains_full_redundancy(site):
    c, numbers = single(site, code="2+2"), range(20)
    s3 = c.s3()
    for number in numbers:
        put(s3, number)
    cli(c, "admin", "repack", "--pause")
    meta(c, "backup", site.work / "backup")
    cli(c, "fs", "set", "home", "--code", "4+2")
    wait_for("the re-encoding", lambda: is_finished(c.status()))
    wait_for("the old shards to go", lambda: c.metrics()["holdfast_repair_dropped_shards_total"] >= 4 * len(numbers))
    c.stop()
    lose(c, 4)
    lose(c, 5)
    meta(c, "restore", site.work / "backup", "--yes")
    c.start()
    # The startup's search and repair both correct records, so only the result is certain.
    s3 = c.s3()
    wait_for("the search for the shards", lambda: is_readable(s3, numbers))
    for osd in (4, 5):
        cli(c, "admin", "osd", "replace", osd)
    meta(c, "confirm")
    wait_for("repair", lambda: (status := c.status())["health"] == "ok" and status["repair"]["state"] == "idle")
    c.stop()
    lose(c, 0)
    lose(c, 1)
    verify(c.start().s3(), numbers)


@pytest.mark.full
def test_a_second_restore_finds_what_was_deleted_after_the_first(site):
    c = single(site, osds=2, code="1+0")
    c.s3().put_object(Bucket="home", Key="old", Body=content("old", 4 * MIB))
    meta(c, "backup", site.work / "first")
    c.s3().put_object(Bucket="home", Key="new", Body=content("new", 4 * MIB))
    meta(c, "backup", site.work / "second", "--keep", "30d")
    c.stop()
    meta(c, "restore", site.work / "first", "--yes")
    c.start()
    meta(c, "release", "--all")
    c.s3().delete_object(Bucket="home", Key="old")
    # What is written after the restore is still freed. The reaper has then passed the older stripes too.
    c.s3().put_object(Bucket="home", Key="brief", Body=content("brief", 4 * MIB))
    c.s3().delete_object(Bucket="home", Key="brief")
    wait_for("the new data to go", lambda: live_bytes(c) < 9 * MIB and c.status()["debt"]["deleting"] == 0)
    c.stop()

    meta(c, "restore", site.work / "second", "--yes")
    s3 = c.start().s3()
    for key in ("old", "new"):
        assert s3.get_object(Bucket="home", Key=key)["Body"].read() == content(key, 4 * MIB)
        s3.delete_object(Bucket="home", Key=key)
    meta(c, "release", "--all")
    meta(c, "confirm")
    wait_for("the space to return", lambda: live_bytes(c) < MIB)


def test_a_restored_backup_is_complete_and_its_osds_stay_until_the_confirmation(site):
    c = single(site, osds=2, code="1+0")
    meta(c, "backup", site.work / "backup")
    c.stop()
    meta(c, "restore", site.work / "backup", "--yes")
    c.start()
    for command in ("remove", "replace"):
        assert "meta confirm" in cli(c, "admin", "osd", command, 1, check=False).stderr
    meta(c, "confirm")
    assert c.status()["backups"]["newest_ns"] and c.metrics()["holdfast_meta_backup_timestamp_seconds"] > 0
    assert "metadata only, no file data" in cli(c, "status", check=False).stdout


def test_a_restore_lists_every_right_that_returns(site):
    a = site.node("a", "--init").start()
    s3, (key, _) = a.s3(), create_key(a, "contractor", "--read-only")
    for name in ("kept", "revoked"):
        site.token(a, "--client", "--name", name)
    s3.create_bucket(Bucket="site", ACL="public-read")
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::home/*"}
    s3.put_bucket_policy(Bucket="home", Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    s3.put_object(Bucket="site", Key="shared", Body=b"x", ACL="public-read")
    s3.put_object(Bucket="site", Key="private", Body=b"x")
    s3.put_bucket_cors(Bucket="site", CORSConfiguration={"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]})
    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 9}}
    s3.put_bucket_lifecycle_configuration(Bucket="site", LifecycleConfiguration={"Rules": [rule]})
    meta(a, "backup", site.work / "backup")
    s3.delete_bucket_policy(Bucket="home")
    cli(a, "cluster", "token", "--revoke", 2)
    a.stop()
    listed = [line.strip() for line in meta(a, "restore", site.work / "backup", "--yes").stdout.splitlines() if line.startswith("  ")]
    assert listed == [
        f"S3 key {key} contractor: read-only, all buckets",
        "token 1 kept: mounts all buckets",
        "bucket home: a PUBLIC policy",
        "bucket site: the ACL public-read",
        "bucket site: 1 object with a public or authenticated-read ACL",
        "bucket site: CORS rules",
        "bucket site: lifecycle rules, which can delete objects once you confirm",
    ]
    assert [token["name"] for token in json.loads(cli(a.start(), "cluster", "token", "--list", "--json").stdout)] == ["kept"]


@pytest.mark.full
def test_unreadable_stripes_fail_the_health_without_blaming_osds(site):
    c = single(site)
    s3 = c.s3()
    for number in range(4):
        put(s3, number)
    meta(c, "backup", site.work / "backup", "--keep", "0")
    for number in range(4):
        s3.delete_object(Bucket="home", Key=f"k{number}")
    wait_for("the shards to go", lambda: c.metrics()["holdfast_meta_stripes_deleted_total"] >= 4)
    c.stop()
    meta(c, "restore", site.work / "backup", "--yes")
    meta(c.start(), "confirm")
    status = wait_for("the verdict", lambda: (status := c.status())["repair"]["lost"] == 4 and status)
    assert status["health"] == "failed" and any(reason.startswith("4 stripes have lost") for reason in status["reasons"])
    assert not [reason for reason in status["reasons"] if "cannot make up for" in reason]


def test_health_follows_the_stored_stripes_and_not_the_code_of_their_bucket(site):
    c = single(site, osds=3, code="1+1")
    cli(c, "fs", "set", "home", "--code", "1+0", "--yes")
    for number in range(30):
        put(c.s3(), number)
    c.stop()
    lose(c, 0)
    cli(c.start(), "fs", "set", "home", "--code", "1+1", "--yes")
    status = wait_for("a scan", lambda: (status := c.status())["repair"]["state"] == "waiting" and status)
    assert status["health"] == "failed" and any("have lost more than their code" in reason for reason in status["reasons"])


@pytest.mark.full
def test_a_change_of_code_resumes_when_space_returns(site):
    c = single(site, osds=2, code="1+0", options=["--capacity", "128M"])
    s3, count = c.s3(), c.status()["space"]["usable_free"] * 2 // 3 // (4 * MIB)
    for number in range(count):
        s3.put_object(Bucket="home", Key=str(number), Body=content(number, SIZE) * (4 * MIB // SIZE))
    cli(c, "fs", "set", "home", "--code", "1+1", "--yes")

    wait_for("the stall", lambda: any("waits for 5 % of free space" in reason for reason in c.status()["reasons"]), 120)
    for number in range(count // 2):
        s3.delete_object(Bucket="home", Key=str(2 * number))
    wait_for("the re-encoding", lambda: is_finished(c.status()), 120)


def restore_on(node, backup):
    meta(node, "restore", backup, "--yes")
    node.start(120)


def wait_for_three_voters(node, osds_up=6):
    status_when(node, lambda status: voters(status) == ["a", "b", "c"] and [osd["state"] for osd in status["osds"]].count("up") == osds_up)


def assert_bodies(node, bodies):
    assert {key: node.s3().get_object(Bucket="home", Key=key)["Body"].read() for key in bodies} == bodies


def back_up_objects(site, node):
    wait_for_three_voters(node)
    bodies = {"small": b"small", "large": os.urandom(4 * MIB)}
    for key, body in bodies.items():
        node.s3().put_object(Bucket="home", Key=key, Body=body)
    meta(node, "backup", site.work / "backup")
    return bodies


def test_a_backup_is_restored_after_every_voter_has_lost_its_metadata(site):
    a, b, c = site.three_voters()
    bodies = back_up_objects(site, a)
    for node in (a, b, c):
        node.kill()
    shutil.rmtree(f"{c.data}/meta")
    shutil.rmtree(f"{b.data}/meta")
    with open(f"{a.data}/meta/state.redb", "r+b") as database:
        database.write(bytes(MIB))
    assert "meta restore" in a.refusal()
    waited = run("timeout", "--preserve-status", "5", *c.command())
    assert "meta restore" in waited.stderr and not os.path.exists(f"{c.data}/meta")

    restore_on(b, site.work / "backup")
    start_together(a, c)
    wait_for_three_voters(c)
    assert_bodies(c, bodies)


@pytest.mark.full
def test_nodes_that_lost_the_disk_with_their_metadata_follow_a_restore(site):
    def node(host, *flags):
        process = site.process(host, "up", "data", "second", "--host", host, "--listen", address(host), "--s3", "0", *flags)
        process.env |= {"HOLDFAST_TEST_FOLDERS_ARE_DEVICES": "1"}
        return process.start(120)

    a = node("a", "--init")
    b, c = (node(host, "--join", address("a"), "--token-file", site.token(a)) for host in "bc")
    bodies = back_up_objects(site, a)
    for each in (a, b, c):
        each.kill()
    for each in (a, c):
        shutil.rmtree(each.data)
        each.data = f"{each.work}/second"
    shutil.rmtree(f"{b.data}/meta")

    restore_on(b, site.work / "backup")
    for _ in range(2):
        start_together(a, c)
        wait_for_three_voters(c, osds_up=4)
        assert_bodies(c, bodies)
        for each in (a, c):
            each.kill()


def test_the_confirmation_frees_the_data_that_is_newer_than_the_backup(site):
    c = single(site)
    meta(c, "backup", site.work / "backup")
    c.s3().put_object(Bucket="home", Key="newer", Body=os.urandom(4 * MIB))
    c.stop()
    meta(c, "restore", site.work / "backup", "--yes")
    c.start()
    wait_for("the scan", lambda: (swept := c.status()["reconcile"])["unconfirmed"] and not swept["running"])
    meta(c, "confirm")
    wait_for("the space to return", lambda: live_bytes(c) < MIB and not c.status()["reconcile"]["unconfirmed"])
