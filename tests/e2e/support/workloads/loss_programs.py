"""The programs of `test_loss_programs.py`. Each prints what it was promised, and exits with `STOPPED` at an error of the filesystem."""
import contextlib
import hashlib
import itertools
import os
import sqlite3
import subprocess
import sys
import time
from pathlib import Path

STOPPED = 3
COPIERS = ['cp -a "$0" "$1"', 'rsync -a "$0/" "$1"', 'mkdir "$1" && tar -cC "$0" . | tar -xC "$1"', 'cp -a "$0" "$0.$$" && mv "$0.$$" "$1"']


def commit_rows(run, path, journal, synchronous, pause=0.7):
    """Prints the number of its rows, and the number of those that are durable."""
    db = sqlite3.connect(path, isolation_level=None, timeout=60)
    db.executescript(f"pragma journal_mode={journal}; pragma synchronous={synchronous}; pragma wal_autocheckpoint=40")
    db.execute("create table if not exists t (run, n, filler, primary key (run, n))")
    durable = 0
    for n in itertools.count(1):
        db.execute("insert into t values (?, ?, randomblob(500))", (run, n))
        if synchronous in ("extra", "full") or n % 3 == 0 and db.execute("pragma wal_checkpoint(full)").fetchall()[0][0] == 0:
            durable = n
        print(n, durable, flush=True)
        time.sleep(float(pause))


def dump_rows(path):
    """Prints the verdict of the integrity check, and the run and the number of each row."""
    with contextlib.closing(sqlite3.connect(path, timeout=60)) as db:
        print(*(line for line, in db.execute("pragma integrity_check")))
        for row in db.execute("select run + 0, n from t"):
            print(*row)
    sys.exit(0)


def copy_trees(run, source, target):
    """Prints each copy, and whether it was synced."""
    for n in itertools.count(int(run)):
        copy, syncs = f"{target}/{run}.{n}", n % 3 > 0
        subprocess.run(["sh", "-c", COPIERS[n % len(COPIERS)], source, copy], check=True)
        if syncs:
            subprocess.run(["sync", *(copy / path.relative_to(source) for path in Path(source).rglob("*")), copy, target], check=True)
        print(copy, int(syncs), flush=True)
        time.sleep(0.7)


def commit_to_git(run, repository):
    """Adds commits to a branch of its own in a shared repository, and prints each one once it is durable."""
    def git(*args, text=""):
        command = ["git", "-C", repository, "-c", "core.fsync=all", "-c", "user.name=test", "-c", "user.email=test@localhost", *args]
        return subprocess.run(command, input=text, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()

    parents = []
    for n in itertools.count():
        # Every run stores the same blobs, so the mounts race for their names.
        blob = git("hash-object", "-w", "--stdin", text=f"{n}\n" * 500)
        commit = git("commit-tree", git("mktree", text=f"100644 blob {blob}\t{run}\n"), *parents, "-m", str(n))
        git("update-ref", f"refs/heads/{run}", commit)
        subprocess.run(["sync", f"{repository}/refs/heads"], check=True)
        print(commit, flush=True)
        parents = ["-p", commit]
        time.sleep(0.5)


def is_whole(document):
    return document[:32] == hashlib.sha256(document[32:]).digest()


def replace_document(run, path):
    """Writes a temporary file and renames it over a shared one, without a sync. It fails if it reads a damaged document."""
    with contextlib.suppress(OSError):
        for n in itertools.count():
            assert is_whole(Path(path).read_bytes()), f"{path} is damaged"
            text, temporary = os.urandom([10, 5000, 200_000][n % 3]), Path(f"{path}.{run}")
            temporary.write_bytes(hashlib.sha256(text).digest() + text)
            temporary.rename(path)
            print(n, flush=True)
            time.sleep(0.1)


if __name__ == "__main__":
    try:
        with contextlib.suppress(sqlite3.OperationalError, subprocess.CalledProcessError):
            globals()[sys.argv[1]](*sys.argv[2:])
    except sqlite3.DatabaseError as error:
        # SQLite gives this code for EIO from a read. The test checks the database for real damage after each fault.
        if error.sqlite_errorcode != sqlite3.SQLITE_CORRUPT:
            raise
    os._exit(STOPPED)
