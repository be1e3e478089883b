"""Threads that share files through the real kernel read what has been written. docs/design/kernel.md describes the search."""
import itertools
import os
import tempfile
from dataclasses import replace
from pathlib import Path

import pytest

from cluster import wait_for
from support.releases.fixtures import releases, require_release
from support.search_programs import build_programs
from support.tiers import full
from support.workloads.kernel_search import IDLE_PLAN, PLANS_PER_SETUP, Mounts, Setup, first_seed, race, search

pytestmark = pytest.mark.root

# Each plan has shown a fault on its set-up, or covers a rule that the fixed seeds miss.
SAVED_PLANS = {
    "local": (Setup(), [
        "slots w-plain w-direct-aio r-read-write r-reopen whole-pages",
        "slots w-plain r-read-only n-map-direct across-pages",
        "log w-append r-map four-appenders",
        "links w-unlink w-rename-over r-list r-fstat",
        "locks w-try r-lock-again n-read-ahead flock",
        "slots w-map r-s3 whole-pages",
    ]),
    "remote": (Setup(is_remote=True), [
        "slots w-plain w-map r-read-write one-page",
        "log w-append r-read-only r-reopen four-appenders",
        "locks w-wait r-query ofd",
    ]),
    "two-remote": (Setup(is_remote=True, mounts=2, is_remounted=True), [
        "log w-append r-read-only four-appenders all-mounts-write",
        "log w-append r-sendfile r-map n-list one-appender",
        "parts w-aio r-next-mount n-follow 24-mib",
        "locks w-try r-lock-again n-read-ahead flock",
        "moves w-move w-move-and-recreate r-read n-rename",
        "walks w-overwrite-same-time w-link r-read r-stat all-mounts-write flat",
        "walks w-overwrite r-read-writable all-mounts-write flat",
    ]),
    "two-cached": (Setup(is_remote=True, mounts=2, has_cache_rw=True), [
        "slots w-plain w-aio w-map r-sendfile one-page all-mounts-write",
    ]),
}
WALKS = [
    "walks w-overwrite-same-time w-link r-read r-stat all-mounts-write flat",
    "walks w-overwrite w-chmod r-read n-list one-mount-writes nested",
]


@pytest.fixture
def programs(work):
    return build_programs(work)


@pytest.fixture
def memory(work):
    """A directory for the OSDs. In memory, a plan makes many times as many calls."""
    parent = "/dev/shm" if os.statvfs("/dev/shm").f_bavail > 1 << 18 else work
    with tempfile.TemporaryDirectory(prefix=f"{Path(work).name}.", dir=parent) as directory:
        yield Path(directory)


@pytest.mark.parametrize("millis", [1000, pytest.param(10_000, marks=pytest.mark.full)])
@pytest.mark.parametrize("name", SAVED_PLANS)
def test_saved_plans_pass(programs, memory, name, millis):
    setup, plans = SAVED_PLANS[name]
    with Mounts(programs, setup, memory / name) as mounts:
        faults = [mounts.race(seed, millis, "--plan", plan) for seed, plan in enumerate(plans)]
    assert not any(faults), "\n\n".join(filter(None, faults))


@pytest.mark.parametrize("seed", [0, 20, 30, 90])
def test_fixed_seeds_pass(programs, memory, seed):
    with Mounts(programs, Setup.draw(seed), memory / "mounts") as mounts:
        for plan_seed in range(seed, seed + PLANS_PER_SETUP):
            fault = mounts.race(plan_seed, 400)
            assert not fault, fault


def test_the_pause_of_a_plan_lets_the_mounts_downgrade(programs, memory):
    seeds = itertools.count(IDLE_PLAN, PLANS_PER_SETUP)
    with Mounts(programs, Setup(is_remote=True, mounts=2, is_remounted=True), memory / "mounts") as mounts:

        def has_downgraded():
            before = mounts.total("vfs_downgrades")
            fault = mounts.race(next(seeds), 400, "--plan", "moves w-move w-move-and-recreate r-read n-rename")
            assert not fault, fault
            return mounts.total("vfs_downgrades") > before

        # A reader may have recalled every write delegation before the pause.
        wait_for("a mount downgrades during a plan", has_downgraded, 240)


@pytest.mark.parametrize(("plans", "meanwhile", "is_on_etcd"), [
    (1, "nothing", False), full(7, "nothing", True), full(7, "schedule", False), full(7, "drain", False),
])
def test_plans_pass_on_a_mount_that_is_stopped_beyond_its_lease(programs, memory, plans, meanwhile, is_on_etcd):
    with Mounts(programs, Setup(is_remote=True, lingers=True, meanwhile=meanwhile, is_on_etcd=is_on_etcd), memory / "mounts") as mounts:
        for seed in range(IDLE_PLAN, plans * PLANS_PER_SETUP, PLANS_PER_SETUP):
            fault = mounts.race(seed, 1000)
            assert not fault, fault
        assert mounts.total("vfs_evictions") == 0


@pytest.mark.full
@pytest.mark.parametrize("bystander", ["dies", "lingers"])
def test_walks_pass_while_a_silent_mount_holds_their_files(programs, memory, bystander):
    programs, seeds = replace(programs, allows_bystanders=True), itertools.count(IDLE_PLAN, PLANS_PER_SETUP)
    with Mounts(programs, Setup(is_remote=True, mounts=2, bystander=bystander), memory / "mounts") as mounts:
        faults = [mounts.race(next(seeds), 3000, "--plan", plan) for plan in WALKS]
        faults += [mounts.race(next(seeds), 1000) for _ in range(4)]
        assert not any(faults), "\n\n".join(filter(None, faults))
        assert mounts.total("vfs_guesses") > 0 and mounts.total("vfs_hinted") > 0
        assert mounts.total("vfs_evictions") == 0


@pytest.mark.full
@pytest.mark.parametrize("older_mount", [0, 1])
def test_plans_pass_beside_a_mount_of_the_previous_release(programs, memory, older_mount):
    programs = replace(programs, released=require_release())
    with Mounts(programs, Setup(is_remote=True, mounts=2, older_mount=older_mount), memory / "mounts") as mounts:
        binaries = [process.args[0] for process in mounts.processes if process.poll() is None]
        assert [binary == programs.released for binary in binaries] == [False, older_mount == 0, older_mount == 1]

        faults = [mounts.race(seed, 1000, "--plan", plan) for seed, plan in enumerate(WALKS)]
        faults += [mounts.race(seed, 400) for seed in range(100 * older_mount + 100, 100 * older_mount + 120)]
        assert not any(faults), "\n\n".join(filter(None, faults))
        assert mounts.total("vfs_guesses") > 0


@pytest.mark.parametrize("seeds", [10, pytest.param(300, marks=pytest.mark.full)])
def test_the_plans_pass_on_a_local_filesystem(programs, work, seeds):
    for seed in range(seeds):
        fault = race(programs, [Path(work, str(seed))], seed, 200)
        assert not fault, fault


@pytest.mark.full
@pytest.mark.timeout(4 * 3600)
def test_fresh_seeds_pass(programs, memory):
    first = first_seed()
    programs = replace(programs, released=releases.binary(), allows_bystanders=True)
    plans = search(programs, memory, first, int(os.environ.get("HOLDFAST_KERNEL_SECONDS", 1200)), 1500)
    print(f"{plans} plans from seed {first}")
    assert plans > 0
