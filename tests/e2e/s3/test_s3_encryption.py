"""SSE-S3 is reported exactly while the disks are declared encrypted."""
import contextlib
import os
import re
import shutil
import sys
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from cluster import filesystem, run, wait_for
from support.disks.encrypted import encrypt
from support.loopback import Site
from support.s3.access import command, create_key, gateway, outcome, post_form
from support.s3.policies import NO, deny, set_policy

AES = {"ServerSideEncryption": "AES256"}
TARGET = {"Bucket": "home", "Key": "k"}


def set_default(s3, algorithm):
    rules = [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": algorithm}}]
    s3.put_bucket_encryption(Bucket="home", ServerSideEncryptionConfiguration={"Rules": rules})


def test_aes256_follows_the_declaration_on_every_gateway(work):
    with Site(work) as site:
        a = site.node("a", "--init").start()
        b = site.joiner("b", site.token(a), "--roles", "gateway").start()
        s3 = b.s3()
        for call in [lambda: s3.put_object(**TARGET, **AES), lambda: set_default(s3, "AES256")]:
            with pytest.raises(ClientError, match=r"NotImplemented.*cluster set --disks-encrypted"):
                call()
        set_policy(s3, "home", deny("*", "PutObject", "home/*", StringNotEquals={"s3:x-amz-server-side-encryption": "AES256"}))
        command(a, "cluster", "set", "--disks-encrypted")
        assert outcome(s3.put_object, **TARGET) == NO
        begun = s3.create_multipart_upload(**TARGET, **AES)
        upload = TARGET | {"UploadId": begun["UploadId"]}
        part = s3.upload_part(**upload, PartNumber=1, Body=b"data")
        parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
        replies = [begun, part, s3.complete_multipart_upload(**upload, MultipartUpload=parts),
                   s3.put_object(**TARGET, **AES), s3.copy_object(**TARGET, CopySource="home/k", **AES), s3.head_object(**TARGET)]
        assert [reply.get("ServerSideEncryption") for reply in replies] == ["AES256"] * 6
        field = {"x-amz-server-side-encryption": "AES256"}
        assert post_form(b, "home", s3.generate_presigned_post("home", "form", dict(field), [field])["fields"]).status == 204
        s3.delete_bucket_policy(Bucket="home")
        assert [outcome(set_default, s3=s3, algorithm=name) for name in ["AES256", "aws:kms"]] == ["ok", "NotImplemented"]
        default = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
        for rule, blocked, code in [(default, "SSE-C", "ok"), (default, "NONE", "ok"), ({}, "SSE-C", "ok"), ({}, "S3", "MalformedXML")]:
            rules = [rule | {"BlockedEncryptionTypes": {"EncryptionType": [blocked]}}]
            assert outcome(s3.put_bucket_encryption, Bucket="home", ServerSideEncryptionConfiguration={"Rules": rules}) == code
        assert "AES256" in str(s3.get_bucket_encryption(Bucket="home"))
        for options in [{"ServerSideEncryption": "aws:kms"}, {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}]:
            assert outcome(s3.put_object, **TARGET, **options) == "NotImplemented"
        assert {disk["host"] for disk in b.status()["encryption"]} == {"a", "b"}
        command(b, "cluster", "set", "--disks-encrypted=false")
        assert "ServerSideEncryption" not in s3.get_object(**TARGET) and "encryption" not in a.status()


@pytest.mark.root
@pytest.mark.parametrize("state", ["verified", "declared"])
def test_nothing_readable_reaches_a_device_whose_encryption_is_verified(work, state):
    if not Path("/sys/fs/ext4/features/encryption").exists():
        pytest.skip("the kernel has no fscrypt")
    planted = ["planted-name", "planted-small-content", "planted-large-content"]
    with filesystem(work, 400, mkfs=("mkfs.ext4", "-q", "-F", "-b", "4096", "-O", "encrypt")) as point:
        data = Path(point, "data")
        data.mkdir()
        if state == "verified":
            encrypt(data)
        with gateway(work, dirs=[data]) as c:
            command(c, "cluster", "set", "--disks-encrypted")
            wait_for("the probe", lambda: [(disk["path"], disk["state"]) for disk in c.status()["encryption"]] == [(str(data), state)])
            assert state in command(c, "status").stdout
            c.s3().put_object(Bucket="home", Key=planted[0], Body=planted[1], **AES)
            c.s3().put_object(**TARGET, Body=planted[2] * 50_000, **AES)
            planted += [c.keys[1], create_key(c)[0]]
            c.stop()
    assert not os.path.ismount(point)
    image = Path(work, "device.image").read_bytes()
    # The plain directory shows that the search would find them.
    assert [text for text in planted if text.encode() in image] == ([] if state == "verified" else planted)


@pytest.mark.full
@pytest.mark.root
def test_barman_cloud_backs_up_and_restores_with_aes256(work):
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
    if programs is None:
        pytest.skip("PostgreSQL is not installed")
    pytest.importorskip("barman")
    home = Path(work, "postgres")
    home.mkdir()
    os.chmod(work, 0o755)
    shutil.chown(home, "nobody")

    def postgres(program, *args, **options):
        return run(programs / program, *args, user="nobody", cwd=home, **options).stdout

    def barman(tool, *args):
        run(sys.executable, "-m", f"barman.clients.cloud_{tool}", "--endpoint-url", c.endpoint, "s3://backups", "db", *args, env=c.s3_env)

    @contextlib.contextmanager
    def server(name):
        postgres("pg_ctl", "-D", name, "-w", "-l", "log", "-o", f"-c listen_addresses= -c fsync=off -k {home}", "start")
        try:
            yield lambda sql: postgres("psql", "-h", home, "-Atc", sql, "postgres").strip()
        finally:
            postgres("pg_ctl", "-D", name, "-w", "-m", "immediate", "stop")

    with gateway(work) as c:
        command(c, "cluster", "set", "--disks-encrypted")
        c.s3().create_bucket(Bucket="backups")
        set_policy(c.s3(), "backups", deny("*", "PutObject", "backups/*", Null={"s3:x-amz-server-side-encryption": "true"}))
        postgres("initdb", "--no-sync", "--wal-segsize=1", "-D", "live")
        with server("live") as query:
            query("create table numbers as select generate_series(1, 1000) n")
            barman("backup", "--encryption", "AES256", "--immediate-checkpoint", "--name", "nightly", "-h", home, "-U", "nobody")
        barman("restore", "nightly", home / "restored")
        segment = re.search(r"\(file (\w+)\)", (home / "restored/backup_label").read_text())[1]
        barman("walarchive", home / "live/pg_wal" / segment, "--encryption", "AES256")
        barman("walrestore", segment, home / "restored/pg_wal" / segment)
        run("chown", "-R", "nobody", home / "restored")
        (home / "restored").chmod(0o700)
        with server("restored") as query:
            assert query("select sum(n) from numbers") == "500500"
