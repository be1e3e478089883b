"""What `bucket info` and the lists say about a bucket's policy, lifecycle rules, lock, CORS rules, events and replication."""
import json

import pytest

from cluster import wait_for
from support.bucket_rules import create_with_all_rules, public_policy, set_rules
from support.loopback import Site, address, cli, status_when
from support.transcripts import blocks


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site


def marks(node, bucket):
    [listed] = [each for each in json.loads(cli(node, "bucket", "list", "--json").stdout) if each["name"] == bucket]
    return listed.get("marks", [])


def info(node, bucket):
    return cli(node, "bucket", "info", bucket).stdout


def test_lists_and_info_show_what_is_public_expires_or_is_locked(site):
    a = site.process("a", "up", "data", "--osds", 1, "--s3", "0").start()
    s3 = a.s3()
    assert "NOTES" not in cli(a, "bucket", "list").stdout

    create_with_all_rules(s3, "lab")
    assert info(a, "lab").endswith(blocks("use/buckets.md", "See what a bucket does", "text"))
    for command in (["bucket", "list"], ["bucket", "info", "lab"], ["status"]):
        assert "public,expires,locked" in cli(a, *command).stdout, command
    assert json.loads(cli(a, "bucket", "info", "lab", "--json").stdout)["rules"]["policy"] == public_policy("lab")

    s3.put_public_access_block(Bucket="lab", PublicAccessBlockConfiguration={"RestrictPublicBuckets": True})
    tagged = {"And": {"Prefix": "\x9b2J", "Tags": [{"Key": "k", "Value": "v"}], "ObjectSizeGreaterThan": 5}}
    set_rules(s3, "lab", {"ID": "off", "Status": "Disabled", "Filter": tagged, "Expiration": {"Days": 1}})
    assert marks(a, "lab") == ["locked"]
    shown = info(a, "lab")
    assert "overrides" in shown and "disabled; keys that start with" in shown and "\x9b" not in shown
    assert "with the tag k=v, of over 5 bytes: delete objects after 1 day (off)" in shown

    cli(a, "bucket", "set", "home", "--keep-versions", "30d")
    assert marks(a, "home") == [] and "delete old versions after 30 days" in info(a, "home")
    for acl, expected in [("authenticated-read", []), ("public-read", ["public"]), ("private", [])]:
        s3.put_bucket_acl(Bucket="home", ACL=acl)
        assert marks(a, "home") == expected, acl


@pytest.mark.full
def test_every_node_marks_buckets_and_info_names_events_and_replicas(site):
    nodes = site.three_voters()
    a = nodes[0]
    create_with_all_rules(a.s3(), "lab")
    for node in nodes:
        assert marks(node, "lab") == ["public", "expires", "locked"] and "a PUBLIC policy" in info(node, "lab")
        status_when(node, lambda status: any("public" in bucket.get("marks", []) for bucket in status["buckets"]))

    cli(a, "webhook", "create", "hook", "--url", a.endpoint, "--bucket", "home")
    rule = {"QueueArn": "arn:aws:sqs:us-east-1:000000000000:hook", "Events": ["s3:ObjectCreated:*"],
            "Filter": {"Key": {"FilterRules": [{"Name": "suffix", "Value": ".csv"}]}}}
    a.s3().put_bucket_notification_configuration(Bucket="home", NotificationConfiguration={"QueueConfigurations": [rule]})
    assert "s3:ObjectCreated:* of *.csv to the webhook hook" in info(a, "home")

    token = site.token(a, "create", "copy", "--replica", "--bucket", "home")
    target = site.process("target", "up", "data", "--osds", 1, "--s3", "0").start()
    cli(target, "replica", "create", "copy", "--from", f"{address('a')}/home", "--token-file", token)
    assert f"a replica of {address('a')}/home" in info(target, "copy")
    wait_for("the first sync", lambda: "copied to another cluster" in info(a, "home"))
