"""PostgreSQL's pgbench on Holdfast and its peers, one after the other. It prints a table on standard error.

plain     the filesystem of DIR
holdfast  one process, with all OSDs in DIR
juicefs   Redis and one unflushed copy in DIR; it needs `juicefs` on the PATH, and `scripts/bench-deps.sh .venv`

The database is loaded once, in DIR. Each system gets a copy, runs the TPC-B-like script and then only selects.
PostgreSQL has default settings and runs as `nobody`.
Before each run it restarts, and the files leave the page cache. A database that is smaller than the memory returns there during the run.
"""

import argparse
import contextlib
import os
import re
import shutil
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from cluster import run

from .common import LIMIT_SECONDS, MIB, Report, add_list_flag, erasure_code, positive
from .peers import evict, installed
from .setups import filesystem
from .table import Table

SYSTEMS = ["plain", "holdfast", "juicefs"]
USER = "nobody"


def flags(parser: argparse.ArgumentParser) -> None:
    add_list_flag(parser, "--systems", SYSTEMS, installed(SYSTEMS))
    parser.add_argument("--scale", type=positive, default=350, help="about 15 MiB each (default: %(default)s)")
    parser.add_argument("--clients", type=positive, default=16, help="default: %(default)s")
    parser.add_argument("--seconds", type=positive, default=60, help="length of each run (default: %(default)s)")
    parser.add_argument("--code", type=erasure_code, default="4+2", help="Holdfast's code (default: %(default)s)")


class Postgres:
    """A server that listens only on a socket in `sockets`."""

    def __init__(self, data: Path, sockets: Path) -> None:
        initdb = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
        if not initdb:
            raise SystemExit("PostgreSQL is missing: run `apt-get install postgresql`")
        self.programs, self.sockets = Path(initdb).resolve().parent, sockets
        self.env = {"PATH": os.environ["PATH"], "PGDATA": str(data), "PGHOST": str(sockets), "PGDATABASE": "postgres"}

    def run(self, program: str, *words: object) -> str:
        return str(run(self.programs / program, *words, user=USER, cwd="/", env=self.env, timeout=LIMIT_SECONDS).stdout)

    @contextlib.contextmanager
    def running(self, settings: str = "") -> Iterator[None]:
        self.run("pg_ctl", "-t", LIMIT_SECONDS, "-l", self.sockets / "log", "-o", f'-c listen_addresses= -k "$PGHOST" {settings}', "start")
        try:
            yield
        finally:
            self.run("pg_ctl", "-t", LIMIT_SECONDS, "stop")


def load(work: Path, scale: int) -> int:
    """Creates the database `work/loaded`, and returns its size."""
    data, sockets = work / "loaded", work / "sockets"
    for directory in (data, sockets):
        directory.mkdir(0o700)
        shutil.chown(directory, USER)
    postgres = Postgres(data, sockets)
    postgres.run("initdb", "--no-sync")
    with postgres.running("-c fsync=off -c maintenance_work_mem=1GB"):
        postgres.run("pgbench", "--initialize", "--quiet", "--scale", scale)
        size = int(postgres.run("psql", "-XAtc", "select pg_database_size('postgres')"))
    # Its write-back would slow the first system.
    run("sync", *data.rglob("*"), timeout=LIMIT_SECONDS)
    return size


def rates(work: Path, root: Path, home: Path, args: argparse.Namespace) -> dict[str, float]:
    postgres, start = Postgres(root / "db", work / "sockets"), time.monotonic()
    run("cp", "-r", "--preserve=mode,ownership", "--sparse=never", "--reflink=never", work / "loaded", root / "db", timeout=LIMIT_SECONDS)
    evict(root / "db")
    row = {"copy_s": round(time.monotonic() - start, 2)}
    for figure, script in [("update_tps", "tpcb-like"), ("select_tps", "select-only")]:
        for directory in filter(Path.exists, [root / "db", home / "objects"]):
            evict(directory)
        with postgres.running():
            output = postgres.run("pgbench", "--no-vacuum", "--builtin", script, "--client", args.clients, "--time", args.seconds)
        row[figure] = round(float(re.findall(r"^tps = ([\d.]+)", output, re.MULTILINE)[-1]), 1)
    return row


def measure(work: Path, args: argparse.Namespace) -> Report:
    table, systems = Table(10, ["database_mib", "copy_s", "update_tps", "select_tps"], []), {}
    work.chmod(0o711)
    size: dict[str, float] = {"database_mib": load(work, args.scale) // MIB}
    for name in args.systems:
        with tempfile.TemporaryDirectory(dir=work) as home, filesystem(name, Path(home), args.code, own_session=False) as system:
            os.chmod(home, 0o711)
            systems[name] = size | rates(work, system.mount, Path(home), args)
        table.add(name, systems[name])
    return {"scale": args.scale, "clients": args.clients, "seconds": args.seconds, "systems": systems}
