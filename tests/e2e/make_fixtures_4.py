"""Makes tests/fixtures/level4. Run it as root with HOLDFAST set to the binary of release 0.3.0; see tests/fixtures/README.md."""
import secrets
import shutil
import sys
from pathlib import Path
from typing import Any

import definitions
import interface
from clones import ClonedDataset
from cluster import REPO, run, wait_for
from compat import FIXTURES_4, RELEASE_4
from compat_backends import ADMIN_TOKENS, CACHED_FILE, NAMES_4, cache_status, shaped
from make_fixtures import pack
from make_fixtures_2 import observe, scratch
from protections import TEN_YEARS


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
    if name == "cached":
        # Encrypted objects do not compress.
        c.dataset.populate_sparingly(c)
        c.dataset.populate_level_3(c, size=3000)
    else:
        c.dataset.populate(c)
        c.dataset.populate_level_2(c)
        c.dataset.populate_level_3(c)
    c.dataset.populate_level_4(c)
    wait_for("small writes to be packed", lambda: c.status()["metadata"]["packs"]["staged"] == 0)
    if name == "cached":
        # The log is kept back to the previous snapshot.
        c.admin("meta", "snapshot")
        c.admin("meta", "snapshot")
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


def make_archive(name: str) -> None:
    with scratch() as root:
        if name != "cloned":
            (root / "cache").mkdir()
        if name == "cached":
            (root / "store.key").touch(0o600)
            (root / "store.key").write_text(secrets.token_hex(32))
        with shaped(root, name) as c:
            fill(c, name)
        for leftover in [*root.glob("*/run-*.log"), *root.glob("*/*.token")]:
            leftover.unlink()
        pack(root, c.dataset, FIXTURES_4 / f"{name}.tar.xz")


def save(name: str, lines: set[str]) -> None:
    (FIXTURES_4 / name).write_text("".join(f"{line}\n" for line in sorted(lines)))


def save_definitions() -> None:
    with scratch() as root:
        run("git", "-C", REPO, "archive", "-o", root / "source.tar", RELEASE_4, definitions.CHART, *definitions.PROTOS)
        run("tar", "-xf", "source.tar", cwd=root)
        save("definitions.txt", definitions.observe(root))
        shutil.copy(root / definitions.CHART / "values.yaml", FIXTURES_4)


def main(names: list[str]) -> None:
    FIXTURES_4.mkdir(exist_ok=True)
    for name in names or [*NAMES_4, *interface.PARTS, "definitions"]:
        if name == "definitions":
            save_definitions()
        elif name in interface.PARTS:
            # Some fields and labels depend on timing.
            save(f"interface-{name}.txt", observe(name) & observe(name))
        else:
            make_archive(name)


if __name__ == "__main__":
    main(sys.argv[1:])
