"""A site of the previous release replicates with a site of this build, which is at the newest format level."""
import json
import os
from pathlib import Path

import pytest

from cluster import HOLDFAST, run
from support.loopback import Site, address
from support.releases.fixtures import NEWEST_LEVEL, RELEASED_LEVEL, require_release
from support.replicas import objects


class Peer:
    """One site, served and administered by its own binary."""

    def __init__(self, site, host, binary):
        self.host, self.binary = host, binary
        self.node = site.node(host, "--init", "--osds", 1)
        command = [binary if word == HOLDFAST else word for word in self.node.command()]
        self.node.command = lambda: command
        self.s3 = self.node.start().s3()
        self.token = site.work / f"{host}.token"
        self.token.write_text(self.cli("token", "create", "peer", "--replica", "--bucket", "home").stdout)

    def cli(self, *args, check=True):
        return run(self.binary, *args, "--data", self.node.data, input="", check=check)

    def follow(self, command, source, check=True):
        return self.cli("replica", command, "home", "--from", f"{address(source.host)}/home", "--token-file", source.token, check=check)

    def put(self, key):
        self.s3.put_object(Bucket="home", Key=key, Body=os.urandom(300_000))

    def catch_up(self, source, *flags):
        sent = json.loads(self.cli("replica", "sync", "home", "--json", *flags).stdout)["last_round"]["data_bytes"]
        assert objects(self.s3, "home") == objects(source.s3, "home")
        return sent


@pytest.mark.full
@pytest.mark.parametrize("first", ["released", "new"])
def test_sites_of_two_releases_replicate_switch_and_fail_back(work, first):
    binaries = [require_release(), HOLDFAST]
    with Site(work) as site:
        old, new = (Peer(site, host, binary) for host, binary in zip("ab", binaries, strict=True))
        levels = [json.loads(Path(peer.node.data, "holdfast.json").read_text())["level"]["committed"] for peer in (old, new)]
        assert levels == [RELEASED_LEVEL, NEWEST_LEVEL]
        source, target = (old, new) if first == "released" else (new, old)
        source.put("first")
        target.follow("create", source)
        target.catch_up(source)
        source.put("second")
        assert target.catch_up(source) == 300_000
        assert target.catch_up(source, "--resync") == 0
        target.cli("replica", "verify", "home", "--deep")

        source.put("before the switch")
        source.follow("demote", target)
        target.catch_up(source)
        target.cli("replica", "promote", "home", "--with-settings")
        source, target = target, source
        source.put("after the switch")
        assert target.catch_up(source) == 300_000

        source.put("never sent")
        target.cli("replica", "promote", "home")
        target.put("after the failover")
        source.follow("demote", target)
        assert source.catch_up(target) == 300_000
        source.cli("replica", "verify", "home", "--deep")
        for peer in (old, new):
            peer.cli("meta", "check")


@pytest.mark.full
def test_a_promoted_site_does_not_follow_an_older_primary_of_the_earlier_release(work):
    with Site(work) as site:
        old, new = Peer(site, "a", require_release()), Peer(site, "b", HOLDFAST)
        new.follow("create", old)
        new.catch_up(old)
        new.cli("replica", "promote", "home")
        new.put("newer")
        assert "older primary" in new.follow("demote", old, check=False).stderr
        assert list(objects(new.s3, "home")) == ["newer"]
