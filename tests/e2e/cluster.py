"""A Holdfast process under test."""
import contextlib
import ctypes
import errno
import json
import mmap
import os
import pathlib
import shutil
import signal
import subprocess
import time

import boto3
from botocore.config import Config

from support.process_output import Output
from support.tiers import require_root

REPO = pathlib.Path(__file__).resolve().parents[2]
HOLDFAST = os.environ.get("HOLDFAST", str(REPO / "target/release/holdfast"))
AWS = str(pathlib.Path(os.sys.executable).parent / "aws")
ROOT_COMMANDS = {"mount", "losetup", "fsfreeze", "mkfs.ext4", "mkfs.btrfs", "unshare"}


def run(*args, timeout=400, check=True, **kw):
    """Runs a command to its end, with its output captured."""
    if args[0] in ROOT_COMMANDS:
        require_root(args[0])
    elif "/" not in str(args[0]) and not shutil.which(args[0]):
        require_root(f"installing {args[0]}")
    r = subprocess.run([str(a) for a in args], capture_output=True, text=True, timeout=timeout, **kw)
    if check and r.returncode != 0:
        raise AssertionError(f"{args} exited {r.returncode}\n{r.stdout[-3000:]}\n{r.stderr[-3000:]}")
    return r


@contextlib.contextmanager
def filesystem(work, mib, name="device", mkfs=("mkfs.ext4", "-q", "-F", "-m", "0")):
    """A filesystem of its own, on a loop device."""
    image, point = os.path.join(work, f"{name}.image"), os.path.join(work, name)
    with open(image, "wb") as f:
        f.truncate(mib << 20)
    os.mkdir(point)
    run(*mkfs, image)
    run("mount", "-o", "loop", image, point)
    try:
        yield point
    finally:
        subprocess.run(["umount", point], capture_output=True)


def write_directly(path, offset, data):
    """Writes to a file that a running cluster writes directly, without the page cache: where both met on a page of it, the kernel would report
    EIO to whoever syncs next, and a cluster that hears it gives up the device."""
    buffer = mmap.mmap(-1, len(data))
    buffer.write(data)
    fd = os.open(path, os.O_WRONLY | os.O_DIRECT)
    try:
        assert os.pwrite(fd, buffer, offset) == len(data)
    finally:
        os.close(fd)
        buffer.close()


def drop_kernel_caches(point):
    """Drops the cached names, attributes and pages of one FUSE mount.

    /proc/sys/vm/drop_caches would also empty the caches that concurrent tests assert on, and make them reload every program from disk.
    """
    # A remount evicts all unused dentries. FUSE evicts an inode and its pages together with the last dentry.
    ms_remount = 32
    kept = os.statvfs(point).f_flag & (os.ST_RDONLY | os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC | os.ST_SYNCHRONOUS)
    if ctypes.CDLL(None, use_errno=True).mount(None, os.fsencode(point), None, ctypes.c_ulong(ms_remount | kept), None) != 0:
        raise OSError(ctypes.get_errno(), "remount failed", point)
    # Files that the test holds open are not evicted.
    prefix = os.path.realpath(point) + "/"
    for fd in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):  # closed since the listing
            if os.readlink(f"/proc/self/fd/{fd}").startswith(prefix):
                os.posix_fadvise(int(fd), 0, 0, os.POSIX_FADV_DONTNEED)


def abort_mounts(prefix):
    """Fails all requests of the Holdfast mounts whose path, with a final slash, starts with `prefix`. The dead mounts stay in place."""
    mnt_force = 1
    for line in os.fsdecode(pathlib.Path("/proc/self/mounts").read_bytes()).split("\n")[:-1]:
        _, point, kind = line.split(" ")[:3]
        point = point.replace("\\040", " ")
        if f"{point}/".startswith(prefix) and kind.endswith(".holdfast"):
            with contextlib.suppress(OSError):
                in_use = os.open(point, os.O_PATH)
                ctypes.CDLL(None).umount2(os.fsencode(point), mnt_force)
                os.close(in_use)


def kill_and_wait(process, mounts, seconds=30):
    """Kills a process whose mounts are at or below the path `mounts`. A thread inside a notification may exit only after their abort."""
    process.kill()
    try:
        process.wait(5)
    except subprocess.TimeoutExpired:
        if mounts:
            # realpath would send a request to the mount itself.
            parent, name = os.path.split(mounts)
            abort_mounts(os.path.join(os.path.realpath(parent), name, ""))
        process.wait(seconds)


def wait_for(what, condition, seconds=60):
    end = time.monotonic() + seconds
    pause = 0.02
    while time.monotonic() < end:
        value = condition()
        if value:
            return value
        time.sleep(pause)
        # Most conditions start a process, so fast polling takes CPU from the work being awaited.
        pause = min(pause * 1.15, 0.25)
    raise AssertionError(f"not within {seconds} s: {what}")


def suspend(pid):
    """SIGSTOP only wakes one thread. The others run on until that one has got a core, so this waits until a thread has stopped."""
    def has_stopped():
        states = set()
        for status in pathlib.Path(f"/proc/{pid}/task").glob("*/stat"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                states.add(status.read_text().rpartition(")")[2].split()[0])
        return "T" in states or states <= {"Z", "X"}

    os.kill(pid, signal.SIGSTOP)
    wait_for("the process to stop", has_stopped)


def copy_sparse(source, target):
    """Copies a directory without its sockets. Unlike a plain copytree, it does not write out the unused space of segments."""
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("*.sock"), copy_function=lambda *paths: run("cp", "-p", "--sparse=always", *paths))


def delete_folder(path):
    """`rm -rf`, also under a process that still makes and deletes files in it: then it takes another round."""
    for _ in range(100):
        try:
            return shutil.rmtree(path)
        except OSError as e:
            if e.errno not in (errno.ENOTEMPTY, errno.ENOENT) or not os.path.exists(path):
                raise
    raise AssertionError(f"{path}: files are made in it faster than they are deleted")


class Cluster:
    def __init__(self, work, osds=6, code=None, dirs=None, mount=True, s3=True, options=(), env=None):
        self.work = str(work)
        self.dirs = [str(d) for d in (dirs or [os.path.join(self.work, "data")])]
        self.data = self.dirs[0]
        self.osds, self.code, self.options = osds, code, list(options)
        self.mnt = os.path.join(self.work, "mnt") if mount else None
        self.with_s3 = s3
        self.env = {**os.environ, **(env or {})}
        self.process = None
        self._output = None
        self.endpoint = None

    def command(self):
        args = [HOLDFAST, "up", *self.dirs]
        if self.osds and len(self.dirs) == 1:
            args += ["--osds", str(self.osds)]
        if self.code:
            args += ["--code", self.code]
        if self.mnt:
            os.makedirs(self.mnt, exist_ok=True)
            args += ["--mount", self.mnt]
        if self.with_s3:
            args += ["--s3", "127.0.0.1:0"]
        return args + self.options

    def start(self, seconds=60):
        if self.mnt:
            require_root("mount")
        self.forget_output()
        self.process = subprocess.Popen(self.command(), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=self.env)
        self._output = Output(self.process.stdout)
        wait_for("the line ready", lambda: "ready" in self.lines or self.process.poll() is not None, seconds)
        assert "ready" in self.lines, "it ended before it was ready:\n" + "\n".join(self.lines)
        for line in self.lines:
            if line.startswith("s3: "):
                self.endpoint = line[4:]
        return self

    def forget_output(self):
        self._output = None

    @property
    def lines(self):
        """Every line that was written between the last start and this call."""
        output = self._output
        return output.lines() if output else []

    @property
    def output(self):
        return "\n".join(self.lines)

    def stop(self, seconds=90):
        """In order: SIGTERM, drained, unmounted, exit 0."""
        p = self.process
        if p is None:
            return
        p.send_signal(signal.SIGTERM)
        assert p.wait(seconds) == 0, f"exit {p.returncode}\n{self.output[-3000:]}"
        self.process = None
        if self.mnt:
            assert not os.path.ismount(self.mnt), "still mounted after exit"

    def kill(self):
        """kill -9, as a crash."""
        kill_and_wait(self.process, self.mnt)
        self.process = None
        if self.mnt:
            subprocess.run(["umount", "-l", self.mnt], capture_output=True)

    def destroy(self):
        if self.process is not None:
            self.process.send_signal(signal.SIGTERM)
            try:
                self.process.wait(30)
            except subprocess.TimeoutExpired:
                kill_and_wait(self.process, self.mnt)
            self.process = None
        if self.mnt and os.path.ismount(self.mnt):
            subprocess.run(["umount", "-l", self.mnt], capture_output=True)

    def restart(self):
        self.stop()
        return self.start()

    # ---- asking it ----
    def status(self):
        return json.loads(run(HOLDFAST, "status", "--data", self.data, "--json").stdout)

    def responsive_status(self):
        """The status once no disk call is overdue. A stall of the host's disk briefly makes OSDs `slow` and health `degraded`."""
        def responsive():
            status = self.status()
            slow = any(osd["state"] == "slow" for osd in status["osds"])
            stalled = any("has not answered for" in why or why.startswith("no answer from") for why in status["reasons"])
            return None if slow or stalled else status

        return wait_for("the disks to answer", responsive)

    def metrics(self):
        """Every metric by its full name with labels."""
        out = {}
        for line in run(HOLDFAST, "admin", "metrics", "--data", self.data).stdout.splitlines():
            if line and not line.startswith("#"):
                name, value = line.rsplit(" ", 1)
                out[name] = float(value)
        return out

    def drop_caches(self):
        run(HOLDFAST, "admin", "drop-caches", "--data", self.data)
        if self.mnt:
            drop_kernel_caches(self.mnt)

    def sync(self):
        run(HOLDFAST, "admin", "sync", self.mnt)

    # ---- S3 ----
    @property
    def s3_env(self):
        return {**os.environ, "AWS_SHARED_CREDENTIALS_FILE": os.path.join(self.data, "credentials"), "AWS_DEFAULT_REGION": "us-east-1",
                "AWS_ACCESS_KEY_ID": self.keys[0], "AWS_SECRET_ACCESS_KEY": self.keys[1], "AWS_EC2_METADATA_DISABLED": "true"}

    @property
    def keys(self):
        text = open(os.path.join(self.data, "credentials")).read()
        value = lambda k: next(l.split("=", 1)[1].strip() for l in text.splitlines() if l.startswith(k))
        return value("aws_access_key_id"), value("aws_secret_access_key")

    def s3(self, **config):
        key, secret = self.keys
        c = Config(s3={"addressing_style": "path"}, retries={"max_attempts": 1}, read_timeout=60, connect_timeout=10, **config)
        return boto3.client("s3", endpoint_url=self.endpoint, aws_access_key_id=key, aws_secret_access_key=secret, region_name="us-east-1", config=c)

    def aws(self, *args, **kw):
        return run(AWS, "--endpoint-url", self.endpoint, *args, env=self.s3_env, **kw)

    def path(self, *names):
        require_root("mount")
        return os.path.join(self.mnt, *names)
