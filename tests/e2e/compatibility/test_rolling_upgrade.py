"""Nodes and mounts of the previous release work with this build until the format level is raised."""
import json
import os
import shutil
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.releases.backend_fixtures import assert_level, fixture
from support.releases.fixtures import ARCHIVES, NEWEST_LEVEL, RELEASED_LEVEL, attached, fingerprint, level_of, require_release
from support.servers.etcd_servers import PREFIX, Site

pytestmark = [pytest.mark.full, pytest.mark.root, pytest.mark.timeout(900)]

# The value of `release` in JSON.
OLD_NAME = "0.8.0"


@pytest.fixture(scope="module")
def old():
    return require_release()


@pytest.fixture(scope="module")
def release(old):
    """The number and the commit, as messages name them."""
    return run(old, "--version").stdout.removeprefix("holdfast ").strip()


@pytest.fixture(scope="module")
def new_name():
    return run(HOLDFAST, "--version").stdout.split()[1]


def cli(node, *args):
    """Runs this build's command line, whichever release serves the node."""
    return run(HOLDFAST, *args, "--data", node.data, check=False, timeout=300)


def await_ok_to_stop(asked, name):
    answers = []

    def may_stop():
        answers.append(cli(asked, "cluster", "ok-to-stop", name))
        return answers[-1].returncode == 0

    try:
        wait_for(f"{name} may stop", may_stop, 240)
    except AssertionError as error:
        raise AssertionError(f"{error}: {answers[-1].stderr}") from None


def assert_upgrade_names(node, *parts):
    """A change of leader, or a node that is slow to answer, may cause another refusal first."""
    def refused():
        result = cli(node, "admin", "upgrade")
        assert result.returncode == 1, result
        print(result.stderr)
        return all(part in result.stderr for part in [*parts, "nothing was changed"])

    wait_for(f"a refusal that names {parts}", refused)


def upgrade(node):
    result = wait_for("the upgrade", lambda: (r := cli(node, "admin", "upgrade")).returncode == 0 and r or print(r.stderr), 120)
    assert f"from {RELEASED_LEVEL} to {NEWEST_LEVEL}" in result.stdout


def releases(node):
    return {member["host"]: member.get("release") for member in json.loads(cli(node, "status", "--json").stdout)["nodes"]}


def assert_refuses_to_start(command, reason):
    result = run(*command, check=False)
    assert result.returncode == 1 and reason in result.stderr and "ready" not in result.stdout.splitlines(), result


def test_three_nodes_and_two_mounts_are_upgraded_under_load(lab, release, old, new_name):
    lab.binary = old
    a, b, c = nodes = lab.cluster()
    x, y = mounts = [lab.mount("x", token=a.token("--client", "--name", "laptop")), lab.mount("y")]
    loads = []

    def restart_with(binary, node, load):
        other = next(other for other in nodes if other is not node)
        await_ok_to_stop(other, node.name)
        # A balancer would take the gateway out of service first.
        with lab.load(gateways=[n for n in nodes if n is not node]) as puts:
            node.stop()
            load.progress()
            assert cli(other, "cluster", "ok-to-stop", other.name).returncode == 1
            node.binary = binary
            node.start()
            load.progress()
            puts.progress()
        assert [error for writer in puts.writers for error in writer.errors()] == []
        loads.append(puts)

    with lab.load(mounts=mounts) as load:
        restart_with(HOLDFAST, a, load)
        wait_for("each node's release", lambda: releases(a) == {"a": new_name, "b": OLD_NAME, "c": OLD_NAME})
        assert_upgrade_names(a, f"(host b, {b.address}) runs release {release}", f"(host c, {c.address}) runs release {release}")
        restart_with(HOLDFAST, b, load)
        restart_with(old, a, load)
        restart_with(HOLDFAST, c, load)
        assert_upgrade_names(b, f"(host a, {a.address}) runs release {release}")
        shutil.copytree(a.data, Path(a.dir, "before"), ignore=shutil.ignore_patterns("*.sock"))
        restart_with(HOLDFAST, a, load)
        assert_upgrade_names(a, f'"laptop" on {x.ip} runs release {release}', f"on {y.ip} runs release {release}")
        shown = " ".join(cli(c, "status", "--all").stdout.split())
        assert f"{release} {x.ip}" in shown and f"{release} {y.ip}" in shown and shown.count(f"meta,osd {new_name}") == 3, shown
    loads.append(load)

    for replaced, other in (mounts, mounts[::-1]):
        with lab.load(mounts=[other]) as load:
            assert_upgrade_names(a, f"on {replaced.ip} runs release {release}")
            replaced.stop()
            replaced.binary = HOLDFAST
            replaced.start()
            loads.append(load)
            with lab.load(mounts=[replaced]) as both:
                both.progress()
                both.verify(mounts=[other])
                load.verify(mounts=[replaced])
    assert_level(nodes, RELEASED_LEVEL)

    with lab.load(mounts=mounts, gateways=nodes) as load:
        upgrade(lab.followers()[0])
        assert_level(nodes, NEWEST_LEVEL)
        load.progress()
    assert [error for writer in load.writers for error in writer.errors()] == []
    for load in loads:
        assert load.verify(mounts=mounts, gateways=[b]) > 0
    assert a.cli("admin", "meta", "check").returncode == 0

    # The old release is refused as a mount, as a new node, and on a node's directory.
    late_mount, late_node = lab.mount("z", start=False), lab.node("d")
    assert_refuses_to_start([*late_mount.namespace.prefix, *late_mount.command()], f"format level {NEWEST_LEVEL}; install a newer version")
    joining = late_node.command("--join", a.address, "--token-file", a.token())
    assert_refuses_to_start([*late_node.namespace.prefix, *joining], f"format level {NEWEST_LEVEL}; install a newer version")
    a.stop()
    a.binary, before = old, fingerprint(Path(a.data))
    assert_refuses_to_start([*a.namespace.prefix, *a.command()], "written by a newer Holdfast")
    assert fingerprint(Path(a.data)) == before

    # On a copy from before the upgrade it starts, but no node talks to it.
    shutil.rmtree(a.data)
    os.rename(Path(a.dir, "before"), a.data)
    a.start(wait=False)
    wait_for("the old node to give up an attempt", lambda: "waiting for the cluster" in a.output)
    wait_for("the old node to count as down", lambda: [m["state"] for m in b.members()] == ["down", "up", "up"])
    assert "ready" not in a.output.splitlines()
    assert any(f"refused node 1 on {a.ip}: the cluster is at format level {NEWEST_LEVEL}" in node.output for node in (b, c))


@pytest.mark.parametrize("founder_is_old", [True, False])
def test_nodes_and_mounts_of_either_release_join_a_cluster_at_the_older_level(lab, old, founder_is_old):
    lab.binary = old
    a = lab.node("a").init()
    if not founder_is_old:
        a.binary = HOLDFAST
        a.restart()
    b = lab.node("b").join(a)
    lab.binary = HOLDFAST
    c, gateway = lab.node("c").join(a), lab.node("g", osds=0, options=["--roles", "gateway"]).join(b)
    lab.wait_voters(3)
    assert_level([a, b, c, gateway], RELEASED_LEVEL)
    a.cli("fs", "create", "shared", "--code", "4+2")
    x, y = lab.mount("x", seeds=[b]), lab.mount("y", seeds=[c], start=False)
    y.binary = old
    y.start()
    with lab.load(mounts=[x, y], gateways=[b, gateway]) as load:
        load.progress()
    load.verify(mounts=[x, y])

    # The node that this build formatted opens with the old release.
    for node, binary in [(c, old), (c, HOLDFAST), (a, HOLDFAST), (b, HOLDFAST)]:
        node.binary = binary
        node.restart()
    y.stop()
    gateway.stop()
    assert_upgrade_names(a, f"(host g, {gateway.address}) is down")
    assert f"this node is already at format level {RELEASED_LEVEL}" in cli(gateway, "admin", "upgrade").stdout
    gateway.start()
    upgrade(gateway)
    assert_level([a, b, c, gateway, lab.node("d", osds=1, options=["--roles", "osd"]).join(gateway)], NEWEST_LEVEL)
    status = [HOLDFAST, "status", "--data", x.mnt, "--json"]
    wait_for("the mount to learn the level", lambda: json.loads(x.run(*status).stdout)["format_level"] == NEWEST_LEVEL)
    load.verify(mounts=[x])


def test_an_older_mount_behind_a_relay_stops_the_upgrade(lab, release, old):
    lab.binary = old
    nodes = lab.cluster()
    x = lab.mount("x", start=False)

    def mount_behind_a_relay():
        lab.heal()
        lab.partition([x], [lab.leader()])
        x.start()

    # The followers go first, so that relays of this build meet a leader of the release.
    leader = lab.leader()
    for node in lab.followers():
        node.binary = HOLDFAST
        node.restart()
    mount_behind_a_relay()
    x.stop()
    leader.binary = HOLDFAST
    leader.restart()
    mount_behind_a_relay()
    assert_upgrade_names(leader, f"on {x.ip} runs release {release}")
    x.stop()
    upgrade(leader)
    assert_level(nodes, NEWEST_LEVEL)


@pytest.mark.parametrize("leader_is_old", [True, False])
def test_remote_commands_of_either_release_work_on_a_mixed_cluster(lab, old, leader_is_old):
    lab.binary = old
    leader = lab.node("a").init()
    token = leader.token("create", "operator", "--admin")
    if leader_is_old:
        lab.binary = HOLDFAST
    else:
        leader.binary = HOLDFAST
        leader.restart()
    other = lab.node("b", options=["--roles", "osd,gateway"]).join(leader)
    routes = [(binary, node) for binary in (old, HOLDFAST) for node in (leader, other)]

    def ask(binary, node, command, **options):
        return node.run(binary, *command.split(), "--cluster", node.address, "--token-file", token, input="", **options)

    for n, route in enumerate(routes):
        for command in [
            f"bucket create kept{n}", f"snapshot create kept{n} first", f"snapshot schedule kept{n} --every 300d --keep 600d",
            f"snapshot restore kept{n} first", f"snapshot diff kept{n} first", f"quota set kept{n} --bytes 1G", f"info / --bucket kept{n}",
            f"bucket clone kept{n} copy", "bucket rename copy gone", "bucket delete gone --recursive --yes", f"key create key{n}",
            f"cluster token create pod{n} --client --bucket kept{n}", f"cluster token revoke pod{n}", "cluster set --repair-share 40",
            f"admin meta backup {lab.work}/backup{n} --keep 1h", "admin meta check", "admin clients", "admin osd list", "status",
        ]:
            ask(*route, command)
        assert "already exists" in ask(*route, "bucket create kept0", check=False).stderr
    for command in ["bucket list", "snapshot schedule kept3", "quota list", "key list", "cluster token list", "admin meta holds"]:
        released, *others = (json.loads(ask(*route, f"{command} --json").stdout) for route in routes)
        assert released and all(extends(reply, released) for reply in others), (command, released, others)


def test_nodes_of_two_releases_compute_the_parity_for_mounts_of_either(lab, old):
    def has_left_parity_to_nodes(mount):
        Path(mount.path(mount.name)).write_bytes(data)
        mount.run(HOLDFAST, "admin", "sync", mount.mnt)
        lines = mount.run(HOLDFAST, "admin", "metrics", "--data", mount.mnt).stdout.splitlines()
        return any(line.startswith("holdfast_objects_node_parity_shards_total ") and line.split()[1] != "0" for line in lines)

    lab.binary = old
    a, _, c = lab.cluster()
    a.binary = HOLDFAST
    a.restart()

    data = os.urandom(16 << 20)
    for name, binary in [("old", old), ("new", HOLDFAST)]:
        lab.binary = binary
        mount = lab.mount(name, options=["-o", "parity=nodes"])
        wait_for("parity from the nodes", lambda mount=mount: has_left_parity_to_nodes(mount), 240)
        mount.stop()

    reader = lab.mount("reader")
    c.stop()
    assert Path(reader.path("old")).read_bytes() == Path(reader.path("new")).read_bytes() == data


def extends(new, old):
    """Whether a JSON value differs from the old one only by further fields."""
    if isinstance(old, dict):
        return all(name in new and extends(new[name], value) for name, value in old.items())
    return len(new) == len(old) and all(map(extends, new, old, strict=True)) if isinstance(old, list) else new == old


def test_nodes_on_etcd_with_a_store_are_upgraded_one_at_a_time(work, release, old):
    def start(node, binary):
        node.command = lambda: [binary, *type(node).command(node)[1:]]
        return node.start(120)

    with Site(work) as site:
        site.start_etcd()
        site.start_store()
        a = start(site.node("a"), old)
        assert "cannot stop now" in cli(a, "cluster", "ok-to-stop", "a").stderr
        b = start(site.node("b", join=a), old)
        files = {}
        for step, (node, other, binary) in enumerate([(a, b, HOLDFAST), (b, a, HOLDFAST), (a, b, old), (a, b, HOLDFAST)]):
            await_ok_to_stop(other, os.path.basename(node.work))
            node.stop()
            files[str(step)] = os.urandom(300_000)
            Path(other.path(str(step))).write_bytes(files[str(step)])
            assert cli(other, "cluster", "ok-to-stop", os.path.basename(other.work)).returncode == 1
            start(node, binary)
            assert {name: Path(node.path(name)).read_bytes() for name in files} == files
            if step in (0, 2):
                assert_upgrade_names(a if step == 0 else b, f"runs release {release}")
        upgrade(a)
        assert_level([a, b], NEWEST_LEVEL)

        # In an empty directory, the old release learns the level from the log.
        for node in (a, b):
            node.stop()
        os.rename(a.data, Path(work, "upgraded"))
        log, objects = site.etcd.values(f"{PREFIX}/log/"), site.store.keys("fs")
        assert_refuses_to_start([old, *a.command()[1:]], f"its format is version {NEWEST_LEVEL}")
        assert (site.etcd.values(f"{PREFIX}/log/"), site.store.keys("fs")) == (log, objects)
        start(b, HOLDFAST)
        assert {name: Path(b.path(name)).read_bytes() for name in files} == files


@pytest.mark.parametrize("name", [name for name in ARCHIVES if level_of(name) == RELEASED_LEVEL])
def test_the_release_reopens_its_cluster_after_this_build_wrote_to_it(work, old, name):
    with fixture(work, name) as c:
        for end in (c.kill, c.stop):
            c.binary = HOLDFAST
            c.start()
            c.dataset.verify(c)
            c.dataset.write(c, "temporary", 24 << 20)
            c.dataset.modify(c, writes=300)
            c.dataset.delete(c, "temporary")
            wait_for("packing", lambda: c.status()["metadata"]["packs"]["staged"] == 0)
            c.dataset.modify(c)
            end()
            c.binary = old
            c.start()
            c.assert_level(RELEASED_LEVEL)
            c.dataset.verify(c)
            c.admin("meta", "check")
            c.admin("scrub", "--deep")
            assert c.status()["scrub"]["deep"]["faults"] == 0
            c.dataset.modify(c)
            end()


def test_the_release_restores_a_backup_of_this_build_until_the_upgrade(work, old):
    with fixture(work, "compressed") as c:
        c.start()
        c.dataset.modify(c)
        c.backup.unlink()
        c.admin("meta", "backup", c.backup)
        c.stop()
        c.binary = old
        c.admin("meta", "restore", c.backup, "--yes")
        c.start()
        c.dataset.verify(c)
        c.stop()
        c.binary = HOLDFAST
        c.admin("upgrade")
        c.binary, before = old, fingerprint(c.root)
        assert_refuses_to_start(c.command(), "written by a newer Holdfast")
        assert fingerprint(c.root) == before


def test_the_release_refuses_a_new_cluster_without_touching_it(work, old):
    with attached(Path(work), "backup") as c:
        c.start().kill()
        c.binary, before = old, fingerprint(c.root)
        assert_refuses_to_start(c.command(), "written by a newer Holdfast")
        assert fingerprint(c.root) == before


def test_an_upgrade_is_refused_while_the_release_serves_the_cluster(work, old):
    with fixture(work, "compressed") as c:
        c.binary = old
        result = cli(c.start(), "admin", "upgrade")
        assert result.returncode == 1 and "restart the cluster with this release" in result.stderr
        c.assert_level(RELEASED_LEVEL)
