"""Old copies of the metadata meet newer data: they are refused, delete nothing, and can still be accepted."""
import contextlib
import json
import os
import shutil
import signal
import time
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support.multihost import PATIENCE
from support.servers.etcd_servers import Site, check_files, cli, save_files
from support.servers.s3_servers import Moto
from support.workloads.objects import assert_objects, put_objects

pytestmark = pytest.mark.root


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site


def copy(directory):
    run("cp", "-a", directory, f"{directory}.old")


def snapshot(process, directory):
    """Copies the directory of a running process at one moment."""
    process.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WNOWAIT)
    copy(directory)
    process.send_signal(signal.SIGCONT)


def put_back(directory):
    os.rename(directory, f"{directory}.new")
    os.rename(f"{directory}.old", directory)


def refusal(c):
    """The output of a process that must not become ready."""
    with pytest.raises(AssertionError, match="ended before it was ready"):
        c.start(PATIENCE)
    assert c.process.wait(PATIENCE) == 1
    c.process = None
    wait_for("the explanation", lambda: "stale" in c.output or "from before" in c.output)
    return c.output


def node_refusal(node):
    node.start(wait=False)
    wait_for("an outcome", lambda: not node.running or "ready" in node.output.splitlines(), PATIENCE)
    assert "ready" not in node.output.splitlines() and node.process.returncode == 1
    return node.output


def store_process(site):
    store = site.enter_context(Moto(site.work))
    c = store.cluster(site.work / "a", "fs")
    site.callback(lambda: c.process and c.kill())
    return store, c


@pytest.mark.full
def test_a_copy_of_a_running_process_deletes_nothing_in_the_store(site):
    store, c = store_process(site)
    old = save_files(c.start(), "old")
    # From now on the background work has its ids too, so no newer object has an id that the copy never granted.
    wait_for("a background write", lambda: any(key.endswith(".stripe") for key in store.keys("fs/data")))
    known = set(store.keys("fs/data"))
    snapshot(c.process, c.data)
    new = save_files(c, "new")
    c.stop()
    objects = set(store.keys("fs/data"))
    put_back(c.data)
    # A supervisor restarts a refused process, and each attempt adds commands.
    for _ in range(8):
        assert "--accept-stale" in refusal(c)
    assert "meta/stale" in c.output
    assert set(store.keys("fs/data")) == objects

    os.rename(c.data, f"{c.data}.old")
    os.rename(f"{c.data}.new", c.data)
    check_files(c.start(), old | new)
    c.stop()

    put_back(c.data)
    c.options.append("--accept-stale")
    check_files(c.start(), old)
    wait_for("the sweep", lambda: c.status()["reconcile"]["unconfirmed"])
    assert objects <= set(store.keys("fs/data"))
    cli(c, "admin", "meta", "confirm")
    wait_for("the garbage to go", lambda: not (objects - known) & set(store.keys("fs/data")))
    c.options.remove("--accept-stale")
    check_files(c.restart(), old)


def test_a_rollback_that_no_witness_knows_deletes_nothing_at_once(site):
    store, c = store_process(site)
    save_files(c.start(), "old")
    known = set(store.keys("fs/data"))
    snapshot(c.process, c.data)
    save_files(c, "new")
    c.kill()
    # Background work may have used ids that the copy never granted, which would expose it too.
    newer, *evidence = sorted(set(store.keys("fs/data")) - known)
    for key in [*evidence, "fs/history"]:
        store.client.delete_object(Bucket="store", Key=key)
    put_back(c.data)
    c.start()
    wait_for("the sweep", lambda: c.status()["reconcile"]["passes"])
    assert newer in store.keys("fs/data")


@pytest.mark.full
def test_a_copy_that_runs_beside_an_idle_original_deletes_none_of_its_files(site):
    store, original = store_process(site)
    save_files(original.start(), "old")

    def is_recorded():
        before = store.get("fs/history")
        time.sleep(7)
        return store.get("fs/history") == before

    wait_for("an idle process", is_recorded, PATIENCE)
    snapshot(original.process, original.data)
    twin = store.cluster(site.work / "twin", "fs", dirs=[f"{original.data}.old"])
    site.callback(lambda: twin.process and twin.kill())
    twin.start()
    wait_for("the copy's history", is_recorded, PATIENCE)
    # The original learns of the copy only after it has changed something.
    with contextlib.suppress(OSError):
        save_files(original, "new")
    assert original.process.wait(PATIENCE) == 1
    objects = set(store.keys("fs/data"))
    run(HOLDFAST, "admin", "scrub", "--data", twin.data, check=False)
    with contextlib.suppress(OSError):
        save_files(twin, "later")
    assert twin.process.wait(PATIENCE) == 1
    assert objects <= set(store.keys("fs/data"))


def roll_back_etcd(etcd, change):
    """Runs `change`, and then takes etcd back to the time before it."""
    [member] = etcd.members
    member.kill()
    copy(member.dir / "data")
    etcd.start()
    change()
    member.kill()
    put_back(member.dir / "data")
    etcd.start()


@pytest.mark.full
@pytest.mark.parametrize("data", ["osds", "store"])
def test_a_restored_etcd_is_refused_without_the_local_database(site, data):
    etcd = site.start_etcd()
    if data == "store":
        site.start_store()
    c = site.process().start()
    old = save_files(c, "old")
    roll_back_etcd(etcd, lambda: (save_files(c, "new"), c.stop()))
    # With a store, the cluster can be recovered into an empty directory.
    shutil.rmtree(c.data if data == "store" else f"{c.data}/meta")
    assert "stale copy" in refusal(c)
    accepted = site.process("--accept-stale").start()
    wait_for("the newer data to be counted", lambda: accepted.status()["reconcile"]["unconfirmed"])
    check_files(accepted, old | save_files(accepted, "after"))


@pytest.mark.full
@pytest.mark.parametrize("data", ["osds", "store"])
def test_a_restored_etcd_is_refused_by_a_node_that_was_off_since_the_snapshot(site, data):
    etcd = site.start_etcd()
    if data == "store":
        site.start_store()
    a = site.node("a").start()
    # Only the store or this node can testify while a is down.
    if data == "osds":
        site.node("c", "--roles", "osd", join=a, mount=False).start()
    b = site.node("b", "--roles", "meta", join=a, mount=False, osds=None).start()
    old = save_files(a, "old")
    b.stop()
    roll_back_etcd(etcd, lambda: (save_files(a, "new"), a.stop()))
    assert "stale copy" in refusal(b)
    b.options.append("--accept-stale")
    b.start()
    shutil.rmtree(f"{a.data}/meta")
    a.start()
    check_files(a, old | save_files(a, "after"))
    b.stop()
    check_files(a, save_files(a, "led by a"))
    wait_for("the next leader to keep the newer data", lambda: a.status()["reconcile"]["unconfirmed"], PATIENCE)


def test_the_only_voter_is_refused_when_it_is_an_old_copy(lab):
    a, b = lab.cluster("ab", osds=1, code="1+1")
    old = put_objects(a, "old")
    a.stop()
    copy(a.data)
    put_objects(a.start(), "new")
    a.stop()
    put_back(a.data)
    said = node_refusal(a)
    assert "stale copy" in said and "host b" in said and "--accept-stale" in said
    a.start("--accept-stale")
    assert_objects(b, old | put_objects(a, "after"))
    wait_for("the newer shards to be counted", lambda: a.status()["reconcile"]["unconfirmed"], PATIENCE)
    a.cli("admin", "meta", "confirm")
    assert_objects(a.restart(), old)


@pytest.mark.full
def test_a_stale_majority_stops_when_the_newest_voter_returns(lab):
    a, b, c = lab.cluster(osds=1, code="1+2")
    objects = put_objects(a, "old")
    c.stop()
    copy(c.data)
    c.start()
    b.stop()
    objects |= put_objects(a, "new")
    a.stop()
    c.kill()
    put_back(c.data)
    lab.start_all([b, c])
    a.start(wait=False)
    refused = wait_for("a refusal", lambda: next((node for node in (b, c) if not node.running), None), 60)
    assert refused.process.returncode == 1 and "host a" in refused.output and "cluster recover" in refused.output
    for node in (a, b, c):
        node.kill()
    a.cli("cluster", "recover", "--yes")
    assert_objects(a.start(), objects)


def test_a_copy_of_a_node_is_refused_beside_the_original(lab):
    a, b = lab.cluster("ab", osds=1, code="1+1")
    objects = put_objects(a, "before")
    twin = lab.node("b", osds=1)
    snapshot(b.process, b.data)
    os.rename(f"{b.data}.old", twin.data)
    said = node_refusal(twin)
    assert "a copy of a running node" in said and b.address in said
    assert {member["address"] for member in a.members()} == {a.address, b.address}
    # Once the original is gone, the copy is a moved node.
    b.kill()
    assert_objects(twin.start(), objects)


@pytest.mark.full
def test_a_copy_of_the_log_from_a_crashed_run_is_refused(site):
    c = Cluster(site.work / "a", osds=2).start()
    site.callback(lambda: c.process and c.kill())

    def recorded():
        return json.loads(Path(c.data, "holdfast.json").read_text()).get("metadata_log")

    save_files(c, "old")
    wait_for("the record of the startup", recorded)
    snapshot(c.process, f"{c.data}/meta")
    os.rename(f"{c.data}/meta.old", site.work / "meta")
    before = recorded()
    # The first record may have been due before the copy.
    for stem in ("new", "newer"):
        save_files(c, stem)
        wait_for("a later record", lambda before=before: recorded() != before, PATIENCE)
        before = recorded()
    c.kill()
    shutil.rmtree(f"{c.data}/meta")
    os.rename(site.work / "meta", f"{c.data}/meta")
    assert "--accept-stale" in refusal(c)
