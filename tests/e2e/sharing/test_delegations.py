"""Shared caching and queued changes, through the kernel."""
import contextlib
import io
import os
import re
import subprocess
import tarfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run
from support.workloads import churn, linearizable, shared_mappings

pytestmark = pytest.mark.root


def archive(path, files):
    with tarfile.open(path, "w") as tar:
        for n in range(files):
            member = tarfile.TarInfo(f"tree/{n // 50}/{n}")
            member.size = len(contents(n))
            tar.addfile(member, io.BytesIO(contents(n)))
    return path


def contents(n):
    return b"%d\n" % n * (1 + n % 400)


@contextlib.contextmanager
def running(work, *options):
    c = Cluster(work, options=options)
    try:
        yield c.start()
    finally:
        c.destroy()


@pytest.fixture(scope="module")
def mounts(shared):
    others = [Path(shared.work, name) for name in ("second", "third")]
    for point in others:
        point.mkdir()
        run(HOLDFAST, "mount", shared.data, point, "--background")
    return [Path(shared.mnt), *others]


def test_a_create_that_races_with_another_mount_opens_no_forbidden_file(mounts):
    directory = mounts[0] / "race"
    directory.mkdir()
    directory.chmod(0o777)
    secret, name = directory / "secret", directory / "name"
    secret.write_text("secret")
    secret.chmod(0o600)
    opens = "for n in $(seq 300); do if command exec 3<>name; then cat <&3; echo opened; exec 3<&-; fi; rm -f name; done"
    with subprocess.Popen(["sh", "-c", opens], cwd=mounts[1] / "race", user=65534, stdout=subprocess.PIPE, text=True) as other:
        while other.poll() is None:
            with contextlib.suppress(FileExistsError, FileNotFoundError):
                name.hardlink_to(secret)
                name.unlink()
        assert set(other.stdout.read().split()) == {"opened"}


def test_mappings_on_two_mounts_keep_each_others_stores(mounts):
    shared_mappings.count_in_one_page(mounts[:2])


def test_sqlite_in_wal_mode_keeps_the_rows_of_two_mounts(mounts):
    shared_mappings.insert_with_sqlite_wal(mounts[:2])


def test_a_second_pass_makes_no_metadata_request_on_either_mount(work):
    def one_pass():
        before = c.metrics()["holdfast_meta_reads_total"]
        seen = [run("find", mount / "tree", "-printf", "%P %i %s %m %n %T@ %C@\n", "-type", "f", "-exec", "cat", "{}", "+").stdout
                for mount in (Path(c.mnt), second)]
        assert seen[0] == seen[1]
        return c.metrics()["holdfast_meta_reads_total"] - before

    # The counter covers the whole cluster, so other tests must not have used it.
    with running(work) as c:
        second = Path(work, "second")
        second.mkdir()
        run(HOLDFAST, "mount", c.data, second, "--background")
        run("tar", "-C", c.mnt, "-xf", archive(Path(work, "small.tar"), 200))
        c.sync()
        assert one_pass() > 200
        assert one_pass() == 0


def test_cached_listings_and_names_follow_changes_from_elsewhere(shared, mounts):
    a, b, s3 = mounts[0] / "listed", mounts[1] / "listed", shared.s3()
    a.mkdir()
    for n in range(12):
        for _ in range(3):
            assert sorted(map(int, os.listdir(a))) == sorted(map(int, os.listdir(b))) == list(range(n))
        assert not (a / str(n)).exists() and not (b / str(n)).exists()
        if n % 3 == 2:
            s3.put_object(Bucket="home", Key=f"listed/{n}", Body=b"x")
        else:
            ([a, b][n % 3] / str(n)).write_bytes(b"x")
        # An unchanged mtime hides the change from the kernel's own check.
        os.utime(b, (1, 1))
        assert [item["Size"] for item in s3.list_objects_v2(Bucket="home", Prefix="listed/")["Contents"]] == [1] * (n + 1)
        assert (a / str(n)).exists() and (b / str(n)).exists()


@pytest.mark.parametrize("clients", [[0, 0, 0], [0, 0, 1]], ids=["queued", "contended"])
def test_a_mount_commits_what_it_showed_after_random_operations(shared, mounts, clients):
    name = f"churn{sum(clients)}"
    (mounts[0] / name).mkdir()
    with ThreadPoolExecutor(len(clients)) as pool:
        succeeded = sum(pool.map(lambda seed, mount: churn.churn(mounts[mount] / name, seed, 300), range(len(clients)), clients))
    own, committed = churn.describe(mounts[0] / name), churn.describe(mounts[2] / name)
    assert succeeded > 100 and own == committed
    assert shared.status()["dropped_writes"] == []


def test_the_linearizability_check_rejects_a_stale_read():
    write = [(0, 2, linearizable.wrote(1))]
    assert linearizable.is_linearizable([write, [(1, 4, linearizable.saw(0))]])
    assert not linearizable.is_linearizable([write, [(3, 4, linearizable.saw(0))]])


@pytest.mark.parametrize("mode", linearizable.MODES)
def test_three_local_mounts_are_linearizable(mounts, mode):
    linearizable.check(mounts, mode, 60)


@pytest.mark.full
def test_mappings_on_remote_mounts_keep_each_others_stores(lab):
    lab.cluster()
    mounts = [lab.mount(name).mnt for name in "xy"]
    shared_mappings.count_in_one_page(mounts)
    shared_mappings.insert_with_sqlite_wal(mounts)


def test_three_remote_mounts_are_linearizable_through_a_failover(lab):
    lab.cluster()
    mounts, leader = [Path(lab.mount(name).mnt) for name in "xyz"], lab.leader()
    halfway = threading.Barrier(len(linearizable.MODES), leader.process.kill, timeout=120)
    with ThreadPoolExecutor(len(linearizable.MODES)) as pool:
        list(pool.map(lambda mode: linearizable.check(mounts, mode, 24, halfway.wait), linearizable.MODES))
    assert not leader.running


def test_unpacking_small_files_shares_commits(cluster):
    tar, before = archive(Path(cluster.work, "small.tar"), 1000), cluster.metrics()
    run("tar", "-C", cluster.mnt, "-xf", tar)
    cluster.sync()
    assert cluster.metrics()["holdfast_meta_commands_total"] - before["holdfast_meta_commands_total"] <= 200


@pytest.mark.full
def test_unpacking_10000_small_files_takes_at_most_200_commits(cluster):
    tar, before = archive(Path(cluster.work, "large.tar"), 10_000), cluster.metrics()
    started = time.monotonic()
    run("tar", "-C", cluster.mnt, "-xf", tar, timeout=250)
    cluster.sync()
    seconds = time.monotonic() - started
    commits = cluster.metrics()["holdfast_meta_commands_total"] - before["holdfast_meta_commands_total"]
    print(f"{commits:.0f} commits in {seconds:.1f} s")
    # Closed files become durable every 0.8 s and are then packed, so a run of more than 70 s needs more commits.
    assert commits <= 200 + 2.5 * max(0, seconds - 70)
    cluster.kill()
    cluster.start()
    for n in range(9999, 0, -97):
        assert Path(cluster.mnt, f"tree/{n // 50}/{n}").read_bytes() == contents(n)


@pytest.mark.parametrize("option", ["rw", "dirsync"])
def test_a_crash_leaves_a_prefix_of_the_operations(work, option):
    count = 40 if option == "dirsync" else 1200
    with running(work, "-o", option) as c:
        for n in range(count):
            with open(c.path("partial"), "wb", buffering=0) as f:
                f.write(contents(n))
                if n == 20:
                    os.fsync(f.fileno())
            os.rename(c.path("partial"), c.path(str(n)))
        c.kill()
        c.start()
        kept = sorted(int(name) for name in os.listdir(c.mnt) if name != "partial")
        assert kept == list(range(count if option == "dirsync" else max(20, len(kept))))
        assert all(Path(c.mnt, str(n)).read_bytes() == contents(n) for n in ([20] if option == "dirsync" else kept))


@pytest.mark.full
def test_creating_and_deleting_small_files_stays_within_the_memory_budget(work):
    def churn(thread):
        for n in range(4000):
            Path(c.mnt, f"{thread}.{n}").write_bytes(contents(n))
            if n % 2:
                os.unlink(c.path(f"{thread}.{n}"))

    with running(work, "--memory", "64M") as c, ThreadPoolExecutor(8) as pool:
        list(pool.map(churn, range(8)))
        assert sum(entry.stat().st_size > 0 for entry in os.scandir(c.mnt)) == 16_000
        kib = dict(re.findall(r"(\w+):\s*(\d+) kB", Path(f"/proc/{c.process.pid}/status").read_text()))
        # The size of the program's code depends on the build profile.
        peak = (int(kib["VmHWM"]) - int(kib["RssFile"])) >> 10
        print(f"{peak} MiB resident at most")
        assert peak <= 64 + 100
