"""Makes tests/fixtures/level4. Run it as root with HOLDFAST set to the binary of release 0.3.0; see tests/fixtures/README.md."""
import shutil
import sys
from pathlib import Path
from typing import Any

from cluster import wait_for
from support.releases import interface
from support.releases.backend_fixtures import ADMIN_TOKENS, CACHED_FILE, NAMES_4, cache_status
from support.releases.clones import ClonedDataset
from support.releases.fixtures import FIXTURES_4, RELEASE_4
from support.releases.making import make_archive, populate_level_3, save_definitions, save_interface, settle
from support.releases.protections import TEN_YEARS


def fill(c: Any, name: str) -> None:
    if name == "nodes4":
        c.found()
        for token, flags in ADMIN_TOKENS.items():
            Path(c.nodes[0].token("create", token, "--admin", "--expires", TEN_YEARS, *flags)).rename(c.root / f"{token}.token")
        c.cli("cluster", "token", "revoke", "revoked")
    else:
        c.start()
    assert c.status()["newest_format_level"] == 4, "HOLDFAST must name the binary of release 0.3.0"
    c.dataset = ClonedDataset()
    c.dataset.write(c, CACHED_FILE, 140_000)
    populate_level_3(c, name)
    c.dataset.populate_level_4(c)
    settle(c, name)
    c.dataset.verify(c)
    if name != "cloned":
        # A cache of everything would keep the tests from reading the stored data.
        c.stop()
        shutil.rmtree(c.root / "cache/holdfast-cache")
        c.start()
        Path(c.path(CACHED_FILE)).read_bytes()
        wait_for("the cache's writes", lambda: (cache := cache_status(c))["used_bytes"] and not cache["queued_bytes"])
    c.dataset.queue_changes(c)
    if name == "cloned":
        c.dataset.back_up(c, c.backup)
    c.kill()


def main(names: list[str]) -> None:
    FIXTURES_4.mkdir(exist_ok=True)
    for name in names or [*NAMES_4, *interface.PARTS_4, "definitions"]:
        if name == "definitions":
            save_definitions(FIXTURES_4, RELEASE_4)
        elif name in interface.PARTS_4:
            save_interface(FIXTURES_4, name)
        else:
            make_archive(FIXTURES_4, name, fill, with_cache=name != "cloned")


if __name__ == "__main__":
    main(sys.argv[1:])
