"""Three remote mounts share SQLite databases, a git repository and a document. One of them is killed or evicted at a random moment."""
import contextlib
import hashlib
import json
import random
import sqlite3
import sys
import time
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.loopback import Site, cli
from support.losses import paused
from support.multihost import unmount_below
from support.tiers import full
from support.workloads import loss_programs
from support.workloads.workers import Worker, progress

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]
DATABASES = [("wal", "normal"), ("wal", "full"), ("delete", "extra")]


class Shared(Worker):
    """A program of `loss_programs` that works on `name`, as do its twins on the other mounts."""

    def __init__(self, site, mount, program, name, *args):
        super().__init__(site)
        self.mount, self.program, self.name, self.args = mount, program, name, args

    def command(self, number):
        return [sys.executable, "-S", loss_programs.__file__, self.program, number, self.mount.path(self.name), *self.args]


def last_lines(workers, name):
    return {number: lines[-1] for worker in workers if worker.name == name for number in worker.runs if (lines := worker.lines(number))}


def verify(workers, mount, copies):
    for name in map("-".join, DATABASES):
        # The check uses a copy, so that it does not repair the shared database.
        for suffix in ("", "-wal", "-journal"):
            with contextlib.suppress(FileNotFoundError):
                Path(f"{copies}-{name}{suffix}").write_bytes(Path(mount.path(name + suffix)).read_bytes())
        promised = {(number, n + 1) for number, line in last_lines(workers, name).items() for n in range(int(line[1]))}
        with contextlib.closing(sqlite3.connect(f"{copies}-{name}")) as db:
            assert db.execute("pragma integrity_check").fetchall() == [("ok",)], name
            assert not promised - set(db.execute("select run + 0, n from t")), name
    run("git", "-C", mount.path("git"), "fsck", "--full")
    reachable = run("git", "-C", mount.path("git"), "rev-list", "--all").stdout.split()
    assert not {line[0] for line in last_lines(workers, "git").values()} - set(reachable)
    assert loss_programs.is_whole(Path(mount.path("document")).read_bytes())


@pytest.mark.parametrize(("rounds", "seed"), [full(25, 0), full(25, 1)])
def test_nothing_is_corrupt_and_no_synced_commit_is_lost(work, rounds, seed):
    rng = random.Random(seed)
    with Site(work) as site:
        site.callback(unmount_below, work)
        node = site.node("a", "--init", "--osds", 1, "--lease", "4s").start()
        token = site.token(node, "--client")
        mounts = [site.mount(name, "a", "home", token) for name in "xyz"]
        for mount, on_loss in zip(mounts, ("stop", "stop", "continue"), strict=True):
            mount.args += ["--on-loss", on_loss]
            mount.start()
        run("git", "init", "--bare", mounts[0].path("git"))
        Path(mounts[0].path("document")).write_bytes(hashlib.sha256().digest())
        run(HOLDFAST, "admin", "sync", mounts[0].mnt)
        programs = [("commit_rows", "-".join(settings), *settings, 0.05) for settings in DATABASES]
        programs += [("commit_to_git", "git"), ("replace_document", "document")]
        workers = [Shared(site, mount, *program) for mount in mounts for program in programs]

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
                verify(workers, victim, Path(work, str(n)))
        print(f"steps: {[worker.steps() for worker in workers]}")
        assert not any("panicked at" in process.output for process in (node, *mounts))
