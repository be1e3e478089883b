"""The main job and the kill -9 rounds, on etcd alone and together with an S3 store."""
import shutil
import tempfile
from pathlib import Path

import pytest

from cluster import REPO
from support.servers.etcd_servers import Site
from support.workloads import main_job
from support.workloads.kill_rounds import kill_rounds

pytestmark = [pytest.mark.root, pytest.mark.full]


@pytest.fixture(scope="module", params=["osds", "store"])
def shared(request, module_work):
    with Site(tempfile.mkdtemp(dir=module_work)) as site:
        site.start_etcd()
        if request.param == "store":
            site.start_store()
        yield site.process(osds=6).start()


def test_a_source_tree_is_the_same_byte_for_byte(shared, work):
    source = shutil.copytree(REPO / "docs", Path(work, "source"))
    (source / "run.sh").write_text("#!/bin/sh\n")
    (source / "hard").hardlink_to(source / "run.sh")
    (source / "link").symlink_to("run.sh")
    main_job.a_source_tree_is_the_same_byte_for_byte(shared, source)


def test_git_clone_and_fsck(shared, work):
    main_job.git_clone_and_fsck(shared, work)


def test_fio_verifies_what_it_wrote(shared, work):
    main_job.fio_verifies_what_it_wrote(shared, work, 0, "psync")


test_sqlite_with_full_synchronisation = main_job.sqlite_with_full_synchronisation
test_aws_cli_round_trips = main_job.aws_cli_round_trips_and_each_door_sees_the_other


def test_kill_9_under_load(shared):
    shared.stop()
    kill_rounds(shared, 3)
