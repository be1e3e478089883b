"""Moving in from a real MinIO as the manual describes it, and MinIO's client against Holdfast."""
import datetime
import json
import os
from pathlib import Path

import pytest

from cluster import wait_for
from support.s3.access import assume_role, client, command, gateway, http, identity, outcome
from support.s3.calls import set_rules
from support.s3.minio_client import import_all, needs_mc, shell
from support.servers.s3_servers import Minio
from support.transcripts import blocks

UNTIL = datetime.datetime(2100, 1, 1, tzinfo=datetime.UTC)
LOCKS = {"compliance": {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": UNTIL},
         "governance": {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": UNTIL}, "held": {"ObjectLockLegalHoldStatus": "ON"}}
POLICIES = {
    "whole": identity(("Allow *", "photos/*")),
    "backup": identity(("Allow GetObject PutObject DeleteObject", "vault/*"), ("Allow ListBucket ListenBucketNotification", "vault"),
                       ("Allow HeadBucket DeleteBucketCors", "photos")),
    "own": identity(("Allow GetObject PutObject", "photos/${aws:username}/*"),
                    ("Allow ListBucket", "photos", {"StringLike": {"s3:prefix": ["${aws:username}/*"]}})),
    "careful": identity(("Deny DeleteObject", "*")),
}
USERS = {"gallery": "whole", "archiver": "backup", "alice": "own", "reports": "readonly", "ingest": "writeonly",
         "operator": "consoleAdmin", "intern": "readwrite", "former": "readwrite"}
KEYS = [*USERS, "inherits", "narrowed", "of-root"]


def fill(work, old):
    s3 = old.client
    s3.create_bucket(Bucket="photos")
    s3.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
    for key in ["alice/a", "bob/a", "public/a"]:
        s3.put_object(Bucket="photos", Key=key, Body=key, Tagging="kind=photo&by=a%20b", ContentType="image/png", Metadata={"lens": "50"})
    for key, lock in LOCKS.items():
        s3.put_object(Bucket="vault", Key=key, Body=key, ChecksumAlgorithm="CRC32", **lock)
    set_rules(s3, "photos", {"ID": "tmp", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 3}})
    for name, text in POLICIES.items():
        Path(work, f"{name}.json").write_text(text)
    shell(work, "\n".join([
        *(f"mc admin policy create old {name} {name}.json" for name in POLICIES),
        *(f"mc admin user add old {user} secret-{user}; mc admin policy attach old {name} --user {user}" for user, name in USERS.items()),
        "mc admin group add old interns intern; mc admin policy attach old careful --group interns; mc admin user disable old former",
        "mc admin user add old barred secret-barred; mc admin policy attach old readwrite --user barred",
        "mc admin group add old leavers barred; mc admin group disable old leavers",
        "mc admin user svcacct add old alice --access-key inherits --secret-key secret-inherits",
        "mc admin user svcacct add old intern --access-key narrowed --secret-key secret-narrowed --policy backup.json",
        f"mc admin user svcacct add old {old.key} --access-key of-root --secret-key secret-of-root",
        "mc mb old/logs; mc version enable old/logs --exclude-folders; mc ilm rule add old/logs --noncurrent-expire-newer 3",
        "mc ilm rule add old/logs --expire-days 9 --expire-all-object-versions; mc ilm rule add old/logs --expire-delete-marker",
        "mc ilm rule add old/logs --expire-days 8 --prefix a/ --tags 'a=b&c=d' --size-gt 1KiB",
        "mc mb old/site; echo page | mc pipe old/site/index.html; mc anonymous set download old/site",
        "mc quota set old/photos --size 1GiB; mc tag set old/photos team=web",
    ]), old=old)


def stored(server):
    """What the root key sees."""
    s3, found = client(server, server.keys), {}
    fields = ["ETag", "ContentType", "Metadata", "ObjectLockMode", "ObjectLockRetainUntilDate", "ObjectLockLegalHoldStatus"]
    for bucket in ["photos", "vault"]:
        for item in s3.list_objects_v2(Bucket=bucket)["Contents"]:
            target = {"Bucket": bucket, "Key": item["Key"]}
            reply, tags = s3.get_object(**target), {tag["Key"]: tag["Value"] for tag in s3.get_object_tagging(**target)["TagSet"]}
            found[item["Key"]] = reply["Body"].read(), tags, [reply.get(field) for field in fields]
            if bucket == "vault":
                assert outcome(s3.delete_object, **target, VersionId=reply["VersionId"]) != "ok", target
    return found, s3.get_bucket_lifecycle_configuration(Bucket="photos")["Rules"], s3.get_bucket_tagging(Bucket="photos")["TagSet"]


def answers(server):
    """What each application is told."""
    keys = {name: (name, f"secret-{name}") for name in KEYS} | {"anonymous": None}
    keys["temporary"] = assume_role(server, keys["gallery"], Policy=identity(("Allow GetObject PutObject", "photos/bob/* vault/*")))
    found, version = {}, client(server, server.keys).head_object(Bucket="vault", Key="held")["VersionId"]
    for name, key in keys.items():
        s3 = client(server, key)
        # MinIO drops some connections after a refusal.
        s3.meta.events.register("before-send", lambda request, **_: request.headers.update(Connection="close"))
        for bucket, existing in [("photos", "alice/a"), ("photos", "bob/a"), ("vault", "held")]:
            new = {"Key": f"{existing}-{name}"}
            for number, (call, arguments) in enumerate([
                (s3.get_object, {"Key": existing}), (s3.get_object, new), (s3.put_object, new | {"Tagging": "a=b", "ACL": "public-read"}),
                (s3.copy_object, new | {"CopySource": f"{bucket}/{existing}"}), (s3.delete_object, new), (s3.head_bucket, {}),
                (s3.list_objects_v2, {"Prefix": existing}), (s3.list_object_versions, {}), (s3.get_object_tagging, {"Key": existing}),
                (s3.get_bucket_location, {}), (s3.get_bucket_policy, {}), (s3.create_multipart_upload, new), (s3.create_bucket, {}),
            ]):
                found[name, existing, number, call.__name__] = outcome(call, Bucket=bucket, **arguments)
        found[name, "version"] = outcome(s3.get_object, Bucket="vault", Key="held", VersionId=version)
        found[name, "buckets"] = outcome(s3.list_buckets) == "ok" and {bucket["Name"] for bucket in s3.list_buckets()["Buckets"]} - {"home"}
    return found | {path: http(server, "GET", path).status for path in ["/site/index.html", "/photos/bob/a-ingest"]}


@pytest.mark.full
@needs_mc
def test_clients_get_the_same_answers_after_the_move(work):
    with Minio(work) as old, gateway(work) as new:
        old.keys = old.key, old.secret
        fill(work, old)
        for heading in ["Move the keys and the settings", "Copy the objects", "Switch over"]:
            result = shell(work, blocks("use/move-in-from-minio.md", heading, "sh"), old=old, new=new)
            shown = blocks("use/move-in-from-minio.md", heading, "text")
            assert set(shown.splitlines()) <= set((result.stdout + result.stderr).splitlines()), result
        assert stored(new) == stored(old)
        assert len(new.s3().get_bucket_lifecycle_configuration(Bucket="logs")["Rules"]) == 4
        assert import_all(work, old, new).stdout == "nothing to change\n"
        barred = [outcome(client(server, ("barred", "secret-barred")).list_objects_v2, Bucket="photos") for server in (old, new)]
        assert barred == ["AccessDenied", "InvalidAccessKeyId"]
        before, after = answers(old), answers(new)
        assert {request: (before[request], after[request]) for request in before if before[request] != after[request]} == {}
        assert min(list(before.values()).count(code) for code in ["ok", "AccessDenied"]) > 100
        assert [quota["quota"]["bytes"] for quota in new.status()["quotas"]] == [1 << 30]


@pytest.mark.full
@needs_mc
def test_a_key_keeps_its_expiry_and_stays_disabled(work):
    with Minio(work) as old, gateway(work) as new:
        old.keys = old.key, old.secret
        old.client.create_bucket(Bucket="photos")
        until = f"{datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=9):%Y-%m-%dT%H:%M:%SZ}"
        add = "mc admin user svcacct add old alice --access-key {0} --secret-key secret-{0}"
        shell(work, "\n".join([
            "mc admin user add old alice secret-alice; mc admin policy attach old readwrite --user alice",
            f"{add.format('dated')} --expiry {until}", add.format("endless"), add.format("paused"),
            "mc admin user svcacct disable old paused",
        ]), old=old)
        import_all(work, old, new)

        exported = json.loads(command(new, "cluster", "export").stdout)["keys"]
        assert {key["access_key"]: (key.get("expires"), key.get("disabled")) for key in exported} == {
            "alice": (None, None), "dated": (until, None), "endless": (None, None), "paused": (None, True)}
        for server in (old, new):
            found = [outcome(client(server, (name, f"secret-{name}")).list_buckets) for name in ["dated", "endless", "paused"]]
            assert found == ["ok", "ok", "InvalidAccessKeyId"]
        assert import_all(work, old, new).stdout == "nothing to change\n"


@pytest.mark.full
@needs_mc
def test_the_last_pass_moves_changed_tags_and_locks(work):
    with Minio(work) as old, gateway(work) as new:
        old.keys, s3 = (old.key, old.secret), old.client
        s3.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
        soon = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=5)
        locks = {"ended": LOCKS["compliance"] | {"ObjectLockRetainUntilDate": soon},
                 "extended": LOCKS["compliance"], "released": LOCKS["held"]}
        names = [*locks, "held", "retained", "new tags/é %20", "no tags", "rewritten", "removed", "same"]
        for name in names:
            s3.put_object(Bucket="vault", Key=name, Body="old", Tagging="a=b", ChecksumAlgorithm="CRC32", **locks.get(name, {}))
        import_all(work, old, new)
        wait_for("a retention to end", lambda: datetime.datetime.now(datetime.UTC) > soon)
        shell(work, blocks("use/move-in-from-minio.md", "Copy the objects", "sh"), old=old, new=new)
        for name, status in [("held", "ON"), ("released", "OFF")]:
            s3.put_object_legal_hold(Bucket="vault", Key=name, LegalHold={"Status": status})
        for name in ["extended", "retained"]:
            s3.put_object_retention(Bucket="vault", Key=name, Retention={"Mode": "COMPLIANCE", "RetainUntilDate": UNTIL.replace(year=2101)})
        s3.put_object_tagging(Bucket="vault", Key="new tags/é %20", Tagging={"TagSet": [{"Key": "a", "Value": "c"}]})
        s3.delete_object_tagging(Bucket="vault", Key="no tags")
        s3.put_object(Bucket="vault", Key="rewritten", Body="new", Tagging="a=b")
        s3.delete_object(Bucket="vault", Key="removed")
        result = shell(work, blocks("use/move-in-from-minio.md", "Switch over", "sh"), old=old, new=new)
        assert "differs" not in result.stdout and not result.stderr, result

        def described(s3, name):
            reply = s3.get_object(Bucket="vault", Key=name)
            until = name != "ended" and reply.get("ObjectLockRetainUntilDate")
            tags = s3.get_object_tagging(Bucket="vault", Key=name)["TagSet"]
            return reply["Body"].read(), tags, until, reply.get("ObjectLockLegalHoldStatus") == "ON"

        assert outcome(new.s3().head_object, Bucket="vault", Key="removed") == "404"
        for name in set(names) - {"removed"}:
            assert described(new.s3(), name) == described(s3, name), name
        assert len(new.s3().list_object_versions(Bucket="vault", Prefix="same")["Versions"]) == 1


@pytest.mark.full
@needs_mc
def test_the_s3_commands_of_mc(work):
    with gateway(work) as c:
        def mc(line):
            return shell(work, f"mc {line}", new=c).stdout

        Path(work, "file").write_bytes(os.urandom(20 << 20))
        assert json.loads(mc("ready new --json"))["healthy"]
        mc("mb --with-lock new/box")
        c.s3().create_multipart_upload(Bucket="box", Key="open/upload")
        assert "open/" in mc("ls --incomplete new/box")
        mc("rm --incomplete --recursive --force new/box")
        assert "Uploads" not in c.s3().list_multipart_uploads(Bucket="box")
        for line, expected in [
            ("cp file new/box/a/file", ""), ("cat new/box/a/file | cmp - file", ""), ("mv new/box/a/file new/box/b/file", ""),
            ("ls --versions --recursive new/box", "DEL"), ("du new/box", "20MiB"), ("find new/box --name file", "b/file"),
            ("tag set new/box/b/file k=v", ""), ("tag list new/box/b/file", "k "), ("stat new/box/b/file", "20 MiB"),
            ("stat new/box", "Versioning"), ("legalhold set new/box/b/file", ""), ("legalhold clear new/box/b/file", ""),
            ("retention set --default governance 1d new/box", ""), ("retention info --default new/box", "GOVERNANCE"),
            ("ilm rule add --expire-days 9 new/box", ""), ("ilm rule export new/box", '"Days":9'), ("anonymous set public new/box/b", ""),
            ("anonymous get new/box/b", "public"), ("share download new/box/b/file", "X-Amz-Signature"), ("rb --force new/box", ""),
        ]:
            assert expected in mc(line), line
        assert mc("ls new").split()[-1:] == ["home/"]


def test_uploads_are_listed_with_a_delimiter_and_minio_probes_are_answered(work):
    with gateway(work) as c:
        s3 = c.s3()
        for key in ["p/a", "p/a", *(f"p/b/{n}" for n in range(40)), "p/b0", "p/c/d/e", "q"]:
            s3.create_multipart_upload(Bucket="home", Key=key)
        for size in [1, 3, 1000]:
            pages = s3.get_paginator("list_multipart_uploads").paginate(
                Bucket="home", Prefix="p/", Delimiter="/", PaginationConfig={"PageSize": size}).build_full_result()
            assert [upload["Key"] for upload in pages["Uploads"]] == ["p/a", "p/a", "p/b0"]
            assert [group["Prefix"] for group in pages["CommonPrefixes"]] == ["p/b/", "p/c/"]
        probes = ["live", "ready", "cluster", "cluster?maintenance=true"]
        assert [http(c, "GET", f"/minio/health/{probe}").status for probe in probes] == [200, 200, 200, 403]
        assert outcome(s3.get_object, Bucket="minio", Key="health/live") == "NoSuchBucket"
