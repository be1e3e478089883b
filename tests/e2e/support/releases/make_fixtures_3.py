"""Makes tests/fixtures/level3. Run it as root with HOLDFAST set to the binary of release 0.2.1; see tests/fixtures/README.md."""
import sys
from pathlib import Path
from typing import Any

from cluster import wait_for
from support.releases import interface
from support.releases.backend_fixtures import NAMES_3
from support.releases.fixtures import FIXTURES_3
from support.releases.making import make_archive, populate_level_3, save_interface, settle
from support.releases.protections import TEN_YEARS, ProtectedDataset


def interrupt_code_change(c: Any) -> None:
    c.cli("cluster", "set", "--repair-share", "0.01")
    c.cli("fs", "set", "home", "--code", "4+2", "--yes")
    wait_for("the first stripe", lambda: c.status()["repair"]["reencoded_stripes"])
    assert any(bucket.get("reencoding") for bucket in c.status()["buckets"]), "the change has finished"


def fill(c: Any, name: str) -> None:
    if name == "nodes3":
        c.found()
        Path(c.nodes[0].token("--client", "--bucket", "home", "--read-only")).rename(c.scoped_token)
        c.nodes[0].token("--client", "--expires", TEN_YEARS)
    else:
        c.start()
    assert c.status()["newest_format_level"] == 3, "HOLDFAST must name the binary of release 0.2.1"
    c.dataset = ProtectedDataset()
    if name == "reencoding":
        c.cli("fs", "set", "home", "--code", "2+1", "--yes")
        for number in range(40):
            c.dataset.write(c, f"stripes/{number}", 150_000)
    populate_level_3(c, name)
    settle(c, name)
    c.dataset.queue_changes(c)
    if name == "protected":
        c.dataset.back_up(c, c.backup)
    c.dataset.verify(c)
    if name == "reencoding":
        interrupt_code_change(c)
    c.kill()


def main(names: list[str]) -> None:
    FIXTURES_3.mkdir(exist_ok=True)
    for name in names or [*NAMES_3, *interface.PARTS_3]:
        if name in interface.PARTS_3:
            save_interface(FIXTURES_3, name)
        else:
            make_archive(FIXTURES_3, name, fill)


if __name__ == "__main__":
    main(sys.argv[1:])
