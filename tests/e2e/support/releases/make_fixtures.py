"""Records the fixtures of the newest release. Run it as root with HOLDFAST set to that release's binary; see tests/fixtures/README.md."""
import contextlib
import dataclasses
import json
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from cluster import REPO, filesystem, run
from support.releases import definitions, interface
from support.releases.backend_fixtures import ENCRYPTED, shaped
from support.releases.dataset import Dataset
from support.releases.filling import fill
from support.releases.fixtures import RELEASE, RELEASED_FIXTURES, write_key

ARCHIVES = ["compressed", "nodes9", "vault9"]
# The drives depend on the machine. A leader has these labels only once it has called another node's OSD.
UNSTABLE = (".drives[]", "node: label holdfast_osd_client_duration_seconds")


@contextlib.contextmanager
def scratch(mib: int = 1024) -> Iterator[Path]:
    # The size of the filesystem decides the segment size.
    with tempfile.TemporaryDirectory(prefix="holdfast-fixture.", dir="/var/tmp") as work, filesystem(work, mib) as root:
        yield Path(root)


def pack(root: Path, dataset: Dataset, archive: Path) -> None:
    (root / "dataset.json").write_text(json.dumps(dataclasses.asdict(dataset), indent=1))
    for path in root.rglob("*"):
        if path.is_file() and path.stat().st_size:
            run("fallocate", "--dig-holes", path)
    run("tar", "--sparse", "--sort=name", "--exclude=lost+found", "-I", "xz -3", "-cf", archive, "-C", root, ".")


def make_archive(name: str) -> None:
    # A large stripe needs large segments.
    with scratch(8192) as root:
        if name in ENCRYPTED:
            write_key(root / "store.key")
        with shaped(root, name) as c:
            fill(c, name)

        for leftover in [*root.glob("*/run-*.log"), *root.glob("*/*.token")]:
            leftover.unlink()
        pack(root, c.dataset, RELEASED_FIXTURES / f"{name}.tar.xz")


def save(name: str, lines: set[str]) -> None:
    (RELEASED_FIXTURES / name).write_text("".join(f"{line}\n" for line in sorted(lines)))


def save_interface(part: str) -> None:
    def observe() -> set[str]:
        with scratch() as root:
            return interface.observe_part(part, root)

    # Some fields and labels depend on timing.
    save(f"interface-{part}.txt", {line for line in observe() & observe() if not any(text in line for text in UNSTABLE)})


def save_definitions() -> None:
    with scratch() as root:
        run("git", "-C", REPO, "archive", "-o", root / "source.tar", RELEASE, definitions.CHART, *definitions.PROTOS)
        run("tar", "-xf", "source.tar", cwd=root)
        save("definitions.txt", definitions.observe(root))
        shutil.copy(root / definitions.CHART / "values.yaml", RELEASED_FIXTURES)


def main(names: list[str]) -> None:
    RELEASED_FIXTURES.mkdir(exist_ok=True)
    for name in names or [*ARCHIVES, *interface.PARTS, "definitions"]:
        if name == "definitions":
            save_definitions()
        elif name in interface.PARTS:
            save_interface(name)
        else:
            make_archive(name)


if __name__ == "__main__":
    main(sys.argv[1:])
