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

from cluster import HOLDFAST, run, wait_for
from s3_servers import BUCKET, Minio, reserve_port

from .common import seconds


def program(name: str) -> str:
    directories = [f"{sys.prefix}/{prefix}bin" for prefix in ("", "redis/", "minio/", "seaweedfs/")]
    return shutil.which(name, path=os.pathsep.join([*directories, os.environ["PATH"]])) or sys.exit(
        f"{name} is missing: run `scripts/bench-deps.sh .venv`"
    )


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
def juicefs_on(home: Path, *storage: str, cache: Sequence[str] = ("--cache-size", "0"), others: Sequence[Path] = ()) -> Iterator[str]:
    """Mounts JuiceFS on `mnt` in `home/client` and in `others`, with these storage and cache flags. Yields its name and version."""
    command, address = [program("juicefs"), "--no-agent"], f"unix://{home}/redis/socket"
    redis = [program("redis-server"), *"--port 0 --unixsocket socket --appendonly yes --appendfsync always --save".split(), ""]
    with server(home / "redis", *redis, ready="eady to accept connections"):
        run(*command, "format", *storage, "--trash-days", "0", address, "bench")
        flags = [*"--no-usage-report --no-syslog --backup-meta 0 --metrics 127.0.0.1:0".split(), *cache]
        with contextlib.ExitStack() as mounts:
            for client in (home / "client", *others):
                mounts.enter_context(server(client, *command, "mount", *flags, address, client / "mnt", ready="is ready at"))
            yield f"JuiceFS {run(*command, 'version').stdout.split()[2].partition('+')[0]}"


@contextlib.contextmanager
def juicefs(home: Path, others: Sequence[Path] = ()) -> Iterator[str]:
    """Mounts JuiceFS on `home/client/mnt`, with its objects in `home/objects`. Yields a description."""
    with juicefs_on(home, "--storage", "file", "--bucket", f"{home}/objects/", others=others) as name:
        yield f"{name} uses Redis with a synced log, and one copy in local files that it does not flush, with no disk cache."


def juicefs_storage(minio: Minio, endpoint: str) -> list[str]:
    return ["--storage", "minio", "--bucket", f"{endpoint}/{BUCKET}", "--access-key", minio.key, "--secret-key", minio.secret]


@contextlib.contextmanager
def coded_juicefs(home: Path, disks: list[Path], *flags: str) -> Iterator[str]:
    """The same on MinIO with six disks."""
    with CodedMinio(home, disks) as minio:
        with juicefs_on(home, *juicefs_storage(minio, minio.endpoint), cache=["--cache-size", "0", *flags]) as name:
            yield f"{name} uses Redis with a synced log, and MinIO at 4+2, with no disk cache."


def free_port(stack: contextlib.ExitStack) -> int:
    return int(stack.enter_context(reserve_port()).getsockname()[1])


@contextlib.contextmanager
def seaweedfs_on(home: Path, hosts: list[list[Path]], volumes: int, *options: str) -> Iterator[str]:
    """Mounts SeaweedFS on `home/client/mnt`, with a volume server for each list of directories. Yields its name and version.

    `volumes` is the number of volumes that its first write creates.
    """
    weed, mount, log = [program("weed"), "-logtostderr"], home / "client/mnt", home / "server/log"
    first, *others = (f"-dir={','.join(map(str, dirs))}" for dirs in hosts)
    with contextlib.ExitStack() as stack:
        ports = {f"{service}.port{protocol}": free_port(stack) for service in ("master", "volume", "filer") for protocol in ("", ".grpc")}
        stack.callback(Path(f"/tmp/seaweedfs-filer-grpc-{ports['filer.port.grpc']}.sock").unlink, missing_ok=True)
        flags = [
            *"-ip=127.0.0.1 -master.telemetry=false -master.peers=none -master.dir=. -filer -filer.localSocket=socket".split(),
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
        # A new master takes 15 s for the first volumes, and parallel writes fail meanwhile.
        (mount / "first").write_bytes(os.urandom(1 << 20))
        wait_for("the SeaweedFS volumes", lambda: f"Registered Volume {volumes}" in log.read_text(), 120)
        yield f"SeaweedFS {run(*weed, 'version').stdout.split()[2]}"


@contextlib.contextmanager
def seaweedfs(home: Path) -> Iterator[str]:
    """Mounts SeaweedFS on `home/client/mnt`, with its volumes in `home/objects`. Yields a description."""
    (home / "objects").mkdir(parents=True)
    with seaweedfs_on(home, [[home / "objects"]], 7, "-master.volumeSizeLimitMB=1024", "-volume.max=0") as name:
        yield f"{name} uses one server with a LevelDB filer, and one copy that it does not flush, with no disk cache."


@contextlib.contextmanager
def replicated_seaweedfs(home: Path, disks: list[Path]) -> Iterator[str]:
    """The same with three volume servers on six disks."""
    options = ["-master.volumeSizeLimitMB=1024", "-volume.max=8", "-master.defaultReplication=001"]
    with seaweedfs_on(home, [disks[:2], disks[2:4], disks[4:]], 6, *options) as name:
        yield f"{name} uses three volume servers, a LevelDB filer, and two copies that it does not flush, with no disk cache."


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

    def ping() -> None:
        near.sendall(b"x")
        far.sendall(far.recv(1))
        near.recv(1)

    with socket.create_server(("127.0.0.1", 0)) as listener, delayed(home, listener.getsockname()[1], added) as port:
        with socket.create_connection(("127.0.0.1", port)) as near, listener.accept()[0] as far:
            return statistics.median(seconds(ping) for _ in range(101))
