"""Single-process clusters made by the releases (tests/fixtures), and the binaries of those releases."""
import contextlib
import fcntl
import hashlib
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from cluster import HOLDFAST, REPO, Cluster, run
from dataset import Dataset
from protections import ProtectedDataset

RELEASE = "40e203f"
RELEASE_2 = "1b00535"
RELEASE_3 = "2f2fba71"
RELEASE_4 = "40f9d604"
NEWEST_LEVEL = 5
FIXTURES = REPO / "tests/fixtures/level1"
SEPARATE = {"HOLDFAST_TEST_FOLDERS_ARE_DEVICES": "1"}
# Arguments of Cluster. Directories are relative to the fixture.
SHAPES: dict[str, dict[str, Any]] = {
    "clean": {"dirs": ["data"], "osds": 6, "code": "4+2"},
    "killed": {"dirs": ["data"], "osds": 3, "code": "2+1"},
    "mirrored": {"dirs": ["disk0", "disk1", "disk2"], "code": "2+1", "env": SEPARATE},
    "devices": {"dirs": ["dev0", "dev1", "dev2"], "code": "2+1"},
    "multipart": {"dirs": ["data"], "osds": 2, "code": "1+1"},
    "backup": {"dirs": ["data"], "osds": 1, "code": "1+0"},
}
# The second release made these. compat_backends.py has its other two.
SHAPES_2: dict[str, dict[str, Any]] = {
    "queued": {"dirs": ["data"], "osds": 3, "code": "2+1"},
    "backup2": {"dirs": ["data"], "osds": 1, "code": "1+0"},
}
FIXTURES_2 = REPO / "tests/fixtures/level2"
# The third release made these, and two more in compat_backends.py.
SHAPES_3: dict[str, dict[str, Any]] = {
    "protected": {"dirs": ["data"], "osds": 3, "code": "2+1"},
    "reencoding": {"dirs": ["data"], "osds": 6, "code": "4+2"},
}
FIXTURES_3 = REPO / "tests/fixtures/level3"
EXTERNAL = {"dirs": ["data"], "osds": None}


def archive_of(name: str) -> Path:
    [archive] = FIXTURES.parent.glob(f"level*/{name}.tar.xz")
    return archive


def level_of(name: str) -> int:
    return int(archive_of(name).parent.name.removeprefix("level"))


class FixtureCluster(Cluster):
    """A cluster with the shape of a fixture. `binary` selects the release that serves it."""

    def __init__(self, root: Path, name: str) -> None:
        shape = (SHAPES | SHAPES_2 | SHAPES_3 | {"external": EXTERNAL})[name]
        super().__init__(root, **{**shape, "dirs": [root / d for d in shape["dirs"]]})
        self.root, self.binary, self.dataset = root, HOLDFAST, Dataset()
        self.backup = root / "metadata.backup"
        if name == "devices":
            self.data = str(root / "meta")
            self.options += ["--meta", self.data]

    def command(self) -> list[str]:
        return [self.binary, *super().command()[1:]]

    def cli(self, *args: object, check: bool = True) -> subprocess.CompletedProcess[str]:
        return run(self.binary, *args, "--data", self.data, env=self.env, check=check)

    def admin(self, *args: object, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self.cli("admin", *args, check=check)

    def cluster_files(self) -> list[dict[str, Any]]:
        return [json.loads(path.read_text()) for path in sorted(self.root.glob("*/holdfast.json"))]

    def assert_level(self, level: int) -> None:
        assert self.status()["format_level"] == level
        assert {file["format"] for file in self.cluster_files()} <= ({1, 2} if level == 1 else {level + 1})

    def metadata_level(self) -> int:
        """The level in the metadata database of the stopped cluster."""
        lines = run(HOLDFAST, "dump", os.path.join(self.data, "meta"), "--key", "01", "--json").stdout.splitlines()
        return next(row["version"] for row in map(json.loads, lines) if row.get("key") == "01")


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
        cluster = FixtureCluster(root, name)
        cleanup.callback(cluster.destroy)
        yield cluster


def extract(work: str, name: str) -> tuple[Path, Dataset]:
    root = Path(work, name)
    root.mkdir()
    run("tar", "-xf", archive_of(name), "-C", root)
    return root, (ProtectedDataset if level_of(name) >= 3 else Dataset)(**json.loads((root / "dataset.json").read_text()))


@contextlib.contextmanager
def unpacked(work: str, name: str) -> Iterator[FixtureCluster]:
    """A stopped copy of a fixture."""
    root, dataset = extract(work, name)
    with attached(root, name) as cluster:
        cluster.dataset = dataset
        yield cluster
    shutil.rmtree(root)


def fingerprint(root: Path) -> dict[Path, str]:
    """The digest of every regular file below `root`."""
    return {path: hashlib.sha1(path.read_bytes()).hexdigest() for path in root.rglob("*") if path.is_file()}


def binary_variable(release: str) -> str:
    return "HOLDFAST_RELEASED" if release == RELEASE else f"HOLDFAST_RELEASED_{release.upper()}"


def released_binary(release: str = RELEASE) -> str | None:
    """The binary that the release's variable names, or a build of it under target/. None if the checkout lacks that commit."""
    if given := os.environ.get(binary_variable(release)):
        return os.path.abspath(given)
    home = REPO / "target" / f"release-{release}"
    binary, source = home / "holdfast", home / "source"
    home.mkdir(parents=True, exist_ok=True)
    with open(home / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not binary.exists():
            if run("git", "-C", REPO, "cat-file", "-e", release, check=False).returncode != 0:
                return None
            source.mkdir(exist_ok=True)
            run("git", "-C", REPO, "archive", "-o", source / "source.tar", release)
            run("tar", "-xf", "source.tar", cwd=source)
            # The first release lacks the ci profile, which compiles faster than its dev profile.
            manifest = (REPO / "Cargo.toml").read_text()
            (source / "profile.toml").write_text(manifest[manifest.index("[profile.ci]"):])
            options = ["--locked", "--config", "profile.toml", "--profile", "ci", "--target-dir", "target"]
            run("nice", "cargo", "build", *options, "--bin", "holdfast", cwd=source, timeout=3000)
            (source / "target/ci/holdfast").rename(binary)
            shutil.rmtree(source)
    return str(binary)


def require_release(release: str) -> str:
    advice = f"set {binary_variable(release)} to a binary of that commit"
    return released_binary(release) or pytest.skip(f"the git history lacks {release}; {advice}")
