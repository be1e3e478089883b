"""Three hosts with two disks each lose and retire disks. The first disk of each host also holds its copy of the metadata."""
import contextlib
import itertools
import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import delete_folder, filesystem, run, wait_for
from support.disks.hosts import DISKS, Hosts
from support.disks.loop_devices import Loops
from support.loopback import Site, cli, start_together, status_when
from support.tiers import full


@pytest.fixture
def hosts(work):
    with Hosts(work) as hosts:
        yield hosts


@pytest.mark.parametrize("first, second", [pair if pair == ("b1", "c2") else full(*pair) for pair in itertools.combinations(DISKS, 2)])
def test_any_two_disks_can_be_emptied(hosts, first, second):
    hosts.form()
    hit = sorted({first[0], second[0]})
    spared = min(set("abc") - set(hit))
    for name in hit:
        hosts.nodes[name].kill()
    hosts.empty(first)
    hosts.empty(second)
    # Status promises only one disk with metadata. Two need a recovery.
    lacks_majority = first[1] == second[1] == "1"
    if lacks_majority:
        hosts.nodes[spared].stop()
        cli(hosts.nodes[spared], "cluster", "recover", "--yes")
        hosts.nodes[spared].start(120)

    if len(hit) == 1:
        hosts.assert_readable(hosts.nodes[spared])
        hosts.join(hit[0], spared)
        cli(hosts.nodes[spared], "cluster", "remove", hit[0], "--yes")
    else:
        start_together(*(hosts.nodes[name] for name in hit))
        hosts.assert_readable(hosts.nodes[hit[0]])
        hosts.replace(first)
        hosts.replace(second)
    if lacks_majority:
        cli(hosts.nodes[spared], "admin", "meta", "confirm", "--yes")
    hosts.await_health()
    hosts.nodes[spared].kill()
    hosts.assert_readable(hosts.nodes[hit[0]])


@pytest.mark.full
def test_a_host_loses_its_disks_in_turn_while_it_runs(hosts):
    a, b, _ = hosts.form()
    hosts.empty("b2")
    status = status_when(a, lambda status: status["osds"][3]["state"] == "failed")
    assert "holdfast disk replace osd.3" in str(status["conditions"])
    hosts.replace("b2")
    hosts.await_health()
    hosts.empty("b1")
    status_when(b, lambda status: status["tolerance"]["metadata"]["disks"] == 0 and "restart this node" in str(status["reasons"]))
    b.kill()
    b.start(120)
    hosts.replace("b1")
    hosts.await_health()
    a.kill()
    hosts.assert_readable(b)


@pytest.mark.full
@pytest.mark.parametrize("damaged", ["state.redb", "wal/*.segment", "meta.super"])
def test_damaged_metadata_is_set_aside_and_copied_again(hosts, damaged):
    a, b, _ = hosts.form()
    a.stop()
    status_when(b)
    for path in (hosts.path("a1") / "meta").glob(damaged):
        path.write_bytes(b"\xff" * 8192)
    a.start(120)
    hosts.await_health()
    assert (hosts.path("a1") / "meta.before.0").is_dir()
    b.kill()
    hosts.assert_readable(a)


@pytest.mark.full
def test_disks_that_are_mounted_late_cost_no_metadata(hosts):
    a, b, c = hosts.form()
    for name, node in hosts.nodes.items():
        node.kill()
        hosts.path(f"{name}1").rename(hosts.path(f"{name}x"))
    with ThreadPoolExecutor(1) as pool:
        started = pool.submit(start_together, a, b, c)
        wait_for("all to wait", lambda: all("waiting for a leader to copy" in node.output for node in (a, b, c)))
        for name in "bc":
            hosts.path(f"{name}x").rename(hosts.path(f"{name}1"))
        started.result()
    # The third disk returns with a replica that was replaced meanwhile.
    a.stop()
    hosts.path("ax").rename(hosts.path("a1"))
    a.start(120)
    hosts.await_health()
    assert [Path(node.status()["metadata"]["path"]).parent.name for node in (a, b, c)] == ["2", "1", "1"]
    b.kill()
    hosts.assert_readable(a)


@pytest.mark.full
def test_a_replaced_disk_that_returns_alone_does_not_vote(hosts):
    a, b, c = hosts.form()
    b.kill()
    hosts.path("b1").rename(hosts.path("bx"))
    b.data = str(hosts.path("b2"))
    b.start(120)
    wait_for("the copy", lambda: "can vote again" in b.output, 120)
    # Only a and the new replica of b have this change.
    c.kill()
    cli(a, "bucket", "create", "later")
    a.kill()
    b.kill()
    hosts.path("b2").rename(hosts.path("by"))
    hosts.path("bx").rename(hosts.path("b1"))
    b.data = str(hosts.path("b1"))
    with ThreadPoolExecutor(1) as pool:
        started = pool.submit(start_together, b, c)
        wait_for("b to give up its vote, or a leader", lambda: "must not vote" in b.output or started.done(), 120)
        assert not started.done(), "b and c have elected a leader that lacks a committed change"
        a.start(120)
        started.result()
    status_when(a, lambda status: status["osds"][2]["state"] in ("up", "damaged") and "was replaced" in str(status["reasons"]))
    b.kill()
    b.start(120)
    hosts.replace("b2")
    hosts.await_health()
    a.kill()
    status_when(b, lambda status: "later" in [bucket["name"] for bucket in status["buckets"]])
    hosts.assert_readable(b)


@pytest.mark.full
def test_all_nodes_restart_without_their_second_disk(hosts):
    nodes = hosts.form()
    for name, node in hosts.nodes.items():
        node.kill()
        hosts.path(f"{name}2").rename(hosts.path(f"{name}x"))
    a, b, _ = nodes
    start_together(a, b)
    cli(b, "bucket", "create", "later")


@pytest.mark.full
@pytest.mark.root
def test_a_node_on_block_devices_outlives_its_only_metadata_directory(work):
    with contextlib.closing(Loops(work)) as loops, Hosts(work) as hosts:
        devices, in_directories = [loops.add(), loops.add()], hosts.host

        def host(name, *flags):
            node = in_directories(name, *flags)
            if name == "b":
                node.args[1:3] = [*devices, "--meta", "1", "--format-devices"]
            return node

        hosts.host = host
        a, b, _ = hosts.form()
        b.stop()
        hosts.path("b1").rename(hosts.path("bx"))
        b.start(120)
        hosts.await_health()
        assert [osd["path"] for osd in a.status()["osds"][2:4]] == devices and len(a.status()["nodes"]) == 3
        a.kill()
        hosts.assert_readable(b)

        b.kill()
        delete_folder(hosts.path("b1"))
        hosts.path("bx").rename(hosts.path("b1"))
        assert "is stale" in b.refusal()


@pytest.mark.parametrize("name", ["a", full("b")])
def test_the_metadata_leaves_a_disk_that_is_retired(work, name):
    os.mkdir(f"{work}/{name}")
    with filesystem(f"{work}/{name}", 512, "1") as point, Hosts(work) as hosts:
        *_, c = hosts.form()
        node, osd = hosts.nodes[name], DISKS.index(f"{name}1")
        cli(node, "admin", "osd", "add", hosts.path(f"{name}3"))
        cli(node, "admin", "osd", "drain", osd)
        status_when(node, lambda status: status["osds"][osd]["state"] == "drained")
        assert "still needs" not in cli(node, "admin", "osd", "remove", osd, "--yes").stdout
        wait_for("the disk to be free", lambda: run("umount", point, check=False).returncode == 0)
        node.data = str(hosts.path(f"{name}2"))
        moved = node.status()["metadata"]["path"]
        assert not moved.startswith(point) and moved in cli(node, "status").stdout
        hosts.await_health()

        node.kill()
        c.kill()
        # As after a crash between the commit of the move and its last step.
        shutil.move(moved, f"{moved}.incoming")
        hosts.assert_readable(node.start(120))


def test_unreadable_lists_the_files_that_absent_disks_take_away(hosts):
    a, b, c = hosts.form()
    b.kill()
    c.kill()
    hosts.empty("c2")
    c.start(120)
    for step in (contextlib.nullcontext, lambda: hosts.replace("c2")):
        step()
        for node in (a, c):
            listed = cli(node, "admin", "unreadable", check=False)
            assert listed.returncode == 1 and "shared/file-1500000" in listed.stdout, listed


def test_unreadable_asks_the_hosts_that_have_just_died(work):
    with Site(work) as site:
        a = site.node("a", "--init", "--code", "1+0").start()
        b = site.joiner("b", site.token(a), "--roles", "osd").start()
        for number in range(20):
            a.s3().put_object(Bucket="home", Key=str(number), Body=bytes(200_000))
        cli(a, "admin", "unreadable")
        b.kill()
        listed = cli(a, "admin", "unreadable", check=False)
        assert listed.returncode == 1 and "home/" in listed.stdout, listed


@pytest.mark.root
def test_a_read_fails_once_its_osds_have_been_lost_for_the_rebuild_delay(work):
    with Site(work) as site:
        a = site.node("a", "--init", "--osds", 3, "--code", "2+1").start()
        a.s3().put_object(Bucket="home", Key="file", Body=os.urandom(1 << 20))
        mount = site.mount("x", "a", "home", site.token(a, "--client")).start()
        a.stop()
        for osd in (1, 2):
            delete_folder(f"{a.data}/osd.{osd}")
        status_when(a.start(), lambda status: [osd["state"] for osd in status["osds"]] == ["up", "lost", "lost"])

        with subprocess.Popen(["cat", mount.path("file")], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as reader:
            try:
                with pytest.raises(subprocess.TimeoutExpired):
                    reader.wait(8)
                cli(a, "cluster", "set", "--rebuild-after", "3s")
                assert "Input/output error" in reader.communicate(timeout=60)[1]
            finally:
                mount.kill()
