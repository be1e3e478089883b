"""Makes tests/fixtures/level6. Run it as root with HOLDFAST set to the binary of release 0.5.0; see tests/fixtures/README.md."""
import sys
from typing import Any

from support.releases import interface
from support.releases.backend_fixtures import NAMES_6, ThreeNodes
from support.releases.fixtures import FIXTURES_6, RELEASE_6
from support.releases.make_fixtures_5 import finish, populate_level_5, start
from support.releases.making import make_archive, save_definitions, save_interface
from support.releases.versioned import WEBHOOK, VersionedDataset


def populate_level_6(c: Any) -> None:
    c.dataset.populate_level_6(c)
    if isinstance(c, ThreeNodes):
        # Nothing listens on the loopback interfaces of these nodes, so the event waits.
        c.dataset.write(c, "hook/waiting", 100)
        c.cli("webhook", "set", WEBHOOK, "--health")


def fill(c: Any, name: str) -> None:
    start(c)
    assert c.status()["newest_format_level"] == 6, "HOLDFAST must name the binary of release 0.5.0"
    c.dataset = VersionedDataset()
    populate_level_5(c, name)
    populate_level_6(c)
    finish(c, name, replica_flags=("--with-keys",))


def main(names: list[str]) -> None:
    FIXTURES_6.mkdir(exist_ok=True)
    for name in names or [*NAMES_6, *interface.PARTS_6, "definitions"]:
        if name == "definitions":
            save_definitions(FIXTURES_6, RELEASE_6)
        elif name in interface.PARTS_6:
            save_interface(FIXTURES_6, name)
        else:
            make_archive(FIXTURES_6, name, fill, mib=8192)


if __name__ == "__main__":
    main(sys.argv[1:])
