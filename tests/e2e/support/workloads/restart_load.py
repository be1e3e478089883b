"""Programs that use a mount while its process is replaced. They use only the standard library, so that tests/kernel can run them too.

They run in a process of their own, because starting a command closes its copies of the descriptors, which waits for the mount.
"""
import contextlib
import errno
import fcntl
import itertools
import mmap
import os
import random
import subprocess
import sys
import threading
import time
import traceback
from pathlib import Path

BLOCK, BLOCKS, NAMES = 4096, 16, 1500
LOCKS = {"flock": fcntl.flock, "record": fcntl.lockf}


class Load:
    """The test's side. `mount` is restarted, and `other` shows the same directory."""

    def __init__(self, mount, other, crashes):
        command = [sys.executable, "-S", __file__, str(mount), str(other), str(int(crashes))]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def __enter__(self):
        self.progress()
        return self

    def __exit__(self, kind, *_):
        try:
            if kind is None:
                self.errors = int(self.ask("finish"))
        finally:
            self.process.kill()

    def ask(self, order):
        # A load that has failed is gone already. Its output says why.
        with contextlib.suppress(BrokenPipeError):
            print(order, file=self.process.stdin, flush=True)
        answer = self.process.stdout.readline()
        assert answer.startswith("ok "), answer + self.process.stdout.read()
        return answer[3:]

    def progress(self):
        """Returns once every program has done a whole step."""
        self.ask("progress")


def block(number, version):
    return b"%7d %7d " % (number, version) * (BLOCK // 16)


class Programs:
    def __init__(self, mount, other, crashes):
        self.mount, self.other, self.crashes = mount, other, crashes
        self.errors, self.steps, self.is_finishing, self.threads = 0, {}, False, []
        for program in (self.overwrite, self.append, self.store_in_mapping, self.follow_writer, self.keep_unlinked, self.rename):
            self.start(program)

    def start(self, program):
        def run():
            try:
                for _ in program():
                    self.steps[program] += 1
                    time.sleep(0.002)
            except BaseException:
                fail()

        self.steps[program] = 0
        self.threads.append(threading.Thread(target=run, daemon=True))
        self.threads[-1].start()

    def rounds(self):
        return itertools.takewhile(lambda _: not self.is_finishing, itertools.count(1))

    def succeeds(self, call, *arguments, also=()):
        """Only a crash may make a call fail."""
        try:
            call(*arguments)
        except OSError as error:
            if not self.crashes or error.errno not in (errno.EIO, *also):
                raise
            self.errors += 1
            return False
        return True

    def create(self, name, data, flags=os.O_RDWR):
        fd = os.open(self.mount / name, flags | os.O_CREAT)
        os.write(fd, data)
        os.fsync(fd)
        return fd

    def overwrite(self):
        """A block has a version between the last synced and the last written one. Without an error, it has the last written one."""
        rng, fd = random.Random(1), self.create("blocks", b"".join(block(n, 0) for n in range(BLOCKS)))
        peer, synced, written = os.open(self.other / "blocks", os.O_RDONLY), [0] * BLOCKS, [0] * BLOCKS
        for version in self.rounds():
            chosen, outcomes = rng.sample(range(BLOCKS), 4), []
            for n in chosen:
                written[n] = version
                outcomes.append(self.succeeds(os.pwrite, fd, block(n, version), n * BLOCK))
                time.sleep(0.002)
            if all([*outcomes, self.succeeds(os.fsync, fd)]):
                synced = [version if n in chosen else old for n, old in enumerate(synced)]
            data = os.pread(rng.choice([fd, peer]), BLOCKS * BLOCK, 0)
            for n in range(BLOCKS):
                found = int(data[n * BLOCK + 8:n * BLOCK + 15])
                assert data[n * BLOCK:][:BLOCK] == block(n, found) and synced[n] <= found <= written[n], (n, found, synced[n], written[n])
            yield

    def append(self):
        fd, required, numbers = self.create("log", b"", os.O_WRONLY | os.O_APPEND), set(), itertools.count()
        for _ in self.rounds():
            batch = list(itertools.islice(numbers, 20))
            if all([*(self.succeeds(os.write, fd, b"%9d\n" % n) for n in batch), self.succeeds(os.fsync, fd)]):
                required.update(batch)
            yield
        found = [int(line) for line in (self.other / "log").read_bytes().splitlines()]
        assert found == sorted(set(found)), "an append took effect twice or out of order"
        assert required <= set(found), f"lost without an error: {sorted(required - set(found))[:10]}"

    def store_in_mapping(self):
        """The other mount sees each store, although the page is never synced."""
        fd = self.create("mapped", bytes(BLOCK))
        peer = os.open(self.other / "mapped", os.O_RDONLY)
        with mmap.mmap(fd, BLOCK) as mapping:
            for version in self.rounds():
                mapping[:8] = b"%8d" % version
                time.sleep(0.01)
                if os.pread(peer, 8, 0) != b"%8d" % version:
                    assert not self.succeeds(os.fsync, fd), f"store {version} was lost without an error"
                yield

    def follow_writer(self):
        """The other mount's writes recall the pages that a reader here keeps faulting in."""
        os.close(self.create("followed", bytes(BLOCK)))
        fd, peer = os.open(self.mount / "followed", os.O_RDONLY), os.open(self.other / "followed", os.O_RDWR)

        def read():
            for _ in self.rounds():
                os.pread(fd, 8, 0)
                time.sleep(0.001)
                yield

        self.start(read)
        for version in self.rounds():
            if self.succeeds(os.pwrite, peer, b"%8d" % version, 0) and self.succeeds(os.fsync, peer):
                assert os.pread(fd, 8, 0) == b"%8d" % version
            time.sleep(0.02)
            yield

    def keep_unlinked(self):
        data = random.Random(2).randbytes(300_000)
        fd = self.create("unlinked", data)
        os.unlink(self.mount / "unlinked")
        sync_directory(self.mount)
        for _ in self.rounds():
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
            assert os.pread(fd, len(data) + 1, 0) == data
            yield

    def rename(self):
        """The usual replacement of a file. If no call fails, the other mount sees the new contents."""
        (self.mount / "renames").mkdir()
        sync_directory(self.mount)

        def replace(version):
            os.close(self.create(f"renames/new.{version}", b"%d" % version))
            os.rename(self.mount / f"renames/new.{version}", self.mount / "renames/file")
            sync_directory(self.mount / "renames")

        for version in self.rounds():
            if self.succeeds(replace, version, also=(errno.ESTALE, errno.ENOENT)):
                assert (self.other / "renames/file").read_bytes() == b"%d" % version
            yield

    def progress(self):
        before = dict(self.steps)
        while any(self.steps[program] < count + 2 for program, count in before.items()):
            time.sleep(0.005)

    def finish(self):
        self.is_finishing = True
        for thread in self.threads:
            thread.join()


def sync_directory(path):
    fd = os.open(path, os.O_RDONLY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


class Contest:
    """A lock that is held through one mount, and a process that waits for it on the other."""

    def __init__(self, kind, holder, waiter, name):
        self.lock, self.fd = LOCKS[kind], os.open(holder / name, os.O_RDWR | os.O_CREAT)
        os.fsync(self.fd)
        self.lock(self.fd, fcntl.LOCK_EX)
        code = f"import fcntl, os; fd = os.open({str(waiter / name)!r}, os.O_RDWR); print(flush=True); "
        code += f"fcntl.{self.lock.__name__}(fd, fcntl.LOCK_EX)"
        self.waiter = subprocess.Popen([sys.executable, "-S", "-c", code], stdout=subprocess.PIPE)
        self.waiter.stdout.readline()

    def check(self):
        assert self.waiter.poll() is None, f"the waiter ended with {self.waiter.returncode} while the lock was held"
        os.pread(self.fd, 1, 0)

    def finish(self):
        self.check()
        self.lock(self.fd, fcntl.LOCK_UN)
        assert self.waiter.wait() == 0


def fail():
    traceback.print_exc(file=sys.stdout)
    sys.stdout.flush()
    os.close(1)
    os._exit(1)


def main(mount, other, crashes):
    names = {f"{n:040}" for n in range(NAMES)}
    (mount / "listed").mkdir()
    for name in names:
        os.mknod(mount / "listed" / name)
    sync_directory(mount / "listed")
    os.chdir(mount / "listed")
    contests = [Contest(kind, *ends, f"{kind}.{n}") for kind in LOCKS for n, ends in enumerate([(mount, other), (other, mount)])]
    programs, seen = Programs(mount, other, crashes), []
    with contextlib.closing(os.scandir(".")) as listing:
        for order in sys.stdin:
            seen += [entry.name for entry in itertools.islice(listing, None if order == "finish\n" else 14)]
            assert os.getcwd() == str(mount / "listed") and os.stat(seen[-1]).st_size == 0
            programs.progress()
            for contest in contests:
                contest.check()
            if order == "finish\n":
                programs.finish()
                assert sorted(seen) == sorted(names)
                for contest in contests:
                    contest.finish()
            print("ok", programs.errors, flush=True)


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]), sys.argv[3] == "1")
    except BaseException:
        fail()
