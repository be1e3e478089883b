"""Data on an external S3 store, against moto. test_store_minio.py has the heavy workloads."""
import errno
import itertools
import os
import re
import shutil
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from cluster import HOLDFAST, Cluster, run, suspend, wait_for, write_directly
from support import stores
from support.servers.s3_servers import reserve_port
from support.sizes import MIB
from support.stores import address, load, refusal, save, start_copy, token
from support.workloads import main_job
from support.workloads.kill_rounds import kill_rounds

moto, site = stores.moto, stores.site

pytestmark = pytest.mark.root


def scrub(c, *flags):
    run(HOLDFAST, "admin", "scrub", "--detach", *flags, "--data", c.data, check=False)


def test_both_frontends_read_ranges_and_an_idle_cluster_sends_nothing(site):
    c = site.process("--memory", "64M").start()
    large, small = save(c, "large", 20 * MIB + 5), os.urandom(70_000)
    c.s3().put_object(Bucket="home", Key="small", Body=small)
    assert c.status()["cluster"].encode() in site.server.get(f"{site.prefix}/holdfast.json")
    assert not list(Path(c.data).glob("osd.*"))
    c.restart()
    before = c.metrics()["holdfast_store_downloaded_bytes_total"]
    assert c.s3().get_object(Bucket="home", Key="large", Range="bytes=5000000-5000009")["Body"].read() == large[5_000_000:5_000_010]
    assert c.metrics()["holdfast_store_downloaded_bytes_total"] - before < 140_000
    assert (load(c, "large"), load(c, "small")) == (large, small)
    assert {headers["x-amz-content-sha256"] for operation, _, headers in c.proxy.seen if operation == "PUT"} == {"UNSIGNED-PAYLOAD"}
    wait_for("the first sweep", lambda: c.status()["reconcile"]["passes"] and c.status()["health"] == "ok")
    assert f"s3://store/{site.prefix} is up" in run(HOLDFAST, "status", c.data).stdout
    assert "no OSDs" in run(HOLDFAST, "admin", "osd", "add", site.work / "osd", "--data", c.data, check=False).stderr

    def is_quiet():
        seen = len(c.proxy.seen)
        threading.Event().wait(2.5)
        return len(c.proxy.seen) == seen

    wait_for("no requests", is_quiet)


@pytest.mark.full
def test_sqlite_and_kill_rounds(site):
    c = site.process().start()
    main_job.sqlite_with_full_synchronisation(c)
    c.stop()
    kill_rounds(c, 2)


@pytest.mark.full
def test_small_files_share_objects_and_deleting_them_empties_the_bucket(site):
    c = site.process().start()
    # While the first uploads are held, the other files gather, however slow the machine is.
    released = site.gate()
    c.proxy.rule = lambda _: not released.wait()
    files = {f"f{n}": os.urandom(20_000) for n in range(200)}
    for name, data in files.items():
        Path(c.path(name)).write_bytes(data)
    released.set()
    c.sync()
    assert c.proxy.count("PUT") <= 20
    kept = dict(list(files.items())[::20])
    for name in files.keys() - kept.keys():
        os.unlink(c.path(name))
    wait_for("the survivors to be repacked", lambda: sum(site.objects().values()) < 800_000, 120)
    c.drop_caches()
    assert {name: load(c, name) for name in kept} == kept

    # These stripes are uploaded but never published.
    for _ in range(5):
        write_directly(c.path("f0"), 0, bytes(128 << 10))
    with pytest.raises(ClientError, match="BadDigest"):
        c.s3().put_object(Bucket="home", Key="bad", Body=bytes(5 * MIB), ContentMD5="A" * 22 + "==")
    c.sync()
    for name in kept:
        os.unlink(c.path(name))
    site.wait_empty()
    run(HOLDFAST, "admin", "meta", "check", "--data", c.data)


@pytest.mark.full
def test_uploads_of_a_crashed_process_are_collected_and_foreign_keys_stay(site):
    c = site.process().start()
    kept = save(c, "kept")
    live = set(site.objects())
    foreign = [f"{site.prefix}/data/00000001-notes.txt", f"{site.prefix}/notes", min(live).replace(site.prefix, site.prefix + "2")]
    for key in foreign:
        site.server.put(key, b"foreign")
    # The first upload hangs, so nothing is published. The others run in parallel with it.
    released, puts = site.gate(), itertools.count()
    c.proxy.rule = lambda operation: operation == "PUT" and next(puts) == 0 and released.wait() and (503, "SlowDown")
    with ThreadPoolExecutor(1) as pool:
        pool.submit(c.s3().put_object, Bucket="home", Key="lost", Body=bytes(16 * MIB))
        wait_for("three uploads", lambda: len(site.objects()) >= len(live) + 4)
        c.kill()
    c.proxy.page_size = 2
    c.start()
    Path(c.path("lost")).unlink(missing_ok=True)
    scrub(c)
    wait_for("the garbage to go", lambda: set(site.objects()) == live | {foreign[0]})
    assert load(c, "kept") == kept and all(site.server.get(key) == b"foreign" for key in foreign)
    assert all(f"prefix={site.prefix}%2F" in path or f"/store/{site.prefix}/" in path for _, path, _ in c.proxy.seen)


def test_throttling_and_an_outage_only_delay_operations(site):
    c = site.process("--store-timeout", "10m").start()
    requests = itertools.count()
    c.proxy.rule = lambda operation: operation == "PUT" and next(requests) < 3 and (503, "SlowDown")
    first = save(c, "first")
    assert c.status()["store"]["requests"]["failed"] >= 3
    c.drop_caches()
    c.proxy.rule = lambda _: (500, "InternalError")
    (site.work / "in").write_bytes(first)
    copies = [start_copy(c.path("first"), site.work / "out"), start_copy(site.work / "in", c.path("second"))]
    wait_for("retries", lambda: c.proxy.count("PUT") >= 9)
    status = c.status()
    assert (status["health"], status["store"]["state"]) == ("degraded", "unavailable")
    assert "InternalError" in status["reasons"][-1] and "up to 600 s" in status["reasons"][-1]
    assert [copy.poll() for copy in copies] == [None, None]
    c.proxy.rule = None
    assert [copy.wait(120) for copy in copies] == [0, 0]
    wait_for("health", lambda: c.status()["health"] == "ok")
    c.kill()
    assert (site.work / "out").read_bytes() == load(c.start(), "second") == first


@pytest.mark.full
def test_a_silent_store_fails_operations_at_the_deadline_and_heals(site):
    c = site.process().start()
    kept = save(c, "kept")
    c.options += ["--store-timeout", "8s"]
    c.restart()
    released = site.gate()
    c.proxy.rule = lambda _: not released.wait()
    with ThreadPoolExecutor(2) as pool:
        calls = [pool.submit(load, c, "kept"), pool.submit(save, c, "failed")]
    assert [call.exception().errno for call in calls] == [errno.EIO] * 2
    assert c.status()["health"] == "failed"
    released.set()
    wait_for("health", lambda: c.status()["health"] == "ok")
    assert load(c, "kept") == kept
    save(c, "later")


def test_the_outage_timeout_fails_an_fsync_and_keeps_its_data(site):
    c = site.process("--outage-timeout", "3s").start()
    c.proxy.rule = lambda operation: operation == "PUT" and (500, "InternalError")
    data = os.urandom(MIB)
    with open(c.path("file"), "wb", buffering=0) as file:
        file.write(data)
        for _ in range(2):
            with pytest.raises(OSError, match="Input/output"):
                os.fsync(file.fileno())
        c.proxy.rule = None
        wait_for("the upload", site.objects)
        os.fsync(file.fileno())
    assert c.status()["dropped_writes"] == []
    c.kill()
    assert load(c.start(), "file") == data


@pytest.mark.full
def test_a_mount_waits_out_a_long_outage_of_the_store(site):
    c = site.process().start()
    kept = save(c, "kept")
    c.drop_caches()
    (site.work / "in").write_bytes(kept)
    c.proxy.rule = lambda _: (500, "InternalError")
    copies = [start_copy(c.path("kept"), site.work / "out"), start_copy(site.work / "in", c.path("new"))]
    wait_for("an outage of 70 s", lambda: re.search(r"unavailable for ([7-9]\d|\d{3}) s", str(c.status()["reasons"])), 120)
    c.proxy.rule = None
    assert [copy.wait(120) for copy in copies] == [0, 0]
    c.kill()
    assert (site.work / "out").read_bytes() == load(c.start(), "new") == kept


def test_a_damaged_object_is_an_error_until_it_is_restored(site):
    c = site.process().start()
    data = save(c, "file")
    key = min(site.objects())
    good = site.server.get(key)
    site.server.put(key, good[:100] + bytes([good[100] ^ 1]) + good[101:])
    scrub(c, "--deep")
    wait_for("the report", lambda: c.status()["repair"]["lost"] == 1)
    c.drop_caches()
    with pytest.raises(OSError, match="Input/output"):
        load(c, "file")
    site.server.put(key, good)
    assert load(c, "file") == data


@pytest.mark.full
def test_startup_refusals_name_the_cause_and_change_nothing(site):
    server, new = site.server, site.work / "new"
    with reserve_port() as closed:
        assert "Connection refused" in refusal(new, *server.flags("p", f"http://127.0.0.1:{closed.getsockname()[1]}"))
    assert "bucket does not exist" in refusal(new, "--store", "s3://absent/p", *server.flags("p")[2:])
    server.put("photos/cat.jpg", b"x")
    assert 'foreign data ("photos/cat.jpg")' in refusal(new, *server.flags("photos"))
    assert "cannot be used with --osds" in refusal(new, "--osds", "6", *server.flags("p"))
    assert "need --store" in refusal(new, "--store-endpoint", server.endpoint)
    bare = {"AWS_EC2_METADATA_DISABLED": "true", "HOME": str(site.work)}
    assert "--store-credentials" in refusal(new, *server.flags("p")[:4], env=bare)
    c = site.process(mount=False)
    c.proxy.rule = lambda _: (403, "InvalidAccessKeyId")
    assert "rejected: InvalidAccessKeyId" in refusal(new, *c.options)
    c.proxy.rule = None
    c.start().stop()
    assert "belongs to another cluster" in refusal(new, *c.options)
    assert "cannot run with --store s3://store/p" in refusal(c.data, *server.flags("p"))
    assert "cannot run without --store" in refusal(c.data)
    for key in server.keys(site.prefix):
        server.client.delete_object(Bucket="store", Key=key)
    assert "is empty" in refusal(c.data, *c.options)
    embedded = Cluster(site.work / "embedded", osds=1, mount=False)
    embedded.start().stop()
    assert "created without --store" in refusal(embedded.data, *server.flags("p"))
    assert not new.exists() and not server.keys("p") and not server.keys(site.prefix)


@pytest.mark.full
def test_the_credentials_file_wins_over_the_standard_settings(site):
    config = site.work / "config"
    config.write_text("[profile other]\nregion = eu-west-1\naws_access_key_id = FROMPROFILE\naws_secret_access_key = secretsecret\n")
    c = site.process(mount=False)
    c.env = {"AWS_EC2_METADATA_DISABLED": "true", "HOME": str(site.work), "AWS_CONFIG_FILE": str(config), "AWS_PROFILE": "other"}

    def signer():
        c.start().stop()
        headers = c.proxy.seen[-1][2]
        key, _, region, *_ = headers["Authorization"].partition("Credential=")[2].split("/")
        return key, region, headers["x-amz-security-token"]

    del c.options[4:]
    assert signer() == ("FROMPROFILE", "eu-west-1", None)
    c.env |= {"AWS_ACCESS_KEY_ID": "FROMENV", "AWS_SECRET_ACCESS_KEY": "secretsecret", "AWS_REGION": "us-west-2"}
    assert signer() == ("FROMENV", "us-west-2", None)
    file = site.work / "keys"
    file.write_text(site.server.credentials.read_text() + "aws_session_token = to/ken=\nregion = garage\n", "utf-8-sig", newline="\r\n")
    c.options += ["--store-credentials", str(file)]
    assert signer() == (site.server.key, "garage", "to/ken=")


@pytest.mark.full
def test_a_stale_copy_of_the_directory_deletes_nothing_until_confirmed(site):
    c = site.process().start()
    old = save(c, "old")
    c.stop()
    known = site.objects()
    run("cp", "-a", c.data, site.work / "copy")
    save(c.start(), "new")
    c.stop()
    shutil.rmtree(c.data)
    os.rename(site.work / "copy", c.data)
    assert "stale copy" in refusal(c.data, *c.options)
    c.options.append("--accept-stale")
    c.start()
    wait_for("the sweep", lambda: c.status()["reconcile"]["unconfirmed"])
    assert c.proxy.count("DELETE") == 0 and load(c, "old") == old
    run(HOLDFAST, "admin", "meta", "confirm", "--data", c.data)
    wait_for("the garbage to go", lambda: site.objects() == known)


def leader_of(nodes):
    def leads(node):
        status = node.status()
        return status["leader"] == status["node"] and sum(member["voter"] for member in status["nodes"]) == 3

    return wait_for("a leader of three voters", lambda: next(filter(leads, nodes), None), 120)


def test_a_scoped_token_is_refused_because_mounts_reach_the_store_themselves(site):
    node = site.process("--listen", "127.0.0.1:0", "--host", "a", "--init", name="a", mount=False).start(120)
    result = run(HOLDFAST, "cluster", "token", "--client", "--read-only", "--data", node.data, check=False)
    assert result.returncode == 1 and "their own credentials" in result.stderr and not result.stdout


def test_compression_is_refused(site):
    c = site.process(mount=False).start(120)
    result = run(HOLDFAST, "cluster", "set", "--compress", "zstd", "--data", c.data, check=False)
    assert result.returncode == 1 and "S3 store" in result.stderr and c.status()["compression"] == "off"


@pytest.mark.full
def test_a_leader_paused_during_garbage_collection_deletes_nothing_live(site):
    def node(name, *flags):
        return site.process("--listen", "127.0.0.1:0", "--host", name, *flags, name=name, mount=False).start(120)

    first = node("a", "--init")
    join = ["--join", address(first), "--token-file", token(first)]
    assert "same --store" in refusal(site.work / "osds", "--listen", "127.0.0.1:0", *join)
    nodes = [first, node("b", *join), node("c", *join)]
    mount = site.process(name="mount")
    os.makedirs(mount.mnt)
    source, client = ",".join(map(address, nodes)) + "/home", token(first, "--client")
    mount.command = lambda: [HOLDFAST, "mount", source, mount.mnt, "--token-file", client, *mount.options[2:]]
    leader_of(nodes)
    files = {"before": save(mount.start(120), "before")}
    save(mount, "dead")

    # The listing is held before it reaches the server, so it will show objects that the paused leader has never heard of.
    released, held = site.gate(), set()

    def hold(each):
        return lambda operation: operation in ("LIST", "DELETE") and (held.add((each, operation)) or not released.wait())

    for each in nodes:
        each.proxy.rule = hold(each)
    os.unlink(mount.path("dead"))

    def collecting():
        scrub(first)
        return next((each for each in nodes if {(each, "LIST"), (each, "DELETE")} <= held), None)

    paused = wait_for("a collector at work", collecting, 120)
    suspend(paused.process.pid)
    others = [each for each in nodes if each is not paused]
    for each in others:
        each.proxy.rule = None
    files["during"] = save(mount, "during", 3 * MIB)
    files["put"] = os.urandom(100_000)
    leader_of(others).s3().put_object(Bucket="home", Key="put", Body=files["put"])
    released.set()
    paused.process.send_signal(signal.SIGCONT)
    wait_for("the former leader to rejoin", lambda: paused.status()["health"] == "ok", 120)
    assert {name: paused.s3().get_object(Bucket="home", Key=name)["Body"].read() for name in files} == files

    leader_of(nodes).kill()
    files["after"] = save(mount, "after")
    mount.restart()
    assert {name: load(mount, name) for name in files} == files
    for name in files:
        os.unlink(mount.path(name))
    scrub(leader_of([each for each in nodes if each.process]))
    site.wait_empty()
