"""`cluster rotate` and `up --rotate-to`: what keeps working, what is refused afterwards, and what may go wrong in between."""
import base64
import contextlib
import dataclasses
import hmac
import json
import os
import shutil
import signal
import subprocess
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, copy_sparse, delete_folder, run, wait_for
from support import replicas, stores
from support.cluster_wire import Token
from support.disks.hosts import Hosts
from support.disks.loop_devices import Loops
from support.loopback import Site, address, cli, start_together, status_when, voters
from support.process_output import Output
from support.releases.fixtures import fingerprint, unpacked
from support.s3.access import assume_role, client, create_key, gateway, outcome
from support.s3.event_consumers import Receiver
from support.servers import etcd_servers
from support.servers.s3_servers import Moto
from support.tiers import full, serial_devices
from support.transcripts import blocks

CODES = ("SecretPredatesRotation", "MoreSecretsPredateRotation", "ReplicaTokenEnded")
CONTENTS = {"small": b"inline", "large": os.urandom(300_000)}


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site


def new_keys(node, name):
    path = Path(node.work).parent / name
    with path.open("w") as file:
        subprocess.run([HOLDFAST, "cluster", "rotate", "--data", node.data], stdout=file, check=True, timeout=120)
    return path


@contextlib.contextmanager
def with_file(file, *nodes):
    """The nodes start with --rotate-to inside this block."""
    lists = [getattr(node, "args", node.options) for node in nodes]
    for flags in lists:
        flags.extend(["--rotate-to", str(file)])
    yield
    for flags in lists:
        del flags[-2:]


def stop(*nodes):
    """All at once, because the last node of a majority would wait for the others."""
    with ThreadPoolExecutor(len(nodes)) as pool:
        list(pool.map(lambda node: node.stop(), nodes))


def rotate(name, *nodes):
    file = new_keys(nodes[0], name)
    stop(*nodes)
    with with_file(file, *nodes):
        start_together(*nodes)
    return file


def refusal(node, file):
    with with_file(file, node):
        result = run(*node.command(), check=False)
    assert result.returncode == 1 and "nothing was changed" in result.stderr, result
    return result.stderr


def assert_shut_out(node):
    process = subprocess.Popen(node.command(), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=node.env)
    output = Output(process.stdout)
    try:
        wait_for("a message about the rotation", lambda: "--rotate-to" in str(output.lines()), 120)
        assert "ready" not in output.lines()
    finally:
        process.kill()
        process.wait()
        print(*output.lines(), sep="\n")


def stored(path):
    return json.loads(Path(path).read_text().split("\n", 1)[1])


def generation(directory):
    identity = Path(directory, "node.identity")
    keys = stored(identity)["sealing"] if identity.exists() else stored(Path(directory, "sealing.key"))[1]
    return keys["generation"] if isinstance(keys, dict) else 1


def warnings(node):
    status = wait_for("the status of a leader", lambda: "key_generation" in (found := node.status()) and found)
    return [found["text"] for found in status["conditions"] if found["code"] in CODES]


def new_secret(node, *key):
    changed = json.loads(cli(node, "key", "set", *key, "--new-secret", "--json").stdout)
    return changed["access_key"], changed["secret_key"]


def fill(s3):
    for name, data in CONTENTS.items():
        s3.put_object(Bucket="home", Key=name, Body=data)


def assert_readable(s3, bucket="home"):
    assert {name: s3.get_object(Bucket=bucket, Key=name)["Body"].read() for name in CONTENTS} == CONTENTS


def text_file(node, name, text):
    path = Path(node.work, name)
    path.write_text(text)
    return path


def test_a_rotation_keeps_the_data_and_ends_the_old_credentials(site):
    a = site.node("a", "--init").start()
    key, admin = create_key(a, "app"), site.token(a, "create", "ops", "--admin")
    temporary = assume_role(a, key)
    fill(client(a, temporary))

    file, stray = new_keys(a, "cluster.keys"), new_keys(a, "stray.keys")
    assert file.stat().st_mode & 0o777 == 0o600 and generation(a.data) == 1
    a.stop()
    before = fingerprint(Path(a.data))
    assert "checksum mismatch" in refusal(a, text_file(a, "damaged", file.read_text().replace(":2,", ":3,")))
    assert fingerprint(Path(a.data)) == before

    file.write_text(file.read_text(), encoding="utf-16", newline="\r\n")
    with with_file(file, a):
        assert '"ops": admin, rw:cluster' in a.start().output
    assert_readable(client(a, key))
    assert outcome(client(a, temporary).list_buckets) == "InvalidToken"
    assert "after a rotation" in run(HOLDFAST, "status", "--cluster", address("a"), "--token-file", admin, check=False).stderr

    root, app = warnings(a)
    assert "key set --root --new-secret" in root and f"key set {key[0]} --new-secret" in app
    new_secret(a, "--root")
    assert_readable(client(a, new_secret(a, "app")))
    assert warnings(a) == []
    a.stop()
    assert refusal(a, stray).count("generation 2 (fingerprint") == 2


@contextlib.contextmanager
def running(shape, work):
    if shape == "process":
        with gateway(Path(work, "a"), dirs=[Path(work, "a", name) for name in "12"]) as c:
            yield [c]
    elif shape == "nodes":
        with Site(work) as site:
            yield site.three_voters()
    else:
        with etcd_servers.Site(work) as site:
            site.start_etcd()
            site.start_store()
            if shape == "etcd-process":
                yield [site.process(mount=False).start()]
            else:
                a = site.node("a", mount=False).start()
                yield [a, site.node("b", join=a, mount=False).start()]


def assert_webhook_works(node, receiver, secret, bearer_token):
    cli(node, "webhook", "test", "hook")
    _, headers, body = next(attempt for attempt in reversed(receiver.attempts) if b"est" in attempt[2])
    signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
    assert headers["webhook-signature"] == "v1," + base64.b64encode(hmac.digest(secret.encode(), signed, "sha256")).decode()
    assert headers["authorization"] == f"Bearer {bearer_token}"


@pytest.mark.full
@pytest.mark.parametrize("shape", ["process", "nodes", "etcd-process", "etcd-nodes"])
def test_files_keys_and_webhooks_work_after_two_rotations_and_each_remedy_ends_its_warning(work, shape):
    with running(shape, work) as nodes, Receiver() as receiver:
        a, last = nodes[0], nodes[-1]
        keys, secret = [create_key(a, "first")], "the first secret of the webhook"
        fill(client(a, keys[0]))
        cli(a, "webhook", "create", "hook", "--url", receiver.url, "--secret-file", text_file(a, "secret", secret),
            "--bearer-token-file", text_file(a, "bearer", "first"))
        for number in (2, 3):
            temporary = assume_role(a, keys[-1])
            rotate(f"{number}.keys", *nodes)
            assert {generation(directory) for node in nodes for directory in node.dirs} == {number}
            keys.append(create_key(last, f"of-{number}"))
            for key in keys:
                assert_readable(client(last, key))
            assert outcome(client(last, temporary).list_buckets) == "InvalidToken"
            assert_readable(client(last, assume_role(a, keys[0])))
            assert_webhook_works(last, receiver, secret, "first")

        # None of these replaces a secret, so none may end a warning.
        cli(a, "key", "set", "first", "--read-only")
        assert "--bearer-token-file" in cli(a, "webhook", "set", "hook", "--url", receiver.url, check=False).stderr
        assert "--url" in cli(a, "webhook", "set", "hook", "--no-bearer-token", check=False).stderr
        stop(*nodes)
        start_together(*nodes)
        secret = "the second secret of the webhook"
        remedies = [
            ("the root key", ["key", "set", "--root", "--new-secret"]),
            (keys[0][0], ["key", "set", keys[0][0], "--new-secret"]),
            (keys[1][0], ["key", "delete", keys[1][0], "--yes"]),
            ("the endpoint of the webhook hook", ["webhook", "set", "hook", "--secret-file", text_file(a, "secret", secret)]),
            ("the URL of the webhook hook",
             ["webhook", "set", "hook", "--url", receiver.url, "--bearer-token-file", text_file(a, "bearer", "second")]),
        ]
        assert len(warnings(last)) == 4
        for subject, command in remedies:
            assert subject in str(warnings(last))
            cli(a, *command)
            assert subject not in str(warnings(last))
        assert warnings(last) == []
        assert_webhook_works(last, receiver, secret, "second")


@pytest.mark.full
def test_a_bad_file_changes_nothing(work):
    with gateway(Path(work, "other")) as other:
        foreign = new_keys(other, "foreign.keys")
    with gateway(Path(work, "a")) as c:
        # The file predates the sealing key, which the first S3 key creates.
        second = new_keys(c, "2.keys")
        key = create_key(c)
        fill(client(c, key))
        c.stop()
        with with_file(second, c):
            assert "would open" in run(*c.command(), "--check").stderr and generation(c.data) == 1
            c.start()
        stray, third = new_keys(c, "stray.keys"), rotate("3.keys", c)
        c.stop()

        before = fingerprint(Path(c.data))
        for file, reason in [
            (foreign, "another cluster"), (second, "generation 2 (fingerprint"), (stray, "the same file"),
            (Path(work, "missing"), "remove the setting"), (work, "Is a directory"), (text_file(c, "empty", ""), "it is empty"),
            (text_file(c, "cut", third.read_text()[:900]), "not an intact key file"), (Path(c.data, "sealing.key"), "not an intact"),
        ]:
            assert reason in refusal(c, file)
            with with_file(file, c):
                assert reason in run(*c.command(), "--check", check=False).stderr
        assert fingerprint(Path(c.data)) == before
        empty = Cluster(Path(work, "new"), mount=False)
        assert "existing cluster" in refusal(empty, third) and not os.path.exists(empty.data)
        assert "not a Holdfast data directory" in run(HOLDFAST, "cluster", "rotate", "--data", work, check=False).stderr

        with with_file(third, c):
            assert_readable(client(c.start(), key))


@pytest.mark.full
def test_a_cluster_of_an_earlier_release_is_rotated_after_its_migration(work):
    with unpacked(work, "undeleted") as c:
        file = text_file(c, "cluster.keys", c.cli("cluster", "rotate").stdout)
        assert "admin upgrade" in refusal(c, file)

        c.admin("upgrade")
        with with_file(file, c):
            assert c.start().status()["key_generation"] == 2


def assert_tokens_refused(site, node, host, tokens):
    """Each is tried as it is, and with the new CA, which the holder can learn from any handshake."""
    def attempt(kind, file):
        if kind == "node":
            return site.node("z", "--join", address(host), "--token-file", file).refusal()
        if kind in ("client", "scoped"):
            return site.mount("x", host, "home", file).refusal()
        return run(HOLDFAST, "status", "--cluster", address(host), "--token-file", file, check=False).stderr

    ca = bytes(stored(Path(node.data, "node.identity"))["identity"]["ca"])
    for kind, file in tokens.items():
        assert "after a rotation" in attempt(kind, file), kind
        edited = text_file(node, "edited.token", dataclasses.replace(Token.read(file), ca=ca).encode().decode())
        assert "unknown to this cluster" in attempt(kind, edited), kind


@pytest.mark.full
@pytest.mark.root
def test_old_credentials_stay_refused_after_the_restore_of_an_earlier_backup(site):
    a, b, c = site.three_voters()
    flags = {"node": [], "client": ["--client"], "scoped": ["--client", "--bucket", "home"], "admin": ["--admin"],
             "replica": ["--replica", "--bucket", "home"]}
    tokens = {kind: site.token(a, "create", kind, *more) for kind, more in flags.items()}
    key = create_key(a)
    temporary = assume_role(a, key)
    fill(client(a, key))
    cli(a, "meta", "backup", site.work / "backup")
    c.stop()
    earlier = site.node("y")
    earlier.args[earlier.args.index("y")] = "c"
    copy_sparse(c.data, earlier.data)
    c.start()

    rotate("cluster.keys", a, b, c)
    assert_tokens_refused(site, a, "a", tokens)
    assert_shut_out(earlier)
    mount = site.mount("m", "abc", "home", site.token(a, "--client")).start()
    assert Path(mount.path("large")).read_bytes() == CONTENTS["large"]
    mount.stop()

    # This node has never had the first CA or the key file.
    d = site.joiner("d", site.token(a)).start()
    assert_readable(client(d, key))
    stop(a, b, c, d)
    cli(d, "meta", "restore", site.work / "backup", "--yes")
    d.start(120)
    start_together(a, b, c)
    assert_tokens_refused(site, d, "d", tokens)
    assert_shut_out(earlier)
    assert outcome(client(d, temporary).list_buckets) == "InvalidToken"
    assert_readable(client(d, key))
    assert "the root key" in warnings(d)[0]
    run(HOLDFAST, "status", "--cluster", address("b"), "--token-file", site.token(d, "create", "new", "--admin"))


@pytest.mark.full
@pytest.mark.parametrize("is_renewed", [False, True])
def test_a_backup_from_the_time_as_one_process_keeps_the_new_ca_and_the_root_key(site, is_renewed):
    with gateway(site.work / "a") as single:
        key = create_key(single)
        cli(single, "meta", "backup", site.work / "backup")
    a = site.node("a").start()
    file = rotate("cluster.keys", a)
    if is_renewed:
        new_secret(a, "--root")
    root = a.keys

    a.stop()
    cli(a, "meta", "restore", site.work / "backup", "--yes")
    assert ("the root key" in str(warnings(a.start()))) != is_renewed
    assert a.keys == root and outcome(client(a, key).list_buckets) == "ok"
    token = site.token(a)
    assert Token.read(token).ca == bytes(stored(file)["authority"]["certificate"])
    cli(a, "meta", "confirm", "--yes")
    # A new node may be given the file too, as every pod of the chart is.
    site.joiner("b", token, "--rotate-to", file).start()


@pytest.mark.full
@pytest.mark.parametrize("name", ["sealing.key", "node.identity"])
def test_a_kill_at_each_write_of_the_keys_is_finished_by_the_same_command(work, name):
    flags = stores.LISTEN if name == "node.identity" else []
    with gateway(Path(work, "a"), *flags, dirs=[Path(work, "a", disk) for disk in "123"]) as c:
        key = create_key(c)
        fill(client(c, key))
        # A kill at the open of one copy's temporary file comes after the writes before it.
        moments = [(directory, call) for directory in c.dirs for call in ("openat", "/^rename")]
        for number, (directory, call) in enumerate(moments, 2):
            file = new_keys(c, f"{number}.keys")
            c.stop()
            with with_file(file, c):
                kill = ["strace", "-f", "-o", os.devnull, "-P", f"{directory}/{name}.tmp", "-e", f"inject={call}:signal=KILL"]
                assert run(*kill, *c.command(), check=False).returncode == -signal.SIGKILL
                assert generation(directory) == number - 1 and generation(c.dirs[0]) == number - (directory == c.dirs[0])
                c.start()
            assert {generation(each) for each in c.dirs} == {number}
            assert_readable(client(c, key))


@pytest.mark.full
@pytest.mark.parametrize("line", ["the rotation of the keys ends the token", "this node leads the cluster"])
def test_the_leader_is_killed_around_its_commit(site, line):
    """The first line precedes the commit, and the second follows it."""
    nodes = site.three_voters()
    old = site.token(nodes[0], "create", "old", "--admin")
    fill(nodes[0].s3())
    file = new_keys(nodes[0], "cluster.keys")
    stop(*nodes)

    with with_file(file, *nodes):
        with contextlib.ExitStack() as started:
            processes = [started.enter_context(subprocess.Popen(node.command(), stderr=subprocess.PIPE, text=True)) for node in nodes]
            killers = [subprocess.Popen(["sh", "-c", 'grep -q "$0" && kill -9 "$1"', line, str(process.pid)], stdin=process.stderr)
                       for process in processes]
            try:
                wait_for("the leader's death", lambda: any(process.poll() == -signal.SIGKILL for process in processes), 120)
            finally:
                for process in [*killers, *processes]:
                    process.kill()
                    process.wait()
        start_together(*nodes)
    assert_tokens_refused(site, nodes[0], "a", {"admin": old})
    assert_readable(nodes[1].s3())


@pytest.mark.full
def test_a_disk_and_a_node_return_after_two_rotations(work):
    with Hosts(work) as hosts:
        a, b, c = hosts.form()
        stop(a, b, c)
        earlier = (hosts.path("b1") / "node.identity").read_bytes()
        hosts.path("b2").rename(hosts.path("bx"))
        start_together(a, b)
        rotate("2.keys", a, b)
        rotate("3.keys", a, b)
        key = create_key(a)

        assert_shut_out(c)
        # The key file may be gone by now.
        with with_file(shutil.copy(hosts.path("a1") / "node.identity", work), c):
            c.start(120)
        b.stop()
        hosts.path("bx").rename(hosts.path("b2"))
        assert generation(hosts.path("b2")) == 1
        b.start(120)
        assert generation(hosts.path("b2")) == generation(hosts.path("c1")) == 3
        hosts.await_health()

        # Now only the copy beside the metadata is old.
        b.stop()
        (hosts.path("b1") / "node.identity").write_bytes(earlier)
        b.start(120)
        a.kill()
        hosts.assert_readable(c)
        assert outcome(client(c, key).list_buckets) == "ok"


@pytest.mark.full
@pytest.mark.root
@serial_devices
@pytest.mark.parametrize("on_devices", [False, True])
def test_the_node_that_has_lost_its_metadata_disk_is_rotated_too(work, on_devices):
    with contextlib.closing(Loops(work)) as loops, Hosts(work) as hosts:
        in_directories = hosts.host

        def host(name, *flags):
            node = in_directories(name, *flags)
            if name == "b" and on_devices:
                node.args[1:3] = [loops.add(), loops.add(), "--meta", "1", "--format-devices"]
            return node

        hosts.host = host
        a, b, c = hosts.form()
        b.kill()
        delete_folder(hosts.path("b1"))
        b.data = str(hosts.path("b1" if on_devices else "b2"))
        file = rotate("cluster.keys", a, c)
        assert_shut_out(b)
        with with_file(file, b):
            b.start(120)
        if on_devices:
            hosts.await_health()
            # The devices have the new identity, so the next loss needs no file.
            b.stop()
            delete_folder(hosts.path("b1"))
            b.start(120)
        status_when(a, lambda status: len(voters(status)) == 3)
        hosts.assert_readable(b)


@pytest.mark.full
def test_a_replica_continues_with_a_new_token_and_reports_its_old_secrets(site):
    a, b = replicas.start(site, "a"), replicas.start(site, "b")
    first, second = create_key(a, "first"), create_key(a, "second")
    fill(a.s3())

    def new_token(name):
        return site.token(a, "create", name, "--replica", "--bucket", "home", "--with-keys")

    cli(b, "replica", "create", "copy", "--from", f"{address('a')}/home", "--token-file", new_token("old"), "--every", "1h")
    cli(b, "replica", "sync", "copy")
    rotate("a.keys", a)
    a.s3().put_object(Bucket="home", Key="later", Body=b"later")
    assert "after a rotation" in replicas.refusal(b, "replica", "sync", "copy")
    assert "holdfast token revoke 1" in str(warnings(a))

    rotate("b.keys", b)
    assert "the token of the replica copy" in str(warnings(b))
    cli(b, "replica", "set", "copy", "--token-file", new_token("new"))
    assert replicas.replica(b, "sync")["last_round"]["data_bytes"] < len(CONTENTS["large"])
    assert replicas.objects(b.s3(), "copy") == replicas.objects(a.s3(), "home")
    cli(a, "token", "revoke", "old", "--yes")
    assert "token revoke" not in str(warnings(a))

    # The copy is sealed again by each of these syncs.
    new_secret(b, "--root")
    assert len(warnings(b)) == 2
    new_secret(a, "first")
    cli(b, "replica", "sync", "copy")
    [left] = warnings(b)
    assert second[0] in left and first[0] not in left

    cli(b, "replica", "promote", "copy", "--with-keys")
    [left] = warnings(b)
    assert f"key set {second[0]} --new-secret" in left
    assert_readable(client(b, new_secret(b, second[0])), "copy")
    assert warnings(b) == []


@pytest.mark.full
def test_on_etcd_an_old_node_exits_when_it_wins_and_a_lost_node_returns_with_the_new_keys(work):
    with running("etcd-nodes", work) as (a, b):
        b.stop()
        earlier = Path(work, "earlier")
        copy_sparse(b.data, earlier)
        rotate("cluster.keys", a, b.start())
        key = create_key(a)
        fill(client(a, key))
        stop(a, b)

        shutil.rmtree(b.data)
        earlier.rename(b.data)
        assert "keys were rotated" in etcd_servers.refusal(b)

        shutil.rmtree(b.data)
        b.options[b.options.index("--join"):] = []
        assert_readable(client(b.start(120), key))
        assert generation(b.data) == 2


@pytest.mark.full
def test_on_etcd_a_single_process_never_returns_to_older_keys(work):
    with running("etcd-process", work) as [c]:
        earlier = Path(c.data, "sealing.key").read_bytes()
        rotate("cluster.keys", c)
        key = create_key(c)
        fill(client(c, key))
        c.stop()

        Path(c.data, "sealing.key").write_bytes(earlier)
        assert_readable(client(c.start(), key))
        c.stop()
        shutil.rmtree(c.data)
        assert_readable(client(c.start(), key))
        assert "the root key" in warnings(c)[0]


@pytest.mark.full
def test_an_encrypted_recovery_root_gets_the_new_keys(work):
    with Moto(work) as moto, stores.Site(moto, work) as site:
        flags = ["--store-key-file", stores.key_file(work)]
        old = site.process(*flags, mount=False).start()
        source, keys = stores.Source(site, old), [create_key(old)]
        rotate("cluster.keys", old)
        keys.append(create_key(old))
        source.replicate(old)
        old.kill()

        new = site.process(*flags, "--recover", name="new", mount=False).start(120)
        assert generation(new.data) == 2 and stores.contents(new) == source.states[-1]
        assert [outcome(client(new, key).list_buckets) for key in keys] == ["ok", "ok"]


@pytest.mark.full
def test_the_warning_returns_with_a_backup_of_the_former_root_key(site):
    a = site.node("a", "--init").start()
    b = site.joiner("b", site.token(a)).start()
    credentials = Path(b.data, "credentials")
    backup = credentials.read_bytes()
    rotate("cluster.keys", a, b)
    new_secret(a, "--root")
    assert warnings(a) == []

    b.stop()
    credentials.write_bytes(backup)
    b.start()
    wait_for("the warning", lambda: "the root key" in str(warnings(a)))
    new_secret(a, "--root")
    assert warnings(a) == []


@pytest.mark.full
def test_a_reload_neither_rotates_nor_needs_the_file(work):
    with gateway(Path(work, "a")) as c:
        file = new_keys(c, "cluster.keys")
    with gateway(Path(work, "a"), "--supervise", "--rotate-to", file) as c:
        reload = [HOLDFAST, "admin", "restart", "--pid", c.process.pid]
        new_keys(c, "cluster.keys")
        assert "a reload cannot rotate" in run(*reload, check=False).stderr
        file.unlink()
        run(*reload)
        assert c.status()["key_generation"] == 2


@pytest.mark.full
def test_status_lists_twenty_secrets_and_counts_the_rest(work):
    with gateway(Path(work, "a")) as c:
        for _ in range(22):
            create_key(c)
        rotate("cluster.keys", c)
        listed = warnings(c)
        assert len(listed) == 21 and listed[-1].startswith("3 more secrets")


def test_no_recovery_runs_beside_voters_with_other_keys(site):
    a, b, c = site.three_voters()
    fill(b.s3())
    cli(a, "meta", "backup", site.work / "backup")
    file = new_keys(c, "cluster.keys")
    c.stop()

    with with_file(file, c), subprocess.Popen(c.command(), env=c.env) as alone:
        try:
            advice = wait_for("the refusal", lambda: "refuse this one" in (text := cli(c, "status", check=False).stdout) and text)
        finally:
            alone.kill()
    assert "--rotate-to" in advice and "cluster recover" not in advice

    for command in (["cluster", "recover"], ["meta", "restore", site.work / "backup"]):
        refused = cli(c, *command, "--yes", check=False)
        assert refused.returncode == 1 and refused.stderr.count("after a rotation") == 2, refused
    assert_readable(b.s3())


@pytest.mark.full
@pytest.mark.parametrize("first", ["recovered", "former"])
def test_a_recovered_node_does_not_serve_beside_former_voters_with_other_keys(site, first):
    a, b, c = site.three_voters()
    fill(a.s3())
    file = new_keys(c, "cluster.keys")
    stop(a, b, c)
    cli(c, "cluster", "recover", "--yes")

    with with_file(file, c):
        if first == "recovered":
            c.start()
        start_together(a, b)
        if first == "recovered":
            assert c.process.wait(120) == 1 and "other keys of this cluster are in use" in c.output
        assert "other keys of this cluster are in use" in c.refusal()

    stop(a, b)


@pytest.mark.full
def test_a_copy_with_other_keys_does_not_start_beside_its_original(site):
    a, copy = site.node("a", "--init").start(), site.node("b")
    file = new_keys(a, "cluster.keys")
    a.stop()
    copy_sparse(a.data, copy.data)
    copy.args[copy.args.index("b")] = "a"
    a.start()
    with with_file(file, copy):
        assert "may be a copy" in copy.refusal()


@pytest.mark.parametrize("on_store", [True, full(False)])
def test_a_forced_rotation_opens_a_backup_whose_keys_are_lost(site, on_store):
    with contextlib.ExitStack() as stack:
        if on_store:
            moto = stack.enter_context(Moto(site.work))
            a = stack.enter_context(stores.Site(moto, site.work)).process("--listen", address("a"), "--init", mount=False).start()
        else:
            a = site.node("a", "--init").start()
        identity, backup = Path(a.data, "node.identity"), site.work / "backup"
        earlier = identity.read_bytes()
        rotate("lost.keys", a)
        new_secret(a, "--root")
        key = create_key(a, "app")
        fill(client(a, key))
        cli(a, "meta", "backup", backup)
        a.stop()
        identity.write_bytes(earlier)
        cli(a, "meta", "restore", backup, "--yes")

        with with_file(new_keys(a, "plain.keys"), a):
            refused = run(*a.command(), check=False, env=a.env)
        assert refused.returncode == 1 and "cluster rotate --force" in " ".join(refused.stderr.split())
        with with_file(text_file(a, "forced.keys", cli(a, "cluster", "rotate", "--force").stdout), a):
            assert_readable(a.start().s3())

        assert outcome(client(a, key).list_buckets) != "ok"
        cli(a, "key", "delete", "app", "--yes")
        a.restart()
        assert_readable(client(a, create_key(a, "app")))
        run(HOLDFAST, "status", "--cluster", address("a"), "--token-file", site.token(a, "create", "new", "--admin"))


@pytest.mark.root
def test_the_status_of_a_mount_names_the_rotation_that_it_has_missed(site):
    a = site.node("a", "--init", "--osds", 1).start()
    mount = site.mount("m", "a", "home", site.token(a, "--client")).start()

    rotate("cluster.keys", a)
    wait_for("the reason", lambda: "after a rotation" in run(HOLDFAST, "status", "--data", mount.mnt, check=False).stdout)


def test_the_manual_s_commands_can_be_repeated(work):
    settings = Path(work, "node.toml")
    settings.write_text('dirs = ["data"]\n')
    edits = [line for line in blocks("secure/trust.md", "Restart with the new keys", "sh").splitlines() if "node.toml" in line]

    run("sh", "-ec", "\n".join(edits * 2).replace("/etc/holdfast", work))
    assert tomllib.loads(settings.read_text()) == {"dirs": ["data"], "rotate-to": "cluster.keys"}


def test_the_manual_puts_the_new_root_secret_into_the_chart_s_secret(work):
    script = blocks("deploy/kubernetes.md", "Replace the root secret", "sh")
    with gateway(work) as c:
        kubectl = f'kubectl() {{ if [ "$1" = exec ]; then shift 4; {HOLDFAST} "$@" --data {c.data}; else echo "$@"; cat; fi; }}\n'
        arguments, patch = run("bash", "-ec", kubectl + script, cwd=work).stdout.splitlines()

        assert arguments.startswith("patch secret holdfast-s3 ")
        secret = json.loads(patch)["stringData"]["AWS_SECRET_ACCESS_KEY"]
        assert outcome(client(c, (c.keys[0], secret)).list_buckets) == "ok"
