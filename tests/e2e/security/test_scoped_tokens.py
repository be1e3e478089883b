"""Mounts with scoped client tokens, and mounts of a subdirectory."""
import contextlib
import errno
import fcntl
import json
import mmap
import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.clocks import Clock
from support.loopback import Site, cli, status_when

BODY = bytes(range(256)) * 8192


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site


def mount(site, name, bucket, token, *flags):
    process = site.mount(name, "a", bucket, token)
    process.args += flags
    return process


def test_scoped_mounts_do_ordinary_work_within_their_scope(site):
    a = site.node("a", "--init").start()
    cli(a, "fs", "create", "team")
    writer = site.token(a, "--client", "--bucket", "team", "--name", "writer")
    reader = site.token(a, "--client", "--bucket", "team/,home", "--read-only", "--expires", "30d")
    assert "does not allow the bucket home; it allows team" in mount(site, "x", "home", writer).refusal()
    x, y = mount(site, "x", "team", writer).start(), mount(site, "y", "team", reader).start()
    os.makedirs(x.path("dir/sub"))
    with open(x.path("dir/new"), "wb", buffering=0) as file:
        for body in [bytes(len(BODY)), BODY]:
            os.pwrite(file.fileno(), body, 0)
            os.fsync(file.fileno())
    os.rename(x.path("dir/new"), x.path("file"))
    os.link(x.path("file"), x.path("dir/sub/link"))
    os.symlink("file", x.path("symlink"))
    os.setxattr(x.path("file"), "user.a", b"1")
    shutil.copy(x.path("file"), x.path("copy"))
    assert Path(y.path("symlink")).read_bytes() == Path(y.path("copy")).read_bytes() == BODY
    assert a.s3().get_object(Bucket="team", Key="dir/sub/link")["Body"].read() == BODY

    with open(x.path("file"), "r+b") as held, open(y.path("file"), "rb") as wanted:
        fcntl.lockf(held, fcntl.LOCK_EX)
        with pytest.raises(BlockingIOError):
            fcntl.lockf(wanted, fcntl.LOCK_SH | fcntl.LOCK_NB)
        fcntl.lockf(held, fcntl.LOCK_UN)
        fcntl.lockf(wanted, fcntl.LOCK_SH)

    # A contended file is no longer delegated, and the reader's page faults must get a delegation all the same.
    with open(x.path("copy"), "r+b", buffering=0) as written, open(y.path("copy"), "rb") as read:
        with mmap.mmap(read.fileno(), 4096, prot=mmap.PROT_READ) as mapped:
            for byte in range(20):
                os.pwrite(written.fileno(), bytes([byte]), 0)
                assert os.pread(read.fileno(), 1, 0)[0] == mapped[0] == byte

    cli(a, "snapshot", "create", "team", "first")
    shutil.rmtree(x.path("dir"))
    os.truncate(x.path("file"), 0)
    for each in [x, y]:
        assert Path(each.path(".snapshots/first/dir/sub/link")).read_bytes() == BODY
    with pytest.raises(OSError) as refused:
        Path(y.path("copy")).write_bytes(b"")
    assert refused.value.errno == errno.EROFS and "read-only: the token" in y.output

    scopes = [token["scope"] for token in json.loads(cli(a, "cluster", "token", "--list", "--json").stdout)]
    assert [(scope["buckets"], scope["read_only"]) for scope in scopes] == [(["team"], False), (["home", "team"], True)]
    for listing in [cli(a, "cluster", "token", "--list").stdout, cli(a, "admin", "clients").stdout]:
        assert "rw:team" in listing and "ro:home,team" in listing
    assert cli(a, "admin", "meta", "check").returncode == 0


def test_the_overwritten_data_of_a_scoped_mount_is_reclaimed_while_it_runs(site):
    a = site.node("a", "--init").start()
    x = mount(site, "x", "home", site.token(a, "--client", "--bucket", "home")).start()

    def live_bytes():
        return sum(osd["live"] for osd in status_when(a)["osds"])

    fd = os.open(x.path("file"), os.O_CREAT | os.O_WRONLY | os.O_DIRECT)
    try:
        for _ in range(20):
            os.pwrite(fd, BODY, 0)
        os.fsync(fd)
    finally:
        os.close(fd)
    wait_for("one copy to be left", lambda: len(BODY) <= live_bytes() < 4 * len(BODY), 90)
    assert Path(x.path("file")).read_bytes() == BODY


def write_until_refused(path):
    """Returns the bytes that `write` has accepted."""
    fd, accepted = os.open(path, os.O_WRONLY | os.O_CREAT), 0
    with contextlib.suppress(OSError):
        while True:
            accepted += os.write(fd, BODY[:1000])
            time.sleep(0.02)
    with contextlib.suppress(OSError):
        os.close(fd)
    return accepted


def test_a_mount_ends_when_its_token_expires(site):
    """A mount syncs each write in its token's last 90 s, and ends 30 s before the expiry."""
    clock, a = Clock(site.work), site.node("a", "--init")
    a.env |= clock.env
    token = site.token(a.start(), "--client", "--expires", "600s", "--name", "laptop")
    [listed] = json.loads(cli(a, "token", "list", "--json").stdout)
    x, lagging = mount(site, "x", "home", token), mount(site, "lagging", "home", token).start()
    x.env |= clock.env
    x.start()

    def leave(seconds):
        clock.shift(round(listed["expires_ns"] / 1e9 - time.time()) - seconds)

    closed = []
    with ThreadPoolExecutor() as pool, pytest.raises(OSError):
        steady = pool.submit(write_until_refused, x.path("steady"))
        # The directory vanishes with the mount.
        os.mkdir(x.path("dir"))
        while True:
            Path(x.path(f"dir/{len(closed)}")).write_text("closed")
            closed.append(f"dir/{len(closed)}")
            if len(closed) == 10:
                wait_for("a buffered write", lambda: os.path.exists(x.path("steady")) and os.path.getsize(x.path("steady")))
                leave(89)
                wait_for("synced writes", lambda: "expires soon" in x.output)
            elif len(closed) == 20:
                leave(29)
            time.sleep(0.1)
    assert len(closed) >= 20
    assert x.process.wait(90) == 1 and x.mnt not in Path("/proc/self/mounts").read_text()
    assert a.s3().get_object(Bucket="home", Key=closed[-1])["Body"].read() == b"closed"
    assert a.s3().get_object(Bucket="home", Key="steady")["Body"].read() == BODY[:1000] * (steady.result() // 1000) != b""
    assert ", laptop)" in x.output and "lost" not in x.output and "unavailable" not in x.output
    leave(-1)
    assert "expired" in cli(a, "cluster", "token", "--list").stdout
    # The leader notices the expiry in the background, and then ends the mount whose clock was not shifted.
    assert lagging.process.wait(90) == 1
    assert "about to expire" in x.output and "token has expired" in x.refusal()
    said = cli(a, "cluster", "token", "--client", "--expires", "6M").stderr
    assert "read as 6 minutes, not as 6 months" in said and "expires in 6 minutes" in said
    last = json.loads(cli(a, "cluster", "token", "--list", "--json").stdout)[-1]["id"]
    for _ in range(2):
        assert "unwritten data" in cli(a, "cluster", "token", "--revoke", last, "--dry-run").stdout
    assert "for good" in cli(a, "cluster", "remove", "a", "--dry-run").stdout
    for flags, message in [("--client --bucket missing", 'no bucket "missing"'), ("--bucket home", "--client"), ("--read-only", "--client"),
                           ("--client --bucket home/dir", "cannot be limited to a directory")]:
        assert message in cli(a, "cluster", "token", *flags.split(), check=False).stderr


def test_a_subdirectory_is_mounted_as_the_root(site):
    a = site.node("a", "--init").start()
    for key in ["teams/ml/model", "teams/other"]:
        a.s3().put_object(Bucket="home", Key=key, Body=BODY)
    a.s3().create_bucket(Bucket="flat")
    token, scoped = site.token(a, "--client"), site.token(a, "--client", "--bucket", "home")
    for bucket, path, message in [("home", "teams/missing", "no directory teams/missing"), ("home", "teams/other", "no directory"),
                                  ("flat", "teams", "flat bucket")]:
        assert message in mount(site, "x", bucket, token, "--subdir", path).refusal()
    assert "without '..'" in run(HOLDFAST, "mount", a.data, site.work, "--subdir", "a/../b", check=False).stderr

    cli(a, "quota", "set", "home", "--path", "teams/ml", "--bytes", "8M")
    x = mount(site, "x", "home", scoped, "--subdir", "/teams/ml/").start()
    wait_for("df to show the quota", lambda: shutil.disk_usage(x.mnt).total == 8 << 20)
    y = mount(site, "y", "home", token, "-o", "subdir=teams").start()
    assert os.listdir(x.mnt) == ["model"] and not os.path.exists(x.path(".snapshots"))
    os.mkdir(x.path("runs"))
    os.rename(x.path("model"), x.path("runs/model"))
    assert Path(y.path("ml/runs/model")).read_bytes() == BODY
    os.rename(y.path("ml"), y.path("renamed"))
    Path(y.path("renamed/new")).write_text("seen")
    assert sorted(os.listdir(x.mnt)) == ["new", "runs"]
    assert a.s3().get_object(Bucket="home", Key="teams/renamed/runs/model")["Body"].read() == BODY
