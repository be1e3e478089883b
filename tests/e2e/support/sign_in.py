"""Loads sign-in rules, and signs in through an SDK."""
import sys

from cluster import run, wait_for
from support.servers.identity_providers import rewrite

# It is renewed at once, because boto3 replaces a key that has less than ten minutes left.
SDK_PROGRAM = """
import boto3
session = boto3.Session()
keys = set()
for _ in range(2):
    session.client("s3").put_object(Bucket="home", Key="by-sdk", Body=b"")
    keys.add(session.get_credentials().get_frozen_credentials().access_key)
print(len(keys))
"""


def load(c, text):
    count = c.output.count("sign-in: loaded")
    rewrite(c.rules, text)
    wait_for("the new rules", lambda: c.output.count("sign-in: loaded") > count)


def warnings(c):
    return " ".join(condition["text"] for condition in c.status()["conditions"] if condition["code"] == "SignInImpaired")


def run_sdk(c, token_file, role="staff"):
    settings = {"ROLE_ARN": f"arn:aws:iam::123456789012:role/{role}", "WEB_IDENTITY_TOKEN_FILE": str(token_file),
                "ENDPOINT_URL": c.endpoint, "DEFAULT_REGION": "us-east-1", "EC2_METADATA_DISABLED": "true"}
    variables = {"HOME": c.work} | {f"AWS_{name}": value for name, value in settings.items()}
    return run(sys.executable, "-c", SDK_PROGRAM, env=variables, check=False)
