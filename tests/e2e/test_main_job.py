"""The main job on real input, through both doors, and again after a restart."""
import concurrent.futures
import os
import pathlib
import shutil
import subprocess
import tarfile

import pytest

from cluster import REPO, run
from support.tiers import full
from support.workloads import main_job
from support.workloads.main_job import manifest

pytestmark = [pytest.mark.usefixtures("shared"), pytest.mark.root]


@pytest.fixture(params=[("fs", 1), full((".", 3))], ids=["part", "whole"])
def source(request, work, shared):
    """A source tree: this repository's own files, several times over, with links, modes and an empty file."""
    src, (part, copies) = pathlib.Path(work, "source"), request.param
    shutil.rmtree(shared.path("tree"), ignore_errors=True)
    files = run("git", "-C", REPO, "ls-files", "-z", part).stdout.split("\0")
    for n in range(copies):
        for f in filter(None, files):
            if os.path.isfile(REPO / f):
                to = src / str(n) / f
                to.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(REPO / f, to)
    (src / "empty").write_bytes(b"")
    (src / "run.sh").write_text("#!/bin/sh\n")
    os.chmod(src / "run.sh", 0o750)
    os.symlink("run.sh", src / "link")
    os.symlink("/nowhere/at/all", src / "dangling")
    os.link(src / "run.sh", src / "hard")
    return src


def test_a_source_tree_is_the_same_byte_for_byte(shared, source):
    main_job.a_source_tree_is_the_same_byte_for_byte(shared, source)


def test_git_clone_and_fsck(shared, module_work):
    main_job.git_clone_and_fsck(shared, module_work)


@pytest.mark.parametrize("direct,engine", [(0, "psync"), full(1, "psync"), (1, "io_uring")])
def test_fio_verifies_what_it_wrote(shared, module_work, direct, engine):
    main_job.fio_verifies_what_it_wrote(shared, module_work, direct, engine)


def test_sqlite_with_full_synchronisation(shared):
    main_job.sqlite_with_full_synchronisation(shared)


@pytest.mark.timeout(900)
@pytest.mark.full
def test_ten_thousand_files_by_tar_and_a_restart(shared, module_work):
    root = pathlib.Path(module_work, "many")
    for d in range(100):
        (root / f"d{d:02}").mkdir(parents=True)
        for f in range(100):
            (root / f"d{d:02}" / f"f{f:02}").write_bytes(os.urandom((d * 100 + f) % 3000))
    archives = [os.path.join(module_work, f"many.{n}.tar") for n in range(10)]
    for n, archive in enumerate(archives):
        with tarfile.open(archive, "w") as t:
            for d in range(n, 100, 10):
                t.add(root / f"d{d:02}", f"many/d{d:02}")
    os.mkdir(shared.path("many"))
    # Each file waits for the device: several at once share its flushes.
    with concurrent.futures.ThreadPoolExecutor(len(archives)) as pool:
        list(pool.map(lambda a: run("tar", "-xf", a, "-C", shared.mnt, timeout=400), archives))
    assert sum(len(f) for _, _, f in os.walk(shared.path("many"))) == 10_000
    shared.drop_caches()
    run("diff", "-r", root, shared.path("many"), timeout=400)
    for archive in archives:
        run("tar", "--compare", "-f", archive, "-C", shared.mnt, timeout=240)
    run("rm", "-rf", shared.path("many/d00"))
    assert not os.path.exists(shared.path("many/d00"))
    everything_is_there_after_a_restart(shared)


def everything_is_there_after_a_restart(shared):
    before = manifest(shared.mnt)
    assert len(before) > 9000
    objects = sum(len(p.get("Contents", [])) for p in shared.s3().get_paginator("list_objects_v2").paginate(Bucket="home"))
    shared.restart()
    after = manifest(shared.mnt)
    assert after == before
    assert sum(len(p.get("Contents", [])) for p in shared.s3().get_paginator("list_objects_v2").paginate(Bucket="home")) == objects
    assert shared.responsive_status()["health"] == "ok"


def test_aws_cli_round_trips_and_each_door_sees_the_other(shared, module_work):
    main_job.aws_cli_round_trips_and_each_door_sees_the_other(shared, module_work)


@pytest.mark.full
def test_boto3_multipart_of_200_mib(shared, module_work):
    main_job.boto3_multipart_of_200_mib(shared, module_work)
