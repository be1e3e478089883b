"""Runs the commands of the manual and compares the output with what the pages show.

Only paths and addresses are substituted. In an expected line, `...` stands for any text, and a time for any time.
With `figures_vary`, the rules of transcripts.py apply.
"""
import contextlib
import os
import pathlib
import shutil
import textwrap

import pytest

from cluster import HOLDFAST, run
from support.disks.loop_devices import Loops
from support.loopback import Site, status_when, voters
from support.manual import CONTENT, Reader, one_host
from support.releases.fixtures import NEWEST_LEVEL, RELEASED_LEVEL, unpacked
from support.s3.access import create_key, key_command
from support.tiers import serial_devices
from support.transcripts import blocks

pytestmark = pytest.mark.root


@pytest.fixture
def six_disks(work):
    reader = Reader(work, "mnt/disk1/holdfast", "srv/files", HOLDFAST_TEST_FOLDERS_ARE_DEVICES="1")
    for directory in ["backup", *(f"mnt/disk{n}" for n in range(1, 9))]:
        os.makedirs(f"{work}/{directory}")
    try:
        reader.follow("deploy/by-hand.md", "One host")
        reader.kept_file().write_bytes(CONTENT)
        reader.sync()
        yield reader
    finally:
        reader.destroy()


def test_the_start_here_example_of_help(work):
    reader = Reader(work, "data", "mnt")
    try:
        reader.enter(textwrap.dedent(run(HOLDFAST, "--help").stdout.split("Start here:\n")[1]))
        assert os.path.ismount(reader.mnt) and reader.endpoint
    finally:
        reader.destroy()


def test_getting_started(work):
    reader = Reader(work, "data", "mnt")
    try:
        reader.follow("start/quick-start.md", "Start a cluster")
        output = reader.follow("start/quick-start.md", "Use the mount and S3").splitlines()
        assert "hello" in output and "health     ok" in output
        assert "/_console/#link=" in reader.follow("start/quick-start.md", "See the files in a browser")
        reader.stop()
    finally:
        reader.destroy()


def test_snapshots_and_quotas(work):
    with one_host(work) as reader:
        reader.follow("use/buckets.md", "Set a quota")
        reader.follow("use/buckets.md", "Change or remove a quota")
        for heading in ["Limit users and groups", "See your own usage"]:
            reader.follow("use/buckets.md", heading, figures_vary=True)
        assert "teams/ml" not in reader.shell("holdfast quota list")
        for heading in ["Take a snapshot", "Get a deleted file back", "See what has changed", "Restore a directory or a bucket",
                        "Take snapshots on a schedule", "Space", "Backing up a snapshot"]:
            reader.follow("use/snapshots.md", heading)
        assert "./project/notes.txt" in reader.shell("tar -tf home.tar")
        names = os.listdir(reader.path(".snapshots"))
        assert "before-upgrade" not in names and any(name.startswith("before-restore-") for name in names)
        assert {path.name: path.read_text() for path in pathlib.Path(reader.path("project")).iterdir()} == {
            "app.conf": "port = 80\n", "notes.txt": "first draft\n"}


def test_buckets(work):
    with one_host(work) as reader:
        for heading in ["Clone a bucket", "Rename a bucket", "Delete a bucket", "Watch a clone or a deletion"]:
            reader.follow("use/buckets.md", heading)
        assert "/_console/#link=" in reader.follow("use/console.md", "Open it")
        for heading in ["Create a link", "Accept uploads"]:
            assert "/_console/shared.html#" in reader.follow("use/share-a-folder.md", heading)
        assert "deleted the key" in reader.follow("use/share-a-folder.md", "End a link")
        reader.follow("operate/monitor.md", "Find out where a file is stored")
        reader.follow("operate/space.md", "See what takes the space", figures_vary=True)
        assert "2+1" in reader.follow("use/buckets.md", "Create a bucket")
        reader.follow("use/buckets.md", "Change the code")
        assert {bucket["name"]: bucket["code"] for bucket in reader.status()["buckets"]} == {"home": "4+2", "scratch": "4+2"}


def test_replacing_and_retiring_disks(six_disks):
    six_disks.stop()
    six_disks.lose_disk(3)
    assert six_disks.start().status()["health"] == "degraded"
    for page, heading in [("recover/a-disk.md", "Replace the disk"), ("recover/a-disk.md", "Rebuilding an OSD in place"),
                          ("recover/a-disk.md", "Find the drive"), ("recover/a-disk.md", "Take a disk offline"),
                          ("operate/grow-and-shrink.md", "Retiring a working disk")]:
        six_disks.follow(page, heading)
        six_disks.wait_until_healthy()
    six_disks.follow("operate/maintain.md", "Scrub")
    assert six_disks.restart().kept_file().read_bytes() == CONTENT


@serial_devices
def test_forming_a_cluster_on_block_devices_and_replacing_one(work):
    reader = Reader(work, "mnt/meta1/holdfast", "srv/files", HOLDFAST_TEST_FOLDERS_ARE_DEVICES="1")
    for directory in ["dev", "srv/files", "mnt/meta1", "mnt/meta2", "mnt/meta3"]:
        os.makedirs(f"{work}/{directory}")
    with contextlib.closing(Loops(work)) as loops:
        for letter in "bcdefgh":
            os.symlink(loops.add(128), f"{work}/dev/sd{letter}")
        try:
            assert "Type yes" in reader.follow("deploy/one-host.md", "Block devices")
            reader.kept_file().write_bytes(CONTENT)
            reader.sync()
            reader.wait_until_healthy()
            reader.follow("recover/a-disk.md", "Block devices")
            reader.wait_until_healthy()
            reader.stop()
            reader.enter("holdfast up --meta /mnt/meta2/holdfast --mount /srv/files")
            assert os.path.realpath(reader.status()["osds"][2]["path"]) == loops.devices[-1]
            assert reader.kept_file().read_bytes() == CONTENT
        finally:
            reader.destroy()


def test_upgrading(work):
    with unpacked(work, "compressed") as cluster:
        reader = Reader(cluster.work, "data", "mnt")
        (cluster.root / "backup").mkdir()
        cluster.start()
        reader.follow("deploy/by-hand.md", "Upgrade one host")
        assert (cluster.root / "backup/holdfast.meta").stat().st_size > 0
        cluster.restart().assert_level(RELEASED_LEVEL)
        reader.follow("operate/upgrade.md", "Raise the format level")
        cluster.assert_level(NEWEST_LEVEL)
        cluster.dataset.verify(cluster)


def test_restoring_a_backup(six_disks):
    deleted, _ = create_key(six_disks, "contractor")
    for heading in ["Back up the metadata", "Back up the keys", "Check the metadata"]:
        six_disks.follow("operate/back-up.md", heading, figures_vary=True)
    for name in ("credentials", "sealing.key"):
        copy = pathlib.Path(six_disks.work, "backup", name)
        assert copy.read_bytes() == pathlib.Path(six_disks.data, name).read_bytes() and copy.stat().st_mode & 0o077 == 0
    pathlib.Path(six_disks.path("new.txt")).write_bytes(CONTENT)
    six_disks.sync()
    key_command(six_disks, "delete", deleted)
    six_disks.stop()
    output = six_disks.follow("recover/the-metadata.md", "Restoring a backup", figures_vary=True)
    assert f"  S3 key {deleted} contractor: read-write, all buckets\n" in output
    six_disks.expect("recover/the-metadata.md", "Removed rights return", output)
    with six_disks.selecting_as_on("recover/the-metadata.md"):
        assert f"deleted the key {deleted}" in six_disks.enter(blocks("recover/the-metadata.md", "Removed rights return", "sh"))
    six_disks.follow("recover/the-metadata.md", "Checking and confirming")
    assert os.listdir(six_disks.mnt) == ["kept"]
    assert six_disks.kept_file().read_bytes() == CONTENT


@pytest.mark.full
def test_losing_the_disk_with_the_database(six_disks):
    six_disks.stop()
    six_disks.lose_disk(1)
    six_disks.expect("recover/the-metadata.md", "The disk with the database is lost", six_disks.start().output)
    assert six_disks.kept_file().read_bytes() == CONTENT


@pytest.mark.full
def test_starting_without_a_quorum(six_disks):
    six_disks.stop()
    for number in range(3, 7):
        shutil.rmtree(f"{six_disks.work}/mnt/disk{number}/holdfast/meta")
    assert "--accept-stale" in run(*six_disks.command(), env=six_disks.env, check=False, timeout=60).stderr
    six_disks.follow("recover/the-metadata.md", "Startup asks for --accept-stale")
    six_disks.follow("recover/the-metadata.md", "Checking and confirming")
    assert six_disks.kept_file().read_bytes() == CONTENT


@pytest.mark.full
def test_replacing_a_voter_and_recovering_from_a_lost_majority(work):
    with Site(work) as site:
        a, b, c = site.three_voters()
        c.kill()
        shutil.rmtree(f"{c.data}/meta")
        c.start(120)
        status_when(a, lambda status: voters(status) == ["a", "b", "c"] and status["tolerance"]["metadata"]["hosts"] == 1)

        for node in (a, b, c):
            node.kill()
        Reader(a.work, "data", "mnt").follow("recover/the-metadata.md", "A majority of the voters is lost")
        status_when(a.start(120), lambda status: voters(status) == ["a"])
