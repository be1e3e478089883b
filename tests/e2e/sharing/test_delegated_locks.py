"""A remote mount that locks a file alone asks the leader nothing, and its locks still exclude other mounts after faults."""
import contextlib
import json
import re
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import HOLDFAST, wait_for
from support.loopback import cli
from support.losses import Program, Rig
from support.search_programs import RACES
from support.workloads.kernel_search import Programs, race

pytestmark = pytest.mark.root
QUERIES = 2000
# A bound on heartbeats, polls for recalls and other periodic calls. A mount makes about six a second.
IDLE_CALLS_PER_S = 30


def counter(process, name):
    return int(re.search(rf"^holdfast_{name}_total (\d+)", process.get("/metrics")[1], re.MULTILINE)[1])


def another_mount(rig, name):
    return rig.mount(name, "a", "home", rig.token(rig.storage, "--client")).start()


def program_on(rig, mount):
    program = Program(mount.mnt)
    rig.callback(program.kill)
    return program


def test_warm_sqlite_queries_send_no_message(work):
    with Rig(work) as rig:
        rig.serve("remote", "--metrics", "0", supervise=False)
        for mode in ("delete", "wal"):
            with contextlib.closing(sqlite3.connect(rig.point / mode, isolation_level=None)) as db:
                db.executescript(f"pragma journal_mode={mode}; create table t(k); insert into t values(1); select * from t")
                rig.admin("sync")
                began = time.monotonic()
                before = counter(rig.server, "rpc_calls")
                for _ in range(QUERIES):
                    assert db.execute("select * from t").fetchall() == [(1,)]
                calls = counter(rig.server, "rpc_calls") - before
                seconds = time.monotonic() - began
                print(f"{mode}: {calls} calls in {seconds:.1f} s")
                assert calls < min(QUERIES, IDLE_CALLS_PER_S * (seconds + 2)), mode


def test_a_delegated_lock_is_listed_and_survives_a_crash_of_its_mount(work):
    with Rig(work) as rig:
        holder = rig.serve("remote").program()
        rival = program_on(rig, another_mount(rig, "y"))
        holder.do("f = open('file', 'w'); fcntl.flock(f, fcntl.LOCK_EX); fcntl.flock(f, fcntl.LOCK_UN)")
        holder.do("fcntl.lockf(f, fcntl.LOCK_EX, 1, 5)")
        rig.admin("sync")
        locks = json.loads(cli(rig.storage, "client", "locks", "--json").stdout)["locks"]
        assert [(lock["kind"], lock["start"], lock["pid"]) for lock in locks] == [("fcntl", 5, holder.pid)]
        assert [counter(rig.storage, f"meta_lock_{name}") for name in ("delegations", "recalls")] == [1, 0]
        rig.crash(holder, "fcntl.lockf(f, fcntl.LOCK_EX, 1, 7); fcntl.lockf(f, fcntl.LOCK_UN, 1, 5)")
        rival.do("f = open('file', 'a')")
        assert [rival(f"fcntl.lockf(f, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, {at})") for at in (5, 7)] == ["ok", "EAGAIN"]


@pytest.mark.full
@pytest.mark.parametrize("plan", ["locks w-try w-wait r-lock-again flock", "locks w-try w-wait r-query r-lock-again ofd"])
def test_the_kernel_search_passes_beside_failovers_evictions_and_restarts(work, plan):
    with ThreadPoolExecutor(1) as pool, Rig(work) as rig:
        rig.storage = rig.node("a", "--init", "--osds", 1, "--lease", "120s").start()
        rig.serve("remote")
        second = another_mount(rig, "y")

        def mount_sessions():
            return {each["session"] for each in json.loads(cli(rig.storage, "client", "list", "--json").stdout) if each["kind"] == "mount"}

        def restart_the_leader():
            rig.storage.kill()
            rig.storage.start()

        def evict_a_delegate():
            """The report of its loss ends the delegations of the other mounts."""
            others = mount_sessions()
            victim = another_mount(rig, "z")
            program_on(rig, victim).do("f = open('lost', 'w'); os.fsync(f); fcntl.flock(f, fcntl.LOCK_EX)")
            [session] = mount_sessions() - others
            victim.kill()
            cli(rig.storage, "client", "evict", session, "--now", "--yes")

        for seed, fault in enumerate([restart_the_leader, rig.restart, evict_a_delegate]):
            directories = [Path(point, str(seed)) for point in (rig.point, second.mnt)]
            recalls = counter(rig.storage, "meta_lock_recalls")
            search = pool.submit(race, Programs(HOLDFAST, RACES, ""), directories, seed, 10_000, "--plan", plan)
            wait_for("recalls", lambda recalls=recalls: counter(rig.storage, "meta_lock_recalls") > recalls + 2)
            fault()
            assert not search.result(), search.result()
