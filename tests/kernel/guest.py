"""Runs inside the emulated machine. Reports each check as one JSON line on the second serial port."""
import fcntl
import json
import os
import re
import struct
import subprocess
import sys
import termios
import time
import traceback
from collections.abc import Callable
from pathlib import Path

from support.without_io_uring import refuse_io_uring
from support.workloads import kernel_search, restart_load, several_mounts, slow_followers
from support.workloads.kernel_cases import CASES, Directory, opened, request

FS_IOC_ADD_ENCRYPTION_KEY = 0xC0506617
FS_IOC_SET_ENCRYPTION_POLICY = 0x800C6613
ADDRESS = "127.0.0.1:7400"
# Shows where a check hangs.
DUMP_STACKS = "sleep 120; for t in $(grep -l fuse /proc/[0-9]*/task/*/stack); do echo $t $(cat ${t%stack}comm); cat $t; done"
RESTARTS = 5
PROGRAMS = kernel_search.Programs("holdfast", "races", "/bin/pauses.so")
WRITEBACK_OPTIONS = ["max_background=2", "binding=fuser", "binding=fuser,max_background=2"]
WRITEBACK_CHECKS = [name for name in several_mounts.CHECKS if name.startswith("a_store_is_seen")]
# The mount that appends, and how it opens the log. The followers use mount 0.
APPENDERS = {"direct": (0, os.O_WRONLY | os.O_APPEND), "cached": (0, os.O_RDWR), "other_mount": (1, os.O_WRONLY | os.O_APPEND)}
# What a program does before a crash, and what must hold afterwards. The NFS server is known by the name of its threads.
WITHOUT_SYNCFS = {
    "copies": ("for n in range(8): Path(f'new{n}').write_bytes(b'x' * 9000 * n)\nos.rename('new7', 'moved'); os.sync()",
               "sorted(map(os.path.getsize, os.listdir())) == [9000 * n for n in range(8)] and os.path.exists('moved')"),
    "nfsd": ("Path('/proc/self/comm').write_text('nfsd'); os.mkdir('a'); os.mkdir('b'); os.rename('a', 'c'); os.rmdir('b')",
             "os.listdir() == ['c']"),
}
ENCRYPTED = Path("/disk/encrypted")
DISK_KEY = Path("/disk.key")
# Small objects travel in the metadata log, and large ones go to the OSDs.
OBJECTS = {f"object{n}": str(n).encode() * (300_000 if n % 2 else 1000) for n in range(10)}


class Server:
    mnt = "/mnt"

    def __init__(self, data: Path, *options: str, device: str | None = None) -> None:
        places = [device, "--meta", str(data)] if device else [str(data)]
        command = ["holdfast", "up", *places, "--memory", "128M", "--s3", "127.0.0.1:0", *options]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        assert self.process.stdout
        while (line := self.process.stdout.readline()) != "ready\n":
            assert line, "holdfast ended before it was ready"
            if line.startswith("s3: "):
                self.endpoint = line[4:].strip()
        self.keys = re.findall(r"^aws_\w+ *= *(\S+)", (data / "credentials").read_text(), re.MULTILINE)


def report(name: str, check: Callable[..., None], *arguments: object) -> None:
    try:
        check(*arguments)
        result = "ok"
    except Exception:
        result = traceback.format_exc()
    print(f"{time.monotonic():.0f} s: {name}: {result}", flush=True)
    with open("/dev/ttyS1", "w") as port:
        print(json.dumps([name, result]), file=port, flush=True)
        termios.tcdrain(port)


def start_encrypted() -> Server:
    """Creates or unlocks a directory with an fscrypt v2 policy (AES-256-XTS). ext4 buffers O_DIRECT writes there."""
    ENCRYPTED.mkdir(exist_ok=True)
    key = bytearray(struct.pack("I36xI36x", 2, 64) + bytes(range(64)))
    with opened(ENCRYPTED.parent, os.O_RDONLY) as fd:
        fcntl.ioctl(fd, FS_IOC_ADD_ENCRYPTION_KEY, key)
    with opened(ENCRYPTED, os.O_RDONLY) as fd:
        fcntl.ioctl(fd, FS_IOC_SET_ENCRYPTION_POLICY, struct.pack("BBB5x16s", 2, 1, 4, key[8:24]))
        os.fsync(fd)
    return Server(ENCRYPTED / "data", "--osds", "3", "--code", "2+1")


def syncfs_is_refused() -> None:
    refused = subprocess.run(["holdfast", "up", "/disk/refused", "--mount", "/mnt", "-o", "syncfs"], capture_output=True, text=True)
    assert refused.returncode != 0 and f"needs Linux 6.18 or later, and this is {os.uname().release}" in refused.stderr, refused.stderr
    assert not Path("/disk/refused").exists()


def survives_a_crash(name: str, script: str, check: str) -> None:
    """The script ends the process itself, so that nothing is written back after its last line."""
    data, point = Path("/disk", name), f"/{name}"
    os.mkdir(point)
    server = Server(data, "--osds", "1", "--mount", point)
    assert [mount["by"] for mount in json.loads(holdfast(data, "status", "--json"))["mount_syncs"]] == ["close"]
    script = f"import os\nfrom pathlib import Path\n{script}\nos.kill({server.process.pid}, 9)"
    subprocess.run([sys.executable, "-Sc", script], cwd=point, check=True)
    server.process.wait()

    server = Server(data, "--osds", "1", "--mount", point)
    subprocess.run([sys.executable, "-Sc", f"import os\nassert {check}"], cwd=point, check=True)
    server.process.terminate()
    assert server.process.wait() == 0
    subprocess.run(["rm", "-r", str(data)], check=True)


def put_objects() -> None:
    server = start_encrypted()
    # From here on, only holdfast's own flushes write to the disk.
    os.sync()
    for name, value in (("dirty_writeback_centisecs", "0"), ("dirty_ratio", "90"), ("dirty_background_ratio", "80")):
        Path("/proc/sys/vm", name).write_text(value)
    for key, body in OBJECTS.items():
        assert request(server, "PUT", key, body)[0] == 200
    server.process.kill()


def get_objects() -> None:
    server = start_encrypted()
    lost = [key for key, body in OBJECTS.items() if request(server, "GET", key) != (200, body)]
    assert not lost, lost


def holdfast(data: Path, *arguments: str) -> str:
    return subprocess.check_output(["holdfast", *arguments, "--data", str(data)], text=True)


def uses_the_expected_engine(data: Path) -> None:
    engine = json.loads(holdfast(data, "status", "--json"))["io_engine"]
    assert engine == os.environ["engine"], engine


def bytes_read() -> int:
    return int(Path("/sys/block/nvme0n1/stat").read_text().split()[2]) * 512


def scrubs_and_probes_reach_the_device() -> None:
    data, size = Path("/disk/keyed"), 2 << 20
    server = Server(data, "--disk-key-file", str(DISK_KEY))
    assert f"{data} is verified (fscrypt), buffered" in holdfast(data, "status")
    assert request(server, "PUT", "large", b"x" * size)[0] == 200
    # The first round would fill the page cache for the second.
    for _ in range(2):
        before = bytes_read()
        holdfast(data, "scrub", "--deep")
        assert bytes_read() - before >= size, bytes_read() - before
    for _ in range(2):
        before, deadline = bytes_read(), time.monotonic() + 120
        while bytes_read() == before:
            assert time.monotonic() < deadline, "no probe has reached the idle disk"
            time.sleep(0.5)
    server.process.terminate()
    assert server.process.wait() == 0
    subprocess.run(["rm", "-r", str(data)], check=True)


def luks_is_verified() -> None:
    """The recipe of docs/secure/encrypt-disks.md, with a cheap key derivation."""
    meta, cryptsetup = Path("/disk/luks"), ["/sbin/cryptsetup", "--batch-mode", "--disable-locks", "--key-file", str(DISK_KEY)]
    subprocess.run([*cryptsetup, "--pbkdf", "pbkdf2", "--pbkdf-force-iterations", "1000", "luksFormat", "/dev/nvme0n2"], check=True)
    subprocess.run([*cryptsetup, "open", "/dev/nvme0n2", "osd0"], check=True, env={"DM_DISABLE_UDEV": "1"})
    server = Server(meta, "--format-devices", "--disk-key-file", str(DISK_KEY), device="/dev/mapper/osd0")
    assert request(server, "PUT", "large", OBJECTS["object1"])[0] == 200 and request(server, "GET", "large") == (200, OBJECTS["object1"])
    status = holdfast(meta, "status")
    assert "/dev/mapper/osd0 is verified (dm-crypt)" in status and "not encrypted" not in status, status
    server.process.terminate()
    assert server.process.wait() == 0
    subprocess.run(["rm", "-r", str(meta)], check=True)


def check_encryption() -> None:
    DISK_KEY.touch(0o600)
    DISK_KEY.write_text(bytes(range(32)).hex())
    report("fscrypt", scrubs_and_probes_reach_the_device)
    report("luks", luks_is_verified)
    os.sync()


def check_several_mounts(kind: str) -> None:
    data, points = Path("/disk", kind), [f"/{kind}{n}" for n in range(3)]
    # The lease and the restart timeout outlast the stalls of an emulated machine.
    supervise = ["--supervise", "--restart-timeout", "600s"]
    network = ["--init", "--listen", ADDRESS, "--lease", "120s"] if kind == "remote" else supervise
    for point in points:
        os.mkdir(point)
    server = Server(data, "--osds", "1", "--mount", points[0], *network)
    report(f"{kind}-engine", uses_the_expected_engine, data)
    source = [str(data)]
    if kind == "remote":
        Path("/token").write_bytes(subprocess.check_output(["holdfast", "cluster", "token", "--client", "--data", str(data)]))
        source = [f"{ADDRESS}/home", "--token-file", "/token", "--memory", "64M", "--log-file", "/mounts.log", *supervise]
    for point in points[1:]:
        subprocess.run(["holdfast", "mount", source[0], point, *source[1:], "--background"], check=True)
    for name in several_mounts.CHECKS:
        with subprocess.Popen(["sh", "-c", DUMP_STACKS], start_new_session=True) as alarm:
            report(f"{kind}-{name}", several_mounts.run, name, points, 120 if name.startswith("three_mounts") else 40)
            os.killpg(alarm.pid, 9)
    report(f"{kind}-restarts", restarts_cause_no_error, points[1], points[2])
    subprocess.run(["umount", *points[1:]], check=True)
    server.process.terminate()
    assert server.process.wait() == 0
    subprocess.run(["rm", "-r", str(data)], check=True)


def check_writeback(options: str) -> None:
    """The mount with the mapping has these options."""
    data, points = Path("/disk/writeback"), [f"/writeback{n}" for n in range(3)]
    for point in points:
        os.makedirs(point, exist_ok=True)
    server = Server(data, "--osds", "1", "--mount", points[1], "-o", options)
    for point in points[::2]:
        subprocess.run(["holdfast", "mount", str(data), point, "--background"], check=True)
    for name in WRITEBACK_CHECKS:
        report(f"{options}-{name}", several_mounts.run, name, points, 40)
    server.process.terminate()
    assert server.process.wait() == 0
    subprocess.run(["rm", "-r", str(data)], check=True)


def restarts_cause_no_error(restarted: str, other: str) -> None:
    with restart_load.Load(restarted, other, crashes=False) as load:
        for _ in range(RESTARTS):
            subprocess.run(["holdfast", "admin", "restart", restarted], check=True)
            load.progress()
    # Its descriptors would keep the mounts busy.
    load.process.wait()


def check_followers() -> None:
    setup = kernel_search.Setup(is_remote=True, mounts=2, has_pauses=False)
    with kernel_search.Mounts(PROGRAMS, setup, "/disk/followers") as mounts:
        for name, (mount, flags) in APPENDERS.items():
            report(name, slow_followers.see_no_zeros, mounts.points[0], mounts.points[mount], flags, 40)


def search() -> None:
    """The kernel's command line sets the two variables."""
    seed = int(os.environ["seed"])
    plans = kernel_search.search(PROGRAMS, "/disk", seed, int(os.environ["seconds"]), 2000)
    print(f"{plans} plans from seed {seed}", flush=True)


def first_boot() -> None:
    report("syncfs", syncfs_is_refused)
    for name, (script, condition) in WITHOUT_SYNCFS.items():
        report(name, survives_a_crash, name, script, condition)
    for binding in ("dev", "fuser"):
        server = Server(Path("/disk/plain"), "--osds", "1", "--mount", Server.mnt, "-o", f"binding={binding}")
        for name, check in CASES.items():
            report(f"{binding}-{name}", check, Directory(server, f"{binding}-{name}"))
        server.process.terminate()
        assert server.process.wait() == 0
    subprocess.run(["rm", "-r", "/disk/plain"], check=True)
    os.sync()
    report("put", put_objects)


if __name__ == "__main__":
    if os.environ["engine"] == "threads":
        refuse_io_uring()
    if sys.argv[1] == "first":
        first_boot()
    elif sys.argv[1] == "second":
        report("get", get_objects)
    elif sys.argv[1] == "encryption":
        check_encryption()
    elif sys.argv[1] == "followers":
        check_followers()
    elif sys.argv[1] == "search":
        report("search", search)
    elif sys.argv[1] == "writeback":
        for options in WRITEBACK_OPTIONS:
            report(options, check_writeback, options)
    else:
        report(sys.argv[1], check_several_mounts, sys.argv[1])
