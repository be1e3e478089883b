"""A database dies together with its mount, and is started on another mount."""
import contextlib
import itertools
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from cluster import run, wait_for
from support.loopback import Site
from support.multihost import unmount_below

pytestmark = [pytest.mark.root, pytest.mark.full]

PACKAGES = Path(sys.prefix) / "databases"
ROUNDS = 10
# Long enough for a database to start within it.
LEASE = "5s"

SQLITE = """
import sqlite3, sys
db = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=60)
db.execute("pragma journal_mode = " + sys.argv[2])
# With `full`, SQLite does not sync the removal of its journal, which is the commit.
db.execute("pragma synchronous = extra")
for line in sys.stdin:
    for row in db.execute(line):
        print(*row, flush=True)
"""


class Database:
    """`client` is a command that reads statements, and prints the rows of each at once."""

    def __init__(self, site):
        self.site = site
        self.home = site.work / "database"
        self.home.mkdir()
        self.processes = []
        site.callback(self.kill)

    def spawn(self, *command, **options):
        self.processes.append(subprocess.Popen(command, start_new_session=True, cwd="/", text=True, **options))
        return self.processes[-1]

    def serve(self, *command, **options):
        with open(self.home / "log", "w") as log:
            server = self.spawn(*command, stdout=log, stderr=log, **options)
        wait_for("the server", lambda: server.poll() is not None or run(*self.client, input="select 1;", check=False).returncode == 0, 180)
        assert server.poll() is None, (self.home / "log").read_text()

    def kill(self):
        for process in self.processes:
            # PostgreSQL gives each child a session of its own.
            with contextlib.suppress(FileNotFoundError):
                for pid in [process.pid, *Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()]:
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(int(pid), signal.SIGKILL)
            process.wait()
        self.processes.clear()


class Sqlite(Database):
    journal = "wal"

    def create(self, directory):
        directory.mkdir()

    def start(self, directory):
        self.client = [sys.executable, "-Sc", SQLITE, directory / "db", self.journal]


class SqliteWithJournal(Sqlite):
    journal = "delete"


class Postgres(Database):
    def create(self, directory):
        # The user `nobody` may be unable to reach the virtual environment.
        for part in ("lib", "share"):
            shutil.copytree(PACKAGES / "usr" / part / "postgresql", self.home / part / "postgresql", symlinks=True)
        self.programs = max(self.home.glob("lib/postgresql/*/bin"))
        self.client = [self.programs / "psql", "-h", self.home, "-U", "nobody", "-qAt", "-v", "ON_ERROR_STOP=1", "-d", "postgres"]
        shutil.chown(self.home, "nobody")
        self.site.work.chmod(0o755)

        run(self.programs / "initdb", "--data-checksums", "--no-sync", "--wal-segsize=1", self.home / "pg", user="nobody", cwd="/")
        run("cp", "-a", self.home / "pg", directory)

    def start(self, directory):
        self.serve(self.programs / "postgres", "-D", directory, "-k", self.home, "--listen_addresses=", user="nobody")


class Mariadb(Database):
    def create(self, directory):
        self.client = [PACKAGES / "usr/bin/mariadb", "--no-defaults", f"--socket={self.home}/socket", "-BNn", "test"]
        (directory / "test").mkdir(parents=True)

    def start(self, directory):
        places = [f"--basedir={PACKAGES}/usr", f"--datadir={directory}", f"--socket={self.home}/socket", f"--tmpdir={self.home}"]
        settings = ["--user=root", "--skip-networking", "--skip-grant-tables", "--innodb-log-file-size=8M", "--innodb-buffer-pool-size=16M"]
        self.serve(PACKAGES / "usr/sbin/mariadbd", "--no-defaults", *places, *settings)


@pytest.fixture
def site(work, monkeypatch):
    if not PACKAGES.exists():
        pytest.skip("needs the set `databases` of scripts/deps.sh")
    monkeypatch.setenv("LD_LIBRARY_PATH", ":".join(map(str, PACKAGES.glob("**/lib/*-linux-gnu"))))
    with Site(work) as site:
        site.callback(unmount_below, work)
        yield site


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("kind", [Mariadb, Postgres, Sqlite, SqliteWithJournal])
@pytest.mark.parametrize("moment", ["within the lease", "after the lease"])
def test_a_database_starts_at_the_first_attempt_with_every_commit(site, kind, moment):
    node = site.node("a", "--init", "--osds", 1, "--lease", LEASE).start()
    token = site.token(node, "--client")
    mounts = [site.mount(name, "a", "home", token, "-o", "allow_other").start() for name in "xy"]
    database = kind(site)
    database.create(Path(mounts[0].mnt) / "db")
    committed = set()

    for turn, mount in zip(range(ROUNDS + 1), itertools.cycle(mounts)):
        database.start(Path(mount.mnt) / "db")
        rows = run(*database.client, input="create table if not exists marks (id int primary key);\nselect id from marks;\n").stdout
        assert committed <= set(rows.split()), f"round {turn}"
        for other in mounts:
            if not other.process:
                other.start()

        load = database.home / "load"
        load.write_text("".join(f"insert into marks values ({n});\nselect {n};\n" for n in range(turn * 10_000, (turn + 1) * 10_000)))
        with load.open() as statements:
            client = database.spawn(*database.client, stdin=statements, stdout=subprocess.PIPE)
        committed |= {client.stdout.readline().strip() for _ in range(20 + 7 * turn)}
        assert "" not in committed, f"round {turn}"

        mount.process.send_signal(signal.SIGKILL)
        database.kill()
        committed |= set(client.stdout.read().split())
        mount.kill()
        if moment == "after the lease":
            wait_for("the end of the lease", lambda: sum(s["caching"] and not s["lingering"] for s in node.status()["sessions"]) == 1)
