"""Several processes on one etcd: failover, joining, and a former leader that was paused."""
import os
import shutil
import signal
import subprocess
import threading

import pytest

from cluster import suspend, wait_for
from support import loopback
from support.losses import Program
from support.servers import etcd_servers
from support.servers.etcd_servers import PREFIX, check_files, cli, refusal, save_files, trim
from support.servers.s3_servers import Proxy
from support.workloads.kill_rounds import Writer

pytestmark = [pytest.mark.root, pytest.mark.full]

site = etcd_servers.site


def leads(node):
    status = node.status()
    return status["term"] and status["leader"] == status["node"]


def test_killing_the_leader_of_two_nodes_loses_nothing(site):
    site.start_etcd()
    site.start_store()
    a = site.node("a", mount=False).start()
    trim(a)
    assert f"--join {a.address}" in refusal(site.node("stranger"))
    b = site.node("b", join=a).start()
    writer, keys = Writer(b, "appended", 1), a.keys
    writer.start()
    wait_for("the first fsync", lambda: writer.synced)
    a.kill()
    goal = writer.synced + 20
    wait_for("fsyncs under the new leader", lambda: writer.synced >= goal or not writer.is_alive())
    assert writer.is_alive()
    b.process.kill()
    writer.join(60)
    b.kill()
    shutil.rmtree(a.data)
    assert a.start().keys == keys and a.status()["node"] == 1
    b.start()
    writer.check()


def test_a_follower_behind_compaction_catches_up_and_replaces_a_removed_leader(site):
    etcd = site.start_etcd()
    a = site.node("a", "--code", "1+0", osds=1).start()
    b = site.node("b", join=a, osds=1, mount=False).start()
    follower = site.node("c", "--roles", "meta", join=a, osds=None, mount=False).start()
    suspend(follower.process.pid)
    files = save_files(a, "missed")
    trim(a)
    etcd.compact()
    follower.process.send_signal(signal.SIGCONT)
    wait_for("the snapshot's installation", lambda: "rebuilt from the snapshot" in follower.output)
    cli(b, "cluster", "remove", "a")
    wait_for("another leader", lambda: leads(b) or leads(follower))
    s3 = follower.s3()
    assert all(s3.get_object(Bucket="home", Key=name)["Body"].read() == data for name, data in files.items())


@pytest.mark.parametrize("networked", [False, True])
def test_a_leader_paused_in_garbage_collection_commits_and_deletes_nothing(site, networked):
    etcd, store = site.start_etcd(), site.start_store()
    proxy, held, released = site.enter_context(Proxy(store)), set(), threading.Event()
    site.callback(released.set)
    if networked:
        old = site.node("a", "--lease", "5s", store_endpoint=proxy.endpoint).start()
        new = site.node("b", "--lease", "5s", join=old).start()
    else:
        old, new = site.process(store_endpoint=proxy.endpoint).start(), site.process(name="b")
    files, garbage = save_files(old, "kept"), save_files(old, "garbage")

    def hold(operation):
        if operation in ("LIST", "DELETE"):
            held.add(operation)
            released.wait()

    # The held listing is answered later, and so includes objects that the old leader's metadata does not know.
    proxy.rule = hold
    for name in garbage:
        os.unlink(old.path(name))
    wait_for("a deletion", lambda: "DELETE" in held)
    cli(old, "admin", "scrub", "--detach")
    wait_for("a listing", lambda: "LIST" in held)
    suspend(old.process.pid)
    late = subprocess.Popen(["mkdir", old.path("from-the-old-leader")])
    if not networked:
        new.start()
    files |= save_files(new, "garbage")
    trim(new)
    term = etcd.values(f"{PREFIX}/state/term")
    released.set()
    old.process.send_signal(signal.SIGCONT)
    late.wait(120)
    if networked:
        # The node returns as a follower, and its mount as a client of the new leader.
        wait_for("the old leader to follow", lambda: old.status()["leader"] == 2)
        check_files(old, files)
        old.sync()
    else:
        assert old.process.wait(120) == 1 and late.returncode != 0
        assert not any(b"from-the-old-leader" in value for value in etcd.values().values())
    assert etcd.values(f"{PREFIX}/state/term") == term
    old.kill()
    new.stop()
    shutil.rmtree(f"{new.data}/meta")
    check_files(new.start(), files)
    assert os.path.exists(new.path("from-the-old-leader")) == (late.returncode == 0)


def test_a_mount_lingers_and_the_next_leader_ends_its_session(site):
    site.start_etcd()
    site.start_store()
    a = site.node("a", "--lease", "3s", mount=False).start()
    b = site.node("b", "--lease", "3s", join=a, mount=False).start()
    token = site.work / "client.token"
    token.write_text(cli(a, "cluster", "token", "--client"))
    clients = site.enter_context(loopback.Site(site.work))
    access = ["--token-file", token, "--store-credentials", site.store.credentials]
    x = clients.process("x", "mount", f"{a.address},{b.address}/home", "mnt", *access, mount=True)
    writer = Program(x.start().mnt).do("fd = os.open('log', os.O_CREAT | os.O_WRONLY); os.write(fd, b'old'); os.fsync(fd)")
    site.callback(writer.kill)

    def write_and_linger(text):
        writer.do(f"os.write(fd, b'{text}'); os.kill({x.process.pid}, {signal.SIGSTOP:d})")
        wait_for("the session lingers", lambda: any(session["lingering"] for session in a.status()["sessions"]))

    def stored():
        return b.s3().get_object(Bucket="home", Key="log")["Body"].read()

    write_and_linger(" kept")
    x.process.send_signal(signal.SIGCONT)
    assert writer("os.fsync(fd)") == "ok"

    write_and_linger(" lost")
    a.kill()
    wait_for("another leader", lambda: leads(b))
    assert stored() == b"old kept"
    x.process.send_signal(signal.SIGCONT)
    assert (writer("os.fsync(fd)"), stored()) == ("EIO", b"old kept")
