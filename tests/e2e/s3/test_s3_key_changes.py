"""`holdfast key set`: new rights and new secrets, on every gateway at once."""
import json
from pathlib import Path

import pytest

from cluster import HOLDFAST, run
from support.loopback import Site, address, cli
from support.s3.access import assume_role, change, create_key, gateway, identity, key_command, put


def listed(node):
    [key] = json.loads(key_command(node, "list", "--json").stdout)
    return key


def test_two_gateways_refuse_the_old_rights_and_secrets_and_a_token_gains_nothing(work):
    with Site(work) as site:
        a = site.node("a", "--init").start()
        b = site.joiner("b", site.token(a), "--roles", "gateway").start()

        def everywhere(key):
            return {put(node, key) for node in (a, b)}

        key = create_key(a, "app", "--bucket", "home")
        temporary = assume_role(b, key)
        assert everywhere(key) == everywhere(temporary) == {"ok"}
        change(a, "app", "--read-only")
        assert everywhere(key) == everywhere(temporary) == {"AccessDenied"}
        renewed = change(b, "app", "--read-write", "--new-secret")
        assert (everywhere(key), everywhere(temporary), everywhere(renewed)) == ({"SignatureDoesNotMatch"}, {"InvalidAccessKeyId"}, {"ok"})

        root = a.keys
        assert everywhere(root) == {"ok"}
        new_root = change(b, "--root", "--new-secret")
        assert (everywhere(root), everywhere(new_root)) == ({"SignatureDoesNotMatch"}, {"ok"})
        assert a.keys == b.keys == new_root and new_root[0] == root[0]

        def is_allowed(token, *arguments):
            result = run(HOLDFAST, "key", *arguments, "--cluster", address("a"), "--token-file", token, check=False)
            assert result.returncode == 0 or "permission denied" in result.stderr, result
            return result.returncode == 0

        for flags, is_full in [(["--read-only"], False), (["--prefix", "home"], False), ([], True)]:
            token = site.token(a, "--admin", *flags)
            assert is_allowed(token, "set", "app", "--all-buckets") == is_allowed(token, "create") == is_full
            assert not is_allowed(token, "set", "--root", "--new-secret")
        assert not [secret for secret in (renewed[1], new_root[1]) if secret in a.output + b.output]
        assert "change an S3 key" in a.output


@pytest.mark.full
def test_unnamed_rights_stay_and_changes_outlive_a_crash(work):
    with gateway(work) as c:
        key = create_key(c, "app", "--bucket", "home", "--uid", 7, "--umask", "027")
        before = listed(c)
        change(c, key[0], "--gid", 8)
        assert listed(c) == before | {"gid": 8}
        for flags, status in [("app", 2), ("--root", 2), ("--root --new-secret --read-only", 2), ("app --root --new-secret", 2),
                              ("app --read-only --read-write", 2), ("app --bucket x --all-buckets", 2), ("app --bucket UPPER", 1),
                              ("missing --read-only", 1)]:
            assert key_command(c, "set", *flags.split(), check=False).returncode == status, flags
        assert listed(c) == before | {"gid": 8}

        policy = Path(work, "policy.json")
        for resource, flags, expected in [("home/other", ["--dialect", "minio"], "AccessDenied"), ("home/*", [], "ok")]:
            policy.write_text(identity(("Allow PutObject", resource)))
            change(c, "app", "--policy", policy, *flags)
            assert put(c, key) == expected and listed(c)["policy"]["dialect"] == "minio"
        change(c, "app", "--no-bucket")
        assert put(c, key) == "AccessDenied" and "policy" not in listed(c)

        root = c.keys
        renewed, new_root = change(c, "app", "--all-buckets", "--new-secret"), change(c, "--root", "--new-secret")
        for _ in range(2):
            assert [put(c, each) for each in (key, root, renewed, new_root)] == ["SignatureDoesNotMatch"] * 2 + ["ok"] * 2
            c.kill()
            c.start()
        assert "keys       app" in cli(c, "bucket", "info", "home").stdout
        key_command(c, "delete", "app")
        cli(c, "meta", "check")
