"""The paths that only a machine with four or more cores takes, and the requests that limit such a machine."""
import fcntl
import os
import random
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import REPO, HOLDFAST, Cluster, run, wait_for
from support.loopback import Site, cli

pytestmark = pytest.mark.root
# pytest's selection for each part. One run of all parts can exceed a test's time limit.
CHECKS = {"histories": "linearizable", "models": "model", "restarts": "under_load and False", "crashes": "under_load and True"}


def churn(top, other, seed):
    """Changes files through one mount, and reads each result through another."""
    rng = random.Random(seed)
    (top / str(seed)).mkdir()
    for number in range(25):
        name, data = f"{seed}/{number % 4}", rng.randbytes(rng.choice([10, 5000, 300_000]))
        (top / f"new{seed}").write_bytes(data)
        (top / f"new{seed}").rename(top / name)
        for _ in range(2):
            # The kernel does not wait for the release of the previous lock.
            with open(top / name) as file:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        assert (other / name).read_bytes() == data


def test_parallel_programs_see_each_other_through_a_leader_with_call_threads(work):
    with Site(work) as site:
        node = site.node("a", "--init", "--osds", 1, "--threads", 8).start()
        mounts = [site.mount(name, "a", "home", site.token(node, "create", name, "--client"), "--threads", 8).start() for name in "mn"]
        tops = [Path(mount.mnt) for mount in mounts]
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda seed: churn(tops[seed % 2], tops[1 - seed % 2], seed), range(8)))
        assert sorted(os.listdir(tops[0])) == list("01234567")
        cli(node, "meta", "check")

        s3 = node.s3()
        s3.put_object(Bucket="home", Key="object", Body=b"small")
        before = node.metrics()["holdfast_meta_reads_total"]
        assert {s3.get_object(Bucket="home", Key="object")["Body"].read() for _ in range(50)} == {b"small"}
        # The bucket, its rules, and the object with its map.
        assert (node.metrics()["holdfast_meta_reads_total"] - before) // 50 == 3


def test_chunks_that_several_threads_compact_keep_their_bytes(work):
    with Site(work) as site:
        node = site.adopt(Cluster(work, s3=False, options=["--threads", "8"])).start()
        job = ["fio", "--name=job", f"--filename={node.path('f')}", "--size=16m", "--direct=1", "--rw=randwrite", "--bs=4k"]
        job += ["--ioengine=libaio", "--iodepth=32", "--verify=crc32c", "--end_fsync=1"]
        run(*job, cwd=work)
        wait_for("the chunks to be compacted", lambda: node.metrics()["holdfast_meta_compacted_chunks_total"] >= 4)
        run(HOLDFAST, "admin", "drop-caches", node.mnt)
        run(*job, "--verify_only", cwd=work)
        cli(node, "meta", "check")


@pytest.mark.full
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("threads", [8, 16])
@pytest.mark.parametrize("check", CHECKS)
def test_the_checks_of_coherence_and_restarts_hold_with_many_threads(check, threads):
    files = [REPO / f"tests/e2e/{name}.py" for name in ["sharing/test_shares", "sharing/test_delegations", "mounts/test_restarts"]]
    environment = {**os.environ, "HOLDFAST_THREADS": str(threads)}
    result = run(sys.executable, "-m", "pytest", "-q", *files, "-k", CHECKS[check], env=environment, timeout=1700, check=False)
    # The failed assertion comes before the servers' logs, so the end of the output is not enough.
    print(result.stdout, result.stderr)
    assert result.returncode == 0
