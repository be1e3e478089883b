"""The manual and the developers' book as mdBook builds them, and the manual as the package has it."""
import os
import re
import shutil
import sys
import tomllib
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest

from cluster import REPO, run
from support.browser import Browser

REDIRECTS = tomllib.loads((REPO / "book.toml").read_text())["output"]["html"]["redirect"]


class Page(HTMLParser):
    def __init__(self, path):
        super().__init__()
        self.ids, self.links = set(), []
        self.feed(path.read_text())

    def handle_starttag(self, _tag, attributes):
        self.ids.update(value for name, value in attributes if name == "id")
        self.links += [urlsplit(value) for name, value in attributes if name in ("href", "src")]


@pytest.fixture(scope="module")
def book(module_work):
    path = f"{sys.prefix}/mdbook/bin:{os.environ['PATH']}"
    if not shutil.which("mdbook", path=path):
        pytest.skip("needs mdBook from `scripts/deps.sh .venv book`")

    out = Path(module_work, "book").resolve()
    assert "WARN" not in (log := run(REPO / "scripts/books.sh", out, env=os.environ | {"PATH": path}).stderr), log
    return out


@pytest.mark.full
def test_every_link_and_anchor_resolves(book):
    pages = {path: Page(path) for path in book.rglob("*.html") if path.name != "404.html"}
    assert {book / "deploy/three-hosts.html", book / "design/coherence.html"} <= set(pages)
    broken = []
    for path, page in pages.items():
        for link in (link for link in page.links if not link.scheme):
            target = (path.parent / unquote(link.path)).resolve() if link.path else path
            if not target.is_file() or (link.fragment and unquote(link.fragment) not in pages[target].ids):
                broken.append(f"{path.relative_to(book)}: {link.geturl()}")
    assert broken == []


@pytest.mark.full
@pytest.mark.parametrize("start,finds,is_for_developers", [("index.html", "Pauses", False), ("dev/README.html", "Lingering", True)])
def test_the_sidebar_and_the_search_stay_in_their_book(book: Path, work: str, start: str, finds: str, is_for_developers: bool) -> None:
    with Browser(work) as browser:
        browser.open(f"{book.as_uri()}/{start}?search=lingering")
        browser.wait_for_text("[id$=searchresults]", finds)
        browser.screenshot("developers-search" if is_for_developers else "book-search")

        for part in ("[id$=searchresults]", ".sidebar"):
            links = browser.evaluate(f"[...document.querySelectorAll('{part} a[href]')].map(link => link.href)")
            assert {link.removeprefix(book.as_uri()).startswith(("/design/", "/dev/")) for link in links} == {is_for_developers}, part


@pytest.mark.full
def test_an_old_link_opens_the_present_heading(book, work):
    with Browser(work) as browser:
        browser.open(f"{book.as_uri()}/DISKS.html#a-disk-has-failed")
        browser.wait_for_text("main", "Replace the disk")
        assert browser.evaluate("location.href") == f"{book.as_uri()}/recover/a-disk.html#replace-the-disk"


@pytest.fixture(scope="module")
def packaged(module_work: str) -> Path:
    run(REPO / "packaging/manual.sh", f"{module_work}/package")
    return Path(module_work, "package")


def test_the_package_gets_every_redirect_of_the_book(packaged):
    assert "/DISKS.html#a-disk-has-failed" in REDIRECTS
    for old, new in REDIRECTS.items():
        page, _, anchor = old.replace(".html", ".md").partition("#")
        top, *others = Path(f"{packaged}/docs{page}").read_text().split("\n## ")
        sections = {"": top} | {section.splitlines()[0].lower().replace(" ", "-"): section for section in others}

        target = new.replace(".html", ".md")
        is_for_developers = target.startswith(("../design/", "../dev/"))
        assert (f"`docs/{target[3:]}` in the source" if is_for_developers else f"]({target})") in sections[anchor], old


def test_the_package_has_no_page_for_developers_and_no_broken_link(packaged: Path) -> None:
    remains = [page for part in ("design", "dev") for page in (packaged / "docs" / part).rglob("*.md")]
    assert packaged / "docs/dev/formats/metadata.md" in remains
    assert {page.read_text().splitlines()[0] for page in remains} == {"# This page has moved"}

    for page in packaged.rglob("*.md"):
        assert [link for link in re.findall(r"\]\(([^):#]+)[#)]", page.read_text()) if not (page.parent / link).is_file()] == [], page
