"""SQLite, PostgreSQL and tools that copy trees run through crashes and evictions at random moments.

No synced commit is lost in any mode. Where a loss stops the mount, a mount that continues has lost nothing, synced or not.
"""
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from cluster import run, wait_for
from support.losses import Rig, paused
from support.tiers import full
from support.workloads import loss_programs
from support.workloads.workers import Worker, progress

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]


class Sqlite(Worker):
    """Without a journal on disk, an interrupted commit may damage the database. Each run then has a new one."""

    def __init__(self, rig, journal, synchronous="extra"):
        super().__init__(rig)
        self.settings, self.recovers = (journal, synchronous), journal not in ("memory", "off")

    def path(self):
        return self.rig.point / "-".join([*self.settings, "db" if self.recovers else str(self.runs[-1])])

    def command(self, number):
        return [sys.executable, "-S", loss_programs.__file__, "commit_rows", number, self.path(), *self.settings]

    def verify(self, lost_nothing):
        promised = {number: int(lines[-1][1]) for number in self.runs[0 if self.recovers else -1:] if (lines := self.lines(number))}
        if lost_nothing:
            promised[self.runs[-1]] = len(self.lines(self.runs[-1]))
        # This process started before the loss, so its first descriptor would report it. A later program recovers the database.
        verdict, *rows = run(sys.executable, "-S", loss_programs.__file__, "dump_rows", self.path()).stdout.splitlines()
        assert verdict == "ok", self.settings
        rows = {tuple(map(int, row.split())) for row in rows}
        assert not {(number, n + 1) for number, count in promised.items() for n in range(count)} - rows, self.settings


class Copier(Worker):
    def __init__(self, rig):
        super().__init__(rig)
        self.source, self.verified = rig.work / "tree", set()
        (self.source / "inner").mkdir(parents=True)
        for n, size in enumerate([0, 100, 3000, 3000, 20_000, 70_000]):
            (self.source / ("inner" * (n % 2)) / str(n)).write_bytes(os.urandom(size))

    def command(self, number):
        return [sys.executable, "-S", loss_programs.__file__, "copy_trees", number, self.source, self.rig.point]

    def verify(self, lost_nothing):
        for number in self.runs:
            for copy, is_synced in self.lines(number):
                if copy not in self.verified and (is_synced == "1" or lost_nothing and number == self.runs[-1]):
                    run("diff", "-r", self.source, copy)
                    self.verified.add(copy)


class Postgres(Worker):
    """The table is larger than the buffers, so pages are written back and read again between checkpoints."""
    endings = (0, 1, 2, 3)

    def __init__(self, rig, sync_method):
        self.programs, self.home, self.server = max(Path("/usr/lib/postgresql").glob("*/bin")), rig.work / "postgres", None
        super().__init__(rig)
        self.settings = [f"--recovery_init_sync_method={sync_method}", "--listen_addresses=", "--shared_buffers=256kB", "--autovacuum=off"]
        self.psql = [self.programs / "psql", "-h", self.home, "-U", "nobody", "-qAt", "-d", "postgres"]
        self.home.mkdir()
        shutil.chown(self.home, "nobody")
        rig.work.chmod(0o755)
        run(self.programs / "initdb", "--data-checksums", "--no-sync", "--wal-segsize=1", self.home / "pg", user="nobody", cwd="/")
        setup = ["update pg_database set datistemplate = false", "drop database template0", "drop database template1",
                 "create table marks (id uuid)", "create table counts (id int primary key, n int) with (fillfactor = 10)",
                 "insert into counts select generate_series(0, 999), 0"]
        run(self.programs / "postgres", "--single", "-D", self.home / "pg", "postgres", input="\n".join(setup), user="nobody", cwd="/")
        (self.home / "load").write_text("with counted as (update counts set n = n + 1 where id = (select floor(random() * 1000)::int)) "
                                        "insert into marks values (gen_random_uuid()) returning id \\watch 0.2\n")
        run("cp", "-a", self.home / "pg", rig.point)
        rig.admin("sync")
        rig.callback(lambda: print((self.home / "log").read_text()[-4000:]))

    def query(self, sql):
        """After an error, the checkpoint's fsync reports the loss, which starts the recovery."""
        def attempt():
            if self.server is None or self.server.poll() is not None:
                with open(self.home / "log", "a") as log:
                    command = [self.programs / "postgres", "-D", self.rig.point / "pg", "-k", self.home, *self.settings]
                    self.server = subprocess.Popen(command, stderr=log, user="nobody", cwd="/")
            result = run(*self.psql, "-c", sql, check=False)
            if "ERROR" in result.stderr:
                run(*self.psql, "-c", "checkpoint", check=False)
            elif "Input/output error" in result.stderr:
                self.stop_server()
            time.sleep(0.3 if result.returncode else 0)
            return result.returncode == 0 and result

        return wait_for("an answer of PostgreSQL", attempt, 180).stdout

    def command(self, _):
        self.query("checkpoint")
        return [*self.psql, "-f", self.home / "load"]

    def stop_server(self):
        if self.server:
            self.server.send_signal(signal.SIGQUIT)
            self.server.wait(120)

    def kill(self):
        super().kill()
        self.stop_server()

    def verify(self, _):
        promised = {word for number in self.runs for line in self.lines(number) for word in line}
        total, *marks = self.query("select (select sum(n) from counts) || ' ' || string_agg(id::text, ' ') from marks").split()
        assert not promised - set(marks) and int(total) == len(marks)


@pytest.mark.parametrize(("kind", "fault", "on_loss", "rounds", "seed"), [
    ("local", "crash", "stop", 2, 0),
    *(full(("local", "remote")[seed % 2], "crash", "stop" if seed < 6 else "continue", 10, seed) for seed in range(10)),
    *(full("remote", "evict", on_loss, 10, 0) for on_loss in ("stop", "continue")),
])
def test_no_synced_commit_is_lost_and_no_program_continues_over_a_loss(work, kind, fault, on_loss, rounds, seed):
    rng, stops = random.Random(seed), 0
    with Rig(work) as rig:
        rig.serve(kind, "--on-loss", on_loss)
        workers = [Sqlite(rig, "wal"), Sqlite(rig, "wal", "normal"), Sqlite(rig, "delete"), Copier(rig)]
        if rounds > 2:
            workers += [Sqlite(rig, journal) for journal in ("wal", "truncate", "persist", "memory", "off")]
            workers.append(Postgres(rig, "syncfs" if on_loss == "stop" else "fsync"))
        progress(workers)
        for n in range(rounds):
            time.sleep(rng.random() / 2)
            # Under this load there is always something to lose. Some rounds therefore freeze the programs where they are, and sync.
            is_at_rest = n % 5 == 1
            with paused(*(-worker.process.pid for worker in workers if is_at_rest)):
                if is_at_rest:
                    rig.admin("sync", check=False)
                status = getattr(rig, fault)()
            if status["stopped_mounts"]:
                stops += 1
                for worker in workers:
                    # SQLite takes any failed lock of its shared index for a busy one, and retries until its timeout of 60 s.
                    wait_for(f"an error in {worker.process.args}", worker.has_failed, 120)
                    worker.kill()
                rig.restart()
            progress(workers)
            for worker in workers:
                worker.verify(on_loss == "stop")
        print(f"{stops} of {rounds} faults stopped the mount; steps: {[worker.steps() for worker in workers]}")
        assert (stops == 0 or on_loss == "stop") and "panicked at" not in rig.server.output
