"""Mounts that write one file or directory together, through the kernel. `fs/vfs/tests/it/remote/shares.rs` has the counts."""
import contextlib
import itertools
import os
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.loopback import status_when
from support.losses import Rig
from support.tiers import full
from support.workloads import shared_writes

pytestmark = pytest.mark.root
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def local(shared):
    others = [Path(shared.work, name) for name in ("second", "third")]
    for point in others:
        point.mkdir()
        run(HOLDFAST, "mount", shared.data, point, "--background")
    return [shared.mnt, *others]


@pytest.fixture
def remote(work):
    with Rig(work) as rig:
        yield three_mounts(rig, rig.node("a", "--init", "--osds", 1).start())


def three_mounts(rig, node):
    token = rig.token(node, "--client")
    return [rig.mount(name, "a", "home", token).start().mnt for name in "xyz"]


def new_directory(mounts):
    name = str(next(NUMBERS))
    os.mkdir(Path(mounts[0], name))
    return [Path(mount, name) for mount in mounts]


def claimed(mounts, what):
    outputs = (run(HOLDFAST, "admin", "metrics", mount).stdout for mount in mounts)
    return sum(int(re.search(rf"^holdfast_vfs_claimed_{what}_total (\d+)", output, re.M)[1]) for output in outputs)


def until_claimed(mounts, what, work):
    """Shares begin after three recalls in a second, so a slow machine may need several runs."""
    def attempt():
        work()
        return claimed(mounts, what) - before

    before = claimed(mounts, what)
    print(wait_for(f"claims of {what}", attempt, 200), "claims of", what)


@pytest.mark.parametrize(("kind", "operations"), [("local", 60), full("local", 400), full("remote", 400)])
@pytest.mark.parametrize("what", ["ranges", "names"])
def test_contended_parts_are_linearizable(request, module_work, what, kind, operations):
    mounts = request.getfixturevalue(kind)
    until_claimed(mounts, what, lambda: getattr(shared_writes, what)(new_directory(mounts), operations))


@pytest.mark.full
@pytest.mark.parametrize("what", ["ranges", "names"])
def test_contended_parts_are_linearizable_through_a_failover(work, what):
    with Rig(work) as rig:
        nodes = dict(zip("abc", rig.three_voters(), strict=True))
        mounts = three_mounts(rig, nodes["a"])
        status = status_when(nodes["a"], lambda status: status["health"] == "ok" and status["tolerance"]["data"]["hosts"])
        leader = next(nodes[node["host"]].process for node in status["nodes"] if node["leader"])
        until_claimed(mounts, what, lambda: getattr(shared_writes, what)(new_directory(mounts), 100, leader.kill))
        assert leader.poll() is not None


@pytest.mark.parametrize(("kind", "operations"), [("local", 400), full("local", 5000), full("remote", 5000)])
def test_random_operations_across_mounts_match_a_model(request, module_work, kind, operations):
    mounts, seed = request.getfixturevalue(kind), int(os.environ.get("HOLDFAST_MODEL_SEED", "1"))
    until_claimed(mounts, "ranges", lambda: shared_writes.exercise(new_directory(mounts), operations, seed))


@contextlib.contextmanager
def writers(directories):
    """Yields a function that makes each mount add a byte to the file `f`, and a name. It returns the bytes and the names so far."""
    def step():
        for file, directory in zip(files, directories, strict=True):
            data.append(1 + len(data) % 255)
            os.pwrite(file.fileno(), data[-1:], len(data) - 1)
            (directory / str(len(data))).write_bytes(b"x")
        return bytes(data), {"f", *(str(n + 1) for n in range(len(data)))}

    with contextlib.ExitStack() as stack:
        data, files = bytearray(), [stack.enter_context(open(directory / "f", "wb")) for directory in directories]
        yield step


@pytest.mark.parametrize("what", ["ranges", "names"])
def test_s3_and_snapshots_see_what_shares_have_buffered(shared, local, what):
    def work():
        directories = new_directory(local)
        name = directories[0].name
        with writers(directories) as step:
            data, _ = [step() for _ in range(4)][-1]
            assert s3.get_object(Bucket="home", Key=f"{name}/f")["Body"].read() == data
            _, names = step()
            listed = s3.list_objects_v2(Bucket="home", Prefix=f"{name}/")["Contents"]
            assert {item["Key"].removeprefix(f"{name}/") for item in listed if item["Size"]} == names
            data, _ = step()
            with pytest.raises(s3.exceptions.ClientError, match="PreconditionFailed"):
                s3.put_object(Bucket="home", Key=f"{name}/{len(data)}", IfNoneMatch="*")
            data, names = step()
            run(HOLDFAST, "snapshot", "create", "home", f"s{name}", "--data", shared.data)
            step()
        kept = Path(shared.mnt, ".snapshots", f"s{name}", name)
        assert (kept / "f").read_bytes() == data and set(os.listdir(kept)) == names

    s3 = shared.s3()
    until_claimed(local, what, work)


@contextlib.contextmanager
def repeating(step):
    """Yields a list whose last item is the latest result."""
    def repeat():
        while not stop.wait(0.03):
            results[:] = [step()]

    stop, results = threading.Event(), []
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(repeat)
        try:
            yield results
        finally:
            stop.set()
        running.result()


def test_top_names_the_contended_file_and_directory(shared, local):
    def shows_both():
        shown = run(HOLDFAST, "top", shared.data, "--count", 1, "--interval", "1s").stdout
        seen.update(re.findall(r" home +(/\S*)$", shown.partition("CONTENDED")[2], re.M))
        return {f"/{directories[0].name}/", f"/{directories[0].name}/f"} <= seen

    directories, seen = new_directory(local), set()
    with writers(directories) as step, repeating(step):
        wait_for("both paths in top", shows_both, 120)


@pytest.mark.full
def test_a_restart_loses_nothing_under_a_share(work):
    with Rig(work) as rig:
        rig.serve("remote")
        other = rig.mount("y", "a", "home", rig.token(rig.storage, "--client")).start()
        directories = new_directory([rig.point, other.mnt])
        with writers(directories) as step, repeating(step) as results:
            for _ in range(3):
                wait_for("claims", lambda: claimed([rig.point], "ranges") and claimed([rig.point], "names"), 120)
                rig.restart()
        assert results == [((directories[1] / "f").read_bytes(), set(os.listdir(directories[1])))]
