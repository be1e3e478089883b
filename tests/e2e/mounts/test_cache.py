"""`--cache-dir`: what the disk cache saves, what it survives, and who can read it."""
import contextlib
import hashlib
import json
import mmap
import os
import random
import shutil
import signal
import stat
import sys
import threading
import time
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, drop_kernel_caches, filesystem, run, wait_for
from support import stores
from support.loopback import Site, address, cli
from support.manual import Reader
from support.sizes import MIB
from support.stores import key_file, save
from support.syscalls import copy_file_range
from support.tiers import full
from support.transcripts import blocks
from support.workloads import several_mounts

pytestmark = pytest.mark.root
moto, site = stores.moto, stores.site

PRIVATE = "holdfast-cache"


class Network(Site):
    """One node with the bucket `shared`."""

    def __init__(self, work):
        super().__init__(work)
        self.server = self.node("a", "--init", "--osds", 1).start()
        cli(self.server, "fs", "create", "shared")
        self.client_token = self.token(self.server, "--client")

    def cached_mount(self, name, *flags):
        """Its cache is `cache` in its directory, unless the flags name another."""
        flags = flags if any("cache-dir" in str(flag) or flag == "--config" for flag in flags) else ("--cache-dir", "cache", *flags)
        source = f"{address('a')}/shared"
        mount = self.process(name, "mount", source, "mnt", "--token-file", self.client_token, "--memory", "64M", *flags, mount=True)
        mount.data = mount.mnt
        return mount


@pytest.fixture
def network(work):
    with Network(work) as network:
        yield network


def cache(c):
    return json.loads(run(HOLDFAST, "cache", "status", c.mnt, "--json").stdout)


def cache_files(c):
    return [Path(c.work, "cache", PRIVATE, name) for name in ("data", "index")]


def write(c, sizes, directory="set"):
    """Returns the digest of each file."""
    os.makedirs(c.path(directory))
    digests = {}
    for number, size in enumerate(sizes):
        Path(c.path(directory, str(number))).write_bytes(data := os.urandom(size))
        digests[f"{directory}/{number}"] = hashlib.sha1(data).digest()
    c.sync()
    return digests


def verify(c, digests):
    """Reads past the kernel's cache and the read-ahead. Returns how the metrics have grown."""
    c.drop_caches()
    before = c.metrics()
    for name, digest in digests.items():
        assert hashlib.sha1(Path(c.path(name)).read_bytes()).digest() == digest, name
    wait_for("the cache's writes", lambda: not cache(c)["queued_bytes"])
    return {name.removeprefix("holdfast_").removesuffix("_total"): value - before.get(name, 0) for name, value in c.metrics().items()}


def without_stall(c, check):
    """Repeats a count that a stall of this machine's disk has spoilt. The cache then steps aside, as it should."""
    def attempt():
        before = cache(c)
        try:
            check()
        except AssertionError:
            if not any(counts[field] for counts in (before, cache(c)) for field in ("errors", "skipped_bytes")):
                raise
            return False
        return True

    wait_for("a run without a stall of the disk", attempt, 240)


@pytest.mark.full
def test_warming_fails_if_the_blocks_of_small_files_do_not_fit(network):
    x = network.cached_mount("x", "--cache-size", "16M").start()
    write(x, [21 * MIB], "large")
    os.mkdir(x.path("small"))
    # Each file shares 4 KiB with another block of the large one, as the members of a pack share theirs.
    with open(x.path("large/0"), "rb") as source:
        for n in range(320):
            with open(x.path(f"small/{n}"), "wb") as file:
                assert copy_file_range(source.fileno(), file.fileno(), 256 << 10, n << 16) == 256 << 10
                file.truncate(4096)
    x.sync()
    result = run(HOLDFAST, "cache", "warm", x.path("small"), check=False)
    assert result.returncode == 1 and "has not kept all" in result.stderr, result

    def warm_a_part():
        # The last files, because the mount reads ahead into those that follow.
        outputs = [run(HOLDFAST, "cache", "warm", *(x.path(f"small/{n}") for n in range(260, 320))).stdout for _ in range(2)]
        assert outputs[1].endswith("fetched 0 B\n")

    without_stall(x, warm_a_part)


def check_second_reads(c, data_requests, also_after_a_kill=True):
    digests = write(c, [100 * MIB, 90 * MIB + 17, *[100 << 10] * 25])
    assert sum(os.path.getsize(c.path(name)) for name in digests) >= 3 * 64 * MIB

    def read_again():
        before, grown = data_requests(), verify(c, digests)
        assert data_requests() == before and grown["cache_hit_bytes"] >= 192 * MIB and grown["cache_misses"] == 0

    without_stall(c, lambda: (verify(c, digests), read_again()))
    assert data_requests() > 0
    c.restart()
    without_stall(c, read_again)
    if also_after_a_kill:
        c.kill()
        without_stall(c.start(), read_again)


# After a kill, the new mount waits for the lease of the old one.
@pytest.mark.parametrize("also_after_a_kill", [False, full(True)])
def test_a_remote_mount_reads_three_times_its_memory_once_also_over_restarts(network, also_after_a_kill):
    x = network.cached_mount("x", "--cache-size", "256M").start()
    check_second_reads(x, lambda: x.metrics()["holdfast_objects_gets_total"], also_after_a_kill)


@pytest.mark.full
def test_a_process_on_a_store_reads_three_times_its_memory_once_also_over_restarts(site):
    c = site.process("--memory", "64M", "--cache-dir", str(site.work / "cache")).start()

    def data_requests():
        # The collector reads the headers of shared objects.
        ranges = [headers["Range"] for operation, path, headers in c.proxy.seen if operation == "GET" and "/data/" in path]
        return sum(not wanted.startswith("bytes=0-") for wanted in ranges)

    check_second_reads(c, data_requests)


def test_a_supervised_mount_gets_its_cache_back_and_restarts_without_it(network):
    x = network.cached_mount("x", "--supervise").start()
    network.callback(x.destroy)
    digests = write(x, [3 * MIB])
    verify(x, digests)

    def read_again():
        assert verify(x, digests)["objects_gets"] == 0

    run(HOLDFAST, "admin", "restart", x.mnt)
    without_stall(x, read_again)
    os.kill(x.status()["pid"], signal.SIGKILL)
    os.listdir(x.mnt)
    wait_for("the successor", lambda: not run(HOLDFAST, "cache", "status", x.mnt, check=False).returncode)
    without_stall(x, read_again)
    os.chown(cache_files(x)[0].parent, 1234, 1234)
    run(HOLDFAST, "admin", "restart", x.mnt)
    assert verify(x, digests)["objects_gets"] > 0 and "belongs to user 1234" in cache(x)["why"]


@pytest.mark.parametrize("sizes", [[20 * MIB] * 4, [256 << 10] * 320])
@pytest.mark.full
def test_a_loop_over_more_than_the_cache_gets_most_hits(network, sizes):
    x = network.cached_mount("x", "--cache-size", "64M").start()
    digests = write(x, sizes)
    assert verify(x, digests)["cache_evicted_bytes"] > 0

    def loop():
        assert verify(x, digests)["objects_get_bytes"] <= 0.4 * sum(sizes)

    for _ in range(3):
        without_stall(x, loop)
    assert sum(file.stat().st_size for file in cache_files(x)) <= 64 * MIB


def test_warmed_files_outlast_a_scan_and_replace_an_old_working_set(network):
    x = network.cached_mount("x", "-o", "noatime,cache_size=64M").start()
    old, scan = write(x, [50 * MIB], "old"), write(x, [130 * MIB], "scan")
    new = write(x, [30 * MIB, 0, *[100 << 10] * 50], "new/below")
    os.link(x.path("new/below/0"), x.path("new/again"))
    os.symlink("../scan", x.path("new/symlink"))
    os.mkfifo(x.path("new/fifo"))
    with open(x.path("new/sparse"), "wb") as sparse:
        sparse.seek(1 << 40)
        sparse.write(bytes(MIB))
    x.sync()
    verify(x, old), verify(x, old)

    def warm_and_scan():
        assert run(HOLDFAST, "cache", "warm", x.path("new")).stdout.startswith("warmed 53 files (35.9 MiB), fetched ")
        verify(x, scan)
        assert verify(x, new)["objects_gets"] == 0

    without_stall(x, warm_and_scan)
    for path, why in [(x.path("scan"), "the files have 130.0 MiB, and the cache holds 60.0 MiB"), (x.path("absent"), "No such file"),
                      (x.work, "is not on a Holdfast mount")]:
        assert why in run(HOLDFAST, "cache", "warm", path, check=False).stderr
    assert "disk cache: " in run(HOLDFAST, "top", x.mnt, "--count", 1, "--interval", "500ms").stdout
    assert "has no disk cache" in run(HOLDFAST, "cache", "status", network.server.data, check=False).stderr


@pytest.mark.parametrize("encrypted", [True, full(False)])
def test_the_gateway_uses_the_cache_and_an_encrypted_store_stays_encrypted(site, encrypted):
    key = ["--store-key-file", key_file(site.work)] if encrypted else []
    c = site.process("--cache-dir", str(site.work / "a/cache"), "--cache-size", "32M", *key).start()
    data = save(c, "file", 3 * MIB + 5)

    def get():
        before = c.metrics()["holdfast_store_downloaded_bytes_total"]
        assert c.s3().get_object(Bucket="home", Key="file")["Body"].read() == data
        return c.metrics()["holdfast_store_downloaded_bytes_total"] - before

    def second_get():
        assert get() < 4096

    assert get() >= len(data)
    without_stall(c.restart(), second_get)
    stored = cache_files(c)[0]
    assert (data[:32] in stored.read_bytes(), cache(c)["encrypted"]) == (not encrypted, encrypted)
    c.stop()
    with open(stored, "r+b") as file:
        file.write(bytes(16))
    c.start()
    assert get() > 0 and cache(c)["damaged_reads"] > 0
    status = c.status()
    assert "CacheImpaired" in [condition["code"] for condition in status["conditions"]] and status["cache"]["encrypted"] == encrypted


def test_the_directory_is_private_and_serves_one_process(network, work):
    shared = Path(work, "shared")
    shared.mkdir()
    shared.chmod(0o777)
    (shared / "data").write_text("the user's own")
    config = Path(work, "mount.toml")
    config.write_text('cache-dir = "shared"\ncache_size = "1.5 GiB"\n')
    x, y = network.cached_mount("x", "--config", config).start(), network.cached_mount("y", "-o", f"cache-dir={shared}")
    assert (cache(x)["dir"], cache(x)["size_bytes"], (shared / "data").read_text()) == (str(shared), 3 << 29, "the user's own")
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in [shared / PRIVATE, *(shared / PRIVATE).iterdir()]}
    assert modes == {PRIVATE: 0o700, "data": 0o600, "index": 0o600}
    assert "another holdfast process uses it" in y.refusal()
    x.kill()
    (shared / PRIVATE / "data").unlink()
    (shared / PRIVATE / "data").symlink_to(shared / "data")
    y.start().stop()
    assert (shared / "data").read_text() == "the user's own" and not (shared / PRIVATE / "data").is_symlink()
    os.chown(shared / PRIVATE, 1234, 1234)
    assert "belongs to user 1234" in y.refusal()
    z = network.cached_mount("z", "--cache-dir", shared / "link")
    (shared / "link").symlink_to(z.mnt)
    assert "it lies in the mount point" in z.refusal()
    for directory, why in [(shared / "data/below", "is not a directory"), ("mnt/cache", "it lies in the mount point")]:
        assert why in network.cached_mount("z", "--cache-dir", directory).refusal()


@pytest.mark.parametrize("flags, why", [
    (["--cache-size", "1G"], "--cache-size needs --cache-dir"), (["--cache-dir", "c", "--cache-size", "200"], "at least 16M"),
    (["--cache-dir", "c", "-o", "cache-size=big"], "is not a size"), (["-o", "cache-dir"], "needs a directory"),
    (["--cache-dir=~/c"], "write the path in full"), (["--cache-dir", "c"], "uses the cache of `holdfast up`")])
def test_mistaken_flags_are_refused(work, flags, why):
    result = run(HOLDFAST, "mount", work, work, *flags, check=False, cwd=work)
    assert result.returncode and why in result.stderr and not os.listdir(work)


@pytest.mark.full
def test_a_full_frozen_or_read_only_filesystem_fails_no_read(work):
    with filesystem(work, 48) as disk, contextlib.ExitStack() as stack:
        c = Cluster(work, osds=1, s3=False, options=["--memory", "64M", "--cache-dir", disk])
        stack.callback(c.destroy)
        first, second = write(c.start(), [64 * MIB], "first"), write(c, [64 * MIB], "second")
        verify(c, first)
        assert cache(c)["state"] == "full" and shutil.disk_usage(disk).free > 0
        assert "too little free space" in run(HOLDFAST, "status", c.data).stdout
        assert "has not kept all" in run(HOLDFAST, "cache", "warm", c.path("first"), check=False).stderr
        run("fsfreeze", "--freeze", disk)
        try:
            c.drop_caches()
            assert hashlib.sha1(Path(c.path("second/0")).read_bytes()).digest() == second["second/0"]
            assert "its state is slow" in run(HOLDFAST, "cache", "warm", c.path("second"), check=False).stderr
        finally:
            run("fsfreeze", "--unfreeze", disk)
        wait_for("hits", lambda: verify(c, second)["cache_hit_bytes"])
        c.stop()
        run("mount", "-o", "remount,ro", disk)
        verify(c.start(), first)
        assert cache(c)["state"] == "failing" and c.status()["health"] == "ok"
        run("mount", "-o", "remount,rw", disk)
        wait_for("hits", lambda: verify(c, first)["cache_hit_bytes"])


@contextlib.contextmanager
def damaged_caches(mounts):
    """Corrupts the caches' files all the time. Each is also truncated, and later removed."""
    stop, rng = threading.Event(), random.Random(1)

    def damage():
        step = 0
        while not stop.wait(0.1):
            step += 1
            data, index = cache_files(mounts[step % len(mounts)])
            # The moments differ between the mounts, because a cache pauses after either.
            with contextlib.suppress(OSError):
                if step % 100 == 20:
                    os.truncate(rng.choice([data, index]), rng.randrange(8192))
                elif step % 100 == 40:
                    shutil.rmtree(data.parent.parent)
                elif step % 100 == 60:
                    data.unlink()
                else:
                    file = index if step % 7 == 0 else data
                    with open(file, "r+b", buffering=0) as opened:
                        os.pwrite(opened.fileno(), rng.randbytes(100), rng.randrange(min(file.stat().st_size, 4 * MIB) + 1))
                        os.pwrite(opened.fileno(), rng.randbytes(8), 4096 * rng.randrange(4))

    thread = threading.Thread(target=damage)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def read_directly(path, offset, length):
    with mmap.mmap(-1, length) as buffer, open(os.open(path, os.O_RDONLY | os.O_DIRECT), "rb", buffering=0) as file:
        return buffer[:os.preadv(file.fileno(), [buffer], offset)]


def model_step(rng, mounts, name, model):
    """One change on one mount, then reads on all."""
    at, data = rng.randrange(3 * MIB), rng.randbytes(rng.choice([100, 20_000, 300_000, 2 * MIB]))
    with open(os.open(rng.choice(mounts).path(name), os.O_RDWR | os.O_CREAT), "r+b", buffering=0) as file:
        model.extend(bytes(max(0, at - len(model))))
        if rng.randrange(8):
            model[at:at + len(data)] = data
            os.pwrite(file.fileno(), data, at)
        else:
            del model[at:]
            file.truncate(at)
    for mount in mounts:
        drop_kernel_caches(mount.mnt)
        assert Path(mount.path(name)).read_bytes() == model
        at, length = rng.randrange(4 * MIB), rng.randrange(1, MIB)
        assert read_directly(mount.path(name), at, length) == model[at:at + length]


@pytest.mark.parametrize("rounds", [100, full(600)])
def test_several_mounts_agree_while_their_caches_are_corrupted_truncated_and_removed(network, rounds):
    mounts = [network.cached_mount(name, "--cache-size", "16M").start() for name in "xyz"]
    rng, models = random.Random(rounds), {f"file{number}": bytearray() for number in range(3)}

    def has_met_everything():
        if not any("is damaged" in mount.output for mount in mounts):
            return False
        counts = [cache(mount) for mount in mounts]
        return all(sum(count[field] for count in counts) >= least
                   for field, least in [("hit_bytes", 20 * MIB), ("damaged_reads", 1), ("errors", 2)])

    with damaged_caches(mounts):
        run(sys.executable, several_mounts.__file__, "three_mounts_behave_like_one_local_file", rounds, *(mount.mnt for mount in mounts),
            timeout=280)
        deadline, steps = time.monotonic() + 200, 0
        while steps < rounds // 5 or not has_met_everything():
            assert time.monotonic() < deadline, [cache(mount) for mount in mounts]
            model_step(rng, mounts, *rng.choice(list(models.items())))
            steps += 1
    assert not any("panicked" in mount.output for mount in mounts)


def test_the_manual(network, work):
    reader = Reader(work, "data", "mnt")
    shutil.copy(network.client_token, f"{work}/client.token")
    os.mkdir(reader.mnt)
    os.mkdir(f"{work}/srv")
    os.symlink(reader.mnt, f"{work}/srv/shared")
    settings = blocks("use/cache.md", "Turn the cache on", "sh").split("END\n")[1]
    Path(work, "mount.toml").write_text(settings.replace("/nvme", f"{work}/nvme"))
    x = network.process(".", "mount", f"{address('a')}/shared", "./mnt", "--token-file", "client.token", "--config", "mount.toml",
                        mount=True).start()
    x.data = x.mnt
    write(x, [4 * MIB] * 3, "datasets/imagenet")
    reader.follow("use/cache.md", "Warm the cache")
    x.drop_caches()
    assert len(Path(x.path("datasets/imagenet/0")).read_bytes()) == 4 * MIB
    shown = reader.enter(blocks("use/cache.md", "Check the cache", "sh"))
    reader.expect("use/cache.md", "Check the cache", shown.replace(f"{work}/nvme", "/nvme"))
    x.stop()

    os.symlink(HOLDFAST, helper := f"{work}/mount.holdfast")
    options = blocks("use/cache.md", "Turn the cache on", "fstab").split()[3].replace("=/nvme", f"={work}/other")
    # `retry` would leave the mount point immutable.
    run(helper, f"{address('a')}/shared", x.mnt, "-o", options.replace("/etc/holdfast", work).replace(",retry", ""))
    try:
        assert (cache(x)["dir"], cache(x)["size_bytes"]) == (f"{work}/other/cache", 200 << 30)
    finally:
        run("umount", x.mnt)
