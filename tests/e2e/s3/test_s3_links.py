"""The key of a link reaches its folder and nothing else, and ends with its time or its folder."""
import contextlib
import json
import os
import random
import shutil
from http.client import HTTPConnection
from pathlib import Path

import botocore
import pytest

from cluster import wait_for
from support.clocks import Clock
from support.manual import confirming_terminal
from support.s3.access import assume_role, client, command, gateway, http, key_command, outcome, post_form
from support.s3.calls import code, set_versioning
from support.s3.links import listed, share
from support.s3.operations import DENIED, IMPLEMENTED, example
from support.tiers import IS_ROOT, full

UPLOAD = ["--upload", "--uid", "1234"]
ENDED = "InvalidAccessKeyId"
READS = {"GetObject", "HeadObject", "ListObjects", "ListObjectsV2"}
WRITES = {"PutObject", "CreateMultipartUpload", "UploadPart", "ListParts", "CompleteMultipartUpload", "AbortMultipartUpload"}
# It has every character that a policy would otherwise expand.
FOLDER = "a*?${aws:username}"


@pytest.fixture(scope="module")
def c(module_work):
    with gateway(module_work, mount=IS_ROOT) as cluster:
        yield cluster


def write(path, mode=0o644):
    path = Path(path)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("data")
    path.chmod(mode)


def keys_in(cluster, link, prefix, bucket="home"):
    """The listing, or its error code."""
    try:
        return [entry["Key"] for entry in client(cluster, link.key).list_objects_v2(Bucket=bucket, Prefix=prefix).get("Contents", [])]
    except botocore.exceptions.ClientError as error:
        return error.response["Error"]["Code"]


def passing_operations(cluster, key, bucket, folder, upload):
    """Sends every operation of the S3 model, for the file `kept` of a folder. Returns those that passed the access check."""
    s3 = client(cluster, key, parameter_validation=False, inject_host_prefix=False)
    target = f"{folder}kept"
    known = {"Bucket": bucket, "Key": target, "CopySource": {"Bucket": bucket, "Key": target}, "UploadId": upload}
    bodies = {
        "CompleteMultipartUpload": {"MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": "0" * 32}]}},
        "PutObjectRetention": {"Retention": {}}, "PutObjectLegalHold": {"LegalHold": {"Status": "OFF"}},
        "DeleteObjects": {"Delete": {"Objects": [{"Key": target}]}},
    }
    model, passed = s3.meta.service_model, set()
    if post_form(cluster, bucket, s3.generate_presigned_post(bucket, target)["fields"]).status != 403:
        passed.add("PostObject")

    # These two are not addressed to a bucket, and botocore signs them for other services.
    names = set(model.operation_names) - {"WriteGetObjectResponse", "ListDirectoryBuckets"}
    assert names > IMPLEMENTED
    for name in sorted(names, key=lambda name: (name == "AbortMultipartUpload", name)):
        shape = model.operation_model(name).input_shape
        arguments = {field: known.get(field, value) for field, value in example(shape).items()} | bodies.get(name, {})
        # With these, a request is as acceptable as it can be.
        arguments |= {"Prefix": folder} if "Prefix" in shape.members else {}
        arguments |= {"IfNoneMatch": "*"} if "IfNoneMatch" in shape.members and name not in READS else {}
        result = outcome(getattr(s3, botocore.xform_name(name)), **arguments)
        if result not in DENIED and (name in IMPLEMENTED or result != "NotImplemented"):
            passed.add(name)
    return passed


@pytest.mark.parametrize(("shape", "flags"), [("tree", UPLOAD), full("flat", []), full("tree", []), full("flat", UPLOAD)])
def test_every_operation_inside_and_outside_the_folder(c, shape, flags):
    root, bucket = c.s3(), f"{shape}{len(flags)}"
    command(c, "bucket", "create", bucket) if shape == "tree" else root.create_bucket(Bucket=bucket)
    root.create_bucket(Bucket=f"{bucket}-other")
    inside = f"top/{FOLDER}/"
    places = [(bucket, inside), (bucket, "top/"), (bucket, f"top/{FOLDER}2/"), (bucket, "top/abc${aws:username}/"),
              (f"{bucket}-other", inside)]
    set_versioning(root, bucket)
    for name in [bucket, f"{bucket}-other"]:
        # Any other key, and even a stranger, could do everything here.
        root.put_bucket_acl(Bucket=name, ACL="public-read-write")
        resources = [f"arn:aws:s3:::{name}", f"arn:aws:s3:::{name}/*"]
        statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": resources}
        root.put_bucket_policy(Bucket=name, Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    for name, folder in places:
        root.put_object(Bucket=name, Key=f"{folder}kept", Body=b"kept", ACL="authenticated-read")
    before = [root.list_object_versions(Bucket=name)["Versions"] for name, _ in places]
    link = share(c, f"s3://{bucket}/{inside}", *flags)

    for name, folder in places:
        is_inside = (name, folder) == places[0]
        initiator = client(c, link.key) if is_inside and flags else root
        upload = initiator.create_multipart_upload(Bucket=name, Key=f"{folder}kept")["UploadId"]
        expected = READS | (WRITES if flags else set()) if is_inside else set()
        assert passing_operations(c, link.key, name, folder, upload) == expected, (name, folder)
    assert [root.list_object_versions(Bucket=name)["Versions"] for name, _ in places] == before

    s3 = client(c, link.key)
    version = root.head_object(Bucket=bucket, Key=f"{inside}kept")["VersionId"]
    assert outcome(s3.get_object, Bucket=bucket, Key=f"{inside}kept", VersionId=version) == "AccessDenied"
    assert outcome(s3.get_object, Bucket=bucket, Key=f"{inside}../kept") == "NoSuchKey"
    assert [keys_in(c, link, prefix, bucket) for prefix in ["", inside[:-1], f"{inside}../"]] == ["AccessDenied", "AccessDenied", []]
    assert [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket, Prefix=inside, StartAfter="a")["Contents"]] == [f"{inside}kept"]
    assert outcome(s3.list_objects_v2, Bucket="missing") == "AccessDenied"
    assert code(assume_role, c, link.key) == ("AccessDenied", 403)


def test_a_link_to_a_whole_bucket_lists_no_buckets(c):
    c.s3().create_bucket(Bucket="whole")
    s3 = client(c, share(c, "whole:/").key)
    assert [outcome(s3.list_objects_v2, Bucket=name) for name in ["whole", "home"]] == ["ok", "AccessDenied"]
    assert outcome(s3.list_buckets) == "AccessDenied"


def test_an_upload_replaces_nothing_sets_no_acl_and_meets_its_owners_quota(c):
    write(c.path("inbox/sub/old"))
    os.chown(c.path("inbox"), 0, 77)
    os.symlink("/etc", c.path("inbox/etc"))
    root, s3 = c.s3(), client(c, share(c, c.path("inbox"), *UPLOAD, "--umask", "027").key)

    def put(key, body=b"new", **options):
        return outcome(s3.put_object, Bucket="home", Key=f"inbox/{key}", Body=body, **options)

    assert put("new", IfNoneMatch="*") == "ok"
    created = os.stat(c.path("inbox/new"))
    assert (created.st_uid, created.st_gid, created.st_mode & 0o777) == (1234, 77, 0o640)
    assert [put("sub/old", IfNoneMatch="*"), put("sub/old"), put("sub/old", IfNoneMatch='"0"'), put("sub/old", IfMatch="*")] == [
        "PreconditionFailed", *["AccessDenied"] * 3]
    options = [{"ACL": "public-read"}, {"ACL": "authenticated-read"}, {"Tagging": "a=b"}, {"ObjectLockLegalHoldStatus": "ON"}]
    assert {put("other", IfNoneMatch="*", **option) for option in options} == {"AccessDenied"}
    assert [put(key, b"", IfNoneMatch="*") for key in ["", "sub/"]] == ["AccessDenied"] * 2
    assert "ok" not in {put(key, IfNoneMatch="*") for key in ["etc", "etc/passwd", "../escaped", "sub"]}
    assert outcome(s3.create_multipart_upload, Bucket="home", Key="inbox/other", ACL="public-read") == "AccessDenied"

    def begin(initiator, key):
        upload = {"Bucket": "home", "Key": f"inbox/{key}"}
        upload |= {"UploadId": initiator.create_multipart_upload(**upload)["UploadId"]}
        return upload, {"Parts": [{"PartNumber": 1, "ETag": initiator.upload_part(**upload, PartNumber=1, Body=b"part")["ETag"]}]}

    upload, parts = begin(s3, "sub/old")
    completions = [outcome(s3.complete_multipart_upload, **upload, MultipartUpload=parts, **more) for more in [{}, {"IfNoneMatch": "*"}]]
    assert completions == ["AccessDenied", "PreconditionFailed"] and Path(c.path("inbox/sub/old")).read_text() == "data"
    upload, parts = begin(s3, "large")
    assert [outcome(s3.complete_multipart_upload, **upload, MultipartUpload=parts, IfNoneMatch="*") for _ in "12"] == ["ok", "ok"]

    upload, parts = begin(root, "foreign")
    assert {outcome(s3.upload_part, **upload, PartNumber=1, Body=b"evil"), outcome(s3.list_parts, **upload),
            outcome(s3.complete_multipart_upload, **upload, MultipartUpload=parts, IfNoneMatch="*"),
            outcome(s3.abort_multipart_upload, **upload)} == {"NoSuchUpload"}
    root.complete_multipart_upload(**upload, MultipartUpload=parts)
    assert sorted(os.listdir(c.path("inbox"))) == ["etc", "foreign", "large", "new", "sub"] and not os.path.exists(c.path("escaped"))

    command(c, "quota", "set", "home", "--user", "1234", "--bytes", "1M")
    names = (f"big{n}" for n in range(1000))
    wait_for("the quota", lambda: put(next(names), bytes(2 << 20), IfNoneMatch="*") == "QuotaExceeded")


def test_an_upload_that_outlasts_its_folder_does_not_reach_the_next_one(c):
    os.mkdir(c.path("slow"))
    s3 = client(c, share(c, c.path("slow"), *UPLOAD).key, signature_version="s3v4")
    url = s3.generate_presigned_url("put_object", {"Bucket": "home", "Key": "slow/file", "IfNoneMatch": "*"})
    with contextlib.closing(HTTPConnection(c.endpoint.removeprefix("http://"), timeout=60)) as connection:
        headers = {"If-None-Match": "*", "Content-Length": "4", "Expect": "100-continue"}
        connection.request("PUT", url.removeprefix(c.endpoint), None, headers)
        # The gateway asks for the body once the request is authorized.
        assert connection.sock.recv(1024).startswith(b"HTTP/1.1 100")
        os.rename(c.path("slow"), c.path("slow-old"))
        os.mkdir(c.path("slow"))
        connection.send(b"data")
        assert b"moved or deleted" in connection.getresponse().read()
    assert os.listdir(c.path("slow")) == os.listdir(c.path("slow-old")) == []


@pytest.mark.parametrize("seed", [0, *(full(seed) for seed in range(1, 8))])
def test_a_link_works_exactly_until_its_folder_is_moved_or_deleted(c, seed):
    """The mount queues these changes, and each folder is at once replaced by another with the same name."""
    rng, top = random.Random(seed), Path(c.path(f"moves{seed}"))
    folders, links, ended = ["a", "a/b", "a/b/c", "d"], {}, []
    for step in range(10):
        for folder in folders:
            write(top / folder / "file")
        for link, folder in [*ended, *((link, folder) for folder, link in links.items())]:
            s3, prefix = client(c, link.key), f"{top.name}/{folder}/"
            asks = [(s3.get_object, {"Key": f"{prefix}file"}), (s3.list_objects_v2, {"Prefix": prefix})]
            call, arguments = rng.choice(asks)
            assert outcome(call, Bucket="home", **arguments) == ("ok" if links.get(folder) == link else ENDED), (step, folder)

        ended = []
        folder = rng.choice(folders)
        links[folder] = links.get(folder) or share(c, top / folder)
        victim, change = rng.choice(folders), rng.choice(["move", "delete", "touch"])
        {"move": lambda path: path.rename(top / f"old{step}"), "delete": shutil.rmtree, "touch": os.utime}[change](top / victim)  # noqa: B023
        if change != "touch":
            ended = [(links.pop(folder), folder) for folder in list(links) if f"{folder}/".startswith(f"{victim}/")]


def test_links_end_with_their_time_their_key_and_their_bucket_and_are_deleted(work):
    clock = Clock(work)
    with gateway(work, env=clock.env) as c:
        root = c.s3()
        for bucket, key in [("home", "a/file"), ("home", "gone/file"), ("flat", "a/file"), ("flat", "gone/file"), ("renamed", "a/file")]:
            outcome(root.create_bucket, Bucket=bucket)
            root.put_object(Bucket=bucket, Key=key, Body=b"data")
        places = {"expires": "home/a", "deleted": "home/a", "tree": "home/gone", "flat": "flat/gone", "bucket": "renamed/a",
                  "stays": "flat/a", "extended": "home/a"}
        links = {name: share(c, f"s3://{place}", "--name", name, expires="5m" if name in {"expires", "extended"} else "1h")
                 for name, place in places.items()}
        presigned = client(c, links["expires"].key).generate_presigned_url("get_object", {"Bucket": "home", "Key": "a/file"})

        def working():
            return [name for name, place in places.items()
                    if keys_in(c, links[name], f"{place.split('/')[1]}/", place.split("/")[0]) != ENDED]

        c.restart()
        root, presigned = c.s3(), presigned.split("/", 3)[3]
        assert working() == list(places) and http(c, "GET", f"/{presigned}").status == 200
        key_command(c, "set", "extended", "--expires", "1h")
        key_command(c, "set", "stays", "--disable")
        assert "stays" not in working()
        key_command(c, "set", "stays", "--enable")
        key_command(c, "delete", "deleted")
        for bucket in ["home", "flat"]:
            root.delete_object(Bucket=bucket, Key="gone/file")
        root.put_object(Bucket="home", Key="gone/file", Body=b"another")
        command(c, "bucket", "rename", "renamed", "other")
        root.create_bucket(Bucket="renamed")
        root.put_object(Bucket="renamed", Key="a/file", Body=b"another")
        clock.shift(301)
        assert working() == ["stays", "extended"] and http(c, "GET", f"/{presigned}").status == 403

        clock.skip(10)
        wait_for("the deletion", lambda: [name for name in places if listed(c, links[name])] == ["stays", "extended"])


def test_a_symbolic_link_on_a_mount_shares_the_folder_that_it_leads_to(c, work):
    write(c.path("years/2027/report"))
    for name, target in {"latest": "2027", "file": "2027/report", "broken": "2028", "outside": work}.items():
        os.symlink(target, c.path("years", name))

    link = share(c, c.path("years/latest"), "--yes")
    assert [keys_in(c, link, prefix) for prefix in ["years/2027/", "years/"]] == [["years/2027/report"], "AccessDenied"]

    for name, why in {"file": "not a folder", "broken": "cannot follow", "outside": "not on a Holdfast mount"}.items():
        result = key_command(c, "share", c.path("years", name), "--expires", "7d", "--url", "https://example.com", "--yes", check=False)
        assert result.returncode and why in result.stderr, result.stderr


def test_the_command_counts_private_files_and_refuses_bad_input(c, work):
    for name, mode in {"open": 0o644, "secret": 0o640, "closed/a": 0o644, "closed/deep/b": 0o644}.items():
        write(c.path("modes", name), mode)
    os.chmod(c.path("modes/closed"), 0o750)
    os.symlink("closed", c.path("modes/way"))
    os.mkdir(os.fsencode(c.path("modes")) + b"/\xff")
    command(c, "snapshot", "create", "home", "then")
    os.chmod(c.path("modes/open"), 0o600)
    os.chmod(c.path("modes/secret"), 0o604)

    def key_ids():
        return {line.split()[0] for line in key_command(c, "list").stdout.splitlines()}

    before = key_ids()

    def refusal(path, *flags, expires="7d", url="https://example.com"):
        result = key_command(c, "share", path, "--expires", expires, "--url", url, *flags, check=False, input="", errors="replace")
        assert result.returncode and not result.stdout
        return result.stderr

    assert "3 of 4 files are private" in refusal(c.path("modes")) and "1 of 1 files is private" in refusal("home:/modes/closed/deep")
    for path, why in {"home:/absent": "has no folder", "home:/modes/..": "has no folder", "absent:/": "no bucket", work: "not on a",
                      c.path("modes/open"): "not a folder", "home:/modes/way": "not a folder", c.path("modes/\udcff"): "not UTF-8",
                      c.path(".snapshots/then/modes"): "snapshot"}.items():
        assert why in refusal(path, "--yes"), path
    assert "--uid" in refusal("home:/modes", "--upload") and "--upload" in refusal("home:/modes", "--uid", "5")
    assert "must expire" in refusal("home:/modes", expires="never") and "--expires" in refusal("home:/modes", expires="2001-01-01")
    assert "HTTPS" in refusal("home:/modes", url="http://example.com") and "--url" in refusal("home:/modes", url="https://a.org/b")
    arguments = ["share", "home:/modes", "--expires", "7d", "--url", "https://example.com"]
    with confirming_terminal(b"no") as terminal:
        assert "nothing was changed" in key_command(c, *arguments, stdin=terminal, check=False).stderr
    # The leader may delete the ended links of earlier tests meanwhile.
    assert key_ids() <= before
    with confirming_terminal() as terminal:
        confirmed = key_command(c, *arguments, "--json", stdin=terminal)
    assert "3 of 4 files" in confirmed.stderr and "shared.html#" in json.loads(confirmed.stdout)["url"]

    link = share(c, c.path("modes"), "--yes", expires="1 week")
    assert link.url.startswith("https://console.example.com/_console/shared.html#")
    assert listed(c, link)["link"] == {"bucket": "home", "prefix": "modes/", "allows_uploads": False}
    [row] = [line.split() for line in key_command(c, "list").stdout.splitlines() if link.key[0] in line]
    assert (row[1], row[-1]) == ("link", "home/modes/")
    for flags in [["--all-buckets"], ["--read-write"], ["--uid", "0"], ["--new-secret"], ["--expires", "never"]]:
        assert "link" in key_command(c, "set", link.key[0], *flags, check=False).stderr, flags
    for flags in [[], ["--with-secrets"]]:
        assert link.key[0] not in command(c, "cluster", "export", *flags).stdout
    assert link.key[1] not in c.output


@pytest.mark.full
def test_a_link_works_on_every_host_and_ends_with_a_move_on_a_remote_mount(lab):
    nodes = lab.cluster()
    mount = lab.mount("x")
    write(mount.path("out/file"), 0o600)
    follower = lab.followers()[0]
    assert "1 of 1 files" in key_command(follower, "share", "shared:/out", "--expires", "1d", "--url", "https://a.org", check=False).stderr
    link = share(follower, "shared:/out", "--yes")
    assert [keys_in(node, link, "out/", "shared") for node in nodes] == [["out/file"]] * 3

    os.rename(mount.path("out"), mount.path("old"))
    write(mount.path("out/secret"))
    assert [keys_in(node, link, "out/", "shared") for node in nodes] == [ENDED] * 3
    wait_for("the deletion", lambda: not listed(follower, link))
