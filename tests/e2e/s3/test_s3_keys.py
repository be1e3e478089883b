"""`holdfast key`: what each kind of key may do, when it stops working, and where its secret is."""
import email.utils
import json
import os
import shutil
import stat
import time
from pathlib import Path

import botocore
import pytest
from botocore.auth import HmacV1Auth
from botocore.credentials import Credentials
from botocore.exceptions import ReadTimeoutError

from cluster import HOLDFAST, run
from signer import raw
from support.releases.fixtures import migrated
from support.s3.access import client, create_key, gateway, key_command, listed_keys, outcome, settled
from support.s3.operations import IMPLEMENTED, READS, allowed_operations, contents
from support.servers import etcd_servers


def test_every_operation_with_every_kind_of_key(shared):
    root = shared.s3()
    root.create_bucket(Bucket="guarded")
    root.put_object(Bucket="guarded", Key="kept", Body=b"kept")
    upload = root.create_multipart_upload(Bucket="guarded", Key="kept")["UploadId"]
    deleted, own = create_key(shared), create_key(shared, "--bucket", "guarded")
    assert outcome(client(shared, deleted).list_buckets) == "ok"
    key_command(shared, "delete", deleted[0])
    before = contents(root), shared.metrics()["holdfast_s3_commits_total"]

    assert allowed_operations(shared, None, upload) == set()
    assert allowed_operations(shared, deleted, upload) == set()
    assert allowed_operations(shared, (own[0], deleted[1]), upload) == set()
    assert allowed_operations(shared, create_key(shared, "--read-only"), upload) == READS
    assert allowed_operations(shared, create_key(shared, "--bucket", "guard,guarded2"), upload) == {"ListBuckets"}
    assert (contents(root), shared.metrics()["holdfast_s3_commits_total"]) == before
    assert allowed_operations(shared, own, upload) == IMPLEMENTED | {"PostObject"}
    assert allowed_operations(shared, own, upload, signature_version="s3") >= IMPLEMENTED | {"PostObject"}


def test_a_bucket_key_reaches_no_other_bucket_through_its_own(shared):
    root, key = shared.s3(), create_key(shared, "--bucket", "s3://mine/")
    s3, target = client(shared, key), {"Bucket": "mine", "Key": "private"}
    root.put_object(Bucket="home", Key="private", Body=b"private")
    s3.create_bucket(Bucket="mine")
    assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["mine"]
    part = {"UploadId": s3.create_multipart_upload(**target)["UploadId"], "PartNumber": 1}
    for source in ["home/private", "/home/private", "home/absent", "absent/absent"]:
        assert outcome(s3.copy_object, **target, CopySource=source) == "AccessDenied"
        assert outcome(s3.upload_part_copy, **target, **part, CopySource=source) == "AccessDenied"
    assert outcome(s3.copy_object, **target, CopySource="mine/../home/private") == "NoSuchKey"
    url = s3.generate_presigned_url("copy_object", target | {"CopySource": "home/private"})
    assert "<Code>AccessDenied" in raw(shared, "PUT", url.removeprefix(shared.endpoint))[1]

    foreign = {"UploadId": root.create_multipart_upload(Bucket="home", Key="private")["UploadId"]}
    etag = root.upload_part(Bucket="home", Key="private", **foreign, PartNumber=1, Body=b"part")["ETag"]
    parts = {"MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": etag}]}}
    for call, more in [(s3.list_parts, {}), (s3.upload_part, {"PartNumber": 1}), (s3.complete_multipart_upload, parts),
                       (s3.abort_multipart_upload, {})]:
        assert outcome(call, **target, **foreign, **more) == "NoSuchUpload"
    assert s3.list_objects_v2(Bucket="mine")["KeyCount"] == 0
    client(shared, create_key(shared, "--bucket", "mine", "--bucket", "home")).copy_object(**target, CopySource="home/private")


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_presigned_urls_have_the_rights_and_the_life_of_their_key(shared, version):
    target, key = {"Bucket": "home", "Key": "by url"}, create_key(shared, "--read-only")
    shared.s3().put_object(**target, Body=b"data")
    s3 = client(shared, key, signature_version=version)
    get, put = (s3.generate_presigned_url(name, target).removeprefix(shared.endpoint) for name in ["get_object", "put_object"])
    assert raw(shared, "PUT", put, body=b"new")[0] == raw(shared, "GET", get + "&acl")[0] == 403
    assert raw(shared, "GET", get) == (200, "data")
    key_command(shared, "delete", key[0])
    assert raw(shared, "GET", get)[0] == 403


def test_a_version_2_header_covers_the_request_for_fifteen_minutes(shared):
    def send(age, path="/home/", **unsigned):
        date = email.utils.formatdate(time.time() - age)
        signature = HmacV1Auth(Credentials(*shared.keys)).sign_string(f"GET\n\n\n\nx-amz-date:{date}\n/home/")
        return raw(shared, "GET", path, {"x-amz-date": date, "Authorization": f"AWS {shared.keys[0]}:{signature}", **unsigned})

    assert send(0)[0] == 200
    assert "RequestTimeTooSkewed" in send(3600)[1] and "RequestTimeTooSkewed" in send(-3600)[1]
    for _, text in [send(0, "/home/?uploads"), send(0, "/home/?x-amz-meta-a=1"), send(0, **{"x-amz-meta-a": "1"})]:
        assert "SignatureDoesNotMatch" in text


def test_uploads_get_the_owner_and_umask_of_their_key(shared):
    def attributes(name):
        found = os.stat(shared.path(name))
        return found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode)

    s3 = client(shared, create_key(shared, "--uid", "1234", "--gid", "567", "--umask", "007"))
    # The mount caches these absences, so each upload must recall them.
    assert not any(os.path.exists(shared.path(name)) for name in ["owned", "joined"])
    joined = {"Bucket": "home", "Key": "joined"}
    joined["UploadId"] = s3.create_multipart_upload(**joined)["UploadId"]
    etag = s3.upload_part(**joined, PartNumber=1, Body=b"data")["ETag"]
    s3.complete_multipart_upload(**joined, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    s3.put_object(Bucket="home", Key="owned/put", Body=b"data")
    s3.put_object(Bucket="home", Key="owned/directory/")
    s3.copy_object(Bucket="home", Key="owned/copy", CopySource="home/owned/put")
    for name in ["joined", "owned/put", "owned/copy"]:
        assert (attributes(name), Path(shared.path(name)).read_bytes()) == ((1234, 567, 0o660), b"data")
    assert attributes("owned") == attributes("owned/directory") == (1234, 567, 0o770)

    plain = client(shared, create_key(shared))
    plain.put_object(Bucket="home", Key="program", Body=b"old")
    assert attributes("program") == (0, 0, 0o644)
    for uploader in [s3, plain]:
        os.chmod(shared.path("program"), 0o6755)
        uploader.put_object(Bucket="home", Key="program", Body=b"new")
        assert attributes("program") == (0, 0, 0o755)


def test_the_commands_and_their_refusals(shared, tmp_path):
    run("sh", "-c", '"$0" key create twin --read-only --bucket home --umask 27 --data "$1" > saved', HOLDFAST, shared.data, cwd=tmp_path)
    assert (tmp_path / "saved").stat().st_mode & 0o077 == 0
    saved = botocore.configloader.raw_config_parse(str(tmp_path / "saved"))["default"]
    key = saved["aws_access_key_id"], saved["aws_secret_access_key"]
    assert outcome(client(shared, key).head_bucket, Bucket="home") == "ok"
    *columns, _last_use, name = key_command(shared, "list").stdout.splitlines()[-1].split()
    assert (columns, name) == ([key[0], "read-only", "-", "-", "027", "home", "enabled", "never"], "twin")
    create_key(shared, "twin")
    before = listed_keys(shared)
    for args, message in [(["create", "--bucket", ""], "bucket"), (["create", "--bucket", "home/dir"], "bucket"),
                          (["create", "--umask", "8"], "octal"), (["create", "--uid", "alice"], "id -u"), (["create", "a\nb"], "one line"),
                          (["delete", "twin"], "2 keys"), (["delete", ""], "no key"), (["delete", shared.keys[0]], "root key")]:
        refused = key_command(shared, *args, check=False)
        assert refused.returncode and message in refused.stderr, args
    assert listed_keys(shared) == before and key[1] not in key_command(shared, "list", "--json").stdout
    key_command(shared, "delete", key[0])
    key_command(shared, "delete", "twin")
    assert "twin" not in [entry["name"] for entry in json.loads(key_command(shared, "list", "--json").stdout)]


def test_keys_outlive_a_crash_and_a_new_root_key_and_their_secrets_are_stored_nowhere(work):
    dirs = [Path(work, name) for name in "ab"]
    with gateway(work, dirs=dirs, env={"HOLDFAST_LOG": "debug,openraft=off,h2=off"}) as c:
        kept, deleted = create_key(c), create_key(c)
        key_command(c, "delete", deleted[0])
        client(c, kept).put_object(Bucket="home", Key="small", Body=b"data")
        url = client(c, kept, signature_version="s3v4").generate_presigned_url("list_buckets")
        assert raw(c, "GET", url.removeprefix(c.endpoint)[:-64] + "0" * 64)[0] == 403
        run(HOLDFAST, "admin", "meta", "backup", f"{work}/backup", "--data", c.data)
        c.kill()
        assert kept[1] not in c.output and url[-64:] not in c.output
        assert kept[0].encode() in Path(work, "backup").read_bytes() and run("grep", "-rqF", kept[1], work, check=False).returncode == 1
        dump = run(HOLDFAST, "dump", f"{work}/backup").stdout + run(HOLDFAST, "dump", c.data, check=False).stdout
        assert kept[0] in dump and "(secret)" in dump and "sealing-key" in dump and kept[1] not in dump

        credentials = dirs[0] / "credentials"
        credentials.write_text(credentials.read_text().replace(c.keys[1], "another root secret"))
        (dirs[0] / "sealing.key").write_text("damaged")
        assert client(c.start(), kept).get_object(Bucket="home", Key="small")["Body"].read() == b"data"
        assert outcome(client(c, deleted).list_buckets) == "InvalidAccessKeyId"

        for directory in dirs:
            assert (directory / "sealing.key").stat().st_mode & 0o077 == 0
            (directory / "sealing.key").unlink()
        assert outcome(client(c.restart(), kept).list_buckets) == "InvalidAccessKeyId"
        assert "sealing.key" in key_command(c, "create", check=False).stderr
        key_command(c, "delete", kept[0])
        assert outcome(client(c, create_key(c)).list_buckets) == "ok"


def test_changes_apply_at_once_on_every_gateway_and_across_a_partition(lab):
    a, b = lab.node("a", osds=1), lab.node("b", osds=0, options=["--roles", "gateway"])
    with gateway(a.dir) as single:
        older = create_key(single)
    b.join(a.start())
    newer = create_key(b)
    assert [settled(node, key) for key in (older, newer) for node in (a, b)] == ["ok"] * 4
    key_command(a, "delete", newer[0])
    assert [settled(node, newer) for node in (b, a)] == ["InvalidAccessKeyId"] * 2

    assert settled(b, older) == "ok"
    b.isolate()
    key_command(a, "delete", older[0])
    # With a valid key this operation gets 501 without any use of the metadata. So only the key's lookup can be waiting.
    with pytest.raises(ReadTimeoutError):
        client(b, older, read_timeout=1).delete_bucket_website(Bucket="home")
    assert outcome(b.s3().delete_bucket_website, Bucket="home") == "NotImplemented"
    b.rejoin()
    assert settled(b, older) == "InvalidAccessKeyId"


@pytest.mark.full
def test_a_new_leader_has_the_keys_and_a_deposed_one_accepts_no_deleted_key(lab):
    lab.cluster(osds=1, code="2+1", bucket=None)
    leader = lab.leader()
    kept, deleted = create_key(leader), create_key(leader)
    assert settled(leader, deleted) == "ok"
    leader.isolate()
    successor = lab.leader()
    key_command(successor, "delete", deleted[0])
    with pytest.raises(ReadTimeoutError):
        client(leader, deleted, read_timeout=1).delete_bucket_website(Bucket="home")
    assert [settled(successor, key) for key in (kept, deleted)] == ["ok", "InvalidAccessKeyId"]


@pytest.mark.full
@pytest.mark.root
def test_keys_are_recovered_from_etcd_and_a_store(work):
    with etcd_servers.Site(work) as site:
        site.start_etcd()
        site.start_store()
        c = site.process().start()
        key = create_key(c)
        client(c, key).put_object(Bucket="home", Key="kept", Body=b"data")
        root = json.loads(key_command(c, "set", "--root", "--new-secret", "--json").stdout)
        c.kill()
        shutil.rmtree(c.data)
        assert client(c.start(), key).get_object(Bucket="home", Key="kept")["Body"].read() == b"data"
        assert c.keys == (root["access_key"], root["secret_key"])


@pytest.mark.root
def test_a_cluster_of_the_first_release_gets_keys_with_its_upgrade(work):
    with migrated(work, "mirrored") as c:
        assert not Path(c.data, "sealing.key").exists()
        c.start()
        for key in [create_key(c), c.keys]:
            assert outcome(client(c, key).put_object, Bucket="home", Key="new") == "ok"
