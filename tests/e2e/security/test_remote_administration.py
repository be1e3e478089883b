"""The commands over the network, the rights of admin tokens, the audit log, and a client generated from the published .proto."""
import contextlib
import dataclasses
import importlib.util
import json
import os
import re
import sys
from pathlib import Path

import pytest

from cluster import HOLDFAST, REPO, run, wait_for
from support.cluster_wire import Connection, Token, tcp
from support.loopback import Site, address, cli, status_when
from support.releases.fixtures import require_release
from support.s3.event_consumers import Receiver
from support.tiers import full

FULL, READER, PREFIX, PREFIX_READER = "full", "reader", "prefix", "prefix-reader"
FLAGS = {FULL: [], READER: ["--read-only"], PREFIX: ["--prefix", "k8s-"], PREFIX_READER: ["--prefix", "k8s-*", "--read-only"]}
ANY, READS_CLUSTER, CHANGES_PREFIX, ONLY_FULL, NOBODY = set(FLAGS), {FULL, READER}, {FULL, PREFIX}, {FULL}, set()

# Each row runs once inside the prefix and once outside. {b} is `k8s` or `web`, and {n} is new in each round.
BUCKET_READS = [
    "snapshot list {b}-data", "snapshot schedule {b}-data", "snapshot restore {b}-data base --dry-run", "quota list {b}-data",
    "bucket delete {b}-old{n} --dry-run", "bucket delete {b}-old{n} --recursive --dry-run", "snapshot diff {b}-data base",
    "quota list {b}-data --owners", "bucket info {b}-data", "events {b}-data", "versions list {b}-data:/",
    "du {b}-data:/ --by owner",
]
BUCKET_CHANGES = [
    "bucket create {b}-new{n}", "bucket delete {b}-old{n}",
    "bucket clone {b}-data {b}-copy{n}", "bucket rename {b}-copy{n} {b}-moved{n}", "bucket delete {b}-moved{n} --recursive",
    "snapshot create {b}-data new{n}", "snapshot delete {b}-data old{n}", "snapshot restore {b}-data base",
    "snapshot schedule {b}-data --every 1y --keep 2y", "snapshot schedule {b}-data --every 1y --remove",
    "quota remove {b}-data", "quota set {b}-data --bytes {n}G", "bucket clone {b}-data {b}-tree{n} --shape tree",
    "token create new{n} --client --bucket {b}-data", "cluster token --client --bucket k8s-data,{b}-data --expires 1h",
    "bucket create {b}-team{n} --group 2000 --quota 1G --keep-versions 1d", "quota set {b}-data --bytes {n}G --live-only",
    "token set {{b}_token} --add-bucket {b}-new{n}",
    "token revoke {{b}_token}", "bucket set {b}-data --keep-events {n}d",
    "bucket set {b}-data --keep-versions {n}d --yes", "versions restore {b}-data:/", "versions purge {b}-data:/ --yes",
    "versions restore {b}-data:/ --last", "quota set {b}-data --user 1001 --bytes {n}G",
]
COMMANDS = [
    *((row.replace("{b}", b), allowed) for row in BUCKET_READS for b, allowed in [("k8s", ANY), ("web", READS_CLUSTER)]),
    *((row.replace("{b}", b), allowed)
      for row in BUCKET_CHANGES for b, allowed in [("k8s", CHANGES_PREFIX), ("web", ONLY_FULL)]),
    *((row, ANY) for row in ["bucket list", "bucket jobs", "snapshot list", "quota list", "token list", "cluster id"]),
    *((row, READS_CLUSTER) for row in [
        "status", "top --count 1 --interval 500ms", "key list", "client list", "client locks", "admin metrics", "disk list", "node list",
        "admin unreadable", "meta holds", "meta check", "node ok-to-stop {dead}", "info / --bucket k8s-data", "cluster export"]),
    *((row, ONLY_FULL) for row in [
        "bucket clone web-data k8s-taken{n}", "bucket rename k8s-taken{n} web-taken{n}", "bucket rename web-taken{n} k8s-taken{n}",
        "bucket set k8s-data --code 2+1 --yes", "key create new{n} --bucket k8s-data",
        "key create brief{n} --expires 1d", "key set old{n} --disable", "key set old{n} --read-only", "key delete old{n}",
        "key share k8s-data:/ --expires 7d --url https://example.com --yes",
        "token create all{n} --client", "token create all{n} --client --read-only", "token revoke {admin_token}",
        "cluster set --code 2+1", "cluster set --rebuild-after {n}h", "cluster set --repair-share {n}", "cluster voters 3",
        "cluster export --with-secrets", "cluster import {work}/settings.json", "cluster set --new-buckets tree --disks-encrypted",
        "key create --import {work}/credentials", "cluster set --compress zstd",
        "admin repack --resume", "admin repack",
        "admin drop-caches", "scrub --detach", "admin upgrade", "client evict {session} --yes",
        "meta backup {work}/backup{n}", "meta release {hold}", "meta snapshot", "meta confirm",
        "node maintenance {dead} --for 2h", "node maintenance {dead} --end", "node rebuild {spare}",
        "disk set 0 --class auto", "bucket set k8s-data --class any", "bucket set k8s-data --fast-class none",
        "disk offline 0 --for 1h", "disk online 0", "disk clear 0",
        "disk drain 0", "disk drain 0 --cancel", "disk remove 0", "disk replace 1", "node remove {spare}"]),
    ("webhook list", READS_CLUSTER),
    *((f"webhook {row}", ONLY_FULL) for row in [
        "create new{n} --url {receiver} --bucket k8s-data", "set new{n} --url {receiver}", "test new{n}", "delete new{n}"]),
    ("replica status", ANY),
    *((f"replica {verb} k8s-data", CHANGES_PREFIX) for verb in ["sync", "verify", "promote"]),
    *((f"replica {verb} web-data", ONLY_FULL) for verb in ["sync", "pause", "resume", "set", "release"]),
    *((f"replica {verb} k8s-data --from {address('z')}/home --token-file {{work}}/1.token", ONLY_FULL) for verb in ["create", "demote"]),
    ("token create site{n} --replica --bucket k8s-data", ONLY_FULL),
    ("token create keys{n} --replica --bucket k8s-data --with-keys", ONLY_FULL),
    *((row, NOBODY) for row in [
        "console", "token create node{n}", "token create more{n} --admin", "key set --root --new-secret",
        "token create less{n} --admin --prefix k8s-x --read-only --expires 1m"]),
]
# The cluster may refuse these for its own reasons, such as a host that is down.
MAY_BE_UNSAFE = ("node ok-to-stop", "node rebuild", "cluster voters", "meta snapshot", "replica", "disk")
NEEDS_OWN_DISKS = {"up", "init", "join", "mount", "dump", "cluster recover", "admin sync", "admin restart", "disk add", "meta restore",
                   "admin record-service", "disk encrypt", "disk unlock", "cluster rotate", "cache warm", "cache status", "quota show"}
NEEDS_NO_CLUSTER = ("alias", "version", "bench", "csi", "generate", "token inspect", "oidc check")


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site


@pytest.fixture
def a(site):
    return site.node("a", "--init").start()


def remote(token, *args, hosts="a", check=True):
    flag = "--admin-token-file" if args[0] == "replica" and args[1] in ("create", "set", "demote") else "--token-file"
    return run(HOLDFAST, *args, "--cluster", ",".join(map(address, hosts)), flag, token, check=check, input="")


def as_json(result):
    return json.loads(result.stdout)


def admin_token(site, node, name, *flags):
    return site.token(node, "create", name, "--admin", *flags)


def audit(*nodes):
    return [line.rpartition("audit: ")[2] for node in nodes for line in node.output.splitlines() if "audit: " in line]


def gateway_sessions(node):
    clients = as_json(cli(node, "admin", "clients", "--json"))
    return [client["session"] for client in clients if client["host"] == Path(node.work).name and client["kind"] != "admin"]


def state(node):
    """Everything that a command can change."""
    def ask(*args):
        return as_json(cli(node, *args, "--json"))

    status = status_when(node)
    return {
        "buckets": [(bucket["name"], bucket["code"]) for bucket in status["buckets"]],
        "settings": (status["settings"], status["repair"]["share_percent"], status["format_level"]),
        "members": [(member["id"], member["voter"], member["state"] == "draining") for member in status["nodes"]],
        "draining": [osd["id"] for osd in status["osds"] if osd["state"].startswith("drain")],
        "snapshots": [[snapshot["name"] for snapshot in ask("snapshot", "list", b)] for b in ["k8s-data", "web-data"]],
        "schedules": [ask("snapshot", "schedule", b) for b in ["k8s-data", "web-data"]],
        "owners": [(owner["bucket"], owner["own"]) for owner in ask("quota", "list", "--owners")],
        "holds": [hold["id"] for hold in ask("admin", "meta", "holds")],
        "sessions": gateway_sessions(node),
        **{what: ask(*what.split(), "list") for what in ["quota", "key", "cluster token", "webhook"]},
    }


def prepare_round(site, node, n):
    """Creates what the commands of one round delete, and returns the values of their placeholders."""
    values = {"n": n, "work": site.work, "receiver": site.enter_context(Receiver()).url}
    for b in ["k8s", "web"]:
        cli(node, "fs", "create", f"{b}-old{n}")
        cli(node, "snapshot", "create", f"{b}-data", f"old{n}")
        cli(node, "quota", "set", f"{b}-data", "--files", 1000)
        values[f"{b}_token"] = Token.read(site.token(node, "--client", "--bucket", f"{b}-data")).id
    values["admin_token"] = Token.read(admin_token(site, node, f"old{n}", "--prefix", "k8s-")).id
    cli(node, "key", "create", f"old{n}")
    (site.work / "credentials").write_text(f"[default]\naws_access_key_id = imported{n}\naws_secret_access_key = {os.urandom(8).hex()}\n")
    (site.work / "settings.json").write_text(json.dumps({"holdfast_settings": 1, "buckets": [{"name": f"k8s-imported{n}"}]}))
    cli(node, "admin", "meta", "backup", site.work / "held", "--keep", "1h")
    values["hold"] = as_json(cli(node, "admin", "meta", "holds", "--json"))[-1]["id"]
    node.s3().list_buckets()
    values["session"] = gateway_sessions(node)[0]
    return values


def test_every_command_is_remote_or_needs_a_disk():
    reference = (REPO / "docs/reference/COMMANDS.md").read_text()
    helps = dict(re.findall(r"^## holdfast (.*)\n\n```text\n((?s:.*?))(?=^## |\Z)", reference, re.M))
    leaves = {command for command in helps.keys() - NEEDS_OWN_DISKS if not command.startswith(NEEDS_NO_CLUSTER)}
    assert len(leaves) > 30
    assert [command for command in leaves if not re.search("--cluster <|^.Shared.*`--cluster`", helps[command], re.M)] == []
    assert [command for command in leaves if not any(f"{row} ".startswith(f"{command} ") for row, _ in COMMANDS)] == []


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("thorough", [False, full(True)])
def test_every_command_with_every_token_through_a_failover(site, thorough):
    """A thorough run also tries every command before the failover, and with each token that must be refused."""
    nodes = dict(zip("abc", site.three_voters(), strict=True))
    first = nodes["a"]
    cli(first, "cluster", "set", "--code", "2+1")
    for bucket in ["k8s-data", "web-data"]:
        cli(first, "fs", "create", bucket)
        cli(first, "snapshot", "create", bucket, "base")
        cli(first, "bucket", "set", bucket, "--keep-versions", "forever")
    tokens = {kind: admin_token(site, first, kind, *flags) for kind, flags in FLAGS.items()}
    invalid = {"expired": admin_token(site, first, "expired", "--expires", "1s"), "revoked": admin_token(site, first, "revoked")}
    cli(first, "cluster", "token", "revoke", "revoked")
    # The command line itself refuses a token of another kind, so these claim to be admin tokens.
    for kind, flags in [("node", []), ("client", ["--client"])]:
        invalid[kind] = site.token(first, *flags)
        invalid[kind].write_bytes(dataclasses.replace(Token.read(invalid[kind]), kind="admin").encode())
    reasons = {"expired": "has expired", "revoked": "was revoked", "node": "only an admin token", "client": "only an admin token"}
    wait_for("the expiry", lambda: remote(invalid["expired"], "fs", "list", check=False).returncode)
    rounds = iter(range(1, 100))

    def leader():
        return next(node["host"] for node in status_when(nodes[min(nodes)])["nodes"] if node["leader"])

    def run_all(hosts, spare):
        local = nodes[min(nodes)]
        site.joiner(spare, site.token(local), "--roles", "gateway", "--join", address(min(nodes))).start()
        names = {"spare": spare, "dead": hosts[0]}
        values, before = prepare_round(site, local, next(rounds)) | names, state(local)
        for index, (row, allowed) in enumerate(COMMANDS):
            refused = [kind for kind in tokens | invalid if kind not in allowed]
            if not thorough:
                # The token with the fewest rights and the invalid ones take turns, on every third command.
                weakest = [kind for kind in refused if kind == PREFIX_READER or kind in invalid]
                refused = [kind for kind in refused if kind not in weakest]
                if index % 3 == 0:
                    refused.append(weakest[index // 3 % len(weakest)])
            # `cluster id` makes no call. It prints the id in the token, once a node has proved that it belongs to that cluster.
            for kind in refused if row != "cluster id" else []:
                result = remote((tokens | invalid)[kind], *row.format(**values).split(), hosts=hosts, check=False)
                assert result.returncode == 1 and reasons.get(kind, "permission denied") in result.stderr, (kind, row, result)
                assert "holdfast-" not in result.stdout
        assert state(local) == before and not list(site.work.glob(f"backup{values['n']}*"))

        for kind in [PREFIX_READER, READER, PREFIX, FULL]:
            if kind == FULL:
                values = prepare_round(site, local, next(rounds)) | names
            for row in (row for row, allowed in COMMANDS if kind in allowed):
                result = remote(tokens[kind], *row.format(**values).split(), hosts=hosts, check=False)
                is_declined = row.startswith(MAY_BE_UNSAFE) and not re.search("permission denied|unavailable|token", result.stderr)
                assert result.returncode == 0 or is_declined, (kind, row, result)
                assert kind in READS_CLUSTER or not re.search("web-|home|admin", result.stdout), (kind, row, result)
            after = state(local)
            assert (after == before) == (kind in {PREFIX_READER, READER}), kind
        assert f"web-new{values['n']}" in dict(after["buckets"]) and len(after["members"]) == 3

    if thorough:
        run_all("abc", "g")
        wait_for("repair", lambda: remote(tokens[READER], "cluster", "ok-to-stop", leader(), check=False).returncode == 0, 120)
    former = leader()
    hosts = former + "abc".replace(former, "")
    nodes.pop(former).kill()
    environment = {**os.environ, "HOLDFAST_CLUSTER": ", ".join(map(address, hosts)), "HOLDFAST_TOKEN_FILE": str(tokens[PREFIX])}
    run(HOLDFAST, "snapshot", "create", "k8s-data", "during-the-election", env=environment)
    assert leader() != former
    status_when(nodes[min(nodes)], lambda status: any(node["state"] == "down" for node in status["nodes"]))
    run_all(hosts, "h")

    nodes[hosts[1]].kill()
    wait_for("a status without a leader", lambda: as_json(remote(tokens[READER], "status", "--json", hosts=hosts))["leader"] is None, 120)


def test_a_prefix_token_stays_inside_its_buckets_and_changes_are_logged(site):
    node = site.node("a", "--init")
    node.env = {**(node.env or os.environ), "HOLDFAST_LOG": "error"}
    a = node.start()
    csi, ops = admin_token(site, a, "csi", "--prefix", "k8s-"), admin_token(site, a, "ops")
    cli(a, "quota", "set", "home", "--files", 10)
    site.token(a, "create", "laptop", "--client", "--bucket", "home")

    assert "with the code" in remote(csi, "fs", "create", "k8s-one").stdout
    remote(csi, "quota", "set", "k8s-one", "--bytes", "1G")
    pod = remote(csi, "cluster", "token", "create", "pod", "--client", "--bucket", "k8s-one").stdout.strip()
    for command, field, visible in [("fs", "name", "k8s-one"), ("quota", "bucket", "k8s-one"), ("cluster token", "name", "pod")]:
        assert [row[field] for row in as_json(remote(csi, *command.split(), "list", "--json"))] == [visible]
    for command in ["fs create k8s", "snapshot create home x", "status", "cluster token create --client", "cluster token revoke 3"]:
        assert "permission denied" in remote(csi, *command.split(), check=False).stderr, command
    assert "no token allows this" in remote(ops, "cluster", "token", "create", check=False).stderr
    assert "only an admin token" in remote(site.token(a, "--client"), "status", check=False).stderr
    assert "neither join a node nor mount" in site.mount("m", "a", "home", ops).refusal()

    # An unscoped client could replace a metadata snapshot.
    remote(ops, "cluster", "token", "create", "everything", "--client")
    scopes = {token["name"]: token["scope"] for token in as_json(cli(a, "cluster", "token", "list", "--json"))}
    assert [scopes[name]["summary"] for name in ["everything", "csi", "ops"]] == ["rw:*", "rw:k8s-*", "rw:cluster"]
    key = as_json(remote(ops, "key", "create", "reports", "--json"))
    remote(ops, "admin", "meta", "backup", site.work / "backup")
    stored = json.loads(Path(a.data, "node.identity").read_text().split("\n", 1)[1])
    backup = (site.work / "backup").read_bytes()
    assert b"k8s-one" in backup
    assert not [secret for secret in [stored["authority"]["key"], stored["sealing"], Token.read(ops).secret] if bytes(secret) in backup]

    cli(a, "cluster", "token", "revoke", "csi")
    assert "was revoked" in remote(csi, "fs", "list", check=False).stderr
    lines = {re.sub(r" from [\d.]+| \(pid \d+\)", "", line) for line in audit(a)}
    assert lines >= {
        'token 1 "csi": create the bucket "k8s-one": started',
        'token 1 "csi": create the bucket "k8s-one": done',
        'token 1 "csi": create the read-write client token "pod" for ["k8s-one"]: done (token 4)',
        'token 1 "csi": create the snapshot "x" of "home": denied',
        f"local user {os.geteuid()}: revoke the token 1: done",
        "a caller is not authenticated: the token is unknown to this cluster or was revoked",
    }
    assert not [secret for secret in [pod, key["secret_key"], csi.read_text().strip()] if secret in a.output]


def test_the_right_to_a_client_token_follows_its_renamed_bucket(site):
    a = site.node("a", "--init").start()
    csi = admin_token(site, a, "csi", "--prefix", "k8s-")
    remote(csi, "bucket", "create", "k8s-one")
    remote(csi, "cluster", "token", "create", "pod", "--client", "--bucket", "k8s-one")
    [pod] = as_json(remote(csi, "cluster", "token", "list", "--json"))

    cli(a, "bucket", "rename", "k8s-one", "prod")
    assert as_json(remote(csi, "cluster", "token", "list", "--json")) == []
    assert "permission denied" in remote(csi, "cluster", "token", "revoke", str(pod["id"]), check=False).stderr

    cli(a, "bucket", "rename", "prod", "k8s-two")
    assert [token["scope"]["summary"] for token in as_json(remote(csi, "cluster", "token", "list", "--json"))] == ["rw:k8s-two"]
    remote(csi, "cluster", "token", "revoke", "pod")


def test_tokens_have_names_and_the_released_flags_work(site, a):
    def names():
        listed = cli(a, "cluster", "token", "list", "--json").stdout
        assert listed == run(HOLDFAST, "cluster", "token", "--list", "--json", a.data).stdout
        assert listed == run(HOLDFAST, "cluster", "token", "--data", a.data, "list", "--json").stdout
        return [token["name"] for token in json.loads(listed)]

    for flags in [["create", "laptop", "--client"], ["--name", "rack"], ["create", "--name", "twin"], ["create", "twin"]]:
        site.token(a, *flags)
    assert "2 tokens are named twin" in cli(a, "cluster", "token", "revoke", "twin", check=False).stderr
    assert "no token has this id or name" in cli(a, "cluster", "token", "--revoke", "lapto", check=False).stderr
    assert "ends its mounts" in cli(a, "cluster", "token", "revoke", "laptop", "--dry-run").stdout
    assert names() == ["laptop", "rack", "twin", "twin"]
    for command in [["revoke", "laptop"], ["--revoke", "rack"], ["revoke", 3]]:
        cli(a, "cluster", "token", *command)
    assert names() == ["twin"]

    for flags in ["--admin --client", "--prefix k8s-", "--client --prefix k8s-", "--admin --bucket home", "--admin --prefix *",
                  "--admin --prefix .snap", "--read-only", "--admin --list", "--admin --token-file x", "--admin --cluster 127.0.0.1:1"]:
        assert cli(a, "cluster", "token", *flags.split(), check=False).returncode == 2, flags
    limited = run(HOLDFAST, "fs", "list", "--token-file", "x", env={**os.environ, "HOLDFAST_DATA": a.data}, check=False)
    assert "--token-file needs --cluster" in limited.stderr and names() == ["twin"]


def test_a_client_generated_for_python_creates_a_bucket_and_a_snapshot(site, a):
    if not importlib.util.find_spec("grpc_tools"):
        pytest.skip("grpcio-tools is not installed")
    proto = site.work / "administration.proto"
    proto.write_text(run(HOLDFAST, "generate", "proto").stdout)
    run(sys.executable, "-m", "grpc_tools.protoc", "-I.", "--python_out=.", "--grpc_python_out=.", proto.name, cwd=site.work)
    token = admin_token(site, a, "csi", "--prefix", "k8s-")
    (site.work / "admin.token").write_text(token.read_text())
    (site.work / "connection.json").write_text(run(HOLDFAST, "cluster", "token", "inspect", token, "--json").stdout)

    # gRPC's threads do not survive the forks of later tests, so the manual's example and these checks run in a process of their own.
    example = re.search(r"```python\n(.*?)```", (REPO / "docs/reference/admin-api.md").read_text(), re.S)[1]
    checks = """
def code(method, request, metadata=auth):
    try:
        method(request, metadata=metadata)
    except grpc.RpcError as error:
        return error.code().name

print(json.dumps([
    code(admin.CreateBucket, pb.CreateBucketRequest(name="k8s-data")),
    code(admin.CreateSnapshot, pb.CreateSnapshotRequest(bucket="k8s-data", name="first")),
    code(admin.GetBucket, pb.GetBucketRequest(name="k8s-missing")),
    code(admin.DeleteSnapshot, pb.DeleteSnapshotRequest(bucket="k8s-data", name="missing")),
    code(admin.CreateBucket, pb.CreateBucketRequest(name="k8s-UPPER")),
    code(admin.CreateSnapshot, pb.CreateSnapshotRequest(bucket="k8s-data", name="a/b")),
    code(admin.SetSchedule, pb.SetScheduleRequest(bucket="k8s-data", keep_ms=2**64 - 1)),
    code(admin.DeleteBucket, pb.DeleteBucketRequest(name="k8s-data")),
    code(admin.CreateBucket, pb.CreateBucketRequest(name="other")),
    code(admin.CreateClientToken, pb.CreateClientTokenRequest(buckets=pb.BucketNames())),
    code(admin.AddOsd, pb.AddOsdRequest(path=os.path.abspath("osd"))),
    code(admin.ListBuckets, pb.ListBucketsRequest(), metadata=[]),
]))
got = admin.GetBucket(pb.GetBucketRequest(name="k8s-data"), metadata=auth)
assert [got] == list(admin.ListBuckets(pb.ListBucketsRequest(), metadata=auth).buckets), got
"""
    program = "import os\n" + example.replace("10.0.0.1:7400", address("a")) + checks
    output = run(sys.executable, "-c", program, cwd=site.work, env={**os.environ, "no_grpc_proxy": "*", "no_proxy": "*"}).stdout
    assert json.loads(output.splitlines()[-1]) == [
        *["ALREADY_EXISTS"] * 2, *["NOT_FOUND"] * 2, *["INVALID_ARGUMENT"] * 3, "FAILED_PRECONDITION", *["PERMISSION_DENIED"] * 3,
        "UNAUTHENTICATED"]
    assert [snapshot["name"] for snapshot in as_json(cli(a, "snapshot", "list", "k8s-data", "--json"))] == ["first"]


def test_strangers_do_not_evict_an_administrator_and_a_revocation_reaches_an_open_connection(site, a):
    file = admin_token(site, a, "watcher", "--read-only")
    token, bearer = Token.read(file), f"Bearer {file.read_text().strip()}"
    with Connection(address("a"), token, alpn="h2") as connection, contextlib.ExitStack() as idle:
        def buckets():
            return connection.grpc("/holdfast.api.v1.Administration/ListBuckets", b"", authorization=bearer)

        assert b"home" in buckets()
        for _ in range(300):
            idle.enter_context(tcp(address("a")))
        wait_for("evictions", lambda: a.metrics()["holdfast_rpc_handshakes_evicted_total"] > 10)
        assert b"home" in buckets()
        assert connection.grpc("/holdfast.admin.v1.Admin/Status", b"", authorization=bearer) == b""
        cli(a, "cluster", "token", "revoke", "watcher")
        assert buckets() == b""


def without_absent(value):
    if isinstance(value, dict):
        return {name: without_absent(item) for name, item in value.items() if item is not None and name != "file"}
    return [without_absent(item) for item in value] if isinstance(value, list) else value


@pytest.mark.full
@pytest.mark.parametrize("process_is_old", [False, True])
def test_commands_and_processes_of_this_and_the_last_release_understand_each_other(site, process_is_old):
    old = require_release()
    other = HOLDFAST if process_is_old else old
    node = site.node("a", "--init", "--osds", 3, "--code", "1+1")
    node.command = lambda: ["env", "-C", node.work, old, *node.args]
    node.start()
    if not process_is_old:
        node.stop()
        del node.command
        node.start()
    for command in [
        "fs create kept", "fs create gone --code 1+1", "fs delete gone", "fs set kept --code 1+1 --yes", "snapshot create kept first",
        "snapshot schedule kept --every 300d --keep 600d", "snapshot restore kept first", "quota set kept --bytes 1G",
        "key create reports --bucket kept --umask 027", "key create gone", "key delete gone", "cluster token --name rack",
        "cluster token --client", "cluster token --client --bucket kept", "cluster token --revoke 1", "cluster set --repair-share 40",
        f"admin meta backup {site.work}/backup --keep 1h", "admin meta check", "admin meta confirm", "admin osd drain 2",
        "admin osd drain 2 --cancel", f"admin osd add {site.work}/disk", "admin scrub --detach", "admin drop-caches", "admin metrics",
        "admin clients", "status", "top --count 1 --interval 500ms",
    ]:
        run(other, *command.split(), "--data", node.data, input="")
    for command in ["fs list", "snapshot list kept", "snapshot schedule kept", "quota list", "key list", "cluster token --list",
                    "admin meta holds", "admin locks", "admin unreadable"]:
        ours, theirs = (as_json(run(binary, *command.split(), "--data", node.data, "--json")) for binary in [HOLDFAST, old])
        assert ours and without_absent(ours) == without_absent(theirs), command
    assert "already exists" in run(other, "fs", "create", "kept", "--data", node.data, check=False).stderr
    assert any(line.endswith('create the bucket "kept": done') for line in audit(node))
