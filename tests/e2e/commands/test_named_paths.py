"""Paths that commands take and print: through bind mounts, and with names that are not UTF-8."""
import fcntl
import json
import os
from pathlib import Path

import pytest

from cluster import HOLDFAST, run
from support.loopback import Site, address, cli


@pytest.fixture
def site(work):
    with Site(work) as site:
        site.a = site.process("a", "up", "data", "--listen", address("a"), "--init", "--mount", "mnt", "--s3", "0", mount=True).start()
        yield site


def ask(node, *command):
    return json.loads(cli(node, *command, "--json").stdout)


@pytest.mark.parametrize("is_remote", [False, True])
def test_commands_recognise_a_bind_mount(site, is_remote):
    mount = site.mount("m", "a", "home", site.token(site.a, "--client")).start() if is_remote else site.a
    os.makedirs(mount.path("team/docs"))
    run(HOLDFAST, "admin", "sync", mount.mnt)
    cli(site.a, "snapshot", "create", "home", "first")
    bound, old = site.work / "bound", site.work / "old"
    for source, target in [("team", bound), (".snapshots/first/team", old)]:
        target.mkdir()
        run("mount", "--bind", mount.path(source), target)
        site.callback(run, "umount", "--lazy", target, check=False)

    def check(size):
        (bound / "docs/file").write_bytes(bytes(size))
        run(HOLDFAST, "admin", "sync", bound / "docs")
        assert json.loads(run(HOLDFAST, "status", bound, "--json").stdout)["pid"] == mount.process.pid
        infos = [ask(site.a, "info", path) for path in [bound / "docs/file", old / "docs"]]
        assert [(i["path"], i["snapshot"], i["bytes"]) for i in infos] == [("team/docs/file", None, size), ("team/docs", "first", 0)]

    check(3)
    assert ask(site.a, "quota", "set", "home", "--path", bound / "docs", "--files", 9)["path"] == "/team/docs"
    run("umount", "--lazy", mount.mnt)
    check(5)


def test_json_has_the_exact_bytes_of_names_that_are_not_utf8(site):
    def path(name):
        return Path(site.a.path(os.fsdecode(name)))

    def raw(rows, field="raw_path"):
        return sorted(bytes(row[field]) for row in rows if field in row)

    path(b"old\xfd").touch()
    run(HOLDFAST, "admin", "sync", site.a.mnt)
    cli(site.a, "snapshot", "create", "home", "first")
    path(b"old\xfd").rename(path(b"plain"))
    for name in [b"a\xfe", b"a\xff"]:
        path(name).touch()
    run(HOLDFAST, "admin", "sync", site.a.mnt)
    differences = ask(site.a, "snapshot", "diff", "home", "first")
    assert (raw(differences), raw(differences, "raw_from")) == ([b"a\xfe", b"a\xff"], [b"old\xfd"])
    assert r"a\xfe" in cli(site.a, "snapshot", "diff", "home", "first").stdout
    assert raw(ask(site.a, "snapshot", "restore", "home", "first", "--dry-run")["changes"]) == [b"a\xfe", b"a\xff", b"old\xfd"]
    with open(path(b"a\xfe")) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        assert raw([ask(site.a, "info", path(b"a\xfe"))]) == [b"a\xfe"]
        assert [name[-2:] for name in raw(ask(site.a, "client", "locks")["locks"])] == [b"a\xfe"]
