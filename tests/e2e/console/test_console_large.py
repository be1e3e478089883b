"""The console with a large file and with a large directory."""
import contextlib
import json
import os
import re
from pathlib import Path

import pytest

from cluster import run, wait_for
from support.console_page import Page, console_url, link
from support.s3.access import gateway

pytestmark = pytest.mark.full
MIB = 1 << 20


def memory(page):
    """The anonymous and shared memory of all Chromium's processes."""
    total = 0
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            if os.getsid(int(pid)) == page.process.pid:
                total += sum(map(int, re.findall(r"^Rss(?:Anon|Shmem):\s+(\d+)", Path(f"/proc/{pid}/status").read_text(), re.M))) << 10
    return total


@pytest.mark.timeout(1200)
def test_an_upload_of_2_gib_survives_a_restart_and_neither_direction_buffers_it(work):
    file = Path(work, "large.bin")
    with file.open("wb") as f:
        for offset in range(0, 2048 * MIB, MIB):
            os.pwrite(f.fileno(), os.urandom(16), offset + MIB - 16)
    with gateway(work, "--console", "0") as c, Page(work) as page:
        c.options = ["--console", console_url(c)]
        saved = page.save_downloads(Path(work, "downloads")) / file.name
        page.visit(link(c, "--bucket", "home"))
        samples = [memory(page)]

        def watch(what, condition):
            wait_for(what, lambda: samples.append(memory(page)) or condition(), 500)

        page.choose(file)
        watch("a quarter", lambda: page.evaluate("document.querySelector('#uploads progress')?.position > 0.25"))
        c.kill()
        page.sees("Waiting for the server")
        c.start()
        watch("the upload", lambda: "Uploaded" in page.text("#uploads h2"))
        assert "Uploaded 1 of 1" in page.uploaded()
        page.click("Download large.bin")
        watch("the download", saved.exists)
    print(f"Chromium had {samples[0] // MIB} MiB, and grew by {(max(samples) - samples[0]) // MIB} MiB")
    assert 50 * MIB < samples[0] and max(samples) - samples[0] < 256 * MIB
    run("cmp", file, saved)


@pytest.mark.root
def test_a_directory_of_100000_files_opens_with_one_listing(work):
    log = Path(work, "access.log")
    with gateway(work, "--console", "0", "--access-log", log, mount=True) as c, Page(work) as page:
        os.mkdir(c.path("many"))
        for number in range(100_000):
            os.mknod(c.path("many", f"{number:06}"))
        c.sync()
        page.visit(link(c))
        page.go("files", "home", "many")
        assert page.names() == [f"{number:06}" for number in range(500)]
        page.click("Show more")
        page.sees("1,000 files, 0 B so far")
        assert page.names()[-1] == "000999"
        c.stop()
    lines = [json.loads(line) for line in log.read_text().splitlines()]
    assert [line["operation"] for line in lines if line["path"].startswith("/home")] == ["console_rights", *["list_objects_v2"] * 2]
