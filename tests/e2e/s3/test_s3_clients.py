"""Everyday clients with an endpoint, a key for one bucket and otherwise default settings.

Each client uploads the directory `in`, lists it, downloads it into `out` and deletes it again.
"""
import itertools
import os
import shutil
import sys
import tempfile
from pathlib import Path

import pytest

from cluster import AWS, HOLDFAST, REPO, run
from support.s3.access import Authority, User, client, create_key, gateway
from support.tiers import full, require_root

PROGRAMS = Path(__file__).parent / "clients"
SDK_CLIENT = os.environ.get("SDK_CLIENT", REPO / "target/ci/examples/sdk_client")
NODE_MODULES = Path(sys.prefix, "javascript/node_modules")


@pytest.fixture(scope="module")
def authority(module_work):
    return Authority(module_work)


@pytest.fixture(scope="module")
def gateways(module_work, authority):
    certificate, key = authority.issue("gateway")
    with (gateway(tempfile.mkdtemp(dir=module_work)) as http,
          gateway(tempfile.mkdtemp(dir=module_work), "--tls-cert", certificate, "--tls-key", key) as https):
        yield {"http": http, "https": https}


def aws_cli(user):
    remote = f"s3://{user.bucket}/files"
    for args in [("sync", "in", remote), ("mv", "--recursive", remote, "out")]:
        user.run(AWS, "--endpoint-url", user.endpoint, "--ca-bundle", user.trusted, "s3", *args)


def boto3(user):
    s3 = client(user, user.key, user.trusted)
    for path in (user.home / "in").iterdir():
        s3.upload_file(path, user.bucket, f"files/{path.name}")
    for entry in s3.list_objects_v2(Bucket=user.bucket)["Contents"]:
        s3.copy({"Bucket": user.bucket, "Key": entry["Key"]}, user.bucket, "copy")
        s3.download_file(user.bucket, "copy", user.home / "out" / Path(entry["Key"]).name)
        s3.delete_objects(Bucket=user.bucket, Delete={"Objects": [{"Key": entry["Key"]}, {"Key": "copy"}]})


def rust_sdk(user):
    user.run(SDK_CLIENT, user.endpoint, user.bucket)


def javascript_sdk(user):
    if not NODE_MODULES.exists():
        require_root("installing npm")
    user.run("node", PROGRAMS / "javascript.cjs", user.endpoint, user.bucket, NODE_PATH=NODE_MODULES, NODE_EXTRA_CA_CERTS=user.trusted)


def rclone(user):
    (user.home / ".rclone.conf").write_text(f"[remote]\ntype = s3\nprovider = Other\nendpoint = {user.endpoint}\n"
                                            f"access_key_id = {user.key[0]}\nsecret_access_key = {user.key[1]}\n")
    first, second = f"remote:{user.bucket}/first", f"remote:{user.bucket}/second"
    for args in [("sync", "in", first), ("move", first, second), ("move", second, "out")]:
        assert "ERROR" not in user.run("rclone", *args).stderr


def s3cmd(user):
    (scheme, host), remote = user.endpoint.split("://"), f"s3://{user.bucket}/files/"
    (user.home / ".s3cfg").write_text(f"[default]\naccess_key = {user.key[0]}\nsecret_key = {user.key[1]}\n"
                                      f"host_base = {host}\nhost_bucket = {host}\nuse_https = {scheme == 'https'}\n")
    for args in [("sync", "in/", remote), ("sync", remote, "out/"), ("del", "--recursive", remote)]:
        assert not user.run("s3cmd", *args).stderr


def restic(user):
    (user.home / "out").rmdir()
    for args in [("init",), ("backup", "in"), ("restore", "latest", "--target", "restored")]:
        user.run("restic", "-r", f"s3:{user.endpoint}/{user.bucket}", *args, RESTIC_PASSWORD="password")
    shutil.move(user.home / "restored/in", user.home / "out")


def pyarrow(user):
    user.run(sys.executable, PROGRAMS / "arrow.py", user.endpoint, user.bucket)


# The size of the large file in MiB. It exceeds the multipart threshold, except that of rclone and restic.
LARGE_MIB = {aws_cli: 9, boto3: 9, rust_sdk: 6, javascript_sdk: 6, rclone: 1, s3cmd: 16, restic: 1, pyarrow: 11}
DEFAULT_TIER = [(aws_cli, "https", "flat"), (boto3, "https", "tree"), (rust_sdk, "http", "tree"), (rclone, "https", "tree"),
                (s3cmd, "https", "flat")]
CASES = [case if case in DEFAULT_TIER else full(*case) for case in itertools.product(LARGE_MIB, ["http", "https"], ["flat", "tree"])]


@pytest.mark.parametrize("program,scheme,shape", CASES)
def test_a_round_trip_with_default_settings(gateways, authority, work, program, scheme, shape):
    cluster, bucket = gateways[scheme], f"{program.__name__}-{shape}".replace("_", "-")
    user = User(work, cluster.endpoint, bucket, create_key(cluster, "--bucket", bucket), str(authority.certificate))
    root = client(cluster, cluster.keys, user.trusted)
    if shape == "flat":
        root.create_bucket(Bucket=bucket)
    else:
        run(HOLDFAST, "fs", "create", bucket, "--data", cluster.data)
    files = {"empty": b"", "grüße & 100% a+b.txt": b"text\n", "large": os.urandom((LARGE_MIB[program] << 20) + 1)}
    for directory in ["in", "out"]:
        (user.home / directory).mkdir()
    for name, content in files.items():
        (user.home / "in" / name).write_bytes(content)
    program(user)
    assert {path.name: hash(path.read_bytes()) for path in (user.home / "out").iterdir()} == {n: hash(data) for n, data in files.items()}
    # restic keeps its repository and deletes only its locks.
    assert not root.list_objects_v2(Bucket=bucket, Prefix="locks/" if program is restic else "").get("Contents")
