"""Files in the console: what it transfers, what it never runs, and what it never loses."""
import json
import os
import time
from datetime import datetime
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.clocks import Clock
from support.console_files import Bucket, png, write
from support.console_page import Page, Relay, console_url, link, request
from support.s3.access import Authority, command, create_key, gateway, policy_key
from support.tiers import IS_ROOT

pytestmark = pytest.mark.full
MIB = 1 << 20
MARKUP = "<img src=x onerror=\"localStorage.ran=1\">&amp;<b>"


@pytest.fixture(scope="module")
def c(module_work):
    with gateway(module_work, "--console", "0", mount=IS_ROOT) as cluster:
        cluster.console = console_url(cluster)
        yield cluster


@pytest.fixture(scope="module")
def page(module_work):
    with Page(module_work) as page:
        yield page


@pytest.fixture
def bucket(c, page):
    assert not page.sign_in(c.console, c.keys)
    return Bucket(c)


def shared_link(page, name, **choice):
    """The link, and the end that the dialog shows."""
    page.click(f"Share {name}")
    first = page.until("document.querySelector('dialog pre')?.textContent")
    if choice:
        page.fill(**choice)
        page.until(f"document.querySelector('dialog pre').textContent !== {json.dumps(first)}")
    url, end = page.text("dialog pre"), page.evaluate("document.querySelector('dialog time').dateTime")
    page.submit("Done")
    return url, datetime.fromisoformat(end).timestamp()


@pytest.mark.root
def test_from_the_link_to_a_bucket_a_key_and_a_folder_that_all_clients_read(c, page, work):
    files = {"a.txt": b"text", "empty": b"", "sub dir/ü +%2F&?#'(x).bin": os.urandom(999), "sub dir/deep/large": os.urandom(17 * MIB)}
    for name, content in files.items():
        write(work, f"trip/{name}", content)
    page.visit(link(c))
    assert "link=" not in page.evaluate("location.href")
    page.click("Buckets", "Create bucket")
    page.fill(name="photos")
    assert not page.submit("Create")
    page.click("Keys", "Create key")
    page.fill(name="alice", buckets="photos")
    assert not page.submit("Create")
    key = page.until("[...document.querySelectorAll('dialog pre')].map((node) => node.textContent)")[:2]
    assert not page.sign_in(c.console, key)
    assert page.names() == ["photos"]
    page.go("files", "photos")
    assert "Uploaded 4 of 4 files" in page.upload(Path(work, "trip"))

    point = Path(work, "mnt")
    point.mkdir()
    run(HOLDFAST, "mount", c.data, point, "--bucket", "photos", "--background")
    try:
        run("diff", "-r", f"{work}/trip", point / "trip")
    finally:
        run("umount", point)
    c.aws("s3", "sync", "s3://photos/trip", f"{work}/synced")
    run("diff", "-r", f"{work}/trip", f"{work}/synced")
    saved = page.save_downloads(Path(work, "downloads"))
    page.click("trip", "sub dir", "Download ü +%2F&?#'(x).bin")
    [file] = wait_for("the download", lambda: list(saved.glob("ü*.bin")))
    assert file.read_bytes() == files["sub dir/ü +%2F&?#'(x).bin"]


def test_dropped_folders_are_uploaded_into_a_new_folder(page, bucket, work):
    dropped = [write(work, "tree/in/side", b"1").parents[1], write(work, "single", b"2")]
    page.go("files", bucket.name)
    page.click("New folder")
    page.fill(folder="a/../b")
    assert "cannot be" in page.submit("Create")
    page.fill(folder=" new ")
    assert not page.submit("Create")
    page.click("new")
    page.sees("This folder is empty")
    data = {"items": [], "files": [str(path) for path in dropped], "dragOperationsMask": 1}
    for kind in ["dragEnter", "dragOver", "drop"]:
        page.call("Input.dispatchDragEvent", type=kind, x=600, y=300, data=data)
    page.uploaded()
    assert bucket.contents() == {"new/": b"", "new/single": b"2", "new/tree/in/side": b"1"}


def test_a_shared_link_reads_one_object_until_the_time_shown(page, work):
    clock = Clock(work)
    with gateway(work, "--console", "0", env=clock.env) as c:
        for key in ["dir/shared", "dir/other"]:
            c.s3().put_object(Bucket="home", Key=key, Body=key)
        page.sign_in(console_url(c), c.keys)
        page.go("files", "home", "dir")
        hour, hour_end = shared_link(page, "shared")
        # The page follows the server's clock, and the session has then less than twelve hours left.
        clock.shift(1800)
        page.go("files", "home", "dir")
        longest, longest_end = shared_link(page, "shared", lifetime="43200")
        assert longest_end == page.evaluate("JSON.parse(sessionStorage['holdfast-key']).expires_s")

        def curl(url, *flags):
            return run("curl", "--noproxy", "*", "-sf", *flags, url, check=False).stdout

        assert (curl(hour), curl(hour.replace("shared?", "other?"))) == ("dir/shared", "")
        assert [request(hour, method)[0] for method in ["PUT", "DELETE"]] == [403, 403]
        for url, end in [(hour, hour_end), (longest, longest_end)]:
            clock.shift(int(end - time.time()) - 30)
            assert curl(url) == "dir/shared"
            clock.shift(int(end - time.time()) + 2)
            assert curl(url) == ""
        page.click("Refresh")
        page.sees("The session has ended", ".problem")
        assert page.evaluate("sessionStorage.length") == 0


def test_signing_out_forgets_the_key_and_only_deleting_it_ends_its_links(c, page, bucket):
    key = create_key(c, "leaver")
    bucket.put("file")
    assert "no such access key" in page.sign_in(c.console, ("UNKNOWN", key[1]))
    assert "Check the secret key" in page.sign_in(c.console, (key[0], "wrong secret"))
    assert not page.sign_in(c.console, (f" {key[0]} ", f"{key[1]} "))
    page.go("files", bucket.name)
    stored = "JSON.stringify([sessionStorage, localStorage, document.cookie, [...document.querySelectorAll('input')].map((i) => i.value)])"
    assert "HFTMP0" in page.evaluate(stored) and key[1] not in page.evaluate(stored)
    url, _ = shared_link(page, "file")
    page.reload()
    page.click("Sign out")
    page.sees("Sign in to Holdfast")
    assert "HFTMP0" not in page.evaluate(stored) and request(url)[0] == 200
    command(c, "key", "delete", "leaver")
    assert request(url)[0] == 403


def test_plain_http_offers_no_sign_in_and_https_does(c, page, work):
    page.visit(link(c).replace("127.0.0.1", "console.test"))
    page.sees("Sign-in needs HTTPS")
    assert page.evaluate("document.querySelectorAll('input').length") == 0
    page.screenshot("insecure-narrow", width=400, height=700)
    chain, key = Authority(work).issue("console")
    with gateway(work, "--console", "0", "--tls-cert", chain, "--tls-key", key) as secure:
        page.call("Security.setIgnoreCertificateErrors", ignore=True)
        page.call("Page.navigate", url=link(secure, "--url", console_url(secure).replace("127.0.0.1", "console.test"), "--bucket", "home"))
        page.sees("This bucket is empty")
        assert "Uploaded 1 of 1" in page.upload(write(work, "over-tls", b"data"))


def test_no_uploaded_page_or_script_runs(c, page, bucket, work):
    script = b"localStorage.ran = 1"
    html = b"<!doctype html><script>%s</script>" % script
    svg = b'<svg xmlns="http://www.w3.org/2000/svg" onload="%s"><script>%s</script></svg>' % (script, script)
    objects = {
        "page.html": (html, "text/html"), "page.png": (html, "image/png"), "page.pdf": (html, "application/pdf"),
        "page.txt": (html, "text/html"), "drawing.svg": (svg, "image/svg+xml"), "drawing.jpg": (svg, "image/jpeg"),
        "script.js": (script, "text/javascript"), "both.gif": (b"GIF89a" + html, "text/html"), "real.pdf": (b"%PDF-1.4\n", "text/plain"),
    }
    for name, (body, kind) in objects.items():
        bucket.put(name, body, ContentType=kind, ContentDisposition="inline", ACL="public-read")
    saved = page.save_downloads(Path(work, "downloads"))
    page.go("files", bucket.name)
    for name, (body, _) in objects.items():
        page.click(name)
        page.until("document.querySelector('.preview')?.ariaBusy === 'false'")
        page.sees("No preview" if name in ("both.gif", "real.pdf") else body.decode(), ".preview")
        assert page.evaluate("document.querySelectorAll('.preview :is(script, iframe, object, embed, img, svg:not(.icon))').length") == 0
        page.submit("Close")
        page.call("Page.navigate", url=f"{c.console}/{bucket.name}/{name}")
        wait_for(f"the download of {name}", (saved / name).exists)
    loads = page.call("Runtime.evaluate", awaitPromise=True, returnByValue=True, expression=f"""Promise.allSettled([
        import('/{bucket.name}/script.js'), (async () => navigator.serviceWorker.register('/{bucket.name}/script.js'))(),
    ]).then((all) => all.map((one) => one.status))""")["result"]["value"]
    assert loads == ["rejected"] * 2 and page.evaluate("[localStorage.length, location.pathname]") == [0, "/_console/"]
    page.evaluate("faults = []")
    # The same object does run on the S3 port, so this test can tell.
    page.call("Page.navigate", url=f"{c.endpoint}/{bucket.name}/page.html")
    page.until("localStorage.ran")


def test_a_preview_is_a_mebibyte_of_text_or_a_canvas(page, bucket):
    bucket.put("long", b"x" + "ü\n".encode() * MIB)
    bucket.put("photo.txt", png(3, 2, lambda x, y: (200, 10, 30)), ContentType="text/html")
    bucket.put("windows", "grüße".encode("utf-16"))
    bucket.put("binary", b"\0\1\2")
    bucket.put("empty", b"")
    page.go("files", bucket.name)
    for name, text in [("windows", "grüße"), ("binary", "No preview"), ("empty", "The file is empty")]:
        page.click(name)
        page.sees(text, ".preview")
        page.submit("Close")
    page.click("photo.txt")
    assert page.until("document.querySelector('canvas')?.getContext('2d').getImageData(2, 1, 1, 1).data.join()") == "200,10,30,255"
    page.submit("Close")
    page.click("long")
    assert page.until("new Blob([document.querySelector('.preview pre')?.textContent ?? '']).size") == MIB


def test_markup_in_names_tags_and_errors_stays_text(c, page, bucket, work):
    bucket.put(f"{MARKUP}/{MARKUP}", Tagging="a%3Cb%3E=%3Cimg%20src%3Dx%3E")
    c.s3().put_object(Bucket="home", Key=f"taken/{MARKUP}", Body=b"")
    create_key(c, MARKUP)
    page.visit(link(c, "--bucket", bucket.name))
    page.click(MARKUP)
    page.sees(MARKUP, "h1")
    page.loaded()
    page.evaluate("document.querySelector('button.name').click()")
    page.sees("a<b> = <img src=x>", "dl")
    page.go("files", "home")
    assert f"holds 'taken/{MARKUP}'" in page.upload(write(work, "taken", b"data"))
    page.go("keys")
    page.sees(MARKUP, ".name")
    assert page.evaluate("[document.images.length, localStorage.length, faults]") == [1, 0, []]
    assert page.evaluate("try { document.body.innerHTML = '<b>' } catch (error) { error.name }") == "TypeError"
    page.until("faults.splice(0).length")


@pytest.mark.parametrize("size", [10, 9 * MIB])
def test_an_upload_replaces_only_the_file_that_the_user_has_agreed_to(page, bucket, work, size):
    file = write(work, "report", os.urandom(size))
    page.go("files", bucket.name)
    bucket.put("report")
    page.choose(file)
    page.click("Skip")
    assert "1 skipped" in page.uploaded() and bucket.contents() == {"report": b"old"}
    page.choose(file)
    page.sees("3 B", "dialog")
    bucket.put("report", b"newer")
    page.click("Replace")
    page.sees("5 B", "dialog")
    assert bucket.contents() == {"report": b"newer"}
    page.click("Replace")
    assert "Uploaded 1 of 1" in page.uploaded() and bucket.contents() == {"report": file.read_bytes()} and not bucket.unfinished()


def test_one_answer_can_cover_an_upload_but_not_the_next(page, bucket, work):
    files = [write(work, f"file{n}", b"new") for n in range(5)]
    for file in files:
        bucket.put(file.name)
    page.go("files", bucket.name)
    page.choose(*files[:4])
    page.fill(for_all=True)
    page.click("Replace")
    assert "Uploaded 4 of 4" in page.uploaded()
    page.choose(*files)
    page.click("Skip")
    assert "4 already there · 1 skipped" in page.uploaded() and list(bucket.contents().values()) == [b"new"] * 4 + [b"old"]


@pytest.mark.root
def test_an_upload_onto_a_symbolic_link_ends_with_an_error(c, page, bucket, work):
    os.symlink("elsewhere", c.path("link"))
    page.go("files", "home")
    assert "1 failed" in page.upload(write(work, "link", b"data")) and os.readlink(c.path("link")) == "elsewhere"


def test_a_refused_upload_names_the_remedy_and_can_be_retried(c, page, bucket, work):
    files = [write(work, "small", bytes(7 * MIB)), write(work, "large", bytes(9 * MIB))]
    command(c, "quota", "set", bucket.name, "--bytes", "1M")
    page.go("files", bucket.name)
    assert page.upload(*files).count("ask an administrator to raise it") == 2 and not bucket.unfinished()
    command(c, "quota", "remove", bucket.name)
    page.click("Retry small", "Retry large")
    page.sees("Uploaded 2 of 2")
    page.sign_in(c.console, policy_key(c, ("Allow PutObject", f"{bucket.name}/*.jpg")))
    page.go("files", bucket.name, "elsewhere")
    assert page.upload(*files).count("not allowed") == 2


def test_a_file_that_changed_after_the_listing_is_not_deleted(page, bucket):
    bucket.put("file")
    page.go("files", bucket.name)
    bucket.put("file", b"changed")
    page.click("Delete file")
    assert "has changed since it was listed" in page.submit("Delete") and bucket.contents() == {"file": b"changed"}
    page.go("files", bucket.name)
    page.click("Delete file")
    assert not page.submit("Delete") and bucket.contents() == {}


def test_deleting_a_folder_takes_only_the_listed_keys_and_reports_each_failure(c, page, bucket):
    for key in ["logs/", "logs/a", "logs/sub/b", "logs/changed", "logs/kept", "logs-2/c"]:
        bucket.put(key)
    key = policy_key(c, ("Allow *", f"{bucket.name} {bucket.name}/*"), ("Deny DeleteObject", f"{bucket.name}/logs/kept"))
    page.sign_in(c.console, key)
    page.go("files", bucket.name)
    page.click("Delete logs")
    page.sees("4 files, 15 B. The bucket keeps no versions", "dialog")
    bucket.put("logs/late")
    bucket.put("logs/changed", b"changed")
    page.fill(confirmation="log")
    assert "Type the folder's name" in page.submit("Delete folder") and len(bucket.contents()) == 7
    page.fill(confirmation="logs")
    page.submit("Delete folder")
    page.sees("Deleted 2 of 4 files", "dialog")
    assert "logs/changed\tThe file has changed" in page.text("dialog") and "logs/kept\tThis key is not allowed" in page.text("dialog")
    assert list(bucket.contents()) == ["logs-2/c", "logs/changed", "logs/kept", "logs/late"]
    page.screenshot("deletion-failures-narrow", width=400, height=700)
    for status, text in [("Enabled", "you can restore them"), ("Suspended", "lost for good")]:
        bucket.set_versioning(status)
        page.go("files", bucket.name)
        page.click("Delete logs")
        page.sees(text, "dialog")


@pytest.mark.root
def test_deleting_a_folder_takes_the_empty_directories_of_a_mount(c, page):
    os.makedirs(c.path("made/empty/deeper"))
    Path(c.path("made/file")).write_text("data")
    assert not page.sign_in(c.console, c.keys)
    page.go("files", "home")
    page.click("Delete made")
    page.fill(confirmation="made")
    assert not page.submit("Delete folder")
    assert not os.path.exists(c.path("made"))


def test_keys_with_dots_and_double_slashes_reach_their_own_objects(page, bucket, work):
    for key in ["a/../b", "a/./b", "a//b", "/b", "a/b", "b", ".", ".."]:
        bucket.put(key, f"<{key}>".encode())
    for key in ["a/../b", "a/./b", "a//b", "/b"]:
        page.go("files", bucket.name, key.removesuffix("b"))
        assert request(shared_link(page, "b")[0])[2].decode() == f"<{key}>"
        page.click("Delete b")
        assert not page.submit("Delete")
    page.go("files", bucket.name, "a/..")
    page.upload(write(work, "c", b"c"))
    for key in [".", ".."]:
        page.go("files", bucket.name)
        page.click(f"Delete {key}")
        assert "A browser cannot address" in page.submit("Delete")
    assert list(bucket.contents()) == [".", "..", "a/../c", "a/b", "b"]


def test_damaged_parts_and_lost_answers_are_retried(c, page, bucket, work):
    files = [write(work, "large", os.urandom(17 * MIB)), write(work, "small", b"small")]
    seen = []
    with Relay(c.console) as relay:
        def damage(line, body):
            seen.append(line)
            return b"!" * 8 + body[8:] if "partNumber=2" in line and seen.count(line) == 1 else body

        relay.before = damage
        relay.after = lambda line: ("?uploadId" in line or line == f"PUT /{bucket.name}/small") and seen.count(line) == 1
        page.sign_in(relay.url, c.keys)
        page.go("files", bucket.name)
        assert "failed" not in page.upload(*files)
    assert [sum(mark in line for line in seen) for mark in ["partNumber=1", "partNumber=2", "?uploadId"]] == [1, 2, 2]
    assert bucket.contents() == {file.name: file.read_bytes() for file in files}


def test_cancelling_aborts_an_upload_and_an_abandoned_one_is_listed(c, page, bucket, work):
    file = write(work, "large", bytes(17 * MIB))
    with Relay(c.console) as relay:
        relay.before = lambda line, body: ("partNumber=2" in line and relay.released.wait(), body)[1]
        page.sign_in(relay.url, c.keys)
        page.go("files", bucket.name)
        page.choose(file)
        wait_for("the upload", bucket.unfinished)
        page.click("Cancel large")
        assert "1 cancelled" in page.uploaded() and not bucket.unfinished()
        page.choose(file)
        wait_for("the upload", bucket.unfinished)
        page.sign_in(c.console, c.keys)
        page.go("files", bucket.name)
        page.click("Unfinished uploads")
        page.sees("large", "dialog")
        page.click("Abort")
        page.sees("No unfinished uploads")
    assert (bucket.unfinished(), bucket.contents()) == ([], {})


def test_restoring_copies_a_version_and_is_refused_while_versioning_is_suspended(page, bucket):
    bucket.set_versioning("Enabled")
    for key, body in [("dir/ü x", b"first"), ("dir/ü x", b"second"), ("dir/ü x2", b"other")]:
        bucket.put(key, body)

    def restore(meanwhile=lambda: None):
        page.go("files", bucket.name, "dir")
        page.click("ü x", "Versions")
        page.sees("current", "dialog")
        meanwhile()
        return page.submit("Restore")

    assert not restore() and bucket.contents()["dir/ü x"] == b"first"
    assert "has changed" in restore(lambda: bucket.put("dir/ü x", b"third"))
    assert len(bucket.s3.list_object_versions(Bucket=bucket.name)["Versions"]) == 5
    bucket.s3.delete_object(Bucket=bucket.name, Key="dir/ü x")
    page.go("files", bucket.name)
    page.click("Deleted files", "Versions of dir/ü x")
    assert not page.submit("Restore") and bucket.contents()["dir/ü x"] == b"third"
    refusal = restore(lambda: (bucket.set_versioning("Suspended"), bucket.put("dir/ü x", b"only copy")))
    assert "Versioning is suspended" in refusal and bucket.contents()["dir/ü x"] == b"only copy"


def test_everything_on_the_way_to_a_deletion_works_by_keyboard(c, page, bucket):
    def reach(label):
        for _ in range(80):
            if page.evaluate(f"document.activeElement === labelled({json.dumps(label)})"):
                return
            page.press("Tab")
        raise AssertionError(f"Tab does not reach {label}")

    def use(*labels):
        for label in labels:
            page.until(f"labelled({json.dumps(label)}) !== undefined")
            reach(label)
            page.press("Enter")

    bucket.put("dir/file")
    page.visit(f"{c.console}/")
    for text in c.keys:
        page.press("Tab")
        page.call("Input.insertText", text=text)
    page.press("Enter")
    use(bucket.name, "dir", "file")
    page.sees("old", ".preview")
    page.press("Escape")
    page.until("document.activeElement === labelled('file')")
    use("New folder")
    page.call("Input.insertText", text="typed")
    page.press("Enter")
    page.until("labelled('typed') !== undefined")
    use("Delete file", "Delete")
    page.sees("Deleted file.", "#notices")
    assert list(bucket.contents()) == ["dir/typed/"]
