"""Makes tests/fixtures/level1. Run it as root with HOLDFAST set to the first release's binary; see tests/fixtures/README.md."""
import dataclasses
import json
import sys
import tempfile
from pathlib import Path

from cluster import filesystem, run, wait_for
from support.releases import interface
from support.releases.dataset import Dataset, content
from support.releases.fixtures import FIXTURES, SHAPES, FixtureCluster, attached


def fill(c: FixtureCluster, name: str) -> None:
    if name == "devices":
        c.options.append("--format-devices")
    c.start()
    assert "format_level" not in c.status(), "HOLDFAST must name the binary of the first release"
    c.dataset.populate(c)
    wait_for("small writes to be packed", lambda: c.status()["metadata"]["packs"]["staged"] == 0)
    if name == "multipart":
        c.dataset.begin_upload(c.s3(), "completed")
        c.dataset.complete_upload(c.s3())
        c.dataset.begin_upload(c.s3(), "unfinished")
    if name == "mirrored":
        c.admin("meta", "snapshot")
        c.dataset.write(c, "after-snapshot", 2000)
    c.dataset.verify(c)
    if name in ("backup", "devices"):
        c.admin("meta", "backup", c.backup)
    if name == "killed":
        for n in range(10):
            c.dataset.write(c, f"staged/{n}", 500 + n)
        c.kill()
        needle = content("staged/9", 509)
        holders = {p.relative_to(c.data).parts[0] for p in Path(c.data).rglob("*") if p.is_file() and needle in p.read_bytes()}
        assert holders == {"meta"}, "the last write was packed before the kill; run this again"
    else:
        c.stop()


def make_archive(root: Path, name: str) -> None:
    if name == "devices":
        run("truncate", "-s", "128M", *(root / f"{device}.image" for device in SHAPES[name]["dirs"]))
    with attached(root, name) as c:
        fill(c, name)
    pack(root, c.dataset, FIXTURES / f"{name}.tar.xz")


def pack(root: Path, dataset: Dataset, archive: Path) -> None:
    (root / "dataset.json").write_text(json.dumps(dataclasses.asdict(dataset), indent=1))
    for path in root.rglob("*"):
        if path.is_file() and path.stat().st_size:
            run("fallocate", "--dig-holes", path)
    run("tar", "--sparse", "--sort=name", "--exclude=lost+found", "-I", "xz -3", "-cf", archive, "-C", root, ".")


def main(names: list[str]) -> None:
    for name in names or [*SHAPES, "interface"]:
        # The size of the filesystem decides the segment size. One fixture has the segments of a large disk.
        mib = 8192 if name == "backup" else 512
        with tempfile.TemporaryDirectory(prefix="holdfast-fixture.", dir="/var/tmp") as work, filesystem(work, mib) as root:
            if name == "interface":
                with attached(Path(root), "mirrored") as c:
                    (FIXTURES / "interface.txt").write_text("".join(f"{line}\n" for line in sorted(interface.observe(c))))
            else:
                make_archive(Path(root), name)


if __name__ == "__main__":
    main(sys.argv[1:])
