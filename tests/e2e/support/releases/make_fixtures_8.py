"""Makes tests/fixtures/level8. Run it as root with HOLDFAST set to the binary of release 0.7.0; see tests/fixtures/README.md."""
import sys
from pathlib import Path
from typing import Any

from support.releases import interface
from support.releases.backend_fixtures import NAMES_8, ThreeNodes, rotate
from support.releases.fixtures import FIXTURES_8, RELEASE_8, SHAPES_8
from support.releases.make_fixtures_5 import finish, populate_level_5, start
from support.releases.make_fixtures_6 import populate_level_6
from support.releases.make_fixtures_7 import populate_level_7, sign_in
from support.releases.making import make_archive, save_definitions, save_interface
from support.releases.rotated import NEXT_KEYS, RotatedDataset


def save_new_keys(c: Any, file: Path) -> Path:
    file.touch(0o600)
    file.write_text(c.cli("cluster", "rotate").stdout)
    return file


def rotate_second_site(target: Any) -> None:
    """The next sync lists the copied S3 keys as exposed."""
    file = save_new_keys(target, Path(target.dir, "cluster.keys"))
    target.stop()
    target.start("--rotate-to", file)
    file.unlink()


def mount_read_only(c: ThreeNodes) -> None:
    """Leaves a read-only lease in the log."""
    c.mount.stop()
    c.mount.start("-o", "ro")
    Path(c.path("symlink")).read_bytes()
    c.mount.restart()


def fill(c: Any, name: str) -> None:
    start(c)
    assert c.status()["newest_format_level"] == 8, "HOLDFAST must name the binary of release 0.7.0"
    c.dataset = RotatedDataset()
    populate_level_5(c, name)
    populate_level_6(c)
    populate_level_7(c)

    installed = save_new_keys(c, c.root / "cluster.keys")
    rotate(c, installed)
    installed.unlink()
    save_new_keys(c, c.root / NEXT_KEYS)
    c.dataset.populate_level_8(c)
    if isinstance(c, ThreeNodes):
        mount_read_only(c)

    finish(c, name, replica_flags=("--with-keys",), between_syncs=rotate_second_site)
    if name in SHAPES_8:
        c.dataset.session = sign_in(c)


def main(names: list[str]) -> None:
    FIXTURES_8.mkdir(exist_ok=True)
    for name in names or [*NAMES_8, *interface.PARTS, "definitions"]:
        if name == "definitions":
            save_definitions(FIXTURES_8, RELEASE_8)
        elif name in interface.PARTS:
            save_interface(FIXTURES_8, name)
        else:
            make_archive(FIXTURES_8, name, fill, mib=8192)


if __name__ == "__main__":
    main(sys.argv[1:])
