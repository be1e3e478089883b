"""An MPI-IO program writes one file through four mounts."""
import array
from pathlib import Path

import pytest

from cluster import run

pytestmark = [pytest.mark.full, pytest.mark.root, pytest.mark.timeout(900)]

MODES = ["regions", "collective", "independent"]
WORDS = 4 * 100 * 5876


def test_four_ranks_write_one_file_through_four_mounts(lab):
    program = Path(lab.work, "checkpoint")
    run("mpicc.mpich", "-O1", "-Wall", "-o", program, Path(__file__).with_name("checkpoint.c"))
    nodes = lab.cluster()
    mounts = [lab.mount(name) for name in "wxyz"]
    # MPI listens on every interface, so it gets a network namespace. Waiting ranks spin, so they get a low priority.
    host = lab.host("ranks")
    launcher = "env UCX_TLS=self,sm nice -n 19 mpiexec.mpich -launcher fork -hosts 127.0.0.1 -localhost 127.0.0.1 -n 4".split()
    for mode in MODES:
        output = host.run(*launcher, program, mode, *(mount.path(mode) for mount in mounts), timeout=280).stdout
        assert output.count(f"verified {WORDS} words") == 4, output

    # The synced files need nothing from the mounts.
    for mount in mounts:
        mount.kill()
    expected = array.array("q", range(WORDS, 2 * WORDS)).tobytes()
    intact = [mode for mode in MODES if nodes[0].s3().get_object(Bucket="shared", Key=mode)["Body"].read() == expected]
    assert intact == MODES
