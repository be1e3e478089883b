"""The process stays within `--memory` plus the 100 MiB that the manual allows for code and buffers."""
import os
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import Cluster
from tiers import full

pytestmark = pytest.mark.root


@pytest.mark.parametrize("size, files", [(4000, 500), full(4000, 8000), full(20_000, 4000), full(100_000, 1000)])
def test_eight_threads_that_create_and_delete_small_files_stay_within_the_budget(work, size, files):
    c, body, kept = Cluster(work, options=["--memory", "64M"]), os.urandom(size), 100

    def churn(thread):
        for n in range(files):
            Path(c.path(f"{thread}-{n}")).write_bytes(body)
            if n >= kept:
                os.unlink(c.path(f"{thread}-{n - kept}"))

    try:
        c.start()
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(churn, range(8)))
        assert len(os.listdir(c.mnt)) == 8 * kept
        peak_mib = int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{c.process.pid}/status").read_text())[1]) >> 10
        print(f"{peak_mib} MiB resident at the peak")
        assert peak_mib <= 64 + 100
    finally:
        c.destroy()
