"""Loads sign-in rules, and signs in through an SDK or a browser."""
import contextlib
import json
import sys
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from cluster import HOLDFAST, run, wait_for
from support.s3.access import gateway, policy_key
from support.servers.identity_providers import Provider, assume, rewrite, role

HOMES = [("Allow GetObject PutObject DeleteObject", "home/${oidc:user}/*"),
         ("Allow ListBucket", "home", {"StringLike": {"s3:prefix": "${oidc:user}/*"}})]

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


@pytest.fixture
def provider():
    with Provider() as provider:
        yield provider


@contextlib.contextmanager
def signing_gateway(work, section, *flags, **settings):
    rules = Path(work, "oidc.toml")
    rules.write_text(section)
    with gateway(work, "--oidc-file", rules, *flags, **settings) as c:
        c.rules, c.parent = rules, policy_key(c, *HOMES)[0]
        load(c, section + role("staff", key=c.parent))
        yield c


def refusal(c, token, role="staff", **parameters):
    with pytest.raises(ClientError) as refused:
        assume(c, token, role, **parameters)
    response = refused.value.response
    return f"{response['ResponseMetadata']['HTTPStatusCode']} {response['Error']['Code']}: {response['Error']['Message']}"


def check(work, text, *flags, **options):
    rules = Path(work, "oidc.toml")
    rules.write_bytes(text if isinstance(text, bytes) else text.encode())
    return run(HOLDFAST, "oidc", "check", rules, *flags, check=False, **options)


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


def leave_for_provider(page, url):
    page.visit(f"{url}/")
    page.click("Sign in with company")
    page.until("document.querySelector('[name=login]') !== null")


def sign_in(page, url, account):
    """Fills in the forms of the real provider."""
    leave_for_provider(page, url)
    page.evaluate(f"const form = document.forms[0]; form.login.value = {json.dumps(account)}; form.password.value = 'x'; form.submit()")
    page.until("document.querySelector('[name=prompt]')?.value === 'consent'")
    page.evaluate("document.forms[0].submit()")
    page.loaded()
