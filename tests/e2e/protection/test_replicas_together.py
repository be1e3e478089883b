"""Several buckets change their role with one command, and their S3 keys follow."""
import json
import subprocess

import pytest

from cluster import HOLDFAST, wait_for
from support.loopback import Site, address, cli
from support.mounting import mounted
from support.replicas import refusal, start
from support.s3.access import change, client, create_key, identity, key_command, outcome, policy_key, put

BUCKETS = ["one", "two", "three", "four", "five"]
PROMOTE = ["replica", "promote", "--all", "--with-settings", "--with-keys"]


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site


def source(site, node, host, buckets, flags=("--with-keys",)):
    """The arguments with which another site follows these buckets."""
    return "--all", "--from", address(host), "--token-file", site.token(node, "create", "--replica", "--bucket", ",".join(buckets), *flags)


def states(node):
    return {replica["bucket"]: replica["state"] for replica in json.loads(cli(node, "replica", "status", "--json").stdout)["replicas"]}


def key_names(node):
    return sorted(key["name"] for key in json.loads(key_command(node, "list", "--json").stdout))


def test_five_buckets_and_their_keys_fail_over_through_a_kill(site):
    a, b = start(site, "a"), start(site, "b")
    for bucket in BUCKETS:
        cli(a, "bucket", "create", bucket)
    a.s3().put_object(Bucket="five", Key="old", Body=b"old")
    cli(a, "quota", "set", "two", "--files", 77)
    everything, gone = create_key(a, "everything"), create_key(a, "gone")
    reader = create_key(a, "reader", "--read-only", "--bucket", "five,home")
    by_policy = policy_key(a, ("Allow *", "*"), flags=["by-policy"])
    cli(b, "replica", "create", *source(site, a, "a", BUCKETS))
    cli(b, "replica", "sync", "--all")
    # The other buckets keep a copy with the deleted key.
    key_command(a, "delete", "gone")
    cli(b, "replica", "sync", "three")
    assert "S3 keys    3, inactive" in cli(b, "replica", "status", "three").stdout
    assert put(b, everything) == "InvalidAccessKeyId" and key_names(b) == []
    cli(b, "meta", "backup", site.work / "backup")
    assert everything[1].encode() not in (site.work / "backup").read_bytes()
    cli(a, "bucket", "create", "later")
    assert [note["text"].split(": ")[1] for note in a.status()["conditions"] if note["code"] == "BucketsNotReplicated"] == ["later"]
    root = a.keys
    a.kill()

    cli(b, "replica", "promote", "four", "--with-settings")
    with subprocess.Popen([HOLDFAST, *PROMOTE, "--data", b.data], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
        wait_for("a further promotion", lambda: list(states(b).values()).count("promoted") > 1)
        b.kill()
    cli(b.start(), *PROMOTE)
    assert states(b) == dict.fromkeys(BUCKETS, "promoted")
    assert json.loads(cli(b, "quota", "list", "--json").stdout)[0]["quota"]["files"] == 77
    for key in (everything, by_policy):
        assert [put(b, key, bucket) for bucket in [*BUCKETS, "home"]] == ["ok"] * 5 + ["AccessDenied"]
        assert {bucket["Name"] for bucket in client(b, key).list_buckets()["Buckets"]} == set(BUCKETS)
    assert client(b, reader).get_object(Bucket="five", Key="old")["Body"].read() == b"old"
    assert put(b, reader, "five") == outcome(client(b, reader).list_objects_v2, Bucket="home") == "AccessDenied"
    assert put(b, gone, "one") == put(b, root, "one") == "InvalidAccessKeyId"

    key_command(b, "delete", "reader")
    cli(b, *PROMOTE)
    assert key_names(b) == ["by-policy", "everything"]
    cli(b, "meta", "check")


@pytest.mark.full
def test_a_key_that_lived_between_two_rounds_of_a_bucket_stays_deleted(site):
    a, b = start(site, "a"), start(site, "b")
    for bucket in BUCKETS[:2]:
        cli(a, "bucket", "create", bucket)
    create_key(a, "kept")
    cli(b, "replica", "create", *source(site, a, "a", BUCKETS[:2]))
    cli(b, "replica", "sync", "--all")
    create_key(a, "brief")
    cli(b, "replica", "sync", BUCKETS[0])
    key_command(a, "delete", "brief")
    cli(b, "replica", "sync", BUCKETS[1])
    a.kill()
    cli(b, "replica", "promote", "--all", "--with-keys")
    assert key_names(b) == ["kept"]


def test_failing_back_brings_changed_keys_and_names_deleted_ones(site):
    a, b = start(site, "a"), start(site, "b")
    for bucket in ["shared", "local"]:
        cli(a, "bucket", "create", bucket)
    app, fired, kept = create_key(a, "app"), create_key(a, "fired", "--bucket", "home"), create_key(a, "kept", "--bucket", "home")
    (site.work / "policy.json").write_text(identity(("Allow *", "*")))
    minio = create_key(a, "minio", "--policy", site.work / "policy.json", "--dialect", "minio")
    cli(b, "replica", "create", *source(site, a, "a", ["home", "shared"]))
    cli(b, "replica", "sync", "--all")
    a.kill()
    cli(b, *PROMOTE)
    cli(b, "bucket", "create", "own")
    assert [put(b, minio, bucket) for bucket in ["home", "own"]] == ["ok", "AccessDenied"]
    assert [bucket["Name"] for bucket in client(b, minio).list_buckets()["Buckets"]] == ["home", "shared"]
    key_command(b, "delete", "fired")
    renewed, hired = change(b, "app", "--new-secret"), create_key(b, "hired")

    renewed_at_a = change(a.start(), "kept", "--new-secret")
    from_b = source(site, b, "b", ["home", "shared", "own"])
    assert "no bucket own" in cli(a, "replica", "demote", *from_b).stderr
    assert cli(a, "replica", "demote", *from_b).stdout.count("already follows") == 2
    cli(b, "replica", "demote", *source(site, a, "a", ["home", "shared"]))
    cli(a, "replica", "sync", "--all")
    warnings = cli(a, *PROMOTE).stderr.splitlines()
    assert len(warnings) == 2 and f"{kept[0]} differs" in warnings[0] and f"has deleted the key {fired[0]} (fired)" in warnings[1]
    assert [put(a, key) for key in (renewed, hired, renewed_at_a, fired, app, kept)] == ["ok"] * 4 + ["SignatureDoesNotMatch"] * 2
    assert [put(a, key, "local") for key in (renewed, minio, hired)] == ["ok", "ok", "AccessDenied"]


@pytest.mark.full
@pytest.mark.root
def test_every_bucket_is_checked_before_one_changes(site):
    a, b, c = (start(site, host) for host in "abc")
    for node, bucket in [(a, "shared"), (a, "slow"), (c, "third")]:
        cli(node, "bucket", "create", bucket)
    assert "no replicas" in refusal(b, "replica", "sync", "--all") and "bucket delete" in refusal(b, "replica", "delete", "home", "--yes")
    cli(b, "replica", "create", *source(site, a, "a", ["home", "shared"], flags=()))
    cli(b, "replica", "create", *source(site, c, "c", ["third"]))
    for command in ["sync", "promote"]:
        assert "several sources" in refusal(b, "replica", command, "--all")
    assert "no replica has that source" in refusal(b, "replica", "sync", "--all", "--from", address("z"))
    from_a = "--all", "--from", address("a")
    assert [replica["bucket"] for replica in json.loads(cli(b, "replica", "sync", *from_a, "--json").stdout)] == ["home", "shared"]
    assert "no copy of the source's S3 keys" in refusal(b, "replica", "promote", *from_a, "--with-keys")
    a.s3().put_object(Bucket="slow", Key="large", Body=bytes(range(256)) * (1 << 17))
    cli(b, "replica", "create", *source(site, a, "a", ["slow"]), "--limit", "64K")
    assert "slow: the replica has no complete snapshot" in refusal(b, "replica", "promote", *from_a)
    assert "promoted" not in states(b).values()
    cli(b, "replica", "promote", "home", "shared")
    assert [bucket for bucket, state in states(b).items() if state == "promoted"] == ["home", "shared"]

    from_b = source(site, b, "b", ["home", "shared"])
    with mounted(a, "shared") as live:
        (live / "file").touch()
        assert "is mounted" in refusal(a, "replica", "demote", *from_b)
    assert "replica demote" in refusal(a, "replica", "create", *from_b) and states(a) == {}
