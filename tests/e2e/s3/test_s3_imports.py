"""Imports of keys, from files and from exports in the form that MinIO writes. None gives a key more rights than it had."""
import json
import tempfile
from pathlib import Path

import pytest

from support.s3.access import client, command, gateway, http, identity, key_command, outcome
from support.s3.policies import NO, allow, set_policy

UNKNOWN = "InvalidAccessKeyId"
ALL = "Allow *", "*"


@pytest.fixture(scope="module")
def shared(module_work):
    with gateway(module_work) as c:
        yield c


def import_export(cluster, users, access_keys=(), buckets=(), flags=(), disabled=(), check=True):
    """`users` maps names to statements, `access_keys` ids to their fields, and `buckets` names to their files."""
    access_keys, buckets = dict(access_keys), dict(buckets)
    tables = {
        "users": {name: {"secretKey": f"secret-{name}", "status": "disabled" if name in disabled else "enabled"} for name in users},
        "svcaccts": {name: {"secretKey": f"secret-{name}", "status": "on"} | fields for name, fields in access_keys.items()},
        "policies": {name: json.loads(identity(*statements)) for name, statements in users.items()},
        "user_mappings": {name: {"policy": name} for name, statements in users.items() if statements}, "groups": {}, "group_mappings": {},
    }
    directories = {"iam-assets": {f"{name}.json": json.dumps(table) for name, table in tables.items()}}
    top = Path(tempfile.mkdtemp(dir=cluster.work))
    for name, files in (directories | {name: {"quota.json": "{}"} | files for name, files in buckets.items()}).items():
        (top / name).mkdir()
        for file, text in files.items():
            (top / name / file).write_text(text)
    return command(cluster, "cluster", "import", "--from-minio", top, *flags, check=check)


def as_key(cluster, name):
    return client(cluster, (name, f"secret-{name}"))


def test_a_key_from_json_keeps_its_limits(shared):
    file, policy = Path(shared.work, "key.json"), Path(shared.work, "policy.json")
    policy.write_text(identity(("Allow GetObject PutObject", "home/a/*")))
    for flags in [["--read-only", "--bucket", "home", "--uid", "7", "--umask", "027"], ["--no-bucket"], ["--policy", policy]]:
        file.write_text(key_command(shared, "create", "moved", "--json", *flags).stdout)
        exported = command(shared, "cluster", "export", "--with-secrets").stdout
        for text in [file.read_text(), json.dumps(next(key for key in json.loads(exported)["keys"] if key["name"] == "moved"))]:
            key_command(shared, "delete", "moved")
            file.write_text(text)
            assert "may allow more" in key_command(shared, "create", "--import", file, "--bucket", "other", check=False).stderr
            key_command(shared, "create", "--import", file)
            assert command(shared, "cluster", "export", "--with-secrets").stdout == exported
        policy.write_text(identity(("Allow PutObject GetObject", "home/a/*")))
        key_command(shared, "create", "--import", file, *flags)
        key_command(shared, "delete", "moved")
    for fields, message in [({"expiration": "soon"}, "not a time"), ({"sessionToken": "a"}, "temporary"), ({"policy": {}}, "--policy")]:
        file.write_text(json.dumps({"accessKey": "foreign", "secretKey": "secret-foreign"} | fields))
        assert message in key_command(shared, "create", "--import", file, check=False).stderr
    assert outcome(as_key(shared, "foreign").list_buckets) == UNKNOWN


def test_an_exported_key_without_buckets_gets_none(shared):
    file = Path(shared.work, "bare.json")
    key_command(shared, "create", "bare", "--no-bucket")
    exported = command(shared, "cluster", "export", "--with-secrets").stdout
    entry = next(key for key in json.loads(exported)["keys"] if key["name"] == "bare")
    key_command(shared, "delete", "bare")
    file.write_text(json.dumps({name: value for name, value in entry.items() if name != "buckets"}))
    key_command(shared, "create", "--import", file)
    assert command(shared, "cluster", "export", "--with-secrets").stdout == exported
    key_command(shared, "delete", "bare")


def test_a_bucket_policy_gives_rights_only_to_anonymous_requests(shared):
    statements = [allow(("reader",), "DeleteObject", "site/*"), allow("*", "GetObject", "site/*")]
    import_export(shared, {"reader": [("Allow GetObject", "*")], "idle": []},
                  buckets={"site": {"policy.json": json.dumps({"Statement": statements})}})
    shared.s3().put_object(Bucket="site", Key="page")
    assert [http(shared, "GET", f"/site/page{query}").status for query in ["", "?versionId=null"]] == [200, 200]
    assert outcome(as_key(shared, "idle").get_object, Bucket="site", Key="page") == NO
    assert outcome(as_key(shared, "reader").delete_object, Bucket="site", Key="page") == NO
    set_policy(shared.s3(), "site", *statements)
    assert outcome(as_key(shared, "reader").delete_object, Bucket="site", Key="page") == NO


def test_a_key_that_may_not_set_a_policy_cannot_open_a_bucket(shared):
    import_export(shared, {"careful": [ALL, ("Deny PutBucketPolicy", "*")], "owner": [ALL]}, buckets={"closed": {}})
    for name, code in [("careful", NO), ("owner", "ok")]:
        s3 = as_key(shared, name)
        assert [outcome(s3.put_bucket_acl, Bucket="closed", ACL="public-read-write"),
                outcome(s3.delete_public_access_block, Bucket="closed"),
                outcome(s3.put_object, Bucket="home", Key="public", ACL="public-read"),
                outcome(s3.create_bucket, Bucket=f"of-{name}", ACL="public-read")] == [code] * 4


def test_an_access_key_has_the_limits_of_its_user(shared):
    deny = "Deny PutObject", "*", {"StringEquals": {"aws:username": ["alice"]}}
    access_keys = {"of-alice": {"parent": "alice"}, "of-bob": {"parent": "bob"}, "of-root": {"parent": "admin"}, "of-ldap": {"parent": "x"},
                   "emptied": {"parent": "bob", "sessionPolicy": {"Version": "2012-10-17", "Statement": None}}}
    users = {"alice": [ALL, deny], "bob": [ALL, deny]}
    assert "--minio-root-user" in import_export(shared, users, access_keys).stderr
    assert outcome(as_key(shared, "of-root").list_buckets) == UNKNOWN
    import_export(shared, users, access_keys, flags=["--minio-root-user", "admin"])
    assert [outcome(as_key(shared, name).put_object, Bucket="home", Key="a") for name in access_keys] == [NO, "ok", "ok", UNKNOWN, NO]


def test_the_actions_for_versions_allow_nothing_alone(shared):
    import_export(shared, {"pruner": [("Allow DeleteObjectVersion GetObjectVersionTagging HeadBucket DeleteBucketCors", "*")]})
    s3, target = as_key(shared, "pruner"), {"Bucket": "home", "Key": "kept", "VersionId": "null"}
    shared.s3().put_object(Bucket="home", Key="kept")
    assert [outcome(call, **target) for call in (s3.delete_object, s3.get_object_tagging)] == [NO, NO]
    assert s3.delete_objects(Bucket="home", Delete={"Objects": [{"Key": "kept", "VersionId": "null"}]})["Errors"][0]["Code"] == NO
    assert outcome(s3.delete_bucket_cors, Bucket="home") == "ok"


def test_a_second_import_takes_away_what_minio_took(shared):
    users = {"leaver": [ALL], "demoted": [ALL], "steady": [("Allow GetObject PutObject", "home/* site/*"), ("Allow ListBucket", "home")]}
    access_keys = {"of-leaver": {"parent": "leaver"}}
    import_export(shared, users | {"removed": [ALL]}, access_keys)
    users |= {"demoted": [("Allow GetObject", "*")],
              "steady": [("Allow ListBucket", "home"), ("Allow PutObject GetObject", "site/* home/*")]}
    for flags, expected in [(["--dry-run"], ["ok"] * 4), ([], [UNKNOWN, NO, "ok", UNKNOWN])]:
        result = import_export(shared, users, access_keys, flags=flags, disabled=["leaver"])
        assert result.stdout.splitlines()[:-1] == [
            "key leaver: limit it, disabled", "key of-leaver: limit it, disabled", "key demoted: replace its policy"]
        assert "key removed is not in the export" in result.stderr
        assert [outcome(as_key(shared, name).put_object, Bucket="home", Key="a") for name in users | access_keys] == expected


def test_an_import_keeps_the_end_of_a_key_and_never_prolongs_it(shared):
    def run_import(expirations, **options):
        access_keys = {name: {"parent": "temp", "expiration": time} for name, time in expirations.items()}
        return import_export(shared, {"temp": [ALL]}, access_keys, **options)

    def ends():
        exported = json.loads(command(shared, "cluster", "export").stdout)["keys"]
        return {key["access_key"]: (key.get("expires"), key.get("disabled")) for key in exported if key["name"] == "temp"}

    expirations = {"future": "2100-01-01T02:00:00.5+02:00", "past": "2020-01-01T00:00:00Z", "endless": "1970-01-01T00:00:00Z"}
    assert "key future: create it, expires 2100-01-01T00:00:00Z" in run_import(expirations).stdout
    assert [outcome(as_key(shared, name).list_buckets) for name in expirations] == ["ok", UNKNOWN, "ok"]
    assert run_import(expirations).stdout == "nothing to change\n"

    key_command(shared, "set", "temp", "--disable")
    result = run_import(expirations | {"future": "2099-01-01T00:00:00Z", "past": "2100-01-01T00:00:00Z"})
    assert "key past ends earlier here" in result.stderr and "key temp ends earlier here" in result.stderr
    assert ends() == {"future": ("2099-01-01T00:00:00Z", None), "past": ("2020-01-01T00:00:00Z", None), "endless": (None, None),
                      "temp": (None, True)}
    assert "key future: its expiry soon is not a time" in run_import({"future": "soon"}, check=False).stderr


def test_a_disabled_key_with_a_foreign_policy_stays_behind_and_ends_here(shared):
    import_export(shared, {"retired": [ALL]})
    result = import_export(shared, {"retired": [("Allow Teleport", "*")], "a b": [ALL]}, disabled=["retired", "a b"])
    assert "key a b stays behind" in result.stderr
    assert "key retired stays behind" in result.stderr and "key retired: delete it" in result.stdout
    assert outcome(as_key(shared, "retired").list_buckets) == UNKNOWN


def test_all_obstacles_are_listed_at_once(shared):
    before = command(shared, "cluster", "export").stdout
    result = import_export(shared, {"a b": [ALL], "future": [("Allow Teleport", "*")], "sound": [ALL]}, check=False,
                           buckets={"one": {"tagging.xml": "<a><b><c>"}, "two": {"policy.json": "{"}})
    assert result.returncode == 1 and command(shared, "cluster", "export").stdout == before
    for subject in ["key a b", "key future", "bucket one", "bucket two"]:
        assert f"{subject}: " in result.stderr


def test_only_a_copy_by_mc_may_have_a_retention_that_has_ended(shared):
    shared.s3().create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockLegalHoldStatus": "ON", "Bucket": "vault", "Key": "old"}
    mc, agent = client(shared, shared.keys), "MinIO (linux; amd64) minio-go/v7.0.90 mc/RELEASE.2025-08-13T08-35-41Z"
    mc.meta.events.register("before-send", lambda request, **_: request.headers.update({"User-Agent": agent}))
    assert outcome(shared.s3().put_object, **lock, ObjectLockRetainUntilDate="2020-01-01") == "InvalidArgument"
    for until, mode in [("2020-01-01", None), ("2100-01-01", "COMPLIANCE")]:
        mc.put_object(**lock, ObjectLockRetainUntilDate=until)
        stored = mc.head_object(Bucket="vault", Key="old")
        assert (stored.get("ObjectLockMode"), stored["ObjectLockLegalHoldStatus"]) == (mode, "ON")
