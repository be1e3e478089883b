"""The checks that a node makes itself, whatever its caller does. test_nodes.py covers expired, revoked and foreign join tokens."""
import contextlib
import dataclasses
import json
import ssl
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.cluster_wire import CLUSTER, LEASE, META, RAFT, REFUSED, REPLY, SHARD, Connection, Token, enroll, tcp
from support.loopback import Site, address, cli, status_when

# Requests of fs/node/src/wire.rs in postcard: an empty map version, then the call.
PROBE, REPORTS, ADMIN = b"\0\0\0", b"\0\0\2", b"\0\0\5\0\0"


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site


@pytest.fixture
def a(site):
    node = site.node("a", "--init").start()
    yield node
    assert "panicked at" not in node.output


def identity_file(node):
    return json.loads(Path(node.data, "node.identity").read_text().split("\n", 1)[1])


def new_client(site, node):
    """A client token and its certificate. Any key pair will do, so the node's is reused."""
    token, key = Token.read(site.token(node, "--client")), identity_file(node)["identity"]["key"]
    answer = enroll(address("a"), token, key)
    assert [field for field, value in answer.items() if value] == ["certificate"]
    return token, {"certificate": answer["certificate"], "key": key}


def is_refusal(answer, reason):
    return answer[0] == REFUSED and reason in answer[1].decode()


def greet(host, token, identity, service, version=1):
    with Connection(address(host), token, identity) as connection:
        return connection.greet(service, version)


def test_an_edited_token_is_refused_by_the_cluster(site, a):
    node, client = Token.read(site.token(a)), Token.read(site.token(a, "--client"))
    file = site.work / "edited token"
    for text, reason in [
        (dataclasses.replace(client, kind="node").encode(), "a client token cannot join"),
        (dataclasses.replace(node, secret=client.secret).encode(), "unknown to this cluster"),
        (dataclasses.replace(node, id=2**64 - 1).encode(), "unknown to this cluster"),
        (dataclasses.replace(node, cluster=bytes(16)).encode(), "different cluster"),
        (node.encode()[:-9], "incomplete or damaged"),
    ]:
        file.write_bytes(text)
        assert reason in site.joiner("b", file).refusal()
    key = identity_file(a)["identity"]["key"]
    assert enroll(address("a"), client, key)
    assert not enroll(address("a"), node, key)
    assert not enroll(address("a"), dataclasses.replace(client, secret=node.secret), key)
    assert not enroll(address("a"), client, key, format_level=1)
    assert len(status_when(a)["nodes"]) == 1


def test_bad_connections_are_refused_and_a_node_can_still_join(site, a):
    token, identity = new_client(site, a)
    assert is_refusal(greet("a", token, None, META), "certificate from this cluster is required")
    assert is_refusal(greet("a", token, identity, META, version=2), "protocol version 2")
    with pytest.raises(ssl.SSLError):
        Connection(address("a"), token, identity, tls=ssl.TLSVersion.TLSv1_2)
    for service in [LEASE, META, SHARD, CLUSTER]:
        with Connection(address("a"), token, identity) as connection:
            assert connection.greet(service)[0] == REPLY
            assert is_refusal(connection.call(b"\xff" * 40), "malformed"), service
            assert is_refusal(connection.call(b"", claimed_body_bytes=2**32 - 1), "exceeds the limit")

    file = site.token(a)
    file.write_text(file.read_text(), encoding="utf-8-sig", newline="\r\n")
    with contextlib.ExitStack() as idle:
        for _ in range(300):
            idle.enter_context(tcp(address("a")))
        site.joiner("g", file, "--roles", "gateway").start()
    assert a.metrics()["holdfast_rpc_handshakes_evicted_total"] > 0


def test_a_client_certificate_cannot_vote_or_administer(site, a):
    token, identity = new_client(site, a)
    assert is_refusal(greet("a", token, identity, RAFT), "only nodes")
    with Connection(address("a"), token, identity) as connection:
        connection.greet(CLUSTER)
        for request in [REPORTS, ADMIN]:
            assert b"a client token cannot administer" in connection.call(request)[1]
    with Connection(address("a"), token, identity, alpn="h2") as connection:
        assert connection.grpc("/holdfast.admin.v1.Admin/Status", b"") == b""


def test_revocation_and_removal_reach_open_connections_and_survive_a_restart(site, a):
    g = site.joiner("g", site.token(a), "--roles", "gateway").start()
    (token, revoked), (_, kept), removed = new_client(site, a), new_client(site, a), identity_file(g)["identity"]
    for host, identity, command, reason in [("g", revoked, ["token", "--revoke", token.id], "revoked"),
                                            ("a", removed, ["remove", "g"], "removed")]:
        with Connection(address(host), token, identity) as connection:
            connection.greet(CLUSTER)
            assert connection.call(PROBE)[0] == REPLY
            cli(a, "cluster", *command)
            wait_for(reason, lambda connection=connection, reason=reason: is_refusal(connection.call(PROBE), reason))
    a.kill()
    a.start()
    for service in [LEASE, META, SHARD, CLUSTER]:
        assert is_refusal(greet("a", token, revoked, service), "revoked")
        assert is_refusal(greet("a", token, removed, service), "removed")
        assert greet("a", token, kept, service)[0] == REPLY


def test_secrets_stay_out_of_the_metadata_and_all_output(site, a):
    token, identity = new_client(site, a)
    stored, backup = identity_file(a), site.work / "backup"
    # A backup has the format and content of the snapshots that a mount can read from the OSDs.
    cli(a, "admin", "meta", "backup", backup)
    seen = {"backup": backup.read_bytes()}
    assert address("a").encode() in seen["backup"]
    with Connection(address("a"), token, identity) as connection:
        connection.greet(CLUSTER)
        seen["map"] = connection.call(PROBE)[1]
    for command in ["status --json", "cluster token --list --json", "admin metrics"]:
        seen[command] = cli(a, *command.split()).stdout.encode()
    a.stop()
    seen |= {"log": a.output.encode(), "dump": run(HOLDFAST, "dump", a.data).stdout.encode()}

    keys = map(bytes, [stored["authority"]["key"], stored["identity"]["key"], stored["sealing"]])
    for secret in [*keys, a.keys[1].encode(), token.secret, token.encode()]:
        forms = [secret, secret.hex().encode(), *(separator.join(map(str, secret)).encode() for separator in [",", ", "])]
        assert not [place for place, content in seen.items() if any(form in content for form in forms)]
    assert [Path(a.data, name).stat().st_mode & 0o777 for name in ["node.identity", "credentials"]] == [0o600, 0o600]
