"""Every page and dialog of the console fits a wide and a narrow window. HOLDFAST_SCREENSHOTS keeps the pictures."""
import os
import shutil
from pathlib import Path

import pytest

from support.console_files import png, write
from support.console_page import Page, Relay, console_url, link, look
from support.s3.access import command, create_key, gateway, policy_key

pytestmark = pytest.mark.full


def look_at_dialog(page, name, text, *labels):
    page.click(*labels)
    page.sees(text, "dialog")
    look(page, name)
    page.evaluate("document.querySelectorAll('dialog').forEach((dialog) => dialog.close())")


def look_at_pages(page, prefix, bucket):
    for name, *path in [("files", "files"), ("folder", "files", bucket), ("buckets", "buckets"), ("bucket", "buckets", bucket),
                        ("keys", "keys")]:
        page.go(*path)
        look(page, f"{prefix}-{name}", 1000 if name == "bucket" else 760)
    page.go("status")
    page.sees("free", "#capacity")
    look(page, f"{prefix}-status", 1900)


def test_the_pages_without_data_with_data_and_with_a_failed_disk(work):
    with gateway(work, "--console", "0", "--code", "2+1", dirs=[f"{work}/disk{n}" for n in range(3)]) as c, Page(work) as page:
        page.visit(f"{console_url(c)}/")
        look(page, "sign-in")
        page.visit(link(c))
        look_at_pages(page, "empty", "home")

        s3 = c.s3()
        sizes = {"datasets/a": 1, "photos/a": 1, "reports/a": 1, "backup-2026-12.tar.zst": 9_400_000, "budget.xlsx": 48_200,
                 "a rather long name of a recording from the meeting in December, final_final_version_2.mp4": 3_000_000}
        for key, size in sizes.items():
            s3.put_object(Bucket="home", Key=key, Body=os.urandom(size))
        s3.put_object(Bucket="home", Key="notes.md", Body="# Notes\n\n- Order two disks\n- Move the backups\n", Tagging="team=storage")
        s3.put_object(Bucket="home", Key="sunset.png", Body=png(480, 240, lambda x, y: (250 - y // 2, 170 - y // 2, 60 + x // 4)))
        s3.create_multipart_upload(Bucket="home", Key="datasets/abandoned.parquet")
        s3.create_bucket(Bucket="archive")
        s3.put_bucket_versioning(Bucket="archive", VersioningConfiguration={"Status": "Enabled"})
        for key, body in [("contract.txt", "draft"), ("contract.txt", "signed"), ("old.txt", "old")]:
            s3.put_object(Bucket="archive", Key=key, Body=body)
        s3.delete_object(Bucket="archive", Key="old.txt")
        command(c, "quota", "set", "home", "--bytes", "40M", "--files", "500k")
        command(c, "snapshot", "create", "home", "before-upgrade")
        command(c, "snapshot", "schedule", "home", "--every", "1d", "--keep", "7d")
        create_key(c, "reports", "--read-only", "--bucket", "home,archive")
        uploader = policy_key(c, ("Allow PutObject", "home/*"), flags=["scanner"])
        look_at_pages(page, "data", "home")
        page.go("files", "home")
        page.click("Select photos", "Select notes.md")
        look(page, "selection")
        command(c, "bucket", "set", "home", "--keep-versions", "7d")
        s3.delete_object(Bucket="home", Key="budget.xlsx")
        s3.put_object(Bucket="home", Key="reports/b", Body=b"")
        page.go("buckets", "home", "before-upgrade")
        look(page, "snapshot")

        for path, dialogs in [
            (["files", "home"], [("text", "team = storage", "notes.md"), ("image", "Size", "sunset.png"),
                                 ("share", "until", "Share notes.md"), ("restore", "budget.xlsx", "Restore folder"),
                                 ("delete-folder", "to confirm", "Delete photos"), ("unfinished", "abandoned", "Unfinished uploads")]),
            (["files", "archive"], [("versions", "current", "contract.txt", "Versions"), ("deleted", "old.txt", "Deleted files")]),
            (["buckets"], [("create-bucket", "holdfast", "Create bucket")]),
            (["buckets", "home"], [("quota", "holdfast", "Change"), ("snapshot", "holdfast", "Take snapshot"),
                                   ("schedule", "holdfast", "Add schedule"), ("keep", "holdfast", "Set time")]),
            (["buckets", "home", "before-upgrade"], [("restore-snapshot", "reports/b", "Restore this bucket")]),
            (["keys"], [("delete-key", "holdfast", "Delete reports")]),
        ]:
            page.go(*path)
            for name, text, *labels in dialogs:
                look_at_dialog(page, f"dialog-{name}", text, *labels)
        page.click("Create key")
        page.fill(name="app", reach="policy")
        look(page, "dialog-create-key")
        look_at_dialog(page, "dialog-secret", "Copy the secret", "Create")

        s3.delete_object(Bucket="home", Key=max(sizes, key=len))
        with Relay(console_url(c)) as relay:
            relay.before = lambda line, body: ("partNumber" in line and relay.released.wait(), body)[1]
            page.visit(link(c, "--url", relay.url, "--bucket", "home"))
            chosen = {"interview.mov": 38 << 20, "notes.md": 3, "slides.pdf": 99_000}
            page.choose(*(write(work, name, bytes(size)) for name, size in chosen.items()))
            look_at_dialog(page, "dialog-replace", "exists already")
            page.sees("63 %", "#uploads")
            look(page, "uploading")
            page.click("Cancel all")
            page.uploaded()
        page.sign_in(console_url(c), uploader)
        look(page, "limited-files")
        page.go("files", "home")
        page.upload(Path(work, "notes.md"))
        look(page, "limited-folder")
        page.go("status")
        look(page, "limited-status")

        c.stop()
        shutil.rmtree(c.dirs[2])
        page.visit(link(c.start()))
        look_at_pages(page, "failed-disk", "home")
        assert page.text("#health") == "degraded" and "holdfast disk replace osd.2" in page.text("#reasons")
        c.stop()
        page.go("keys")
        page.sees("did not answer")
        look(page, "unreachable")
