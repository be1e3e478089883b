"""Mounts whose token refuses changes by root."""
import contextlib
import errno
import fcntl
import json
import mmap
import os
from pathlib import Path

import pytest

from cluster import HOLDFAST, run
from support import tiers
from support.loopback import Site, cli

pytestmark = pytest.mark.root

USER = 2001


@pytest.fixture
def site(work):
    os.chmod(work, 0o755)
    with Site(work) as site:
        yield site


@contextlib.contextmanager
def as_user():
    os.seteuid(USER)
    try:
        yield
    finally:
        os.seteuid(0)


def start(site, *flags):
    """A node, a mount with an ordinary token, and a squashing mount. The user owns the directory `d`."""
    a = site.node("a", "--init", "--osds", 1).start()
    plain = site.mount("plain", "a", "home", site.token(a, "--client")).start()
    os.mkdir(plain.path("d"))
    os.chown(plain.path("d"), USER, USER)
    squashed = site.mount("squashed", "a", "home", site.token(a, "--client", "--root-squash", "--name", "lab"), *flags).start()
    return a, plain, squashed


def errno_of(call):
    try:
        call()
    except OSError as error:
        return error.errno
    return 0


def state(directory):
    listing = run("find", directory, "-printf", r"%P %y %m %U %G %s %n %T@\n").stdout
    return sorted(listing.splitlines()), Path(directory, "f").read_bytes(), os.listxattr(f"{directory}/f")


@pytest.mark.parametrize("binding", ["dev", tiers.full("fuser")])
def test_root_reads_everything_and_changes_nothing(site, binding):
    a, plain, squashed = start(site, "-o", f"binding={binding}")
    d = Path(squashed.path("d"))
    f, new = d / "f", d / "new"
    with as_user():
        f.write_text("private")
        f.chmod(0o600)
        os.setxattr(f, "user.a", b"1")
        (d / "empty").mkdir()
    before = state(plain.path("d"))

    with open(f) as reader:
        changes = {
            "open for writing": lambda: os.open(f, os.O_WRONLY),
            "open for both": lambda: os.open(f, os.O_RDWR),
            "open for reading, with O_TRUNC": lambda: os.open(f, os.O_RDONLY | os.O_TRUNC),
            "create": lambda: os.open(new, os.O_RDONLY | os.O_CREAT),
            "truncate": lambda: os.truncate(f, 0),
            "mkdir": new.mkdir,
            "mknod": lambda: os.mkfifo(new),
            "symlink": lambda: new.symlink_to("f"),
            "link": lambda: os.link(f, new),
            "rename": lambda: f.rename(new),
            "unlink": f.unlink,
            "rmdir": (d / "empty").rmdir,
            "chmod": lambda: f.chmod(0o666),
            "fchmod": lambda: os.fchmod(reader.fileno(), 0o666),
            "chown": lambda: os.chown(f, 0, 0),
            "utime": lambda: os.utime(f, (1, 1)),
            "futimens": lambda: os.utime(reader.fileno(), (1, 1)),
            "setxattr": lambda: os.setxattr(f, "user.b", b"2"),
            "removexattr": lambda: os.removexattr(f, "user.a"),
        }
        if binding == "dev":
            changes["tmpfile"] = lambda: os.open(d, os.O_TMPFILE | os.O_RDWR)
        assert {name: errno_of(change) for name, change in changes.items()} == dict.fromkeys(changes, errno.EACCES)

        fcntl.flock(reader, fcntl.LOCK_SH)
        assert reader.read() == "private" and os.getxattr(f, "user.a") == b"1"
    assert run("rm", "-rf", d, check=False).returncode == 1
    run(HOLDFAST, "admin", "sync", squashed.mnt)

    assert state(plain.path("d")) == state(d) == before
    assert squashed.output.count("refuses changes by root") == 1 and "root squash" in squashed.output
    assert json.loads(run(HOLDFAST, "status", squashed.mnt, "--json").stdout)["token"]["root_squash"]
    scopes = {token["name"]: token["scope"] for token in json.loads(cli(a, "token", "list", "--json").stdout)}
    assert scopes["lab"]["root_squash"] and scopes["lab"]["summary"] == "root-squash:rw:*"


def test_users_keep_their_descriptors_mappings_and_restores(site):
    a, plain, squashed = start(site, "--supervise")
    site.callback(squashed.stop)
    f = Path(squashed.path("d/f"))
    with as_user():
        descriptor = os.open(f, os.O_RDWR | os.O_CREAT)

    # Root uses the user's descriptor, and the kernel writes the mapped page back as uid 0.
    with open(descriptor, "r+b", buffering=0) as file:
        file.write(b"written")
        os.posix_fallocate(descriptor, 0, 8192)
        file.truncate(4096)
        with mmap.mmap(descriptor, 4096) as mapping:
            mapping[7:14] = b" mapped"
            mapping.flush()
        os.fsync(descriptor)
    assert Path(plain.path("d/f")).read_bytes() == b"written mapped".ljust(4096, b"\0")

    run(HOLDFAST, "admin", "restart", squashed.mnt)
    assert errno_of(f.unlink) == errno.EACCES

    cli(a, "bucket", "set", "home", "--keep-versions", "1d")
    with as_user():
        f.unlink()
    run(HOLDFAST, "admin", "sync", squashed.mnt)
    refused = run(HOLDFAST, "versions", "restore", f, check=False)
    assert refused.returncode == 1 and "refuses changes by root" in refused.stderr and not f.exists()

    # The user may be unable to reach the checkout.
    with open(HOLDFAST, "rb") as binary:
        run(f"/proc/self/fd/{binary.fileno()}", "versions", "restore", f, user=USER, pass_fds=[binary.fileno()], cwd="/")
    assert f.read_bytes().startswith(b"written mapped")


@pytest.mark.full
def test_the_token_keeps_its_other_limits_and_ends_with_its_revocation(site):
    a = site.node("a", "--init", "--osds", 1).start()
    cli(a, "bucket", "create", "team")
    for flags in (["--root-squash"], ["--admin", "--root-squash"], ["--client", "--read-only", "--root-squash"]):
        assert cli(a, "token", "create", *flags, check=False).returncode == 2

    token = site.token(a, "--client", "--root-squash", "--bucket", "team", "--expires", "30d", "--name", "lab")
    assert "does not allow the bucket home" in site.mount("x", "a", "home", token).refusal()
    cli(a, "bucket", "rename", "team", "group")
    assert "root-squash:rw:group" in cli(a, "token", "list").stdout

    x = site.mount("x", "a", "group", token).start()
    assert "expires in 30 days" in x.output
    cli(a, "token", "revoke", "lab", "--yes")
    assert x.process.wait(120) == 1
