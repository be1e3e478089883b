"""A single process with its metadata on etcd: recovery, refusals, security, limits and outages."""
import contextlib
import errno
import os
import secrets
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from cluster import Cluster, kill_and_wait, run, suspend, wait_for
from support.servers import etcd_servers
from support.servers.etcd_servers import PREFIX, LossyProxy, check_files, cli, refusal, save_files, trim
from support.workloads.kill_rounds import Writer

site = etcd_servers.site

pytestmark = pytest.mark.root


def test_the_local_database_is_rebuilt_from_a_trimmed_and_compacted_etcd(site):
    etcd = site.start_etcd("--max-request-bytes", 2048, "--max-txn-ops", 5)
    neighbours = {f"{PREFIX}-other/log/1": b"kept", f"{PREFIX}0": b"kept"}
    for key in neighbours:
        etcd.ctl("put", key, "kept")
    c = site.process().start()
    files, old_records = save_files(c, "in-snapshot"), etcd.values(f"{PREFIX}/log/")
    trim(c)
    assert old_records and old_records.keys().isdisjoint(etcd.values())
    files |= save_files(c, "in-log")
    target = "larger than a request " * 180
    os.symlink(target, c.path("link"))
    c.sync()
    c.kill()
    etcd.compact()
    shutil.rmtree(f"{c.data}/meta")
    check_files(c.start(), files)
    assert os.readlink(c.path("link")) == target and etcd.endpoints in cli(c, "status")
    c.stop()
    assert "sound" in cli(c, "admin", "meta", "check")
    Path(c.data, "meta/state.redb").write_bytes(b"damage" * 10_000)
    check_files(c.start(), files)
    assert {key: value for key, value in etcd.values("").items() if not key.startswith(f"{PREFIX}/")} == neighbours


def test_an_empty_directory_recovers_files_and_keys_from_both_backends(site):
    site.start_etcd()
    site.start_store()
    c = site.process().start()
    files, identity = save_files(c, "in-snapshot"), (c.keys, c.status()["cluster"])
    trim(c)
    files |= save_files(c, "in-log")
    c.kill()
    shutil.rmtree(c.data)
    check_files(c.start(), files)
    assert (c.keys, c.status()["cluster"]) == identity
    assert c.s3().get_object(Bucket="home", Key="in-log-100")["Body"].read() == files["in-log-100"]
    for name in files:
        os.unlink(c.path(name))
    wait_for("only the snapshot in the bucket", lambda: len(site.store.keys("fs/data")) == 1, 120)


def test_a_replaced_leader_acknowledges_no_change_on_its_own_mount(site):
    etcd = site.start_etcd()
    site.start_store()
    proxy = site.enter_context(LossyProxy(etcd.members[0]))
    old = site.process(url=proxy.url + PREFIX).start()
    os.mkdir(old.path("delegated"))
    files = save_files(old, "delegated/kept")
    proxy.cut = True
    new = site.process(name="b").start()
    begun = old.metrics()["holdfast_vfs_ops_total"]
    late = subprocess.Popen(["mkdir", old.path("delegated/late")])
    wait_for("the call to arrive", lambda: old.metrics()["holdfast_vfs_ops_total"] > begun)
    wait_for("the outage in status", lambda: old.status()["etcd"]["outage"])
    proxy.cut = False
    assert late.wait(120) != 0 and old.process.wait(120) == 1
    assert len(os.listdir(new.path("delegated"))) == len(files)
    check_files(new, files)


@pytest.mark.full
def test_refusals_name_the_cause_and_change_nothing(site):
    etcd = site.start_etcd()
    etcd.ctl("put", "/used/key", "value")
    c = site.process().start()
    c.stop()
    before = etcd.values("")
    for url, flags, cause in [
        (f"http://127.0.0.1:{site.port()}", [], "Connection refused"),
        (f"{etcd.endpoints}/used", [], "not Holdfast's (/used/key)"),
        (etcd.endpoints.replace("//", "//user:hidden@"), [], "--etcd-password-file"),
        (None, [], "belongs to another cluster"),
        (None, ["--etcd-ca", site.work / "absent"], "need https"),
        (None, ["--etcd-user", "u", "--etcd-password-file", site.work / "absent"], "cannot read --etcd-password-file"),
    ]:
        new = site.process(*flags, name="new", url=url)
        message = refusal(new)
        assert cause in message and "hidden" not in message and not os.path.exists(new.data)
    assert "cannot be changed" in refusal(site.process(url=f"{etcd.endpoints}/moved"))
    assert "cannot be changed" in refusal(Cluster(c.work, osds=None))
    assert etcd.values("") == before


@pytest.mark.full
def test_tls_and_a_user_limited_to_the_prefix_whose_token_expires(site):
    def certificate(name, *flags):
        paths = site.work / f"{name}.pem", site.work / f"{name}.key"
        run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", f"/CN={name}",
            "-out", paths[0], "-keyout", paths[1], *flags)
        return paths

    ca, ca_key = certificate("ca")
    cert, key = certificate("leaf", "-CA", ca, "-CAkey", ca_key,
                            "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE")
    run("openssl", "ec", "-in", key, "-out", site.work / "jwt.key")
    etcd = site.start_etcd("--cert-file", cert, "--key-file", key, "--trusted-ca-file", ca, "--client-cert-auth", "--bcrypt-cost", 4,
                           "--auth-token", f"jwt,priv-key={site.work}/jwt.key,sign-method=ES256,ttl=2s",
                           scheme="https", client_flags=["--cacert", ca, "--cert", cert, "--key", key])
    password, password_file = secrets.token_hex(8), site.work / "password"
    for command in [f"user add root:{password}", "user grant-role root root", f"user add fs:{password}", "role add fs",
                    f"role grant-permission fs --prefix readwrite {PREFIX}/", "user grant-role fs fs", "auth enable"]:
        etcd.ctl(*command.split())
    login = ["--etcd-cert", cert, "--etcd-key", key, "--etcd-user", "fs", "--etcd-password-file", password_file]
    c = site.process("--etcd-ca", ca, *login)
    password_file.write_text("wrong")
    assert "invalid user ID or password" in refusal(c)
    password_file.write_text(f"\ufeff{password}\r\n")
    assert "UnknownIssuer" in refusal(site.process("--etcd-ca", certificate("stranger")[0], *login))
    assert "permission denied" in refusal(site.process("--etcd-ca", ca, *login, url=f"{etcd.endpoints}/elsewhere"))
    files = save_files(c.start(), "first-token")
    log = etcd.members[0].dir / "log"
    rejected = log.read_text().count("invalid auth token")
    wait_for("the token to expire", lambda: log.read_text().count("invalid auth token") > rejected)
    files |= save_files(c, "second-token")
    etcd.ctl("--user", f"root:{password}", "role", "add", "invalidates-all-tokens")
    trim(c)
    assert password not in c.output + cli(c, "status", "--json")
    check_files(c.restart(), files)


@pytest.mark.full
def test_a_commit_whose_reply_is_lost_happens_once(site):
    etcd = site.start_etcd()
    proxy = site.enter_context(LossyProxy(etcd.members[0], b"unanswered"))
    c = site.process(url=proxy.url).start()
    os.mkdir(c.path("unanswered"))
    c.sync()
    assert proxy.sightings >= 2 and sum(b"unanswered" in value for value in etcd.values().values()) == 1
    assert os.listdir(c.restart().mnt) == ["unanswered"]


@pytest.mark.full
def test_losing_one_of_three_etcd_members_loses_nothing(site):
    etcd = site.start_etcd(members=3)
    c = site.process().start()
    writer = Writer(c, "appended", 1)

    def progress():
        goal = writer.synced + 20
        wait_for("more fsyncs", lambda: writer.synced >= goal or not writer.is_alive())
        assert writer.is_alive()

    writer.start()
    progress()
    # The first endpoint is the one in use.
    suspend(etcd.members[0].process.pid)
    progress()
    etcd.members[0].process.send_signal(signal.SIGCONT)
    etcd.leader().kill()
    progress()
    kill_and_wait(c.process, c.mnt)
    writer.join(60)
    c.kill()
    shutil.rmtree(f"{c.data}/meta")
    c.start()
    writer.check()


@pytest.mark.full
def test_operations_wait_out_an_outage_that_status_shows(site):
    etcd = site.start_etcd()
    c = site.process("-o", "dirsync").start()
    files = save_files(c, "before")
    etcd.members[0].kill()
    waiting = subprocess.Popen(["mkdir", c.path("during")])
    outage = wait_for("the outage in status", lambda: c.status()["etcd"]["outage"])
    assert etcd.endpoints in outage and c.status()["health"] == "degraded" and waiting.poll() is None
    etcd.start()
    assert waiting.wait(60) == 0
    # An expired lease does not end the term while nobody else wants it.
    suspend(c.process.pid)
    wait_for("the lease to expire", lambda: not etcd.values(f"{PREFIX}/state/leader"))
    c.process.send_signal(signal.SIGCONT)
    wait_for("a new lease", lambda: etcd.values(f"{PREFIX}/state/leader") and c.status()["health"] == "ok")
    check_files(c, files | save_files(c, "after"))


@pytest.mark.full
@pytest.mark.parametrize("networked", [False, True])
def test_operations_fail_at_the_deadline_and_work_again_afterwards(site, networked):
    etcd = site.start_etcd()
    c = (site.node("a", "--lease", "3s", "--etcd-timeout", "3s") if networked else site.process("--etcd-timeout", "3s")).start()
    files, data = save_files(c, "before"), os.urandom(100_000)
    fd = os.open(c.path("doubtful"), os.O_CREAT | os.O_WRONLY)
    os.fsync(fd)
    os.write(fd, data)
    etcd.members[0].kill()
    with pytest.raises(OSError, match="Input/output"):
        os.fsync(fd)
    with contextlib.suppress(OSError):
        os.close(fd)
    if not networked:  # a node's gateway takes 30 s for each attempt
        with pytest.raises(ClientError, match="ServiceUnavailable"):
            c.s3().put_object(Bucket="home", Key="during", Body=b"data")
    assert c.status()["health"] == "failed"
    etcd.start()
    wait_for("health", lambda: c.status()["health"] == "ok")
    check_files(c, files | save_files(c, "after"))
    assert Path(c.path("doubtful")).read_bytes() in (b"", data)
    c.s3().put_object(Bucket="home", Key="after", Body=b"data")
    if not networked:
        etcd.members[0].kill()
        c.process.terminate()
        c.process.wait(120)


@pytest.mark.full
@pytest.mark.parametrize("networked", [False, True])
def test_the_outage_timeout_fails_calls_and_keeps_their_data(site, networked):
    etcd, flags = site.start_etcd(), ("--outage-timeout", "4s")
    c = (site.node("a", "--lease", "3s", *flags) if networked else site.process(*flags)).start()
    data = os.urandom(100_000)
    with open(c.path("file"), "wb", buffering=0) as file:
        os.fsync(file.fileno())
        file.write(data)
        etcd.members[0].kill()
        for _ in range(3):
            with pytest.raises(OSError, match="Input/output"):
                os.fsync(file.fileno())
        with pytest.raises(ClientError, match="ServiceUnavailable"):
            c.s3().put_object(Bucket="home", Key="during", Body=b"data")
        etcd.start()
        wait_for("health", lambda: c.status()["health"] == "ok")
    c.sync()
    assert c.status()["dropped_writes"] == [] and Path(c.path("file")).read_bytes() == data


@pytest.mark.full
def test_dropped_writes_and_a_shutdown_during_an_outage_are_reported(site):
    etcd = site.start_etcd()
    c = site.process("--etcd-timeout", "10s").start()
    files = save_files(c, "before")
    with contextlib.suppress(OSError), open(c.path("unsynced"), "wb", buffering=0) as file:
        file.write(b"synced")
        os.fsync(file.fileno())
        assert c.status()["dropped_writes"] == []
        etcd.members[0].kill()
        file.write(b"dropped")
        os.fsync(file.fileno())
    wait_for("the warning", lambda: f"{c.mnt} dropped writes" in cli(c, "status"))
    c.process.send_signal(signal.SIGINT)
    wait_for("the explanation", lambda: "shutdown is waiting for etcd" in c.output)
    if c.process.wait(120) != 0:
        wait_for("the cause", lambda: "shutdown was incomplete: the metadata log in etcd has been unavailable" in c.output)
    c.kill()
    etcd.start()
    check_files(c.start(), files)
    assert Path(c.path("unsynced")).read_bytes().startswith(b"synced")


@pytest.mark.full
def test_growth_stops_before_the_quota_and_a_space_alarm_heals(site):
    etcd = site.start_etcd("--quota-backend-bytes", 2 << 20)
    c = site.process("--etcd-quota", "1M").start()
    files = save_files(c, "before")
    os.mkdir(c.path("removable"))
    c.sync()

    def fill():
        return etcd.ctl("put", "/neighbour", "x" * 100_000, check=False).stderr

    for _ in range(11):
        fill()
    wait_for("the measurement", lambda: c.status()["etcd"]["used_bytes"] > 1 << 20)
    with pytest.raises(OSError) as refused:
        os.mkdir(c.path("new"))
    assert refused.value.errno == errno.ENOSPC and "of its quota" in cli(c, "status")
    wait_for("the alarm", lambda: "space exceeded" in fill())
    waiting = subprocess.Popen(["rmdir", c.path("removable")])
    wait_for("the alarm in status", lambda: "alarm disarm" in (c.status()["etcd"]["outage"] or ""))
    etcd.compact()
    etcd.ctl("defrag")
    etcd.ctl("alarm", "disarm")
    assert waiting.wait(60) == 0
    wait_for("the measurement", lambda: c.status()["etcd"]["used_bytes"] < 1 << 19)
    check_files(c, files | save_files(c, "after"))


@pytest.mark.full
def test_a_rolled_back_etcd_is_refused_and_a_backup_seeds_an_empty_one(site):
    etcd = site.start_etcd()
    c = site.process().start()
    files, data = save_files(c, "backed-up"), etcd.members[0].dir / "data"
    cli(c, "admin", "meta", "backup", site.work / "backup")
    etcd.members[0].kill()
    run("cp", "-a", data, site.work / "old-etcd")
    etcd.start()
    save_files(c, "lost")
    c.stop()
    etcd.members[0].kill()
    shutil.rmtree(data)
    os.rename(site.work / "old-etcd", data)
    etcd.start()
    assert "etcd lacks commits" in refusal(c)
    etcd.ctl("del", "--prefix", f"{PREFIX}/")
    assert "--accept-stale" in refusal(c)
    cli(c, "admin", "meta", "restore", site.work / "backup", "--yes")
    seeded = site.process("--accept-stale").start()
    assert "confirmed" in cli(seeded, "admin", "meta", "confirm")
    wait_for("a snapshot", lambda: seeded.status()["etcd"]["snapshots"])
    files |= save_files(seeded, "new")
    seeded.stop()
    shutil.rmtree(f"{c.data}/meta")
    check_files(c.start(), files)
    assert set(os.listdir(c.mnt)) == set(files)


@pytest.mark.full
@pytest.mark.timeout(900)
def test_the_keys_stay_bounded_over_200_000_operations(site):
    etcd = site.start_etcd()
    c = site.process("-o", "dirsync").start()
    # Concurrent operations share transactions, which keeps the test cheap.
    paths, rounds = [c.path(str(n)) for n in range(100)], 2000

    def change(path):
        os.mkdir(path)
        for second in range(1, rounds + 1):
            os.utime(path, (second, second))

    with ThreadPoolExecutor(len(paths)) as pool:
        list(pool.map(change, paths))
    status, values = c.status(), etcd.values()
    size = sum(map(len, values.values()))
    print(f"{len(values)} keys of {size} bytes; {status['etcd']}")
    assert status["metadata"]["applied"] >= 200_000 and status["etcd"]["snapshots"] >= 2
    assert len(values) < 5000 and size < 10 << 20 and f"{PREFIX}/log/{1:020}" not in values
    c.kill()
    shutil.rmtree(f"{c.data}/meta")
    c.start()
    assert {os.stat(path).st_mtime for path in paths} == {rounds}
