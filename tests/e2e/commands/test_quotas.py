"""Usage and `holdfast quota`, as a user sees them."""
import errno
import json
import os
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from cluster import HOLDFAST, run, wait_for
from support.releases.fixtures import migrated
from support.servers.etcd_servers import Site, trim

pytestmark = pytest.mark.root

MIB = 1 << 20


def cli(c, *args, **options):
    return run(HOLDFAST, *args, "--data", c.data, **options)


def quotas(c):
    return {(quota["bucket"], quota["path"]): quota for quota in json.loads(cli(c, "quota", "list", "--json").stdout)}


def usage(c, name="home"):
    bucket = next(bucket for bucket in json.loads(cli(c, "fs", "list", "--json").stdout) if bucket["name"] == name)
    return bucket["bytes"], bucket["files"]


def fill(path, after_each=lambda: None):
    """Writes until EDQUOT, and returns the acknowledged bytes. Neither fsync nor close may fail."""
    with open(path, "wb", buffering=0) as file:
        try:
            while True:
                file.write(b"x" * MIB)
                after_each()
        except OSError as error:
            assert error.errno == errno.EDQUOT
        os.fsync(file.fileno())
        return file.tell()


def is_refused(error):
    return (error.response["Error"]["Code"], error.response["ResponseMetadata"]["HTTPStatusCode"]) == ("QuotaExceeded", 403)


def test_a_bucket_quota_holds_for_the_mount_and_for_s3(cluster):
    c, s3 = cluster, cluster.s3()
    assert "20.0 MiB" in cli(c, "quota", "set", "home", "--bytes", "20M").stdout
    assert json.loads(cli(c, "quota", "set", "home", "--files", "3", "--json").stdout)["quota"] == {"bytes": 20 * MIB, "files": 3}
    s3.put_object(Bucket="home", Key="object", Body=bytes(4 * MIB))
    assert fill(c.path("file")) == 16 * MIB
    df = os.statvfs(c.mnt)
    assert (df.f_blocks * df.f_frsize, df.f_bavail, df.f_files, df.f_ffree) == (20 * MIB, 0, 3, 1)
    assert usage(c) == (20 * MIB, 2) and "20.0 MiB, 3 files" in cli(c, "fs", "list").stdout
    assert c.metrics()['holdfast_quota_used_bytes{bucket="home",path="/"}'] == 20 * MIB
    for size in (1, 24 * MIB):
        with pytest.raises(ClientError) as refused:
            s3.put_object(Bucket="home", Key="more", Body=bytes(size))
        assert is_refused(refused.value)
    os.mkdir(c.path("third"))
    with pytest.raises(OSError, match="quota"):
        os.mkdir(c.path("fourth"))

    cli(c, "snapshot", "create", "home", "full")
    os.unlink(c.path("file"))
    assert fill(c.path("again")) == 16 * MIB
    s3.delete_object(Bucket="home", Key="object")
    s3.put_object(Bucket="home", Key="other", Body=bytes(4 * MIB))
    cli(c, "snapshot", "restore", "home", "full")
    c.kill()
    c.start()
    wait_for("the replaced files to be freed", lambda: usage(c) == (20 * MIB, 3))
    cli(c, "admin", "meta", "check")
    cli(c, "quota", "remove", "home")
    Path(c.path("free")).write_bytes(bytes(MIB))
    assert quotas(c) == {} and "has no quota" in cli(c, "quota", "remove", "home", check=False).stderr


def test_a_quota_on_an_existing_directory(cluster):
    c, team = cluster, Path(cluster.path("teams/ml"))
    team.mkdir(parents=True)
    for number in range(700):
        (team / str(number)).write_bytes(bytes(1024))
    limited = json.loads(cli(c, "quota", "set", "home", "--path", "/teams/ml/", "--bytes", "8M", "--json").stdout)
    assert (limited["path"], limited["bytes"], limited["files"], limited["counting"]) == ("/teams/ml", 700 << 10, 700, False)
    assert 7 * MIB <= fill(team / "big") <= 8 * MIB - (700 << 10)
    assert shutil.disk_usage(team).total == 8 * MIB < shutil.disk_usage(c.mnt).total
    Path(c.path("outside")).write_bytes(bytes(9 * MIB))
    with pytest.raises(OSError) as crossing:
        os.rename(c.path("outside"), team / "inside")
    assert crossing.value.errno == errno.EXDEV
    run("mv", team / "big", c.path("moved"))
    for path, reason in [("teams", "nested"), ("missing", "no directory"), ("outside", "not a directory"), ("../x", ".."), ("", "empty")]:
        assert reason in cli(c, "quota", "set", "home", "--path", path, "--files", "1", check=False).stderr
    os.rename(team, c.path("renamed"))
    assert list(quotas(c)) == [("home", "/renamed")]
    cli(c, "admin", "meta", "check")
    shutil.rmtree(c.path("renamed"))
    c.sync()
    assert quotas(c) == {}


@pytest.mark.full
def test_three_mounts_and_a_gateway_share_a_quota_through_a_failover(lab):
    lab.cluster()
    mounts, leader, gateway, limit = [lab.mount(name) for name in "xyz"], lab.leader(), lab.followers()[0], 96 * MIB
    gateway.cli("quota", "set", "shared", "--bytes", limit)
    writes, once = threading.Semaphore(24), threading.Lock()

    def fail_over_once():
        if not writes.acquire(blocking=False) and once.acquire(blocking=False):
            leader.kill()

    def put_until_refused():
        s3, stored = gateway.s3(), 0
        while True:
            try:
                s3.put_object(Bucket="shared", Key=f"objects/{stored}", Body=bytes(MIB))
                stored += MIB
            except ClientError as error:
                if is_refused(error):
                    return stored
                assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 503

    with ThreadPoolExecutor() as pool:
        put = pool.submit(put_until_refused)
        sizes = list(pool.map(lambda mount: fill(mount.path(mount.name), fail_over_once), mounts))
    acknowledged = sum(sizes) + put.result()
    assert once.locked() and limit - MIB <= acknowledged <= limit + 3 * 8 * MIB
    for mount, size in zip(mounts, sizes, strict=True):
        assert Path(mounts[0].path(mount.name)).read_bytes() == b"x" * size
    wait_for("the usage", lambda: json.loads(gateway.cli("quota", "list", "--json").stdout)[0]["bytes"] == acknowledged)
    gateway.cli("admin", "meta", "check")


def test_the_files_of_release_1b00535_are_counted_after_the_upgrade(work):
    with migrated(work, "queued") as c:
        c.start()
        cli(c, "quota", "set", "home", "--bytes", "1T")
        inodes = {path.lstat().st_ino: path for path in Path(c.mnt).rglob("*")}
        size = sum(path.stat().st_size for path in inodes.values() if path.is_file() and not path.is_symlink())
        wait_for("the usage to equal a walk", lambda: usage(c) == (size, len(inodes)))
        c.dataset.modify(c)
        c.admin("meta", "check")


@pytest.mark.full
def test_a_quota_lives_in_etcd(work):
    with Site(work) as site:
        site.start_etcd()
        site.start_store()
        c = site.process().start()
        os.mkdir(c.path("team"))
        cli(c, "quota", "set", "home", "--path", "team", "--bytes", "12M")
        assert fill(c.path("team/file")) == 12 * MIB
        trim(c)
        c.kill()
        shutil.rmtree(f"{c.data}/meta")
        c.start()
        assert fill(c.path("team/more")) == 0 and usage(c) == (12 * MIB, 3)
        cli(c, "admin", "meta", "check")
