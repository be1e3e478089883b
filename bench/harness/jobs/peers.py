"""The systems that Holdfast is compared with, and a slow link. Each server listens on loopback and ends with its `with` block."""

import contextlib
import os
import shutil
import socket
import statistics
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from cluster import HOLDFAST, drop_kernel_caches, run, wait_for
from support.servers.s3_servers import BUCKET, Minio, reserve_port

from .common import LIMIT_SECONDS, seconds


class Peer(NamedTuple):
    """Another filesystem, with the interface of `setups.Servers`. For plain directories, `mounts` and `data` are the same."""

    mounts: Sequence[Path]
    data: Sequence[Path]
    note: str

    @property
    def mount(self) -> Path:
        return self.mounts[0]

    def settle(self) -> None:
        run("sync", "--file-system", *self.data, timeout=LIMIT_SECONDS)

    def drop_caches(self) -> None:
        if self.mount not in self.data:
            drop_kernel_caches(self.mount)
        for directory in self.data:
            evict(directory)


def evict(directory: Path) -> None:
    """Removes the files below `directory` from the page cache. Their owner may delete them meanwhile."""
    for path in directory.rglob("*"):
        with contextlib.suppress(IsADirectoryError, FileNotFoundError), path.open("rb") as file:
            # Dirty pages cannot be evicted.
            os.fdatasync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def find_program(name: str) -> str | None:
    directories = [f"{sys.prefix}/{prefix}bin" for prefix in ("", "redis/", "minio/", "seaweedfs/")]
    return shutil.which(name, path=os.pathsep.join([*directories, os.environ["PATH"]]))


def program(name: str) -> str:
    remedy = "install it on the PATH" if name == "juicefs" else "run `scripts/bench-deps.sh .venv`"
    return find_program(name) or sys.exit(f"{name} is missing: {remedy}")


def installed(systems: Sequence[str]) -> str:
    """The default of `--systems`. JuiceFS is optional."""
    return ",".join(system for system in systems if system != "juicefs" or find_program(system))


@contextlib.contextmanager
def server(home: Path, *command: str | Path, ready: str = "ready\n") -> Iterator[int]:
    """Runs a command in the directory `home`, with the mount point `home/mnt`. Yields its process id once it prints `ready`."""
    (home / "mnt").mkdir(parents=True, exist_ok=True)
    log = home / "log"
    with log.open("w") as output:
        guarded = ["setpriv", "--pdeathsig", "TERM", *command]
        child = subprocess.Popen(guarded, cwd=home, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True)
    try:
        wait_for(f"{command[0]} to start", lambda: ready in log.read_text() or child.poll() is not None, 120)
        if child.poll() is not None:
            raise RuntimeError(f"{command[0]} exited:\n{log.read_text()[-2000:]}")
        yield child.pid
    finally:
        child.terminate()
        try:
            child.wait(20)
        except subprocess.TimeoutExpired:
            child.kill()
            child.wait()
        run("umount", "--lazy", "--no-canonicalize", home / "mnt", check=False)


@contextlib.contextmanager
def juicefs_on(home: Path, storage: Sequence[str], options: Sequence[str], points: Sequence[Path]) -> Iterator[str]:
    """Mounts JuiceFS on `points`, which are named `mnt`, with these storage and mount flags. Yields its name and version."""
    command, address = [program("juicefs"), "--no-agent"], f"unix://{home}/redis/socket"
    redis = [program("redis-server"), *"--port 0 --unixsocket socket --appendonly yes --appendfsync always --save".split(), ""]
    with server(home / "redis", *redis, ready="eady to accept connections"):
        run(*command, "format", *storage, "--trash-days", "0", address, "bench")
        flags = [*"--no-usage-report --no-syslog --backup-meta 0 --metrics 127.0.0.1:0".split(), *options]
        with contextlib.ExitStack() as mounts:
            for point in points:
                mounts.enter_context(server(point.parent, *command, "mount", *flags, address, point, ready="is ready at"))
            yield f"JuiceFS {run(*command, 'version').stdout.split()[2].partition('+')[0]}"


@contextlib.contextmanager
def juicefs(home: Path, *flags: str, disks: Sequence[Path] = (), mounts: int = 1) -> Iterator[Peer]:
    """Its objects are in `home/objects`, or else in MinIO on six `disks`."""
    points = [home / f"client{number}/mnt" for number in range(mounts)]
    options = ["--cache-size", "0", *flags]
    if disks:
        with CodedMinio(home, disks) as minio, juicefs_on(home, juicefs_storage(minio, minio.endpoint), options, points) as name:
            yield Peer(points, disks, f"{name} uses Redis with a synced log, and MinIO at 4+2, with no disk cache.")
    else:
        with juicefs_on(home, ["--storage", "file", "--bucket", f"{home}/objects/"], options, points) as name:
            note = f"{name} uses Redis with a synced log, and one copy in local files that it does not flush, with no disk cache."
            yield Peer(points, [home / "objects"], note)


def juicefs_storage(minio: Minio, endpoint: str) -> list[str]:
    return ["--storage", "minio", "--bucket", f"{endpoint}/{BUCKET}", "--access-key", minio.key, "--secret-key", minio.secret]


def free_port(stack: contextlib.ExitStack) -> int:
    return int(stack.enter_context(reserve_port()).getsockname()[1])


@contextlib.contextmanager
def seaweedfs(home: Path, disks: Sequence[Path] = ()) -> Iterator[Peer]:
    """Its volumes are in `home/objects`, or else on three servers that share six `disks`."""
    if disks:
        options = ["-volume.max=8", "-master.defaultReplication=001"]
        layout = "three volume servers, a LevelDB filer, and two copies"
    else:
        disks = [home / "objects"]
        disks[0].mkdir(parents=True)
        options = ["-volume.max=0"]
        layout = "one server with a LevelDB filer, and one copy"
    hosts = [disks[start : start + 2] for start in range(0, len(disks), 2)]
    weed, mount, log = [program("weed"), "-logtostderr"], home / "client/mnt", home / "server/log"
    first, *others = (f"-dir={','.join(map(str, dirs))}" for dirs in hosts)
    with contextlib.ExitStack() as stack:
        ports = {f"{service}.port{protocol}": free_port(stack) for service in ("master", "volume", "filer") for protocol in ("", ".grpc")}
        stack.callback(Path(f"/tmp/seaweedfs-filer-grpc-{ports['filer.port.grpc']}.sock").unlink, missing_ok=True)
        flags = [
            *"-ip=127.0.0.1 -master.telemetry=false -master.peers=none -master.dir=. -filer -filer.localSocket=socket".split(),
            "-master.volumeSizeLimitMB=1024",
            "-volume.preStopSeconds=0",
            *(f"-{name}={port}" for name, port in ports.items()),
        ]
        stack.enter_context(server(home / "server", *weed, "server", first, *flags, *options, ready="Start Seaweed Filer"))
        for number, dirs in enumerate(others):
            flags = [f"-port={free_port(stack)}", f"-port.grpc={free_port(stack)}", "-ip=127.0.0.1", "-preStopSeconds=0", "-max=8"]
            master = f"-master=127.0.0.1:{ports['master.port']}.{ports['master.port.grpc']}"
            stack.enter_context(server(home / f"volume{number}", *weed, "volume", dirs, master, *flags, ready="Start Seaweed volume"))
        wait_for("the SeaweedFS volume servers", lambda: log.read_text().count("added volume server") >= len(hosts), 120)
        filer = f"-filer=127.0.0.1:{ports['filer.port']}.{ports['filer.port.grpc']}"
        flags = [filer, f"-dir={mount}", f"-cacheDir={home}/client", "-cacheCapacityMB=0", "-localSocket=socket"]
        stack.enter_context(server(home / "client", *weed, "mount", *flags, ready="mounted "))
        wait_for("the SeaweedFS mount", mount.is_mount, 120)
        # A new master takes 15 s for the first seven volumes, or six with two copies. Parallel writes fail meanwhile.
        (mount / "first").write_bytes(os.urandom(1 << 20))
        wait_for("the SeaweedFS volumes", lambda: f"Registered Volume {6 if others else 7}" in log.read_text(), 120)
        version = run(*weed, "version").stdout.split()[2]
        yield Peer([mount], disks, f"SeaweedFS {version} uses {layout} that it does not flush, with no disk cache.")


class CodedMinio(Minio):
    """MinIO with 4+2 on six directories, which are its own unless `disks` names others."""

    def __init__(self, work: Path, disks: Sequence[Path] = ()) -> None:
        super().__init__(work)
        self.disks = [str(disk) for disk in disks] or [f"{self.dir}/disk{{1...6}}"]

    def command(self) -> tuple[list[str], dict[str, str]]:
        command, env = super().command()
        # Without MINIO_CI_CD, MinIO refuses directories on the root filesystem.
        return [*command[:-1], *self.disks], env | {"MINIO_STORAGE_CLASS_STANDARD": "EC:2", "MINIO_CI_CD": "1"}


@contextlib.contextmanager
def delayed(home: Path, port: int, round_trip: str, *flags: str) -> Iterator[int]:
    """Yields a loopback port that leads to `port`, with the time `round_trip` added. It needs no netem in the kernel."""
    with server(home, os.path.abspath(HOLDFAST), "bench", "relay", str(port), round_trip, *flags):
        yield int((home / "log").read_text().split()[-2].rpartition(":")[2])


def measured_round_trip(home: Path, added: str) -> float:
    """The median round trip through `delayed`, in seconds."""
    with socket.create_server(("127.0.0.1", 0)) as listener, delayed(home, listener.getsockname()[1], added) as port:
        with socket.create_connection(("127.0.0.1", port)) as near, listener.accept()[0] as far:
            return median_round_trip(near, far)


def median_round_trip(near: socket.socket, far: socket.socket) -> float:
    """Between the two ends of a connection, in seconds."""

    def ping() -> None:
        near.sendall(b"x")
        far.sendall(far.recv(1))
        near.recv(1)

    return statistics.median(seconds(ping) for _ in range(101))
