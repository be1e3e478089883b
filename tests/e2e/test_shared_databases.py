"""Three remote mounts share SQLite databases in WAL mode, and one of them is killed or evicted at a random moment."""
import contextlib
import json
import random
import sqlite3
import sys
import time
from pathlib import Path

import pytest

import loss_programs
from cluster import HOLDFAST, run, wait_for
from loopback import Site, cli
from losses import paused
from multihost import unmount_below
from test_loss_programs import Worker, progress
from tiers import full

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]


class SharedSqlite(Worker):
    def __init__(self, site, mount, synchronous):
        super().__init__(site)
        self.mount, self.synchronous, self.path = mount, synchronous, mount.path(f"{synchronous}.db")

    def command(self, number):
        return [sys.executable, "-S", loss_programs.__file__, "commit_rows", number, self.path, "wal", self.synchronous, 0.01]

    def promised(self):
        return {(number, n + 1) for number in self.runs if (lines := self.lines(number)) for n in range(int(lines[-1][1]))}


def verify(path, promised):
    """`path` is a copy, so that the check does not repair the shared database."""
    with contextlib.closing(sqlite3.connect(path)) as db:
        assert db.execute("pragma integrity_check").fetchall() == [("ok",)]
        assert not promised - set(db.execute("select run + 0, n from t"))


@pytest.mark.parametrize(("rounds", "seed"), [full(25, 0), full(25, 1)])
def test_no_database_is_corrupt_and_no_synced_commit_is_lost(work, rounds, seed):
    rng = random.Random(seed)
    with Site(work) as site:
        site.callback(unmount_below, work)
        node = site.node("a", "--init", "--osds", 1, "--lease", "4s").start()
        token = site.token(node, "--client")
        mounts = [site.mount(name, "a", "home", token) for name in "xyz"]
        for mount, on_loss in zip(mounts, ("stop", "stop", "continue"), strict=True):
            mount.args += ["--on-loss", on_loss]
            mount.start()
        workers = [SharedSqlite(site, mount, synchronous) for mount in mounts for synchronous in ("normal", "full")]

        def mount_count():
            return sum(client["kind"] == "mount" for client in json.loads(cli(node, "admin", "clients", "--json").stdout))

        for n in range(rounds):
            progress(workers)
            time.sleep(rng.random() / 2)
            victim = rng.choice(mounts)
            with paused(victim.process.pid):
                if n % 2:
                    victim.process.kill()
                wait_for("the end of the session", lambda: mount_count() < len(mounts), 120)
            if n % 2 or "stop" in victim.args:
                victim.kill()
                for worker in workers:
                    if worker.mount is victim:
                        worker.kill()
                victim.start()
            if n % 5 == 4:
                progress(workers)
                for worker in workers:
                    worker.kill()
                for mount in mounts:
                    run(HOLDFAST, "admin", "sync", mount.mnt, check=False)
                for synchronous in ("normal", "full"):
                    copy = Path(work, f"{n}-{synchronous}.db")
                    for suffix in ("", "-wal"):
                        with contextlib.suppress(FileNotFoundError):
                            Path(f"{copy}{suffix}").write_bytes(Path(victim.path(f"{synchronous}.db{suffix}")).read_bytes())
                    verify(copy, set().union(*(worker.promised() for worker in workers if worker.synchronous == synchronous)))
        print(f"steps: {[worker.steps() for worker in workers]}")
        assert not any("panicked at" in process.output for process in (node, *mounts))
