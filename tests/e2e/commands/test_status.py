"""What `status`, `df` and the listing commands report on nodes and remote mounts."""
import json
import os
import re

import pytest

from cluster import HOLDFAST, run, wait_for
from support.loopback import Site, cli, status_when
from support.transcripts import blocks, missing

pytestmark = pytest.mark.root


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site


def test_the_version_and_the_commit_are_shown_for_every_process(site):
    shown = run(HOLDFAST, "--version").stdout.removeprefix("holdfast ").strip()
    number, commit = re.fullmatch(r"(\d+\.\d+\.\d+) \((\S+)\)", shown).groups()
    a = site.node("a", "--init").start()
    x = site.mount("x", "a", "home", site.token(a, "--client")).start()
    status = a.status()
    remote = [session for session in status["sessions"] if session["address"]]
    entries = [status, *status["nodes"], *remote, json.loads(run(HOLDFAST, "status", x.mnt, "--json").stdout)]
    assert remote and {(entry["release"], entry["version"], entry["commit"]) for entry in entries} == {(number, number, commit)}
    assert cli(a, "status", "--all").stdout.count(shown) == 2 + len(status["sessions"])


def test_a_remote_mount_refuses_to_list_what_only_a_node_knows(site):
    a = site.node("a", "--init").start()
    x = site.mount("x", "a", "home", site.token(a, "--client")).start()
    backup = site.work / "backup"
    cli(a, "admin", "meta", "backup", backup)
    for command in ["fs list", "fs list --json", "admin osd list", "admin osd list --json", "admin clients", "admin locks", "quota list",
                    "key list", "snapshot list home", "admin unreadable", "admin meta holds", f"admin meta restore {backup} --dry-run"]:
        result = run(HOLDFAST, *command.split(), "--data", x.mnt, check=False)
        assert (result.returncode, result.stdout) == (1, "") and "run this command on a node" in result.stderr, result


def test_status_and_df_keep_the_last_known_space_of_stopped_nodes_and_status_says_so(site):
    a, b, c = site.three_voters()
    cli(a, "cluster", "set", "--code", "4+2")
    cli(a, "fs", "create", "shared", "--code", "4+2")
    x = site.mount("x", "abc", "shared", site.token(a, "--client")).start()
    before = status_when(a, lambda status: status["health"] == "ok")["space"]
    assert "unreachable" not in cli(a, "status").stdout
    b.kill()
    c.kill()
    wait_for("the note", lambda: "includes the last known space of 4 unreachable OSDs" in cli(a, "status").stdout)
    shown = blocks("operate/space.md", "Disk usage", "text").splitlines()
    assert shown and missing(shown, cli(a, "status").stdout) == []
    space, df = a.status()["space"], os.statvfs(x.mnt)
    assert space["unreachable_osds"] == 4
    # Other tests use the same filesystem.
    assert space["usable_free"] == pytest.approx(before["usable_free"], rel=0.25)
    assert space["usable_free"] == pytest.approx(df.f_bavail * df.f_frsize, rel=0.25)


def test_a_new_leader_does_not_advise_replacing_osds_that_have_yet_to_report(site):
    a = site.node("a", "--init", "--osds", 2).start()
    site.joiner("b", site.token(a), "--roles", "osd", "--osds", 1).start().kill()
    status = status_when(a.restart())
    texts = [found["text"] for found in status["conditions"]]
    # A slow machine may have marked the node down already.
    assert status["osds"][2]["state"] in ("unknown", "down") and not any("replace" in text for text in texts), texts
    assert status["osds"][2]["state"] == "down" or "osd.2 on b has not reported to the leader yet" in texts


def test_the_error_of_an_election_leaves_the_status_with_the_next_heartbeat(site):
    a = site.node("a", "--init", "--osds", 1).start()
    b = site.joiner("b", site.token(a), "--roles", "osd", "--osds", 1).start()

    def heartbeat():
        return next(worker for worker in b.status()["workers"] if worker["name"] == "heartbeat")

    a.kill()
    wait_for("a heartbeat to fail", lambda: heartbeat()["failing"], 120)
    a.start()
    wait_for("the error to leave", lambda: not re.search(r"^heartbeat ", cli(b, "status", check=False).stdout, re.M), 120)
    assert heartbeat()["last_error"] in cli(b, "status", "--all", check=False).stdout
