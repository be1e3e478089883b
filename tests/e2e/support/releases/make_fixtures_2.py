"""Makes tests/fixtures/level2. Run it as root with HOLDFAST set to the second release's binary; see tests/fixtures/README.md."""
import sys
from pathlib import Path
from typing import Any

from cluster import HOLDFAST, run, wait_for
from support.releases import interface
from support.releases.backend_fixtures import NAMES_2
from support.releases.fixtures import FIXTURES_2
from support.releases.making import make_archive, save_interface


def fill(c: Any, name: str) -> None:
    if name == "nodes":
        c.found()
    else:
        c.start()
    assert c.status()["newest_format_level"] == 2, "HOLDFAST must name the binary of the second release"
    c.dataset.populate(c)
    wait_for("small writes to be packed", lambda: c.status()["metadata"]["packs"]["staged"] == 0)
    if name == "external":
        # The log is kept back to the previous snapshot.
        c.admin("meta", "snapshot")
        c.admin("meta", "snapshot")
    stripes = c.status()["metadata"]["stripes"]
    c.dataset.populate_level_2(c)
    assert c.status()["metadata"]["stripes"] <= stripes, "the copies share no stripes"
    c.dataset.verify(c)
    c.dataset.queue_changes(c)
    if name == "backup2":
        c.admin("meta", "backup", c.backup)
        c.stop()
    else:
        c.kill()
    if name == "queued":
        assert "Batch" in run(HOLDFAST, "dump", Path(c.data, "meta")).stdout, "the log holds no queued changes"


def main(names: list[str]) -> None:
    FIXTURES_2.mkdir(exist_ok=True)
    for name in names or [*NAMES_2, "interface"]:
        if name == "interface":
            for part in interface.PARTS_2:
                save_interface(FIXTURES_2, part)
        else:
            make_archive(FIXTURES_2, name, fill)


if __name__ == "__main__":
    main(sys.argv[1:])
