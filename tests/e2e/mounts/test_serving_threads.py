"""The threads that serve a mount: heavy requests go round them, and the data thread visits a lone caller's core."""
import fcntl
import json
import mmap
import os
import subprocess
import sys

import pytest
from cluster import Cluster, run, wait_for


def threads(cluster):
    tasks = f"/proc/{cluster.process.pid}/task"
    found = {}
    for thread in os.listdir(tasks):
        try:
            with open(f"{tasks}/{thread}/comm") as name:
                found[int(thread)] = name.read().strip()
        except (FileNotFoundError, ProcessLookupError):
            continue
    return found


def displaced(cluster):
    """The threads that are in the idle class, or limited to fewer cores than the process."""
    found = []
    for thread, name in threads(cluster).items():
        try:
            if os.sched_getscheduler(thread) == os.SCHED_IDLE or os.sched_getaffinity(thread) != os.sched_getaffinity(0):
                found.append(name)
        except ProcessLookupError:
            continue
    return found


def fio(cluster, *options):
    common = ["--name=job", f"--directory={cluster.mnt}", "--size=16m", "--direct=1", "--group_reporting", "--output-format=json"]
    return json.loads(run("fio", *common, *options, cwd=cluster.work).stdout)["jobs"][0]


@pytest.fixture
def mounted(work):
    clusters = []

    def start(options):
        clusters.append(Cluster(work, s3=False, options=["-o", options]))
        clusters[0].start()
        return clusters[0]

    yield start
    for cluster in clusters:
        cluster.destroy()


def test_parallel_streams_use_every_serving_thread_and_read_back_what_they_wrote(mounted):
    cluster = mounted("threads=4")
    serving = {name: thread for thread, name in threads(cluster).items() if name.startswith("data-")}
    assert sorted(serving) == ["data-2", "data-3", "data-4"]

    def bytes_read(thread):
        with open(f"/proc/{cluster.process.pid}/task/{thread}/io") as io:
            return int(io.readline().split()[1])

    def all_have_served():
        job = fio(cluster, "--rw=write", "--bs=1m", "--numjobs=4", "--end_fsync=1", "--verify=crc32c")
        assert job["read"]["io_bytes"] == 64 << 20
        return all(bytes_read(thread) >= 4 << 20 for thread in serving.values())

    wait_for("large writes on every helper thread", all_have_served, seconds=120)


@pytest.mark.parametrize("binding", ["dev", "fuser"])
def test_the_parts_of_a_large_direct_append_keep_their_order(mounted, binding):
    cluster = mounted(f"threads=4,binding={binding}")
    path = os.path.join(cluster.mnt, "log")
    # With O_DIRECT set after the open, the kernel sends the parts of one write together, as it does for AIO and before Linux 6.6.
    file = os.open(path, os.O_CREAT | os.O_WRONLY | os.O_APPEND)
    fcntl.fcntl(file, fcntl.F_SETFL, os.O_APPEND | os.O_DIRECT)
    with mmap.mmap(-1, 8 << 20) as buffer:
        for first in range(0, 256, 8):
            buffer[:] = b"".join(bytes([first + part]) * (1 << 20) for part in range(8))
            assert os.write(file, buffer) == len(buffer)
    os.close(file)
    with open(path, "rb") as written:
        assert [part[0] for part in iter(lambda: written.read(1 << 20), b"")] == list(range(256))


@pytest.mark.parametrize(("option", "early"), [("write_behind", 16), ("nowrite_behind", 0)])
def test_large_direct_writes_are_answered_early_only_with_write_behind(mounted, option, early):
    cluster = mounted(option)
    file = os.open(os.path.join(cluster.mnt, "file"), os.O_CREAT | os.O_WRONLY | os.O_DIRECT)
    with mmap.mmap(-1, 1 << 20) as buffer:
        # Far apart, because a stream takes another route whenever the devices seem slow.
        for place in range(16, 0, -1):
            assert os.pwrite(file, buffer, place << 30) == len(buffer)
    os.close(file)
    assert cluster.metrics()["holdfast_vfs_writes_behind_total"] == early


@pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="needs two cores")
def test_every_thread_returns_to_its_class_and_cores_after_a_lone_caller_even_beside_busy_loops(mounted):
    cluster = mounted("colocate")
    caller = subprocess.Popen([sys.executable, "-c", "import os, sys\nwhile True: os.statvfs(sys.argv[1])", cluster.mnt])
    loops = []
    try:
        data = next(thread for thread, name in threads(cluster).items() if name == "data")
        # On a busy machine a visit is short and rare, so the test looks almost without a pause.
        wait_for("a visit", lambda: any(os.sched_getscheduler(data) == os.SCHED_IDLE for _ in range(2_000_000)), seconds=120)
        loops = [subprocess.Popen([sys.executable, "-c", "while True: pass"]) for _ in range(2)]
        wait_for("the end of the visit", lambda: os.sched_getscheduler(data) == os.SCHED_OTHER)
        assert fio(cluster, "--rw=randwrite", "--bs=4k", "--size=1m", "--fdatasync=1")["write"]["total_ios"] == 256
    finally:
        for process in [caller, *loops]:
            process.kill()
            process.wait()
    wait_for("every thread's return", lambda: not displaced(cluster))
