"""Access keys, certificates and forms for the tests of the S3 gateway."""
import contextlib
import json
import os
from http.client import HTTPConnection
from pathlib import Path

import boto3
from botocore import UNSIGNED
from botocore.config import Config
from botocore.exceptions import ClientError

from cluster import HOLDFAST, Cluster, run, wait_for

EC_KEY = ("ec", "-pkeyopt", "ec_paramgen_curve:P-256")


@contextlib.contextmanager
def gateway(work, *options, **settings):
    cluster = Cluster(work, **{"osds": 1, "mount": False, "options": map(str, options), **settings})
    try:
        yield cluster.start()
    finally:
        cluster.destroy()


def command(cluster, *args, **options):
    return run(HOLDFAST, *args, "--data", cluster.data, **options)


def key_command(cluster, *args, **options):
    return run(HOLDFAST, "key", *args, "--data", cluster.data, **options)


def create_key(cluster, *flags):
    key = json.loads(key_command(cluster, "create", "--json", *flags).stdout)
    return key["access_key"], key["secret_key"]


def listed_keys(cluster):
    """`key list` without the last uses, which are stored in the background."""
    keys = json.loads(key_command(cluster, "list", "--json").stdout)
    return [{name: value for name, value in key.items() if name != "last_used_ns"} for key in keys]


def client(cluster, key, verify=None, **config):
    """A client that does not retry. Without a key it is anonymous. A temporary key has its token as a third item."""
    if key is None:
        key, config = ("unused", "unused"), config | {"signature_version": UNSIGNED}
    return boto3.client("s3", "us-east-1", endpoint_url=cluster.endpoint, aws_access_key_id=key[0], aws_secret_access_key=key[1],
                        aws_session_token=key[2] if key[2:] else None,
                        verify=verify, config=Config(retries={"total_max_attempts": 1}, **config))


def identity(*statements):
    """An identity policy. A statement is a tuple of "EFFECT ACTION...", "RESOURCE..." and perhaps conditions."""
    def statement(actions, resources, conditions=None):
        effect, *names = actions.split()
        return {"Effect": effect, "Action": [name if ":" in name else f"s3:{name}" for name in names],
                "Resource": [f"arn:aws:s3:::{name}" for name in resources.split()]} | ({"Condition": conditions} if conditions else {})

    return json.dumps({"Version": "2012-10-17", "Statement": [statement(*parts) for parts in statements]})


def policy_key(cluster, *statements, flags=()):
    file = Path(cluster.work, "policy.json")
    file.write_text(identity(*statements))
    return create_key(cluster, "--policy", file, *flags)


def assume_role(cluster, key, **parameters):
    sts = boto3.client("sts", "us-east-1", endpoint_url=cluster.endpoint, aws_access_key_id=key[0], aws_secret_access_key=key[1],
                       aws_session_token=key[2] if key[2:] else None,
                       config=Config(retries={"total_max_attempts": 1}, parameter_validation=False))
    issued = sts.assume_role(RoleArn="arn:aws:iam::0:role/unused", RoleSessionName="test", **parameters)["Credentials"]
    return issued["AccessKeyId"], issued["SecretAccessKey"], issued["SessionToken"]


def outcome(call, **arguments):
    """The error code of a call, or "ok"."""
    try:
        call(**arguments)
    except ClientError as e:
        return e.response["Error"]["Code"]
    return "ok"


def http(cluster, method, path, headers=None, body=None, source=None):
    """The response to an unsigned request, with its body in `text`. `source` is the local address to send it from."""
    address = cluster.endpoint.removeprefix("http://")
    with contextlib.closing(HTTPConnection(address, timeout=30, source_address=source and (source, 0))) as connection:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        response.text = response.read().decode(errors="replace")
        return response


def form_body(fields, data, filename="file"):
    """The headers and the body of a form upload."""
    start = "--boundary\r\nContent-Disposition: form-data; name="
    head = "".join(f'{start}"{name}"\r\n\r\n{value}\r\n' for name, value in fields.items())
    head += f'{start}"file"; filename="{filename}"\r\n\r\n'
    return {"Content-Type": "multipart/form-data; boundary=boundary"}, head.encode() + data + b"\r\n--boundary--\r\n"


def post_form(cluster, bucket, fields, data=b"data", filename="file"):
    return http(cluster, "POST", f"/{bucket}", *form_body(fields, data, filename))


class Authority:
    def __init__(self, directory):
        self.directory = Path(directory)
        self.certificate, self.key = self._create("authority", EC_KEY, "-addext", "keyUsage=critical,keyCertSign")

    def issue(self, name, key_type=EC_KEY):
        """The paths of a certificate for 127.0.0.1 and of its key."""
        return self._create(name, key_type, "-CA", self.certificate, "-CAkey", self.key,
                            "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=critical,CA:FALSE")

    def _create(self, name, key_type, *options):
        certificate, key = self.directory / f"{name}.crt", self.directory / f"{name}.key"
        run("openssl", "req", "-x509", "-nodes", "-newkey", *key_type, "-subj", f"/CN={name}", *options,
            "-out", certificate, "-keyout", key)
        return certificate, key


class User:
    """A home directory and an environment without any other S3 settings."""

    def __init__(self, home, endpoint, bucket, key, trusted):
        self.home, self.endpoint, self.bucket, self.key, self.trusted = Path(home), endpoint, bucket, key, trusted
        self.env = {"PATH": os.environ["PATH"], "HOME": home, "LANG": "C.UTF-8", "AWS_EC2_METADATA_DISABLED": "true",
                    "AWS_ACCESS_KEY_ID": key[0], "AWS_SECRET_ACCESS_KEY": key[1], "AWS_REGION": "us-east-1", "SSL_CERT_FILE": trusted}

    def run(self, *args, **env):
        return run(*args, cwd=self.home, env=self.env | env)


def change(node, *flags):
    key = json.loads(key_command(node, "set", *flags, "--json").stdout)
    return key["access_key"], key.get("secret_key")


def put(node, key, bucket="home"):
    return outcome(client(node, key).put_object, Bucket=bucket, Key="file", Body=b"1")


def settled(node, key):
    """The first answer that is not a 503 from an election or an expired session."""
    s3 = client(node, key)
    return wait_for("an answer", lambda: {outcome(s3.list_buckets)} - {"ServiceUnavailable"}, 120).pop()
