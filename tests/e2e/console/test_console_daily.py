"""Daily work in the console: finding and selecting files, getting them back, and seeing the health."""
import json
import os
import re
import shutil
from datetime import datetime
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.console_files import Bucket, write
from support.console_page import Page, Relay, console_url, link, look
from support.s3.access import client, command, create_key, gateway, policy_key
from support.tiers import IS_ROOT

pytestmark = pytest.mark.full
# The right edges of the rows of cards, measured from the edge of the grid.
ROW_ENDS = """(() => {
    const boxes = [...document.querySelectorAll('.cards > :not([hidden])')].map((card) => card.getBoundingClientRect());
    const edge = document.querySelector('.cards').getBoundingClientRect().right;
    return [...Map.groupBy(boxes, (box) => box.top).values()].map((row) => Math.abs(edge - Math.max(...row.map((box) => box.right))));
})()"""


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


def run_shown_command(page, c, *flags):
    line = " ".join([page.text("dialog .copyable pre"), *flags])
    return run("sh", "-c", line, input="", env={"PATH": f"{os.path.dirname(HOLDFAST)}:/usr/bin", "HOLDFAST_DATA": c.data}).stdout


def test_a_folder_is_sorted_and_filtered_and_only_selected_rows_in_sight_are_deleted(c, page, work):
    bucket = Bucket(c)
    for key, size in {"Report 10": 1, "notes": 3, "report 9": 2, "reports/a": 1, "reports-2/b": 1}.items():
        bucket.put(key, bytes(size))
    page.visit(link(c, "--bucket", bucket.name))
    assert page.names()[2:] == ["notes", "report 9", "Report 10"] and re.search(r"\d:\d\d:\d\d", page.text("tbody"))
    page.click("Size", "Size")
    assert page.names()[2:] == ["Report 10", "report 9", "notes"]
    page.fill(all=True, filter="PORT ")
    lists(page, "Report 10", "report 9")
    saved = page.save_downloads(Path(work, "downloads"))
    page.click("Download")
    wait_for("both downloads", lambda: sorted(os.listdir(saved)) == ["Report 10", "report 9"])
    page.click("Delete")
    page.sees("2 files, 3 B", "dialog")
    assert not page.submit("Delete all") and list(bucket.contents()) == ["notes", "reports-2/b", "reports/a"]
    page.sees("No name matches")
    page.fill(filter="")
    page.click("Select reports")
    page.evaluate("labelled('Select notes').dispatchEvent(new MouseEvent('click', {shiftKey: true}))")
    page.click("Delete")
    page.fill(confirmation="yes")
    assert "to confirm" in page.submit("Delete all") and len(bucket.contents()) == 3
    page.fill(confirmation="delete")
    assert not page.submit("Delete all") and list(bucket.contents()) == ["reports-2/b"]


@pytest.mark.root
def test_the_server_filters_a_large_folder_and_its_snapshot_by_prefix(c, page):
    os.mkdir(c.path("many"))
    for number in range(512):
        os.mknod(c.path("many", f"{number:03}"))
    command(c, "snapshot", "create", "home", "large")
    page.visit(link(c))
    for path in [("files", "home", "many"), ("buckets", "home", "large", "many")]:
        page.go(*path)
        page.sees("500 files, 0 B so far")
        page.click("Show more")
        page.sees("512 files")
        page.fill(filter="51")
        lists(page, "510", "511")


@pytest.mark.root
def test_the_sizes_of_a_folder_are_those_of_the_command(c, page):
    write(c.path("sized"), "<b>large/deep/file", bytes(2048))
    os.chown(write(c.path("sized"), "small/file", bytes(100)), 7001, 7001)
    os.link(c.path("sized/small/file"), c.path("sized/small/link"))
    c.sync()
    page.visit(link(c))
    page.go("files", "home", "sized")
    page.click("Sizes")
    page.sees("2.1 KiB in 2 files", "dialog")
    assert page.text("dialog tbody").split() == ["<b>large/", "2", "KiB", "1", "small/", "100", "B", "1"]
    look(page, "sizes")

    page.fill(by="owner")
    page.sees("0 B in old versions", "dialog")
    assert page.text("dialog tbody").split() == ["0", "(root)", "2", "KiB", "1", "0", "B", "7001", "100", "B", "1", "0", "B"]
    assert [row["uid"] for row in json.loads(run_shown_command(page, c, "--json"))["rows"]] == [0, 7001]
    look(page, "sizes-by-owner")


def test_versions_name_their_callers_to_administrators_and_to_keys_that_may_read(c, page):
    def shown():
        page.go("files", "who")
        page.click("Deleted files", "Versions of <b>file")
        page.sees("current", "dialog")
        return re.findall(r"^by (.*)", page.evaluate("front().innerText"), re.M)

    root = c.s3()
    root.create_bucket(Bucket="who")
    root.put_bucket_versioning(Bucket="who", VersioningConfiguration={"Status": "Enabled"})
    writer = create_key(c, "--bucket", "who")
    root.put_object(Bucket="who", Key="<b>file", Body=b"text")
    client(c, writer).delete_object(Bucket="who", Key="<b>file")

    page.visit(link(c))
    assert shown() == [f"key {writer[0]}", f"key {c.keys[0]}"]
    look(page, "callers")

    lister = policy_key(c, ("Allow ListBucket ListBucketVersions", "who"))
    for key, expected in [(writer, [writer[0], c.keys[0]]), (lister, [])]:
        assert not page.sign_in(console_url(c), key)
        assert shown() == expected


@pytest.mark.root
def test_versions_are_switched_on_and_a_folder_returns_as_its_preview_says(c, page):
    def kept():
        return json.loads(command(c, "bucket", "info", "home", "--json").stdout)["versions"]

    def has_versions(count):
        listed = json.loads(command(c, "versions", "list", "home:/project", "--json").stdout)
        return sum(version["kind"] == "file" for version in listed) == count

    page.visit(link(c))
    page.go("buckets", "home")
    page.click("Keep versions")
    assert not page.submit("Save") and kept()["days"] == 30
    page.click("Set time")
    page.fill(days="7")
    assert "Nothing has changed" in page.submit("Save") and kept()["days"] == 30
    page.fill(confirmed=True)
    assert not page.submit("Save") and kept()["days"] == 7

    private, edited = write(c.path("project"), "sub/private", b"secret"), write(c.path("project"), "edited", b"first")
    private.parent.chmod(0o700)
    wait_for("the versions", lambda: has_versions(2))
    second = datetime.now().replace(microsecond=0)
    before = wait_for("a later second", lambda: (now := datetime.now().replace(microsecond=0)) > second and now)
    shutil.rmtree(private.parent)
    edited.write_bytes(b"second")
    wait_for("the new version", lambda: has_versions(3))
    page.go("files", "home", "project")
    page.click("Restore folder")
    page.sees("This restores 1 file (6 B) and 1 folder", ".plan")
    assert "would restore 1 file (6 B) and 1 directory" in run_shown_command(page, c, "--dry-run") and not private.exists()
    assert not page.submit("Restore")
    assert (private.read_bytes(), private.parent.stat().st_mode & 0o777, edited.read_bytes()) == (b"secret", 0o700, b"second")
    page.click("Restore folder")
    page.fill(target="at", time=before.isoformat())
    page.sees("Stays, with its present contents", ".plan")
    assert "nothing to restore" in page.submit("Restore")
    page.fill(overwrite=True)
    page.sees("Replaces the present file", ".plan")
    assert "overwrite project/edited" in run_shown_command(page, c, "--dry-run")
    assert not page.submit("Restore") and edited.read_bytes() == b"first"
    page.go("buckets", "home")
    page.click("Keep versions")
    assert not page.submit("Stop") and kept()["suspended"]


def test_a_key_restores_a_file_with_one_click_and_a_flat_folder_without_replacing_anything(c, page):
    bucket = Bucket(c, "Enabled")
    for key in ["dir/a", "dir/b", "dir/sub/c", "dir-2/d"]:
        bucket.put(key)
        bucket.s3.delete_object(Bucket=bucket.name, Key=key)
    page.sign_in(console_url(c), c.keys)
    page.go("files", bucket.name, "dir")
    page.click("Deleted files", "Restore a")
    lists(page, "a")
    bucket.put("dir/b", b"new")
    page.click("Restore all listed")
    page.sees("1 file did not return", "dialog")
    assert bucket.contents() == {"dir/a": b"old", "dir/b": b"new", "dir/sub/c": b"old"}


@pytest.mark.parametrize("shape", ["tree", "flat"])
def test_a_snapshot_is_browsed_and_restored_and_the_restore_is_undone(c, page, shape):
    bucket = Bucket(c)
    if shape == "tree":
        bucket.name = "tree"
        command(c, "bucket", "create", "tree")
    for key in ["dir/gone ü", "dir/edited", "other"]:
        bucket.put(key)
    command(c, "snapshot", "create", bucket.name, "monday")
    bucket.s3.delete_object(Bucket=bucket.name, Key="dir/gone ü")
    for key in ["dir/edited", "dir/added", "other"]:
        bucket.put(key, b"new")
    page.visit(link(c))
    page.go("files", bucket.name, ".snapshots", "monday")
    page.click("dir")
    lists(page, "edited", "gone ü")

    def restore(label, plan):
        unchanged = bucket.contents()
        page.click(label)
        page.sees(plan, ".plan")
        assert plan in run_shown_command(page, c, "--dry-run") and bucket.contents() == unchanged
        assert not page.submit("Restore")
        return bucket.contents()

    first = restore("Restore gone ü", "1 to create, 0 to replace, 0 to remove")
    assert first == {"dir/added": b"new", "dir/edited": b"new", "dir/gone ü": b"old", "other": b"new"}
    page.submit("Done")
    assert restore("Restore this folder", "1 to replace, 1 to remove") == {"dir/edited": b"old", "dir/gone ü": b"old", "other": b"new"}
    page.click(page.until("document.querySelector('dialog a')?.textContent"))
    assert restore("Restore this bucket", "1 to create, 1 to replace") == first
    page.go("buckets", bucket.name, "missing")
    page.sees("has no snapshot named missing")


def test_a_read_only_key_is_offered_no_change_and_a_single_process_asks_for_no_token(c, page):
    bucket = Bucket(c, "Enabled")
    for key in ["dir/a", "file", "file"]:
        bucket.put(key)
    page.sign_in(console_url(c), create_key(c, "--read-only"))
    page.go("files", bucket.name)
    page.fill(all=True)
    page.click("file", "Versions")
    page.sees("current", "dialog")
    labels = page.evaluate("[...document.querySelectorAll('button')].map((node) => node.ariaLabel ?? node.textContent)")
    assert "Download file" in labels and not [label for label in labels if re.match(r"(Upload|New|Delete|Restore)\b", label)]
    assert page.evaluate("document.querySelector('#health-badge').hidden")
    page.go("files", bucket.name, ".snapshots", "monday")
    page.click("Sign in to browse them")
    page.sees("holdfast console", ".sign-in")
    assert page.evaluate("document.forms.length") == 0


def test_administration_lasts_for_the_tab_until_signing_out(c, page):
    page.visit(link(c))
    page.go("keys")
    page.reload()
    page.sees("Create key")
    page.click("Sign out")
    page.sees("Sign in to Holdfast")
    assert page.evaluate("[sessionStorage.length, localStorage.length, document.cookie]") == [0, 0, ""]


def test_a_path_prefix_is_refused_in_words(c, page):
    with Relay(console_url(c)) as relay:
        relay.prefix = "/storage"
        page.visit(f"{relay.url}/storage/")
        assert "A path prefix is not supported" in page.text("main")


def test_cancelled_previews_free_the_connections_of_the_browser(c, page):
    bucket, waiting = Bucket(c), []
    bucket.put("file", b"data")
    command(c, "snapshot", "create", bucket.name, "slow")
    with Relay(console_url(c)) as relay:
        def delay_previews(line, body):
            if line.endswith("/PlanRestore"):
                waiting.append(line)
                relay.released.wait()
            return body

        relay.before = delay_previews
        page.visit(link(c, "--url", relay.url))
        page.go("buckets", bucket.name, "slow")
        # A browser opens six connections to one server.
        for count in range(1, 8):
            page.click("Restore file")
            wait_for(f"preview {count}", lambda count=count: len(waiting) == count)
            assert not page.submit("Cancel")


def test_every_page_shows_a_dead_disk_as_one_line_and_the_status_has_full_rows(page, work):
    dirs = [f"{work}/disk{n}" for n in range(3)]
    with gateway(work, "--console", "0", "--code", "2+1", dirs=dirs, env={"HOLDFAST_TEST_FOLDERS_ARE_DEVICES": "1"}) as c:
        c.s3().put_object(Bucket="home", Key="file", Body=os.urandom(1 << 20))
        c.stop()
        shutil.rmtree(dirs[1])
        page.visit(link(c.start()))
        for path in [("files",), ("files", "home"), ("buckets",), ("keys",)]:
            page.go(*path)
            page.sees("holdfast disk replace osd.1", "#health-banner")
            line, fold = page.text("#health-banner").splitlines()
            assert page.text("#health-badge") == "degraded" and dirs[1] in line and fold.endswith("details")
        page.click("degraded")
        page.sees("osd.1 is lost", "#reasons")
        for width in [400, 820, 1240]:
            page.screenshot(f"dead-disk-{width}", width=width, height=1300)
            assert max(page.evaluate(ROW_ENDS)) < 1
        page.go("files")
        page.sees("degraded", "#health-badge")
        command(c, "disk", "replace", "1", f"{work}/new", "--yes")
        page.until("document.querySelector('#health-banner').hidden")
