"""The manual as mdBook builds it."""
import os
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
    mdbook = shutil.which("mdbook", path=f"{sys.prefix}/mdbook/bin:{os.environ['PATH']}")
    if not mdbook:
        pytest.skip("needs mdBook from `scripts/deps.sh .venv book`")
    out = Path(module_work, "book").resolve()
    assert "WARN" not in (log := run(mdbook, "build", REPO, "--dest-dir", out).stderr), log
    return out


@pytest.mark.full
def test_every_link_and_anchor_resolves(book):
    pages = {path: Page(path) for path in book.rglob("*.html") if path.name != "404.html"}
    assert book / "deploy/three-hosts.html" in pages
    broken = []
    for path, page in pages.items():
        for link in (link for link in page.links if not link.scheme):
            target = (path.parent / unquote(link.path)).resolve() if link.path else path
            if not target.is_file() or (link.fragment and unquote(link.fragment) not in pages[target].ids):
                broken.append(f"{path.relative_to(book)}: {link.geturl()}")
    assert broken == []


@pytest.mark.full
def test_the_sidebar_and_the_search_find_a_task(book, work):
    with Browser(work) as browser:
        browser.open(f"{book.as_uri()}/index.html?search=ReadWritePaths")
        browser.wait_for_text("[id$=searchresults]", "The service of a node")
        browser.screenshot("book-search")
        assert "A disk failed" in browser.evaluate("document.querySelector('.sidebar').textContent")


@pytest.mark.full
def test_an_old_link_opens_the_present_heading(book, work):
    with Browser(work) as browser:
        browser.open(f"{book.as_uri()}/DISKS.html#a-disk-has-failed")
        browser.wait_for_text("main", "Replace the disk")
        assert browser.evaluate("location.href") == f"{book.as_uri()}/recover/a-disk.html#replace-the-disk"


def test_the_package_gets_every_redirect_of_the_book(work):
    run(REPO / "packaging/redirects.sh", work)
    assert "/DISKS.html#a-disk-has-failed" in REDIRECTS
    for old, new in REDIRECTS.items():
        page, _, anchor = old.replace(".html", ".md").partition("#")
        top, *others = Path(work + page).read_text().split("\n## ")
        sections = {"": top} | {section.splitlines()[0].lower().replace(" ", "-"): section for section in others}
        assert f"]({new.replace('.html', '.md')})" in sections[anchor], old
