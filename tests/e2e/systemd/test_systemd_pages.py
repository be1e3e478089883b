"""The rules for the manual's task pages. The other modules of this directory run their commands."""
import re
import tomllib
from pathlib import Path

import pytest

from cluster import REPO

pytestmark = pytest.mark.full

DOCS = REPO / "docs"
PARTS = ["deploy", "use", "secure", "operate", "recover"]
PAGES = sorted(str(path.relative_to(DOCS)) for part in PARTS for path in (DOCS / part).glob("*.md"))
RELEASE = tomllib.loads((REPO / "Cargo.toml").read_text())["workspace"]["package"]["version"].partition("-")[0]

# These are not for a host with the package's units, or have tests with their own servers.
OTHER_HOSTS = ["deploy/by-hand.md", "deploy/containers.md", "deploy/kubernetes.md", "use/nfs-failover.md", "use/smb-and-nfs.md"]
# The machines have no loop devices to spare for emulated ones. tests/e2e/test_bench.py runs such layouts.
NOT_RUN = [("operate/benchmark.md", "Emulated layouts")]


def sections_with_commands(page: str) -> list[str]:
    _, *parts = re.split(r"^#{2,} (.*)\n", (DOCS / page).read_text(), flags=re.M)
    return [heading for heading, text in zip(parts[::2], parts[1::2], strict=True) if re.search(r"```(sh|console)\n", text)]


@pytest.mark.parametrize("page", [page for page in PAGES if page not in OTHER_HOSTS])
def test_a_test_names_each_section_with_commands(page: str) -> None:
    modules = [*Path(__file__).parent.glob("test_*.py"), REPO / "tests/e2e/support/systemd/deployments.py"]
    texts = [module.read_text() for module in modules if module.name != Path(__file__).name]
    is_shared = page in texts[-1]
    named = "".join(text for text in texts if is_shared or page in text)

    assert [heading for heading in sections_with_commands(page) if f'"{heading}"' not in named and (page, heading) not in NOT_RUN] == []


def test_only_one_page_uses_the_directories_of_the_quick_start() -> None:
    assert [page for page in PAGES if re.search(r"\./(data|mnt)\b| (data|mnt)/", (DOCS / page).read_text())] == ["deploy/by-hand.md"]


def test_only_the_page_on_upgrades_names_releases_and_format_levels() -> None:
    def names_one(text: str) -> bool:
        return bool(set(re.findall(r"(?<![\d.])0\.\d+\.\d+(?!\.?\d)", text)) - {RELEASE} or re.search(r"\blevels? \d", text))

    assert [page for page in PAGES if names_one((DOCS / page).read_text())] == ["operate/upgrade.md"]
