"""`up --recover`: the bucket and its key alone give back the last reported point of a replica."""

import itertools
import json
import os
import shutil
import subprocess
import threading

import pytest

from cluster import HOLDFAST, run, wait_for
from support import stores
from support.servers import etcd_servers
from support.servers.etcd_servers import cli, refusal
from support.servers.s3_servers import BUCKET, s3_error
from support.stores import LISTEN, Source, contents, key_file, objects

moto, site = stores.moto, stores.site


def lose(*clusters):
    for c in clusters:
        c.kill()
        shutil.rmtree(c.data)


def point(c):
    return json.loads(cli(c, "replica", "status", "copy", "--json"))["point"]


def test_a_recovered_replica_has_its_point_and_its_keys_and_goes_on(site):
    key = ["--store-key-file", key_file(site.work)]
    old, new = site.process(*key, mount=False).start(), site.process(*key, "--recover", "--meta-cache", "4M", name="new", mount=False)
    assert "has no recovery root" in refusal(new) and not os.path.exists(new.data)
    source = Source(site, old)
    source.replicate(old)
    assert "is still running" in refusal(new) and not os.path.exists(new.data)
    source.replicate(old)
    keys, reported = old.keys, point(old)
    lose(old)
    assert "--recover" in refusal(old)
    stored = b"".join(objects(site.server, site.prefix).values())
    assert b"telltale" not in stored and keys[1].encode() not in stored
    assert "would recover" in run(*new.command(), "--check").stderr and not os.path.exists(new.data)

    new.start()
    assert (new.keys, point(new)) == (keys, reported) and contents(new) == source.states[-1]
    cli(new, "meta", "confirm")
    source.replicate(new)
    assert contents(new.restart()) == source.states[-1] and "--recover has no effect" in new.output
    assert len(json.loads(cli(new, "meta", "holds", "--json"))) == 2


@pytest.mark.full
@pytest.mark.parametrize("moment", range(20))
def test_both_clusters_are_lost_at_any_request(site, moment):
    """A round makes up to ten requests. The target dies just before or just after the store handles one."""
    key = ["--store-key-file", key_file(site.work)]
    target = site.process(*key, mount=False).start()
    source = Source(site, target)
    source.replicate(target)
    numbers, reached, released = itertools.count(), threading.Event(), site.gate()

    def cut(request, forward):
        if "history" in request.operation or (number := next(numbers)) < moment // 2:
            return forward()
        if number == moment // 2 and moment % 2:
            forward()
        reached.set()
        released.wait()
        return s3_error(503, "SlowDown")

    target.proxy.intercept = cut
    while not reached.is_set():
        before = point(target)
        source.change()
        sync = subprocess.Popen([HOLDFAST, "replica", "sync", "copy", "--data", target.data])
        wait_for("the round to end or stop", lambda sync=sync: reached.is_set() or sync.poll() == 0)
    is_reported = point(target) != before
    lose(target, source)
    is_reported |= sync.wait(120) == 0

    new = site.process(*key, "--recover", name="new", mount=False).start()
    found = contents(new)
    assert found in source.states[-1 if is_reported else -2 :]
    cli(new, "meta", "confirm")
    cli(new, "replica", "promote", "copy")
    new.s3().put_object(Bucket="copy", Key="later", Body=b"x")
    cli(new, "scrub", "--deep")
    cli(new, "meta", "check")
    new.drop_caches()
    assert contents(new) == found | {"later": b"x"}


@pytest.mark.full
def test_a_damaged_root_is_refused_and_the_previous_one_still_has_its_data(site):
    target, new = site.process(mount=False).start(), site.process("--recover", name="new", mount=False)
    source, s3, files = Source(site, target), target.s3(), {"large": os.urandom(3 << 20), "inline": b"small"}
    for name, body in files.items():
        s3.put_object(Bucket="home", Key=name, Body=body)
    source.replicate(target)
    for name in files:
        s3.delete_object(Bucket="home", Key=name)
    source.replicate(target)
    wait_for("a hold to keep the deleted file", lambda: target.status()["backups"]["held_bytes"] >= 3 << 20)
    cli(target, "scrub")
    stored = objects(site.server, f"{site.prefix}/recovery")
    assert target.keys[1].encode() not in b"".join(stored.values())
    lose(target)

    root = max(stored)
    site.server.put(root.replace(".root", ".0"), b"rotten")
    assert os.path.basename(root) in refusal(new)
    assert "half formatted" in refusal(new)
    shutil.rmtree(new.data)
    site.server.client.delete_object(Bucket=BUCKET, Key=root)
    assert contents(new.start()) == source.states[-2] and "create the S3 keys again" in new.output
    assert {name: new.s3().get_object(Bucket="home", Key=name)["Body"].read() for name in files} == files
    cli(new, "meta", "confirm")
    cli(new, "replica", "set", "copy", "--token-file", source.token)
    cli(new, "replica", "sync", "copy", "--resync")
    assert contents(new) == source.states[-1]


@pytest.mark.full
@pytest.mark.parametrize("log", ["raft", "etcd"])
def test_a_networked_target_is_recovered_as_the_first_node_of_a_cluster(site, log):
    flags, etcd = ["--store-key-file", key_file(site.work), *LISTEN], []
    if log == "etcd":
        etcd = ["--etcd", site.enter_context(etcd_servers.Site(site.work)).start_etcd().endpoints + etcd_servers.PREFIX]
    target = site.process(*flags, *etcd, mount=False).start()
    source, keys = Source(site, target), target.keys
    source.replicate(target)
    lose(target)
    new = site.process(*flags, "--recover", name="new", mount=False).start()
    assert new.keys == keys and contents(new) == source.states[-1]
    cli(new, "meta", "confirm")
    source.replicate(new)
    assert contents(new.restart()) == source.states[-1]


@pytest.mark.full
def test_a_promotion_and_later_writes_are_recovered(site):
    key = ["--store-key-file", key_file(site.work)]
    first = site.process(*key, mount=False).start()
    source = Source(site, first)
    source.replicate(first)
    assert "every minute" in json.loads(cli(first, "replica", "promote", "copy", "--json"))["warnings"][0]
    lose(first, source)

    second = site.process(*key, "--recover", name="second", mount=False).start()
    cli(second, "meta", "confirm")
    written = {"telltale": os.urandom(300_000), "later": b"small"}
    for name, body in written.items():
        second.s3().put_object(Bucket="copy", Key=name, Body=body)
    second.stop()
    shutil.rmtree(second.data)
    assert contents(site.process(*key, "--recover", name="third", mount=False).start()) == source.states[-1] | written
