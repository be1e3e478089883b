"""Runs inside the arm64 machine, in a directory that has the fixture. Prints `passed: NAME` or a traceback for each check."""
import contextlib
import json
import os
import shutil
import subprocess
import traceback
from collections.abc import Iterator
from pathlib import Path

from guest import OBJECTS, Server, holdfast
from support.workloads.kernel_cases import request
from signer import sha

# Most blocks are smaller than a page, or cross its end.
FIO_JOBS = {
    "stream": "--rw=write --bs=1m --size=16m --direct=1",
    "direct": "--rw=randwrite --bs=4k --size=1m --direct=1 --ioengine=libaio --iodepth=8",
    "buffered": "--rw=randwrite --bs=5000 --size=1000000",
    "mapped": "--rw=randwrite --bs=4k --size=1m --ioengine=mmap",
}


@contextlib.contextmanager
def serving(name: str) -> Iterator[tuple[Server, Path]]:
    mount = Path(name, "mnt").resolve()
    mount.mkdir(parents=True, exist_ok=True)
    server = Server(mount.with_name("data"), "--osds", "6", "--code", "4+2", "--mount", str(mount))
    try:
        assert os.path.ismount(mount)
        yield server, mount
    finally:
        server.process.terminate()
        status = server.process.wait()
    assert status == 0


def lose_two_osds(name: str) -> None:
    for osd in (1, 2):
        shutil.rmtree(f"{name}/data/osd.{osd}")


def fio(mount: Path, *flags: str) -> None:
    jobs = [word for name, job in FIO_JOBS.items() for word in (f"--name={name}", "--stonewall", *job.split())]
    common = [f"--directory={mount}", "--verify=crc32c", "--verify_fatal=1", "--end_fsync=1", "--output-format=json", "--output=fio.json"]
    subprocess.run(["fio", "--eta=never", *common, *flags, *jobs], check=True)
    verified = {job["jobname"]: job["read"]["io_bytes"] for job in json.loads(Path("fio.json").read_text())["jobs"]}
    assert verified == {name: (mount / f"{name}.0.0").stat().st_size for name in FIO_JOBS}, verified


def fio_verifies_its_data() -> None:
    with serving("fio") as (_, mount):
        fio(mount)
    lose_two_osds("fio")
    with serving("fio") as (_, mount):
        fio(mount, "--verify_only")


def s3_and_the_mount_agree() -> None:
    with serving("s3") as (server, mount):
        for key, body in OBJECTS.items():
            assert request(server, "PUT", key, body)[0] == 200
            with open(mount / key, "r+b") as file:
                assert file.read() == body
                file.write(b"more")
            (mount / key).rename(mount / "moved")
            assert request(server, "GET", "moved") == (200, body + b"more")


def a_fixture_from_x86_opens() -> None:
    def verify(mount: Path) -> None:
        found = {str(path.relative_to(mount)): sha(path.read_bytes()) for path in mount.rglob("*") if not path.is_dir()}
        assert found == json.loads(Path("fixture/dataset.json").read_text())["files"]

    data = Path("fixture/data")
    with serving("fixture") as (_, mount):
        verify(mount)
        holdfast(data, "meta", "check")
        holdfast(data, "scrub", "--deep")
        assert json.loads(holdfast(data, "status", "--json"))["scrub"]["deep"]["faults"] == 0
    # This processor must now decode the parity that x86 has computed.
    lose_two_osds("fixture")
    with serving("fixture") as (_, mount):
        verify(mount)


CHECKS = {check.__name__: check for check in (fio_verifies_its_data, s3_and_the_mount_agree, a_fixture_from_x86_opens)}

if __name__ == "__main__":
    for name, check in CHECKS.items():
        try:
            check()
            print(f"passed: {name}", flush=True)
        except Exception:
            traceback.print_exc()
