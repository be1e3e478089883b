"""A host that began with one disk protects its metadata and its data once it has more."""
import json
import os
import shutil
from pathlib import Path

import pytest

from cluster import Cluster, filesystem, wait_for
from support.loopback import Site, address, cli, status_when
from support.tiers import full

SEPARATE = {"HOLDFAST_TEST_FOLDERS_ARE_DEVICES": "1"}
NETWORKED = ["--init", "--host", "a", "--listen", address("a")]
MIB = 1 << 20


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site


def one_disk(site, code=None, options=(), osds=1):
    node = Cluster(site.work, dirs=[site.work / "disk0"], osds=osds, code=code, mount=False, options=options, env=SEPARATE)
    return site.adopt(node).start()


def add_disks(site, node, numbers):
    for number in numbers:
        cli(node, "disk", "add", site.work / f"disk{number}")
        node.dirs.append(str(site.work / f"disk{number}"))


def put(node, prefix):
    bodies = {f"{prefix}{size}": os.urandom(size) for size in (100, 60_000, MIB)}
    for key, body in bodies.items():
        node.s3().put_object(Bucket="home", Key=key, Body=body)
    return bodies


def assert_stored(node, bodies):
    s3 = node.s3()
    assert [key for key, body in bodies.items() if s3.get_object(Bucket="home", Key=key)["Body"].read() != body] == []


def conditions(status):
    return {found["code"] for found in status["conditions"]}


def codes(status):
    return {"default": status["code"]} | {bucket["name"]: bucket["code"] for bucket in status["buckets"]}


def growth_rounds(node):
    return next(worker["done"] for worker in node.status()["workers"] if worker["name"] == "growth")


def until_ok(node, condition=lambda status: True):
    return wait_for("health ok", lambda: (status := node.status())["health"] == "ok" and condition(status) and status, 120)


def restart_without(node, numbers):
    node.kill()
    for number in numbers:
        shutil.rmtree(node.dirs[number])
    node.data = next(directory for directory in node.dirs if os.path.exists(directory))
    node.start()


@pytest.mark.parametrize(("code", "options"), [("1+0", []), (None, []), full("1+0", NETWORKED), full(None, NETWORKED)])
def test_a_host_that_began_with_one_disk_survives_the_loss_of_that_disk(site, code, options):
    node = one_disk(site, code, options)
    bodies = put(node, "first")
    # The restart checkpoints the database, so the log alone cannot rebuild it.
    node.restart()
    add_disks(site, node, range(1, 6))
    cli(node, "bucket", "set", "home", "--code", "4+2", "--yes")

    status = until_ok(node)
    assert status["tolerance"]["metadata"]["disks"] == 2
    assert [copy["role"] for copy in status["metadata"]["log"]].count("copy") == 3
    assert json.loads(Path(node.dirs[5], "holdfast.json").read_text())["metadata_copies"] == 3
    wait_for("two copies of the database", lambda: [copy["whole"] for copy in node.status()["metadata"]["copies"]] == [True, True])
    bodies |= put(node, "later")

    restart_without(node, [0])
    assert_stored(node, bodies)
    assert node.status()["health"] == "degraded"


def test_the_snapshots_of_the_metadata_are_reencoded_for_a_stronger_bucket(site):
    node = site.adopt(Cluster(site.work, dirs=[site.work / f"disk{n}" for n in range(2)], code="1+1", mount=False, env=SEPARATE)).start()
    bodies = put(node, "first")
    cli(node, "admin", "meta", "snapshot")
    add_disks(site, node, range(2, 6))
    cli(node, "bucket", "set", "home", "--code", "4+2")

    assert until_ok(node)["tolerance"]["metadata"]["disks"] == 2
    node.stop()
    restart_without(node.start(), [0, 1])
    assert_stored(node, bodies)


def test_a_copy_of_the_database_takes_over_without_a_restart_after_disks_were_added(site):
    node = one_disk(site, "1+0")
    bodies = put(node, "first")
    add_disks(site, node, range(1, 4))
    cli(node, "bucket", "set", "home", "--code", "2+1")
    until_ok(node, lambda status: [copy["whole"] for copy in status["metadata"]["copies"]] == [True])

    Path(node.data, "meta", "state.redb").unlink()
    wait_for("the takeover", lambda: not node.status()["metadata"]["path"].startswith(node.data))
    bodies |= put(node, "later")
    assert_stored(node.restart(), bodies)


def test_codes_that_nobody_chose_follow_the_disks_from_the_third_on(site):
    node = one_disk(site)
    bodies = put(node, "first")
    add_disks(site, node, [1])
    before = growth_rounds(node)
    wait_for("a look at the disks", lambda: growth_rounds(node) > before + 1)
    assert codes(node.status()) == {"default": "1+0", "home": "1+0"}

    add_disks(site, node, range(2, 6))
    status = until_ok(node, lambda status: codes(status) == {"default": "4+2", "home": "4+2"})
    assert status["tolerance"] == {kind: {"hosts": 0, "disks": 2} for kind in ("data", "metadata")}
    node.s3().create_bucket(Bucket="flat")
    assert codes(node.status())["flat"] == "4+2"

    restart_without(node, [3])
    assert_stored(node, bodies)
    assert node.status()["code"] == "4+2"


@pytest.mark.root
def test_health_is_degraded_until_another_disk_has_space_for_the_metadata(site):
    node = one_disk(site, "1+0")
    point = Path(site.enter_context(filesystem(site.work, 256)))
    site.callback(node.kill)
    cli(node, "disk", "add", point / "data")
    space = os.statvfs(point)
    with open(point / "other", "wb") as other:
        os.posix_fallocate(other.fileno(), 0, space.f_bavail * space.f_frsize - 4 * MIB)

    cli(node, "bucket", "create", "mirrored", "--code", "1+1")
    wait_for("the obstacle", lambda: "no space for a copy" in str(node.status()["workers"]))
    status = node.status()
    assert status["health"] == "degraded" and "MetadataUnderprotected" in conditions(status)

    (point / "other").unlink()
    assert [copy["role"] for copy in until_ok(node)["metadata"]["log"]] == ["copy", "copy"]


def test_two_hosts_are_warned_of_the_only_copy_of_the_metadata(site):
    a = site.node("a", "--init").start()
    site.joiner("b", site.token(a)).start()
    assert "SingleMetadataCopy" in conditions(status_when(a, lambda status: status["tolerance"]["data"]["disks"] == 1))
