"""The example of docs/secure/sign-in.md as the page has it, with npm's oidc-provider: in Chromium, with boto3 and with MinIO's SDK."""
import json
import re
import sys
from pathlib import Path

import pytest

from cluster import run
from support.console_page import Page, Relay, console_url
from support.manual import one_host
from support.s3.access import policy_key
from support.servers.identity_providers import real_provider, real_tokens
from support.sign_in import HOMES, load, sign_in
from support.transcripts import blocks

pytestmark = [pytest.mark.full, pytest.mark.root]
PAGE = "secure/sign-in.md"
SECRET = "s3cret"
# It is also the token's subject.
ALICE = "alice+staff"


@pytest.fixture(scope="module")
def c(module_work):
    """The relay stands for the public address of the console."""
    work = Path(module_work)
    with Relay("") as relay, real_provider(f"{relay.url}/_console/", SECRET, claims_in="token") as issuer:
        with one_host(module_work) as reader:
            tokens = real_tokens(issuer, f"{relay.url}/_console/", SECRET, ALICE)
            (work / "id.jwt").write_text(tokens["id_token"] + "\n")
            (work / "oidc.secret").write_text(SECRET + "\n")
            (work / "staff.json").write_text(blocks(PAGE, "Give each user a prefix", "json"))
            create_key, *commands = blocks(PAGE, "Set it up", "sh").splitlines()
            key = re.search(r"aws_access_key_id = (\w+)", reader.enter(create_key))[1]

            rules = blocks(PAGE, "Set it up", "toml").replace("KEY_ID", key)
            rules = rules.replace("https://id.example.org/realms/main", issuer).replace("https://files.example.org", relay.url)
            assert "example.org" not in rules
            (work / "oidc.toml").write_text(rules)
            assert f'role staff: matches, as the user "{ALICE}"' in reader.enter("\n".join(commands))

            reader.rules = reader.settings.with_name("oidc.toml")
            relay.target, reader.url, reader.key = console_url(reader), relay.url, key
            reader.s3().put_object(Bucket="home", Key="bob/private", Body=b"")
            yield reader


def stored(c, name):
    return c.s3().get_object(Bucket="home", Key=f"{ALICE}/{name}")["Body"].read()


def test_the_console_opens_the_users_folder(c, work):
    file = Path(work, "report.txt")
    file.write_text("figures")
    with Page(work) as page:
        sign_in(page, c.url, ALICE)
        page.sees("Upload files")
        page.upload(file)
        assert stored(c, "report.txt") == b"figures"

        page.go("files")
        assert page.names() == [f"home/{ALICE}/", "home"]
        page.click("home")
        page.sees("report.txt", "main .name")
        page.go("files", "home", "bob/")
        page.sees("This folder cannot be listed")


def test_the_console_opens_the_folder_of_a_policy_that_shows_no_bucket(c, work):
    rules = c.rules.read_text()
    load(c, rules.replace(c.key, policy_key(c, *HOMES)[0]))
    try:
        with Page(work) as page:
            sign_in(page, c.url, "carol+staff")
            page.sees("This folder is empty")
            page.go("files")
            assert page.names() == ["home/carol+staff/"]
    finally:
        load(c, rules)


def run_example(c, heading, checks):
    """Runs the section's shell and Python blocks. No other credential or endpoint is in reach."""
    def localized(language):
        text = blocks(PAGE, heading, language).replace("USER/", f"{ALICE}/").replace("https://s3.example.org", c.endpoint)
        text = text.replace('"s3.example.org"', f'"{c.endpoint.removeprefix("http://")}", secure=False')
        assert "example.org" not in text
        return text

    program = localized("python")
    assert c.endpoint in localized("sh") + program
    Path(c.work, "program.py").write_text(program + checks)
    variables = {"HOME": c.work, "AWS_EC2_METADATA_DISABLED": "true"}
    return run("/bin/bash", "-ec", f"{localized('sh')}{sys.executable} program.py", cwd=c.work, env=variables).stdout


def test_boto3_signs_in(c):
    checks = f"""
print([entry["Key"] for entry in s3.list_objects_v2(Bucket="home", Prefix="{ALICE}/")["Contents"]])
print(boto3.client("sts").get_caller_identity()["Arn"])
try:
    s3.get_object(Bucket="home", Key="bob/private")
except s3.exceptions.ClientError as error:
    print(error.response["Error"]["Code"])
"""
    output = run_example(c, "Programs", checks)
    assert all(text in output for text in [f"{ALICE}/hello.txt", ":assumed-role/staff/", "AccessDenied"]), output
    assert stored(c, "hello.txt") == b"hello"


def test_minios_sdk_signs_in(c):
    pytest.importorskip("minio", reason="needs `scripts/deps.sh .venv clients`")
    checks = f"""
import json
from minio.error import S3Error
client.put_object("home", "{ALICE}/large", io.BytesIO(bytes(6 << 20)), 6 << 20)
seen = [[bucket.name for bucket in client.list_buckets()], len(client.get_object("home", "{ALICE}/large").read())]
client.remove_object("home", "{ALICE}/large")
seen.append([entry.object_name for entry in client.list_objects("home", "{ALICE}/m")])
try:
    client.get_object("home", "bob/private")
except S3Error as error:
    print(json.dumps([*seen, error.code]))
"""
    assert json.loads(run_example(c, "MinIO's SDKs", checks)) == [["home"], 6 << 20, [f"{ALICE}/minio.txt"], "AccessDenied"]
    assert stored(c, "minio.txt") == b"hello"
