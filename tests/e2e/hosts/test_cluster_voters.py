"""The metadata's Raft group with real processes: voters, a crash of all hosts, snapshots, removal and forced recovery."""
import pytest

from cluster import wait_for
from support.multihost import PATIENCE
from support.workloads.objects import assert_objects, put_objects


def voters(node):
    return sorted(member["host"] for member in node.members() if member["voter"])


def log_counter(node, name):
    [value] = [value for key, value in node.metrics().items() if key.endswith(f"meta_log_{name}_total")]
    return value


def test_killing_all_hosts_at_once_loses_nothing_acknowledged(lab):
    nodes = lab.cluster()
    assert voters(lab.leader()) == ["a", "b", "c"]
    with lab.load(mounts=[lab.mount("x")], gateways=nodes[1:2]) as load:
        load.progress(3)
        for node in nodes:
            node.process.kill()
        for node in nodes:
            node.kill()
        refused = nodes[0].run(*nodes[0].command("--accept-stale"), check=False)
        assert refused.returncode != 0 and "--accept-stale" in refused.stderr
        lab.start_all()
        load.progress(2)
    nodes[2].cli("admin", "meta", "check")


@pytest.mark.full
def test_five_voters_survive_the_loss_of_two(lab):
    a, *_ = lab.cluster("abcde", osds=1, code="2+3")
    assert a.cli("cluster", "voters", "4", "--yes", check=False).returncode != 0
    lab.wait_voters(5)
    objects = put_objects(a, "before")
    for _ in range(2):
        lab.leader().kill()
    objects |= put_objects(lab.leader(), "after")
    assert_objects(lab.followers()[0], objects)


@pytest.mark.full
def test_a_follower_installs_a_snapshot_restarts_and_leads(lab):
    # A small memory budget makes checkpoints frequent.
    lab.cluster(options=["--memory", "128M"])
    leader, (lagging, other) = lab.leader(), lab.followers()
    lagging.kill()
    objects, goal = {}, log_counter(leader, "checkpoints") + 2
    while log_counter(leader, "checkpoints") < goal:
        assert len(objects) < 5000, "the log never made a checkpoint"
        objects |= put_objects(leader, f"from-{len(objects)}", [16_000] * 50)
    lagging.start()
    wait_for("an installed snapshot", lambda: log_counter(lagging, "snapshots_installed"), PATIENCE)
    lagging.kill()
    lagging.start()
    # The next commits reach only `lagging`, so `other` cannot win the following election.
    other.kill()
    objects |= put_objects(leader, "last", [700])
    leader.kill()
    other.start()
    wait_for("the follower leads", lambda: "this node leads the cluster" in lagging.output, PATIENCE)
    assert_objects(lagging, dict(list(objects.items())[::-7]))
    lagging.cli("admin", "meta", "check")


@pytest.mark.full
def test_removing_the_leader_gives_programs_no_error(lab):
    nodes = lab.cluster("abcd", osds=1, code="2+1")
    leader = lab.leader()
    others = [node for node in nodes if node is not leader]
    with lab.load(mounts=[lab.mount("x")], gateways=others[:1]) as load:
        others[0].cli("cluster", "remove", leader.name)
        leader.kill()
        wait_for("three other voters", lambda: voters(others[0]) == [node.name for node in others], PATIENCE)
        load.progress(2)


@pytest.mark.full
def test_recover_restarts_from_one_survivor_and_takes_old_members_back(lab):
    a, b, c = lab.cluster(osds=1, code="1+2")
    # With `b` down, every commit and every write needs `c`.
    b.kill()
    objects = put_objects(a, "before")
    assert c.cli("cluster", "recover", "--yes", check=False).returncode != 0, "the node is still running"
    a.wipe()
    c.kill()
    assert c.cli("cluster", "recover", input="", check=False).returncode != 0, "nobody has confirmed"
    c.cli("cluster", "recover", "--yes")
    c.start()
    wait_for("one voter", lambda: voters(c) == ["c"], PATIENCE)
    assert_objects(c, objects)

    b.start()
    d = lab.node("d", osds=1).join(c)
    c.cli("admin", "meta", "confirm")
    wait_for("three voters", lambda: voters(c) == ["b", "c", "d"], PATIENCE)
    objects = put_objects(d, "after")
    c.stop()
    assert_objects(b, objects)
