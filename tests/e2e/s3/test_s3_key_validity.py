"""Keys that expire or are disabled, and the hour of their last use."""
import json
import os
import time
from pathlib import Path

import boto3
import pytest

from cluster import HOLDFAST, run, wait_for
from support.loopback import Site, address, cli
from support.replicas import start
from support.s3.access import assume_role, change, client, command, create_key, gateway, http, key_command, outcome, post_form, put
from support.transcripts import replay

ENDED = "InvalidAccessKeyId"
HOUR_NS = 3600 * 10**9


@pytest.fixture(scope="module")
def shared(module_work):
    with gateway(module_work) as c:
        yield c


def listed(node, key):
    [found] = [entry for entry in json.loads(key_command(node, "list", "--json").stdout) if entry["access_key"] == key[0]]
    return found


def ways_in(node, key):
    """A function that tries every way of signing with the key, with signatures that were made now."""
    temporary = assume_role(node, key)
    signers = [client(node, signer, signature_version=version) for signer in (key, temporary) for version in ("s3", "s3v4")]
    urls = [s3.generate_presigned_url("list_objects", {"Bucket": "home"}).removeprefix(node.endpoint) for s3 in signers]
    forms = [s3.generate_presigned_post("home", "form")["fields"] for s3 in signers]

    def answers():
        responses = [http(node, "GET", url) for url in urls] + [post_form(node, "home", fields) for fields in forms]
        codes = {"ok" if response.status < 300 else response.text.split("<Code>")[1].split("<")[0] for response in responses}
        return codes | {outcome(s3.list_buckets) for s3 in signers} | {outcome(assume_role, cluster=node, key=key)}

    return answers


def end_and_revive(nodes):
    first, last = nodes[0], nodes[-1]
    key = create_key(first, "app")
    gateways = [ways_in(node, key) for node in nodes]

    def everywhere():
        return set().union(*(answers() for answers in gateways))

    assert everywhere() == {"ok"}
    change(last, "app", "--disable")
    assert everywhere() == {ENDED}
    change(first, "app", "--enable")
    assert everywhere() == {"ok"}

    change(first, "app", "--expires", "1s")
    expires_ns = listed(last, key)["expires_ns"]
    wait_for("the expiry", lambda: time.time_ns() >= expires_ns)
    assert everywhere() == {ENDED} and " expired " in key_command(last, "list").stdout
    change(first, "app", "--expires", "never")
    assert everywhere() == {"ok"}
    wait_for("the last use", lambda: "last_used_ns" in listed(last, key))
    cli(first, "meta", "check")


def test_a_disabled_or_expired_key_is_refused_however_it_signs(shared):
    end_and_revive([shared])


@pytest.mark.full
def test_two_gateways_refuse_a_disabled_or_expired_key(work):
    with Site(work) as site:
        a = site.node("a", "--init").start()
        end_and_revive([a, site.joiner("b", site.token(a), "--roles", "gateway").start()])


def test_the_example_of_the_manual(shared):
    env = {"PATH": f"{os.path.dirname(HOLDFAST)}:/usr/bin", "HOLDFAST_DATA": shared.data}
    page, heading = "secure/keys-and-policies.md", "Expire or disable a key"
    assert "disabled" in replay(page, heading, lambda _, line: run("sh", "-c", line, cwd=shared.work, env=env).stdout)


def test_a_change_keeps_what_it_does_not_name(shared):
    key = create_key(shared, "kept", "--expires", "2031-06-30T18:00:00+02:00", "--disable")
    ends = {"expires_ns": 1940601600 * 10**9, "disabled": True}
    for flags in [["--read-only"], ["--new-secret"], ["--disable"], ["--expires", "2031-06-30 16:00"]]:
        change(shared, "kept", *flags)
        assert listed(shared, key).items() >= ends.items(), flags
    assert key_command(shared, "set", "kept", "--enable").stdout.split()[-4:] == ["enabled", "2031-06-30T16:00:00Z", "-", "kept"]

    before = listed(shared, key)
    for flags in ["kept --expires 2020-01-01", "kept --expires 0", "kept --expires 11y", "kept --expires 2031-02-30",
                  "kept --disable --enable", "--root --disable", "--root --new-secret --expires 1d"]:
        assert key_command(shared, "set", *flags.split(), check=False).returncode == 2, flags
    assert listed(shared, key) == before


def test_a_temporary_key_ends_with_its_issuer_and_a_policy_may_name_a_disabled_key(shared):
    key = create_key(shared, "--expires", "10 min")
    credentials = {"aws_access_key_id": key[0], "aws_secret_access_key": key[1]}
    sts = boto3.client("sts", "us-east-1", endpoint_url=shared.endpoint, **credentials)
    issued = sts.assume_role(RoleArn="arn:aws:iam::0:role/unused", RoleSessionName="test")["Credentials"]
    assert int(issued["Expiration"].timestamp()) * 10**9 == listed(shared, key)["expires_ns"]

    change(shared, key[0], "--disable")
    shared.s3().create_bucket(Bucket="named")
    statement = {"Effect": "Allow", "Principal": {"AWS": key[0]}, "Action": "s3:*", "Resource": "arn:aws:s3:::named/*"}
    shared.s3().put_bucket_policy(Bucket="named", Policy=json.dumps({"Statement": [statement]}))
    assert put(shared, key, "named") == ENDED


def test_only_a_valid_signature_counts_as_a_use(shared):
    idle, forged, used = (create_key(shared) for _ in range(3))
    disabled = create_key(shared, "--disable")
    started = time.time_ns()
    assert [put(shared, key) for key in [(forged[0], "wrong secret"), disabled, used]] == ["SignatureDoesNotMatch", ENDED, "ok"]

    hour = wait_for("the use", lambda: listed(shared, used).get("last_used_ns"))
    assert hour % HOUR_NS == 0 and started - HOUR_NS < hour <= time.time_ns()
    assert [listed(shared, key).get("last_used_ns") for key in (idle, forged, disabled)] == [None] * 3
    assert time.strftime("%Y-%m-%dT%H:00Z", time.gmtime(hour // 10**9)) in key_command(shared, "set", used[0], "--read-only").stdout


def test_files_keep_the_end_of_a_key_and_flags_only_shorten_it(shared):
    file = Path(shared.work, "key.json")
    created = key_command(shared, "create", "moved", "--json", "--expires", "2031-06-30", "--disable").stdout
    exported = command(shared, "cluster", "export", "--with-secrets").stdout
    [entry] = [key for key in json.loads(exported)["keys"] if key["name"] == "moved"]
    assert (entry["expires"], entry["disabled"]) == ("2031-06-30T00:00:00Z", True)

    for text, importer in [(created, "key create --import"), (json.dumps(entry), "key create --import"), (exported, "cluster import")]:
        key_command(shared, "delete", "moved")
        file.write_text(text)
        for _ in range(2):
            command(shared, *importer.split(), file)
            assert command(shared, "cluster", "export", "--with-secrets").stdout == exported
    change(shared, "moved", "--expires", "2030-01-01")
    assert "another expiry" in command(shared, "cluster", "import", file, check=False).stderr
    file.write_text(exported.replace("2031-06-30T00:00:00Z", "next year"))
    assert "expires is not a time" in command(shared, "cluster", "import", file, check=False).stderr

    key_command(shared, "delete", "moved")
    foreign = {"accessKey": "foreign", "secretKey": "secret-foreign", "expiration": "2031-06-30T00:00:00Z", "accountStatus": "off"}
    for text in [created, json.dumps(foreign)]:
        file.write_text(text)
        for flags in ["--enable", "--expires never", "--expires 2031-07-01"]:
            assert "for longer" in key_command(shared, "create", "--import", file, *flags.split(), check=False).stderr
        key = json.loads(key_command(shared, "create", "--import", file, "--expires", "2031-06-29", "--json").stdout)
        assert (key["expires_ns"], key["disabled"]) == (1940457600 * 10**9, True)


@pytest.mark.full
def test_the_end_and_the_last_use_outlive_a_crash_and_a_backup_lists_only_working_keys(work):
    with gateway(work) as c:
        key, dated = create_key(c, "paused"), create_key(c, "dated", "--expires", "1d")
        assert put(c, key) == "ok"
        wait_for("the use", lambda: "last_used_ns" in listed(c, key))
        change(c, "paused", "--disable")
        before = listed(c, key), listed(c, dated)
        c.kill()
        c.start()
        assert (listed(c, key), listed(c, dated)) == before and put(c, key) == ENDED

        cli(c, "meta", "backup", Path(work, "backup"))
        c.stop()
        plan = command(c, "meta", "restore", Path(work, "backup"), "--dry-run", check=False)
        assert dated[0] in plan.stdout + plan.stderr and key[0] not in plan.stdout + plan.stderr


@pytest.mark.full
def test_a_promoted_replica_refuses_the_keys_that_have_ended_at_its_source(work):
    with Site(work) as site:
        a, b = start(site, "a"), start(site, "b")
        cli(a, "bucket", "create", "shared")
        paused, brief, dated = create_key(a, "paused"), create_key(a, "brief"), create_key(a, "dated", "--expires", "1d")
        token = site.token(a, "create", "--replica", "--bucket", "shared", "--with-keys")
        cli(b, "replica", "create", "--all", "--from", address("a"), "--token-file", token)
        cli(b, "replica", "sync", "--all")

        # A use is no change, so it sends no secret again.
        assert put(a, dated) == "ok"
        wait_for("the use", lambda: "last_used_ns" in listed(a, dated))
        copies = a.output.count("copy the secrets")
        cli(b, "replica", "sync", "--all")
        assert a.output.count("copy the secrets") == copies > 0

        change(a, "paused", "--disable")
        change(a, "brief", "--expires", "1s")
        cli(b, "replica", "sync", "--all")
        cli(b, "replica", "promote", "--all", "--with-keys")
        wait_for("the expiry", lambda: time.time_ns() >= listed(a, brief)["expires_ns"])
        assert [put(b, key, "shared") for key in (paused, brief, dated)] == [ENDED, ENDED, "ok"]
        assert listed(b, dated)["expires_ns"] == listed(a, dated)["expires_ns"]
        change(b, "paused", "--enable")
        assert put(b, paused, "shared") == "ok"
