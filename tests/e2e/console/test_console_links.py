"""A link in the browser of its holder, and the form that creates it."""
import os
from pathlib import Path

import pytest

from cluster import wait_for
from support.clocks import Clock
from support.console_files import Bucket, write
from support.console_page import Page, call, console_url, link, look
from support.s3.access import create_key, gateway, key_command
from support.s3.links import share
from support.tiers import IS_ROOT

pytestmark = pytest.mark.full
MARKUP = "<img src=x onerror=faults.push(1)>"
CONTROLS = "[...document.querySelectorAll('a, button')].filter((n) => n.checkVisibility()).map((n) => n.ariaLabel ?? n.textContent)"
REQUESTS = "performance.getEntriesByType('resource').map((entry) => entry.name)"


@pytest.fixture(scope="module")
def c(module_work):
    with gateway(module_work, "--console", "0", mount=IS_ROOT) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def page(module_work):
    with Page(module_work) as page:
        yield page


def lists(page, *names):
    wait_for(f"the names {names}", lambda: page.names() == list(names))


def test_a_link_shows_its_folder_and_nothing_else(c, page, work):
    bucket, folder = Bucket(c, "Enabled"), f"clients/{MARKUP} *$/"
    for key in ["hidden", "clients/hidden", f"{folder[:-1]}2/hidden", f"{folder}report.txt", f"{folder}{MARKUP}", f"{folder}50% #?/deep"]:
        bucket.put(key, b"the text")
    shared = share(c, f"s3://{bucket.name}/{folder}", url=console_url(c))
    page.visit(shared.url)
    assert page.names() == ["50% #?", MARKUP, "report.txt"] and page.text("h1") == f"{MARKUP} *$"
    assert page.evaluate("document.querySelectorAll('main img').length") == 0
    controls = page.evaluate(CONTROLS)
    assert controls == ["Refresh", "Name", "Size", "Modified", "50% #?", MARKUP, f"Download {MARKUP}", "report.txt", "Download report.txt"]
    look(page, "link-folder")

    page.click("report.txt")
    page.sees("the text", "dialog")
    assert not [word for word in [bucket.name, "clients", "hidden", "Versions", "Status", "Delete"] if word in page.text("body")]
    assert page.text("dialog footer") == "Download"
    look(page, "link-preview")
    saved = page.save_downloads(Path(work, "downloads"))
    page.click("Download")
    wait_for("the download", lambda: os.listdir(saved) == ["report.txt"] and (saved / "report.txt").read_text() == "the text")
    page.click("Close", "50% #?")
    lists(page, "deep")
    page.reload()
    lists(page, "deep")
    page.click(f"{MARKUP} *$")
    lists(page, "50% #?", MARKUP, "report.txt")

    assert not [url for url in page.evaluate(REQUESTS) if shared.key[1] in url or "/api/" in url]
    assert page.evaluate("sessionStorage.length + localStorage.length") == 0
    assert [call(console_url(c), "GetHealth", bearer)[0] for bearer in [shared.key[1], ":".join(shared.key)]] == [401, 401]
    assert page.visit(f"{shared.url}/../").names() == []
    for cut in [shared.url[:-1], shared.url.partition("#")[0]]:
        page.visit(cut).sees("This link is incomplete")
    assert "Open the link instead" in page.sign_in(console_url(c), shared.key)


def test_a_link_stops_at_its_time_in_an_open_page(page, work):
    clock = Clock(work)
    with gateway(work, "--console", "0", env=clock.env) as c:
        c.s3().put_object(Bucket="home", Key="out/file", Body=b"the text")
        shared = share(c, "home:/out", url=console_url(c), expires="1h")
        page.visit(shared.url)
        assert page.names() == ["file"]

        # The page learns the server's time from its answers.
        clock.shift(3600 - 120)
        page.reload()
        assert page.names() == ["file"]
        page.click("file")
        page.sees("the text", "dialog")
        page.call("Emulation.setVirtualTimePolicy", policy="pause")
        clock.shift(3600 + 1)
        page.call("Emulation.setVirtualTimePolicy", policy="pauseIfNetworkFetchesPending", budget=125_000)
        page.sees("This link has ended")
        assert page.names() == [] and not page.text("dialog[open]")
        page.visit(shared.url).sees("This link has ended")
        look(page, "link-ended")


def test_the_button_creates_a_link_whose_uploads_replace_nothing(c, page, work):
    write(c.path("inbox"), "private.txt", b"old").chmod(0o600)
    write(c.path("inbox"), "open.txt", b"old")
    page.visit(link(c, "--bucket", "home"))
    page.click("inbox")
    lists(page, "open.txt", "private.txt")
    page.click("Share folder")
    page.sees("1 of 2 files is private", "dialog")
    page.fill(name=MARKUP, upload=True)
    assert "as a number" in page.submit("Create link")
    page.fill(uid="1234")
    assert "Confirm" in page.submit("Create link")
    page.fill(consent=True, url="http://example.com")
    assert "HTTPS" in page.submit("Create link")
    page.fill(url=console_url(c))
    assert "key share home:/inbox/ --expires 7d" in page.text("dialog .copyable pre")
    look(page, "link-form", height=900)
    assert not page.submit("Create link")
    page.sees("Anyone with this link", "dialog")
    look(page, "link-ready")
    url = page.text("dialog .copyable pre")
    page.click("Done", "Keys")
    page.sees("home/inbox/", "tbody")
    assert MARKUP in page.text("tbody")
    look(page, "link-keys")

    # The administrator tries it in the same tab.
    page.call("Page.navigate", url=url)
    page.sees("You can add files")
    large = os.urandom((8 << 20) + 1)
    files = [write(work, name, content) for name, content in {"new.txt": b"new", "large": large, "open.txt": b"other"}.items()]
    assert "Uploaded 2 of 3 files" in page.upload(*files) and "a link replaces nothing" in page.text("#uploads")
    lists(page, "large", "new.txt", "open.txt", "private.txt")
    look(page, "link-upload")
    assert [Path(c.path("inbox", name)).read_bytes() for name in ["new.txt", "large", "open.txt"]] == [b"new", large, b"old"]
    assert os.stat(c.path("inbox/large")).st_uid == 1234

    key_command(c, "delete", MARKUP)
    page.click("Refresh")
    page.sees("This link has ended")
    page.call("Page.navigate", url=f"{console_url(c)}/_console/#/files/home/")
    page.sees("root key", "#account")

    page.sign_in(console_url(c), create_key(c))
    page.go("files", "home", "inbox", "")
    assert "open.txt" in page.names() and "Share folder" not in page.text("main")
    assert not [url for url in page.evaluate(REQUESTS) if url.endswith(("/buckets.js", "/keys.js", "/sharing.js"))]
