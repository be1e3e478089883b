"""Single-process clusters made by the releases (tests/fixtures), and the binary of the previous release."""
import contextlib
import fcntl
import hashlib
import json
import os
import secrets
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from cluster import HOLDFAST, REPO, Cluster, run
from support.disks.encrypted import HAS_FSCRYPT
from support.releases.clones import ClonedDataset
from support.releases.compressed import CompressedDataset
from support.releases.dataset import Dataset
from support.releases.protections import ProtectedDataset
from support.releases.repacked import RepackedDataset
from support.releases.rotated import RotatedDataset
from support.releases.undeleted import UndeletedDataset
from support.releases.versioned import VersionedDataset

sys.path.append(str(REPO / "scripts"))

from testrunner import releases  # noqa: E402

# The previous release, which runs beside this build. Its level is the lowest at which a cluster runs.
RELEASE, RELEASED_LEVEL = releases.COMMIT, 9
NEWEST_LEVEL = 10
FIXTURES = REPO / "tests/fixtures"
RELEASED_FIXTURES = FIXTURES / f"level{RELEASED_LEVEL}"
# Each of its directories is in an image of ext4.
FSCRYPT = "fscrypt"
SEPARATE = {"HOLDFAST_TEST_FOLDERS_ARE_DEVICES": "1"}
# Arguments of Cluster. Directories are relative to the fixture.
SHAPES: dict[str, dict[str, Any]] = {
    "clean": {"dirs": ["data"], "osds": 6, "code": "4+2"},
    "killed": {"dirs": ["data"], "osds": 3, "code": "2+1"},
    "mirrored": {"dirs": ["disk0", "disk1", "disk2"], "code": "2+1", "env": SEPARATE},
    "devices": {"dirs": ["dev0", "dev1", "dev2"], "code": "2+1"},
    "multipart": {"dirs": ["data"], "osds": 2, "code": "1+1"},
    "backup": {"dirs": ["data"], "osds": 1, "code": "1+0"},
    "queued": {"dirs": ["data"], "osds": 3, "code": "2+1"},
    "backup2": {"dirs": ["data"], "osds": 1, "code": "1+0"},
    "protected": {"dirs": ["data"], "osds": 3, "code": "2+1"},
    "reencoding": {"dirs": ["data"], "osds": 6, "code": "4+2"},
    "cloned": {"dirs": ["data"], "osds": 3, "code": "2+1"},
    **{name: {"dirs": ["data"], "osds": 6, "code": "4+2"} for name in ("repacked", "versions", "undeleted", "rotated", "compressed")},
    FSCRYPT: {"dirs": ["disk0/holdfast", "disk1/holdfast"], "code": "1+1", "env": SEPARATE},
    "external": {"dirs": ["data"], "osds": None},
}
DATASETS = {
    1: Dataset, 2: Dataset, 3: ProtectedDataset, 4: ClonedDataset, 5: RepackedDataset, 6: VersionedDataset, 7: UndeletedDataset,
    8: RotatedDataset, 9: CompressedDataset,
}
ARCHIVES = [path.name.removesuffix(".tar.xz") for path in sorted(FIXTURES.glob("level*/*.tar.xz"))]


def archive_of(name: str) -> Path:
    [archive] = FIXTURES.glob(f"level*/{name}.tar.xz")
    return archive


def level_of(name: str) -> int:
    return int(archive_of(name).parent.name.removeprefix("level"))


class FixtureCluster(Cluster):
    """A cluster with the shape of a fixture. `binary` selects the release that serves it."""

    def __init__(self, root: Path, name: str) -> None:
        shape = SHAPES[name]
        super().__init__(root, **{**shape, "dirs": [root / d for d in shape["dirs"]]})
        self.root, self.binary, self.dataset = root, HOLDFAST, Dataset()
        self.backup = root / "metadata.backup"
        if name == "devices":
            self.data = str(root / "meta")
            self.options += ["--meta", self.data]
        for flag, file in {"--disk-key-file": root / "disk.key", "--oidc-file": root / "oidc.toml"}.items():
            if file.exists():
                self.options += [flag, str(file)]

    def command(self) -> list[str]:
        return [self.binary, *super().command()[1:]]

    def cli(self, *args: object, check: bool = True) -> subprocess.CompletedProcess[str]:
        return run(self.binary, *args, "--data", self.data, env=self.env, check=check)

    def admin(self, *args: object, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self.cli("admin", *args, check=check)

    def unlock(self) -> None:
        if (self.root / "disk.key").exists():
            run(self.binary, "disk", "unlock", *self.dirs, "--disk-key-file", self.root / "disk.key")

    def migrate(self) -> None:
        """Upgrades the stopped cluster. Several directories reach only RELEASED_LEVEL, unless their paths are recorded."""
        self.unlock()
        self.admin("upgrade")

    def cluster_paths(self) -> list[Path]:
        return sorted([*self.root.glob("*/holdfast.json"), *self.root.glob("disk?/holdfast/holdfast.json")])

    def cluster_files(self) -> list[dict[str, Any]]:
        return [json.loads(path.read_text()) for path in self.cluster_paths()]

    def edit_cluster_files(self, edit: Callable[[dict[str, Any]], None]) -> None:
        for path, file in zip(self.cluster_paths(), self.cluster_files(), strict=True):
            edit(file)
            del file["crc32c"]
            path.write_text(json.dumps(file))

    def record_paths(self) -> None:
        """Makes the directories look as if their release had last run in this place."""
        self.edit_cluster_files(lambda file: file.update(dirs=self.dirs if self.data in self.dirs else [self.data]))

    def assert_level(self, level: int) -> None:
        assert self.status()["format_level"] == level
        assert {file["format"] for file in self.cluster_files()} == {level + 1}

    def metadata_level(self) -> int:
        """The level in the metadata database of the stopped cluster."""
        lines = run(HOLDFAST, "dump", os.path.join(self.data, "meta"), "--key", "01", "--json").stdout.splitlines()
        return next(row["version"] for row in map(json.loads, lines) if row.get("key") == "01")


def write_key(path: Path) -> None:
    path.touch(0o600)
    path.write_text(secrets.token_hex(32))


def mount_encrypted_disks(root: Path, cleanup: contextlib.ExitStack) -> None:
    """Mounts diskN.ext4 on diskN, with its directory locked. An empty `root` first gets empty filesystems and a key."""
    if not HAS_FSCRYPT:
        pytest.skip("the kernel has no fscrypt")
    if not (root / "disk.key").exists():
        write_key(root / "disk.key")

    for point in (root / "disk0", root / "disk1"):
        image = point.with_suffix(".ext4")
        if not image.exists():
            point.mkdir()
            run("mkfs.ext4", "-q", "-b", 4096, "-m", 0, "-O", "encrypt", image, "400M")
        run("mount", "-o", "loop", image, point)
        cleanup.callback(run, "umount", point)


@contextlib.contextmanager
def attached(root: Path, name: str) -> Iterator[FixtureCluster]:
    """The stopped cluster in `root`. Each devN.image gets a loop device behind the link devN."""
    with contextlib.ExitStack() as cleanup:
        if name == "devices":
            # Copies of this fixture have the same volume ids, so a search for a missing device would find another test's copy.
            fcntl.flock(cleanup.enter_context(open(__file__)), fcntl.LOCK_EX)
        for image in root.glob("dev?.image"):
            device = run("losetup", "-f", "--show", image).stdout.strip()
            cleanup.callback(run, "losetup", "-d", device)
            image.with_suffix("").symlink_to(device)
            cleanup.callback(image.with_suffix("").unlink)
        if name == FSCRYPT:
            mount_encrypted_disks(root, cleanup)
        cluster = FixtureCluster(root, name)
        cleanup.callback(cluster.destroy)
        yield cluster


def extract(work: str, name: str) -> tuple[Path, Dataset]:
    root = Path(work, name)
    root.mkdir()
    run("tar", "-xf", archive_of(name), "-C", root)
    kind = Dataset if name == FSCRYPT else DATASETS[level_of(name)]
    return root, kind(**json.loads((root / "dataset.json").read_text()))


@contextlib.contextmanager
def unpacked(work: str, name: str) -> Iterator[FixtureCluster]:
    """A stopped copy of a fixture."""
    root, dataset = extract(work, name)
    with attached(root, name) as cluster:
        cluster.dataset = dataset
        yield cluster
    shutil.rmtree(root)


@contextlib.contextmanager
def migrated(work: str, name: str) -> Iterator[FixtureCluster]:
    """A stopped copy of a fixture, ready for its first startup."""
    with unpacked(work, name) as cluster:
        cluster.migrate()
        yield cluster


def fingerprint(root: Path) -> dict[Path, str]:
    """The digest of every regular file below `root`."""
    return {path: hashlib.sha1(path.read_bytes()).hexdigest() for path in root.rglob("*") if path.is_file()}


def require_release() -> str:
    """The binary of the previous release. scripts/run_tests.py builds it before a test that calls this function."""
    advice = f"run `make test-compatibility` in a clone with that commit, or set {releases.VARIABLE}"
    return releases.binary() or pytest.skip(f"needs a binary of {RELEASE}: {advice}")
