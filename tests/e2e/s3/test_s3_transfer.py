"""`holdfast cluster export` and `import`."""
import contextlib
import json
from pathlib import Path

import pytest

from support.backends import BACKENDS, running
from support.loopback import Site
from support.s3.access import client, command, create_key, gateway, outcome, policy_key
from support.s3.calls import set_rules, set_versioning
from support.s3.policies import NO, allow, block, set_policy


def export(cluster, *flags):
    return command(cluster, "cluster", "export", *flags).stdout


def import_text(cluster, text, *flags, encoding="utf-8", **options):
    file = Path(cluster.work, "settings.json")
    file.write_text(text, encoding)
    return command(cluster, "cluster", "import", file, *flags, **options)


@pytest.fixture(scope="module")
def old(module_work):
    """A cluster with every kind of setting. Its `users` may write only below `vault/in/`."""
    with gateway(module_work) as c:
        s3 = c.s3()
        c.users = [policy_key(c, ("Allow PutObject", "vault/in/*"), flags=["--dialect", "minio"]), create_key(c, "guest", "--no-bucket")]
        create_key(c, "reports", "--read-only", "--uid", "7", "--gid", "8", "--umask", "027")
        s3.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True, ObjectOwnership="BucketOwnerEnforced")
        s3.put_object_lock_configuration(Bucket="vault", ObjectLockConfiguration={
            "ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Years": 2}}})
        set_policy(s3, "vault", allow(c.users[1], "PutObject", "vault/in/*", Bool={"aws:SecureTransport": False}))
        block(s3, "vault", "BlockPublicPolicy", "IgnorePublicAcls")
        s3.create_bucket(Bucket="site", ACL="public-read")
        set_versioning(s3, "site", "Suspended")
        s3.put_bucket_tagging(Bucket="site", Tagging={"TagSet": [{"Key": "team", "Value": "Büro <1>"}]})
        s3.put_bucket_cors(Bucket="site", CORSConfiguration={"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]})
        set_rules(s3, "home", *({"Filter": {"Prefix": f"tmp & {n}/"}, "Expiration": {"Days": n}} for n in range(1, 200)))
        s3.put_object(Bucket="home", Key="projects/a/file")
        for line in ["quota set home --path projects/a --files 9", "quota set site --bytes 1G", "cluster set --new-buckets tree",
                     "snapshot schedule home --every 1d --keep 7d"]:
            command(c, *line.split())
        yield c


@contextlib.contextmanager
def follower(work):
    with Site(work) as site:
        yield site.joiner("b", site.token(site.node("a", "--init").start()), "--roles", "gateway").start()


@pytest.mark.parametrize("backend", [*BACKENDS, "nodes"])
def test_an_export_imported_into_a_new_cluster_exports_the_same(old, work, backend):
    text = export(old, "--with-secrets")
    with follower(work) if backend == "nodes" else running(backend, work, osds=1, mount=False) as new:
        empty = export(new)
        assert "set object_lock" in import_text(new, text, "--dry-run").stdout and export(new) == empty
        assert "--with-secrets" in import_text(new, export(old)).stderr
        import_text(new, text, encoding="utf-16")
        assert export(new, "--with-secrets") == text and import_text(new, text).stdout == "nothing to change\n"
        for key in old.users:
            assert [outcome(client(new, key).put_object, Bucket="vault", Key=name) for name in ["in/a", "a"]] == ["ok", NO]
            assert key[1] not in export(new) + new.output + old.output
        assert new.s3().head_object(Bucket="vault", Key="in/a")["ObjectLockMode"] == "COMPLIANCE"
        for bucket, call in [("site", "acl"), ("site", "cors"), ("site", "tagging"), ("site", "versioning"),
                             ("vault", "ownership_controls"), ("home", "lifecycle_configuration")]:
            before, after = (getattr(c.s3(), f"get_bucket_{call}")(Bucket=bucket) | {"ResponseMetadata": None} for c in (old, new))
            assert before == after
        assert [quota["path"] for quota in json.loads(command(new, "quota", "list", "--json").stdout)] == ["/projects/a", "/"]


def test_a_new_bucket_gets_the_default_code_if_its_own_does_not_fit_or_has_no_redundancy(work):
    codes = {"wide": "4+2", "bare": "1+0", "mirrored": "1+1"}
    text = json.dumps({"holdfast_settings": 1, "buckets": [{"name": name, "code": code} for name, code in codes.items()]})
    with Site(work) as site:
        new = site.process("b", "up", "data", "--osds", 3, "--code", "2+1").start()
        notes = import_text(new, text).stderr
        found = {bucket["name"]: bucket["code"] for bucket in json.loads(export(new))["buckets"]}
    assert [found[name] for name in codes] == ["2+1", "2+1", "1+1"]
    assert notes.count("default code 2+1") == 2


def test_a_mistake_anywhere_in_the_file_changes_nothing(old, work):
    text = export(old, "--with-secrets")
    with gateway(work) as new:
        empty = export(new)
        for right, wrong, message in [
            ('"read_only"', '"readonly"', "readonly"), ('"years": 2', '"years": 2, "years": 3', "duplicate"), ("1+0", "4+x", "code"),
            ("s3:PutObject", "s3:PutObjects", "PutObjects"), ('"flat"', '"round"', "flat or tree"),
            ('"Enabled"', '"Suspended"', "versioning"), ("<Days>7<", "<Days>0<", "Days"),
            ('"027"', '"9"', "umask"), ('"site"', '"vault"', "twice"), ("604800", "1", "schedule"),
        ]:
            refused = import_text(new, text.replace(right, wrong), check=False)
            assert refused.returncode == 1 and message in refused.stderr, wrong
        assert export(new) == empty
