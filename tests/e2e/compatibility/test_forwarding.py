"""Administrative calls between nodes of this release and of the previous one."""
import json
import os

import boto3
import pytest

from cluster import HOLDFAST, run, wait_for
from support.loopback import Site, cli, status_when
from support.releases.fixtures import require_release

pytestmark = pytest.mark.full

CHANGES = [
    "bucket create kept --code 1+1", "bucket set kept --code 2+1 --yes", "snapshot create kept first", "snapshot create kept gone",
    "snapshot delete kept gone", "snapshot schedule kept --every 300d --keep 600d", "snapshot schedule kept --every 1y --keep 2y",
    "snapshot schedule kept --every 1y --remove", "snapshot restore kept first --dry-run", "snapshot restore kept first",
    "quota set kept --bytes 1G", "bucket clone kept copy --snapshot first", "bucket rename copy moved",
    "bucket delete moved --recursive --dry-run", "bucket delete moved --recursive", "bucket jobs", "key create gone", "key delete gone",
    "token create pod --client --bucket kept", "cluster set --repair-share 40", "meta backup {work}/first", "meta release --all",
    "meta backup {work}/second --keep 1h", "dump {work}/second", "meta check", "meta confirm", "scrub --detach",
]
READS = [
    "bucket list", "bucket info kept", "snapshot list", "snapshot schedule kept", "snapshot diff kept first", "quota list", "key list",
    "token list", "meta holds", "client locks", "admin unreadable", "info kept:/",
]


def run_as(node, binary):
    node.command = lambda: ["env", "-C", node.work, binary, *node.args]
    return node.start()


@pytest.mark.parametrize("leader_is_old", [True, False])
def test_a_follower_and_a_leader_of_different_releases_give_the_same_answers(work, leader_is_old):
    def ask(node, command):
        return json.loads(cli(node, *command.split(), "--json").stdout)

    old = require_release()
    with Site(work) as site:
        leader = run_as(site.node("a", "--init", "--osds", 3, "--code", "1+1"), old)
        if not leader_is_old:
            leader.stop()
            run_as(leader, HOLDFAST)
        follower = run_as(site.joiner("b", site.token(leader), "--roles", "osd"), HOLDFAST if leader_is_old else old)
        for command in CHANGES:
            run(HOLDFAST, *command.format(work=work).split(), env={**os.environ, "HOLDFAST_DATA": follower.data}, input="")
        key = ask(follower, "key create reports --bucket kept --umask 027")
        secrets = {"aws_access_key_id": key["access_key"], "aws_secret_access_key": key["secret_key"]}
        boto3.client("s3", "us-east-1", endpoint_url=follower.endpoint, **secrets).put_object(Bucket="kept", Key="new")
        for command in READS:
            wait_for(command, lambda command=command: (answer := ask(follower, command)) and answer == ask(leader, command))
        assert "kept on one device" in cli(follower, "meta", "snapshot", check=False).stderr
        assert "already has a snapshot named first" in cli(follower, "snapshot", "create", "kept", "first", check=False).stderr
        cli(follower, "client", "evict", ask(follower, "client list")[-1]["session"], "--yes", "--now")

        status = status_when(follower, lambda status: None not in [node["clock_offset_ms"] for node in status["nodes"]])
        assert status["repair"]["share_percent"] == 40
        for node in leader, follower:
            wait_for("the rates of both nodes", lambda node=node: json.loads(node.get("/status.json")[1])["rates"]["missing_nodes"] == 0)
        wait_for("a replacement", lambda: cli(leader, "disk", "replace", 3, "--yes", check=False).returncode == 0)
        status_when(leader, lambda status: {osd["state"] for osd in status["osds"]} == {"up"})
