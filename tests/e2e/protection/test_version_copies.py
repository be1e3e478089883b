"""`versions restore FILE --to PATH` writes a version to a new file, and changes nothing else."""
import json
import os
import stat
from pathlib import Path

import pytest

from cluster import HOLDFAST, run
from support import version_history
from support.loopback import Site, cli
from support.servers import etcd_servers
from support.version_history import HOME, keep, versions

pytestmark = pytest.mark.root
home, top = version_history.home, version_history.top
ALICE, BOB = 7001, 7002
LARGE = os.urandom(5 << 20)


def restore_as(uid, *args, **options):
    with open(HOLDFAST, "rb") as binary:
        command = [f"/proc/self/fd/{binary.fileno()}", "versions", "restore", *args]
        return run(*command, user=uid, group=uid, extra_groups=[], cwd="/", pass_fds=[binary.fileno()], env={}, **options)


def write_versions(node, key, *bodies):
    s3 = node.s3()
    return [s3.put_object(**HOME, Key=key, Body=body)["VersionId"] for body in bodies]


def test_a_version_goes_to_a_new_file_on_the_mount_or_elsewhere(home, top, work):
    file, outside = top / "notes", Path(work)
    first, _, _ = write_versions(home, f"{top.name}/notes", LARGE, b"second", b"present")
    before = json.loads(versions("list", file, "--json").stdout)

    assert "would write" in versions("restore", file, "--to", top / "old", "--dry-run").stdout and os.listdir(top) == ["notes"]
    versions("restore", file, "--to", top / "old")
    assert first in versions("restore", file, "--to", top / "first", "--version-id", first).stdout
    versions("restore", file, "--to", outside, "--version-id", first)
    versions("restore", file, "--to", outside / "now", "--at", "1ms")
    assert [path.read_bytes() for path in (top / "old", outside / "now", file)] == [b"second", b"present", b"present"]
    assert (top / "first").read_bytes() == (outside / "notes").read_bytes() == LARGE
    assert {stat.S_IMODE(path.stat().st_mode) for path in (top / "first", outside / "notes")} == {0o600}
    assert json.loads(versions("list", file, "--json").stdout) == before

    for words, says in [
        ([file, "--to", top / "old"], "replaces nothing"), ([file, "--to", top / "absent/old"], "does not exist"),
        ([top, "--to", top / "new"], "is a directory"), ([top / "absent", "--to", top / "new"], "no such old version"),
        ([file, "--to", top / "new", "--at", "1y"], "no such old version"), ([file, "--to", top / "new", "--overwrite"], "cannot be used"),
        ([f"home:/{top.name}/notes", "--to", top / "new", "--data", home.data], "on a mount"),
    ]:
        assert says in versions("restore", *words, check=False).stderr
    assert sorted(os.listdir(top)) == ["first", "notes", "old"] and (top / "old").read_bytes() == b"second"

    file.unlink()
    versions("purge", file, "--yes")
    home.drop_caches()
    assert (top / "first").read_bytes() == LARGE
    cli(home, "meta", "check")


def test_a_user_of_a_remote_mount_copies_only_its_own_versions_within_its_rights(work):
    os.chmod(work, 0o711)
    with Site(work) as site:
        a = keep(site.node("a", "--init", "--osds", 1).start())
        x = site.mount("x", "a", "home", site.token(a, "--client", "--bucket", "home")).start()
        team, closed = Path(x.path("team")), Path(x.path("closed"))
        closed.mkdir()
        team.mkdir()
        team.chmod(0o777)
        (team / "secret").write_bytes(LARGE)
        os.chown(team / "secret", ALICE, ALICE)
        version_history.finish(a)
        (team / "secret").unlink()

        assert "no such old version" in restore_as(BOB, team / "secret", "--to", team / "taken", check=False).stderr
        assert "Permission denied" in restore_as(ALICE, team / "secret", "--to", closed, check=False).stderr
        restore_as(ALICE, team / "secret", "--to", team / "old")
        assert (team / "old").read_bytes() == LARGE and (team / "old").stat().st_uid == ALICE
        assert a.s3().get_object(**HOME, Key="team/old")["Body"].read() == LARGE

        cli(a, "quota", "set", "home", "--user", ALICE, "--bytes", "6M")
        assert "quota" in restore_as(ALICE, team / "secret", "--to", team / "again", check=False).stderr
        assert os.listdir(team) == ["old"] and os.listdir(closed) == []


@pytest.mark.full
def test_a_large_file_on_etcd_and_a_store_is_appended_to_and_copied_under_a_quota_without_versions(work):
    with etcd_servers.Site(work) as site:
        site.start_etcd()
        site.start_store()
        c = site.process().start()
        file, body = Path(c.path("large")), LARGE * 14
        file.write_bytes(body)
        cli(keep(c), "quota", "set", "home", "--bytes", "150M", "--live-only")
        for _ in range(3):
            version_history.finish(c)
            with open(file, "ab") as appended:
                appended.write(b"more")

        versions("restore", file, "--to", c.path("first"), "--version-id", "null")
        assert "quota" in versions("restore", file, "--to", c.path("second"), check=False).stderr
        c.restart()
        assert Path(c.path("first")).read_bytes() == body and file.read_bytes() == body + b"more" * 3
        assert json.loads(cli(c, "quota", "list", "--json").stdout)[0]["bytes"] == 2 * len(body) + 12
        cli(c, "meta", "check")
