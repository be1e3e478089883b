"""The main job and the kill -9 rounds with the data on MinIO, which checks signatures and survives a restart."""
import io
import os
import random
import shutil
import tarfile
from pathlib import Path

import pytest

from cluster import REPO, run, wait_for
from support.servers.s3_servers import Minio
from support.stores import load, refusal, save, start_copy
from support.workloads import main_job
from support.workloads.kill_rounds import kill_rounds

pytestmark = [pytest.mark.root, pytest.mark.full, pytest.mark.skipif(not Minio.program, reason="needs minio, or micromamba to install it")]


@pytest.fixture(scope="module")
def minio(module_work):
    with Minio(module_work) as server:
        yield server


@pytest.fixture(scope="module")
def shared(minio, module_work):
    c = minio.cluster(module_work, "main jöb+1")
    yield c.start()
    c.destroy()


@pytest.fixture
def source(work):
    """Smaller than the main job's tree, because each file read costs a GET."""
    tree = shutil.copytree(REPO / "fs", Path(work, "source"))
    (tree / "empty").touch()
    (tree / "run.sh").write_text("#!/bin/sh\n")
    (tree / "link").symlink_to("run.sh")
    os.link(tree / "run.sh", tree / "hard")
    return tree


test_a_source_tree_is_the_same_byte_for_byte = main_job.a_source_tree_is_the_same_byte_for_byte
test_git_clone_and_fsck = main_job.git_clone_and_fsck
test_sqlite_with_full_synchronisation = main_job.sqlite_with_full_synchronisation
test_aws_cli_round_trips = main_job.aws_cli_round_trips_and_each_door_sees_the_other
test_boto3_multipart_of_200_mib = main_job.boto3_multipart_of_200_mib


def test_fio_verifies_what_it_wrote(shared, module_work):
    main_job.fio_verifies_what_it_wrote(shared, module_work, 1, "io_uring")
    run("rm", "-r", shared.path("fio-1-io_uring"))


def test_ten_thousand_small_files_take_under_500_puts(shared, work):
    # Half of the files are too large to be inline.
    files = {f"many/{n // 100}/{n}": random.randbytes(17_000 if n % 2 else 500) for n in range(10_000)}
    with tarfile.open(f"{work}/many.tar", "w") as archive:
        for name, data in files.items():
            info = tarfile.TarInfo(name)
            info.size = len(data)
            archive.addfile(info, io.BytesIO(data))
    before = shared.metrics()["holdfast_store_puts_total"]
    run("tar", "--no-same-owner", "--no-same-permissions", "-xf", f"{work}/many.tar", "-C", shared.mnt, timeout=500)
    shared.sync()
    puts = shared.metrics()["holdfast_store_puts_total"] - before
    print(f"{puts:.0f} PUTs")
    assert puts < 500
    shared.restart()
    assert all(load(shared, name) == files[name] for name in list(files)[::37])


def test_an_fsync_waits_for_the_server_to_restart(shared, minio):
    original = Path(shared.work, "original")
    original.write_bytes(os.urandom(9 << 20))
    minio.kill()
    copy = start_copy(original, shared.path("outage"))
    wait_for("the outage in status", lambda: (store := shared.status()["store"])["buffered_bytes"] and store["state"] == "unavailable")
    assert copy.poll() is None
    minio.start()
    assert copy.wait(120) == 0
    shared.drop_caches()
    assert load(shared, "outage") == original.read_bytes()
    wait_for("health", lambda: shared.status()["health"] == "ok")


def test_deleting_all_files_leaves_only_the_marker(shared, minio):
    save(shared, "last")
    run("rm", "-r", *Path(shared.mnt).iterdir(), timeout=400)
    wait_for("an empty prefix", lambda: list(minio.keys("main jöb+1")) == ["main jöb+1/history", "main jöb+1/holdfast.json"], 180)


def test_kill_9_under_load(minio, work):
    kill_rounds(minio.cluster(work, "killed"), int(os.environ.get("HOLDFAST_KILL_ROUNDS", "5")))


def test_a_wrong_secret_is_refused_and_not_printed(minio, work):
    wrong = Path(work, "wrong")
    wrong.write_text(minio.credentials.read_text().replace(minio.secret, "not-the-secret"))
    said = refusal(f"{work}/data", *minio.flags("p")[:-1], wrong)
    assert "rejected: SignatureDoesNotMatch" in said and "not-the-secret" not in said
