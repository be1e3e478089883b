"""The console's administrative forms, and its rights compared with those of boto3 and the commands."""
import json
import os
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.console_page import Page, Relay, call, console_url, link
from support.loopback import Site, address, cli, status_when, voters
from support.s3.access import client, create_key, identity, outcome, policy_key

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def site(module_work):
    with Site(module_work) as site:
        yield site


@pytest.fixture(scope="module")
def a(site):
    node = site.node("a", "--init", "--console", "0").start()
    node.console = console_url(node)
    return node


@pytest.fixture(scope="module")
def page(module_work):
    with Page(module_work) as page:
        yield page


def ask(node, *args):
    return json.loads(cli(node, *args, "--json").stdout)


KEYS = {
    "root": (lambda a, bucket: a.keys, 7),
    "reader": (lambda a, bucket: create_key(a, "--read-only"), 4),
    "own-bucket": (lambda a, bucket: create_key(a, "--bucket", bucket), 7),
    "other-bucket": (lambda a, bucket: create_key(a, "--bucket", "home"), 0),
    "one-folder": (lambda a, bucket: policy_key(a, ("Allow GetObject PutObject DeleteObject", f"{bucket}/dir/*"),
                                                ("Allow ListBucket", bucket, {"StringLike": {"s3:prefix": "dir/*"}})), 4),
    "drop-box": (lambda a, bucket: policy_key(a, ("Allow PutObject", f"{bucket}/*")), 1),
}


@pytest.mark.parametrize("kind", KEYS)
def test_a_key_can_do_in_the_console_exactly_what_it_can_with_boto3(a, page, work, kind):
    root, bucket = a.s3(), f"of-{kind}"
    root.create_bucket(Bucket=bucket)
    root.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    first, _ = [root.put_object(Bucket=bucket, Key="dir/file", Body=body) for body in [b"first", b"last"]]
    doomed = [root.put_object(Bucket=bucket, Key=f"dir/{name}", Body=b"") for name in ["by-boto3", "by-page"]]
    make, allowed = KEYS[kind]
    key = make(a, bucket)
    assert not page.sign_in(a.console, key)

    def succeeds(selector, *labels):
        page.go("files", bucket, "dir")
        if not page.evaluate(f"labelled({json.dumps(labels[0])}) !== undefined"):
            return False
        page.click(*labels)
        page.until(f"front().querySelector('{selector}, .problem') !== null")
        return page.evaluate(f"front().querySelector('{selector}') !== null")

    Path(work, "new").write_text("new")
    page.go("files")
    in_page = {"buckets": bucket in page.names()}
    page.go("files", bucket, "dir")
    in_page |= {"list": "file" in page.names(), "upload": "Upload files" in page.text("main")}
    assert not in_page["upload"] or "Uploaded 1 of 1" in page.upload(Path(work, "new"))
    in_page["read"] = succeeds(".preview pre", "file")
    in_page["versions"] = succeeds(".tag", "Versions of file")
    in_page["restore"] = in_page["versions"] and page.evaluate("labelled('Restore') !== undefined")
    assert not in_page["restore"] or not page.submit("Restore")
    in_page["delete"] = succeeds(".danger", "Delete by-page")
    assert not in_page["delete"] or not page.submit("Delete")

    s3 = client(a, key)

    def may(call, **arguments):
        return outcome(call, Bucket=bucket, **arguments) == "ok"

    assert in_page == {
        "buckets": outcome(s3.list_buckets) == "ok" and bucket in [each["Name"] for each in s3.list_buckets()["Buckets"]],
        "list": may(s3.list_objects_v2, Prefix="dir/", Delimiter="/"),
        "upload": may(s3.put_object, Key="dir/newer"),
        "read": may(s3.get_object, Key="dir/file"),
        "versions": may(s3.list_object_versions, Prefix="dir/file"),
        "restore": may(s3.copy_object, Key="dir/file", CopySource={"Bucket": bucket, "Key": "dir/file", "VersionId": first["VersionId"]}),
        "delete": may(s3.delete_object, Key="dir/by-boto3", IfMatch=doomed[0]["ETag"]),
    }
    assert sum(in_page.values()) == allowed
    page.go("keys")
    page.sees("Sign in to administer")


TOKENS = {
    "full": (["--admin"], 9), "reader": (["--admin", "--read-only"], 3), "prefix": (["--admin", "--prefix", "team-"], 5),
    "prefix-reader": (["--admin", "--prefix", "team-", "--read-only"], 1), "other-prefix": (["--admin", "--prefix", "web-"], 0),
    "client": (["--client"], 0),
}


@pytest.mark.parametrize("kind", TOKENS)
def test_a_token_can_do_in_the_console_exactly_what_it_can_with_the_commands(site, a, page, kind):
    flags, allowed = TOKENS[kind]
    token, bucket = site.token(a, "create", kind, *flags), f"team-{kind}"
    cli(a, "bucket", "create", bucket)
    for way in ["page", "command"]:
        create_key(a, f"{kind}-{way}")
    refusal = page.sign_in(a.console, token=f' "{token.read_text().strip()}" ')
    assert ("Only an admin token" in refusal) == (kind == "client")

    def shows(*path):
        page.go(*path)
        return page.evaluate("!document.querySelector('.panel[role=alert], .sign-in')")

    def submits(path, opener, action, **fields):
        if not shows(*path) or not page.evaluate(f"labelled({json.dumps(opener)}) !== undefined"):
            return False
        page.click(opener)
        page.fill(**fields)
        error = page.submit(action)
        assert not error or kind == "other-prefix" and "Permission denied" in error
        return not error

    in_page = {
        "status": shows("status") and page.until("document.querySelector('#health').textContent.replace('loading', '')") != "unknown",
        "key list": shows("keys"),
        f"bucket info {bucket}": shows("buckets", bucket),
        f"bucket create {bucket}-2": submits(["buckets"], "Create bucket", "Create", name=f"{bucket}-1"),
        f"quota set {bucket} --bytes 2G": submits(["buckets", bucket], "Set quota", "Save", bytes="1G"),
        f"snapshot create {bucket} second": submits(["buckets", bucket], "Take snapshot", "Take snapshot", name="first"),
        f"snapshot schedule {bucket} --every 1h --keep 1d": submits(["buckets", bucket], "Add schedule", "Save"),
        "key create new": submits(["keys"], "Create key", "Create", name="new", reach="all"),
        f"key delete {kind}-command": submits(["keys"], f"Delete {kind}-page", "Delete"),
    }
    remote = ["--cluster", address("a"), "--token-file", token]
    assert in_page == {line: run(HOLDFAST, *line.split(), *remote, check=False, input="").returncode == 0 for line in in_page}
    assert sum(in_page.values()) == allowed
    # The server refuses too what the page does not offer.
    status, _ = call(a.console, "DeleteKey", token.read_text().strip(), {"key": "unknown"})
    assert status == {"full": 404, "client": 401}.get(kind, 403)
    for method, line in [("GetHealth", "status"), ("ListSnapshotFiles", f"bucket info {bucket}"),
                         ("RestoreSnapshot", f"snapshot create {bucket} second")]:
        status, _ = call(a.console, method, token.read_text().strip(), {"bucket": bucket, "name": "first"})
        assert (status not in (401, 403)) == in_page[line], method


def test_a_reload_keeps_the_session_but_not_the_token_and_its_revocation_applies_at_once(site, a, page):
    token = site.token(a, "create", "brief", "--admin").read_text().strip()
    page.sign_in(a.console, token=token)
    assert token not in page.evaluate("JSON.stringify([sessionStorage, localStorage, document.cookie])")
    page.reload()
    page.sees("Create bucket")
    cli(a, "token", "revoke", *[each["id"] for each in ask(a, "token", "list") if each["name"] == "brief"])
    page.go("keys")
    page.sees("revoked", ".problem")


def test_each_form_does_what_its_command_does(a, page, work):
    policy = identity(("Allow GetObject", "twin/*"))
    Path(work, "policy.json").write_text(policy)
    forms = [
        (["buckets"], "Create bucket", "Create", {"name": "twin-page", "code": "1+0"}),
        (["buckets", "twin-page"], "Set quota", "Save", {"bytes": " 1.5 GiB", "files": "500,000"}),
        (["buckets", "twin-page"], "Change", "Save", {"files": ""}),
        (["buckets", "twin-page"], "Take snapshot", "Take snapshot", {"name": "-it's $HOME `id`"}),
        (["buckets", "twin-page"], "Add schedule", "Save", {"every": "900", "keep": "36", "unit": "3600"}),
        (["buckets", "twin-page"], "Add schedule", "Save", {"every": "604800", "keep": "4", "unit": "604800"}),
        (["buckets", "twin-page"], "Remove", "Remove", {}),
        (["keys"], "Create key", "Create", {"name": "twin-page", "buckets": "s3://one/, two", "read_only": True}),
        (["keys"], "Create key", "Create", {"name": "twin-page", "reach": "policy", "policy": f"\ufeff{policy}", "dialect": "minio"}),
    ]
    page.visit(link(a))
    for path, opener, action, fields in forms:
        page.go(*path)
        page.click(opener)
        page.fill(**fields)
        assert opener != "Create key" or "S3 ignores file modes" in page.text("dialog")
        line = page.text("dialog .copyable pre").replace("twin-page", "twin-command")
        assert not page.submit(action)
        run("sh", "-c", line, cwd=work, input="", env={"PATH": f"{os.path.dirname(HOLDFAST)}:/usr/bin", "HOLDFAST_DATA": a.data})

    def state(name):
        bucket = ask(a, "bucket", "info", name)
        keys = [(key["read_only"], key["buckets"], key.get("policy")) for key in ask(a, "key", "list") if key["name"] == name]
        snapshots = [snapshot["name"] for snapshot in ask(a, "snapshot", "list", name) if not snapshot["every_s"]]
        return bucket["code"], bucket["quota"], snapshots, ask(a, "snapshot", "schedule", name), keys

    made = state("twin-page")
    assert made == state("twin-command") and made[4][0] == (True, ["one", "two"], None) and made[4][1][2]["dialect"] == "minio"
    assert made[:4] == ("1+0", {"bytes": 3 << 29, "files": None}, ["-it's $HOME `id`"], [{"every_s": 604800, "keep_s": 4 * 604800}])


def test_the_list_of_keys_shows_their_end_and_their_last_use(a, page):
    def row(name):
        return page.evaluate(f"[...document.querySelectorAll('tbody tr')].find(row => row.textContent.includes('{name}')).innerText")

    used = create_key(a, "in-use")
    create_key(a, "<b>paused</b>", "--disable", "--expires", "2031-06-15")
    client(a, used).list_buckets()
    wait_for("the use", lambda: any("last_used_ns" in key for key in ask(a, "key", "list") if key["name"] == "in-use"))
    page.visit(link(a))
    page.go("keys")
    assert "Never" in row("in-use") and "\u2013" not in row("in-use") and "disabled" not in row("in-use")
    assert all(text in row("paused") for text in ["<b>paused</b>", "2031", "disabled", "\u2013"])

    page.click("Create key")
    page.fill(name="for-a-week", reach="all", expires="7")
    assert "--expires 7d" in page.text("dialog .copyable pre")
    assert not page.submit("Create")
    [key] = [key for key in ask(a, "key", "list") if key["name"] == "for-a-week"]
    assert round((key["expires_ns"] - key["created_ns"]) / 3600e9) == 7 * 24


def test_bad_values_are_refused_and_no_schedule_deletes_snapshots(a, page):
    cli(a, "bucket", "create", "strict")
    cli(a, "snapshot", "schedule", "strict", "--every", "1d", "--keep", "30d")
    wait_for("a scheduled snapshot", lambda: ask(a, "snapshot", "list", "strict"))
    page.visit(link(a))
    page.go("buckets", "strict")
    page.click("Set quota")
    for size, files in [("1,5G", ""), ("-1", ""), ("0.1", ""), ("99999T", ""), ("", "1.000"), ("", "1,5M"), ("", "many"), ("", "")]:
        page.fill(bytes=size, files=files)
        assert page.submit("Save").startswith(("Write", "Give"))
    page.submit("Cancel")
    page.click("Add schedule")
    assert "could delete snapshots" in page.submit("Save")
    assert ask(a, "quota", "list", "strict") == [] and ask(a, "snapshot", "schedule", "strict")[0]["keep_s"] == 30 * 86400
    page.go("keys")
    page.click("Create key")
    page.fill(name="broken", reach="policy", policy='{"Statement": [}')
    assert "not valid JSON" in page.submit("Create")


@pytest.mark.parametrize("fault", ["timeout", "reset"])
def test_a_change_without_an_answer_is_reported_as_unknown_and_not_repeated(a, page, fault):
    arrivals = []
    with Relay(a.console) as relay:
        def lose_the_first_answer(line):
            arrivals.extend([line] if line.endswith("CreateKey") else [])
            return line.endswith("CreateKey") and len(arrivals) == 1 and (fault == "reset" or relay.released.wait())

        relay.after = lose_the_first_answer
        page.visit(link(a, "--url", relay.url))
        page.go("keys")
        page.click("Create key")
        page.fill(name=fault, reach="all")
        page.evaluate("var timeout = AbortSignal.timeout, timer = new AbortController(); AbortSignal.timeout = () => timer.signal")
        page.click("Create")
        wait_for("the call", lambda: arrivals)
        page.evaluate(f"AbortSignal.timeout = timeout; {'timer.abort()' if fault == 'timeout' else ''}")
        page.sees("The result is unknown", "dialog")
        page.click("Create", "Close and reload")
        page.sees(fault, ".name")
    # Chromium itself sends the request again after the reset.
    assert len(arrivals) == {"timeout": 1, "reset": 2}[fault] and [key["name"] for key in ask(a, "key", "list")].count(fault) == 1


def test_a_follower_serves_the_console_and_still_shows_the_status_without_a_leader(page, work):
    with Site(work) as site:
        first = site.node("d", "--init").start()
        joining = ["--join", address("d"), "--token-file", site.token(first), "--console", "0"]
        second, third = [site.node(host, *joining).start() for host in "ef"]
        status_when(first, lambda status: len(voters(status)) == 3)
        token = site.token(first, "create", "operator", "--admin").read_text().strip()
        assert call(console_url(second), "RedeemLink", link(third).partition("#link=")[2])[0] == 401
        page.visit(link(third, "--bucket", "home"))
        Path(work, "file").write_text("data")
        assert "Uploaded 1 of 1" in page.upload(Path(work, "file"))
        assert call(console_url(third), "CreateBucket", token, {"name": "forwarded"})[0] == 200
        assert '"operator" from 127.0.0.1: create the bucket "forwarded": done' in third.output
        first.kill()
        second.kill()
        wait_for("the loss of the leader", lambda: call(console_url(third), "ListKeys", token)[1].get("kind") == "NotStarted")
        assert not page.sign_in(console_url(third), token=token)
        page.go("status")
        page.sees("leader", "#reasons")


def test_the_page_of_a_bucket_shows_and_limits_its_owners(a, page):
    cli(a, "bucket", "create", "owned")
    client(a, create_key(a, "--uid", "1001", "--gid", "77")).put_object(Bucket="owned", Key="file", Body=bytes(3072))
    page.visit(link(a))
    page.go("buckets", "owned")
    page.click("Limit an owner")
    for fields in [{"id": "alice", "bytes": "1G"}, {"id": "4294967295"}, {"id": "1001", "bytes": ""}, {"bytes": "unlimited"}]:
        page.fill(**fields)
        assert page.submit("Save").startswith("Give")
    assert ask(a, "quota", "list", "owned", "--owners") == []

    page.fill(kind="default", bytes="1G")
    assert "quota set owned --default-user --bytes 1G" in page.text("dialog .copyable pre")
    assert not page.submit("Save")
    wait_for("the census", lambda: not ask(a, "quota", "list", "owned", "--owners")[0]["counting"])
    page.go("buckets")
    page.go("buckets", "owned")
    for text in ["Each user", "User 1001", "Group 77", "3 KiB, 1 file"]:
        page.sees(text)

    page.click("Edit")
    page.fill(bytes="")
    assert not page.submit("Save")
    assert ask(a, "quota", "list", "owned", "--owners") == []
