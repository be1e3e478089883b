"""The process stays within `--memory` plus the 100 MiB that the manual allows for code and buffers."""
import os
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import Cluster
from support.tiers import full

pytestmark = pytest.mark.root

# The resident code of a release build. The less optimized build that the tests run has about 22 MiB more.
RELEASE_CODE_MIB = 34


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
        status = Path(f"/proc/{c.process.pid}/status").read_text()
        peak_mib, code_mib = (int(re.search(rf"{field}:\s+(\d+)", status)[1]) >> 10 for field in ("VmHWM", "RssFile"))
        print(f"{peak_mib} MiB resident at the peak, with {code_mib} MiB of code")
        assert peak_mib - code_mib + RELEASE_CODE_MIB <= 64 + 100
    finally:
        c.destroy()


@pytest.mark.parametrize("limit_mib, flags, budget_mib", [(512, [], 256), full(4096, [], 1024), full(512, ["--memory", "300M"], 300)])
def test_the_default_budget_follows_the_limit_of_the_cgroup(work, limit_mib, flags, budget_mib):
    own = re.search(r"^\d+:memory:/(.*)", Path("/proc/self/cgroup").read_text(), re.M)
    parent, limit = (Path("/sys/fs/cgroup/memory", own[1]), "memory.limit_in_bytes") if own else (Path("/sys/fs/cgroup"), "memory.max")
    if not os.access(parent, os.W_OK):
        pytest.skip("needs a writable cgroup hierarchy")
    c, cgroup = Cluster(work, osds=1, mount=False, s3=False, options=flags), parent / os.path.basename(work)
    command = c.command()
    c.command = lambda: ["sh", "-c", 'echo 0 > "$0" && exec "$@"', cgroup / "cgroup.procs", *command]
    cgroup.mkdir()
    try:
        if not (cgroup / limit).exists():
            pytest.skip("needs the memory controller")
        (cgroup / limit).write_text(str(limit_mib << 20))
        assert c.start().status()["memory_bytes"] == budget_mib << 20
    finally:
        c.destroy()
        cgroup.rmdir()
