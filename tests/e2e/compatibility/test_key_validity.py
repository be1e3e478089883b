"""No older release or format level revives a key that expires or is disabled."""
import json
from pathlib import Path

import pytest

from cluster import HOLDFAST, run
from support.loopback import Site, address, cli
from support.releases.backend_fixtures import REPLICA, migrated
from support.releases.fixtures import require_release
from support.releases.protections import ask
from support.replicas import start
from support.s3.access import change, command, create_key, gateway, key_command, put

pytestmark = pytest.mark.full


def withheld(node):
    return [condition["code"] for condition in node.status()["conditions"] if condition["code"].startswith("KeysWithheld")]


@pytest.mark.root
def test_a_replica_at_level_9_loses_its_copy_until_it_is_upgraded(work):
    with migrated(work, "nodes9") as c:
        c.start()
        target = c.second_site().start()

        def copied():
            target.cli("replica", "sync", REPLICA)
            return ask(target, "replica", "status", REPLICA)["copied_keys"]

        key = ask(c, "key", "create", "contractor")
        count = copied()
        for words in [("create", "--expires", "1d"), ("set", "contractor", "--disable")]:
            assert "holdfast admin upgrade" in c.cli("key", *words, check=False).stderr
        c.cli("key", "set", "contractor", "--enable", "--expires", "never")

        c.cli("admin", "upgrade")
        c.cli("key", "set", "contractor", "--disable")
        assert copied() == count - 1
        assert (withheld(c), set(withheld(target))) == (["KeysWithheldFromReplica"], {"KeysWithheldBySource"})

        target.cli("admin", "upgrade")
        target.cli("replica", "sync", "--all")
        assert copied() == count and withheld(c) == withheld(target) == []
        target.cli("replica", "promote", REPLICA, "--with-keys")
        assert [entry["disabled"] for entry in ask(target, "key", "list") if entry["access_key"] == key["access_key"]] == [True]


def test_a_replica_of_the_previous_release_loses_its_copy_and_says_so(work):
    old = require_release()
    with Site(work) as site:
        a, b = start(site, "a"), site.node("b", "--init", "--osds", 1)
        b.command = lambda: ["env", "-C", b.work, old, *b.args]
        b.start()
        cli(a, "bucket", "create", "shared")
        plain, dated = create_key(a, "plain"), create_key(a, "dated")
        token = site.token(a, "create", "--replica", "--bucket", "shared", "--with-keys")
        cli(b, "replica", "create", "--all", "--from", address("a"), "--token-file", token)
        cli(b, "replica", "sync", "--all")

        change(a, "dated", "--expires", "1d")
        for _ in range(2):
            cli(b, "replica", "sync", "--all")
        assert withheld(a) == ["KeysWithheldFromReplica"]
        assert a.output.count("except 1 whose expiry or disabled state it cannot store: done") == 1
        assert f"{dated[0]} (withheld by the source" in cli(b, "replica", "promote", "--all", "--with-keys").stderr
        assert [put(b, key, "shared") for key in (plain, dated)] == ["ok", "InvalidAccessKeyId"]

        # An older node ignores unknown fields of a request, and would create a key without an end.
        for words in [("create", "--expires", "1d"), ("set", "plain", "--disable")]:
            assert "older release" in key_command(b, *words, check=False).stderr


def test_the_previous_release_neither_exports_nor_imports_such_a_key(work):
    old, file = require_release(), Path(work, "file.json")
    with gateway(work) as c:
        def as_old(*words):
            return run(old, *words, "--data", c.data, check=False)

        file.write_text(key_command(c, "create", "plain", "--json").stdout)
        assert as_old("key", "create", "--import", file).returncode == as_old("cluster", "export", "--with-secrets").returncode == 0

        for flags in [["--disable"], ["--expires", "1d"]]:
            created = key_command(c, "create", "limited", "--json", *flags).stdout
            exported = command(c, "cluster", "export", "--with-secrets").stdout
            assert "use a newer release" in as_old("cluster", "export", "--with-secrets").stderr
            key_command(c, "delete", "limited")
            for text, importer in [(created, "key create --import"), (exported, "cluster import")]:
                file.write_text(text)
                assert "unknown field" in as_old(*importer.split(), file).stderr
        assert [key["name"] for key in json.loads(run(HOLDFAST, "key", "list", "--json", "--data", c.data).stdout)] == ["plain"]


@pytest.mark.root
def test_a_link_needs_level_10_and_reaches_no_replica(work):
    with migrated(work, "nodes9") as c:
        c.start()
        target = c.second_site().start()
        share = ["key", "share", "--expires", "1d", "--url", "https://example.com", "--yes"]
        assert "holdfast admin upgrade" in c.cli(*share, "home:/", check=False).stderr

        def copied():
            target.cli("replica", "sync", REPLICA)
            return ask(target, "replica", "status", REPLICA)["copied_keys"]

        count = copied()
        for site in [c, target]:
            site.cli("admin", "upgrade")
        assert "shared.html#" in c.cli(*share, "home:/").stdout
        assert copied() == count and withheld(c) == []
        assert "is a replica" in target.cli(*share, f"{REPLICA}:/", check=False).stderr
