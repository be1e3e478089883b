"""What the programs make_fixtures_N.py share."""
import contextlib
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from cluster import REPO, filesystem, run, wait_for
from support.releases import definitions, interface
from support.releases.backend_fixtures import ENCRYPTED, shaped
from support.releases.fixtures import write_key
from support.releases.make_fixtures import pack

# The drives depend on the machine. A leader has these labels only once it has called another node's OSD.
UNSTABLE = (".drives[]", "node: label holdfast_osd_client_duration_seconds")


@contextlib.contextmanager
def scratch(mib: int = 1024) -> Iterator[Path]:
    # The size of the filesystem decides the segment size.
    with tempfile.TemporaryDirectory(prefix="holdfast-fixture.", dir="/var/tmp") as work, filesystem(work, mib) as root:
        yield Path(root)


def make_archive(directory: Path, name: str, fill: Callable[[Any, str], None], with_cache: bool = False, mib: int = 1024) -> None:
    """`fill` starts the empty cluster, and leaves it stopped."""
    with scratch(mib) as root:
        if with_cache:
            (root / "cache").mkdir()
        if name in ENCRYPTED:
            write_key(root / "store.key")
        with shaped(root, name) as c:
            fill(c, name)
        for leftover in [*root.glob("*/run-*.log"), *root.glob("*/*.token")]:
            leftover.unlink()
        pack(root, c.dataset, directory / f"{name}.tar.xz")


def populate_level_3(c: Any, name: str) -> None:
    if name in ENCRYPTED:
        # Encrypted objects do not compress.
        c.dataset.populate_sparingly(c)
        c.dataset.populate_level_3(c, size=3000)
    else:
        c.dataset.populate(c)
        c.dataset.populate_level_2(c)
        c.dataset.populate_level_3(c)


def settle(c: Any, name: str) -> None:
    wait_for("small writes to be packed", lambda: c.status()["metadata"]["packs"]["staged"] == 0)
    if name in ENCRYPTED:
        # The log on etcd is kept back to the previous snapshot.
        c.admin("meta", "snapshot")
        c.admin("meta", "snapshot")


def save(path: Path, lines: set[str]) -> None:
    path.write_text("".join(f"{line}\n" for line in sorted(lines)))


def save_interface(directory: Path, part: str) -> None:
    def observe() -> set[str]:
        with scratch() as root:
            return interface.observe_part(part, root)

    # Some fields and labels depend on timing.
    save(directory / f"interface-{part}.txt", {line for line in observe() & observe() if not any(text in line for text in UNSTABLE)})


def save_definitions(directory: Path, commit: str) -> None:
    with scratch() as root:
        run("git", "-C", REPO, "archive", "-o", root / "source.tar", commit, definitions.CHART, *definitions.PROTOS)
        run("tar", "-xf", "source.tar", cwd=root)
        save(directory / "definitions.txt", definitions.observe(root))
        shutil.copy(root / definitions.CHART / "values.yaml", directory)
