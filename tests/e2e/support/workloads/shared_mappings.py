"""Programs that share a writable mapping across mounts of one bucket."""
import struct
import subprocess
import sys
from pathlib import Path

ROUNDS = 60

COUNT = """
import mmap, sys, time
with open(sys.argv[1], "r+b") as file, mmap.mmap(file.fileno(), 0) as page, memoryview(page).cast("q") as counters:
    print(flush=True), input()
    for _ in range(int(sys.argv[3])):
        counters[int(sys.argv[2])] += 1
        time.sleep(0.005)
"""

INSERT = """
import sqlite3, sys, time
database = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=120)
database.execute("select count(*) from t").fetchall()
print(flush=True), input()
for _ in range(int(sys.argv[3])):
    database.execute("insert into t values (randomblob(500))")
    time.sleep(0.005)
"""


def python(program, *arguments):
    return subprocess.Popen([sys.executable, "-c", program, *map(str, arguments)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def run_together(program, paths):
    children = []
    for index, path in enumerate(paths):
        children.append(python(program, path, index, ROUNDS))
        assert children[-1].stdout.readline() == "\n"
    for child in children:
        print(file=child.stdin, flush=True)
    for child in children:
        child.communicate()
    assert [child.returncode for child in children] == [0] * len(paths)


def count_in_one_page(mounts):
    paths = [Path(mount, "counters") for mount in mounts]
    paths[0].write_bytes(bytes(4096))
    run_together(COUNT, paths)
    assert struct.unpack_from(f"{len(paths)}q", paths[0].read_bytes()) == (ROUNDS,) * len(paths)


def query(path, *statements):
    program = "import sqlite3, sys; c = sqlite3.connect(sys.argv[1]); print([c.execute(s).fetchall() for s in sys.argv[2:]])"
    return python(program, path, *statements).communicate()[0].strip()


def insert_with_sqlite_wal(mounts):
    paths = [Path(mount, "rows.db") for mount in mounts]
    assert query(paths[0], "pragma journal_mode=wal", "create table t (x)") == "[[('wal',)], []]"
    run_together(INSERT, paths)
    assert query(paths[0], "select count(*) from t", "pragma integrity_check") == f"[[({ROUNDS * len(paths)},)], [('ok',)]]"
