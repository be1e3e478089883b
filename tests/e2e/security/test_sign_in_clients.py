"""STS as other clients than boto3 call it, and the console's calls without a browser."""
import datetime
import json
import re
from pathlib import Path
from urllib.parse import urlencode

import boto3
import pytest
from botocore.auth import S3SigV4Auth, S3SigV4QueryAuth, SigV4Auth, SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from cluster import wait_for
from support import sign_in
from support.console_page import call, console_url, request
from support.s3.access import assume_role, client, create_key, http, identity, outcome, policy_key
from support.servers.identity_providers import SigningKey, assume, role, temporary_key
from support.sign_in import HOMES, load, refusal, signing_gateway, warnings

full = pytest.mark.full
provider = sign_in.provider
CONSOLE = 'console-url = "http://localhost:9001"\n'


def form(token, **more):
    return urlencode({"Action": "AssumeRoleWithWebIdentity", "RoleArn": "arn:aws:iam:::role/staff", "WebIdentityToken": token} | more)


def hours_left(issued):
    return (issued["Credentials"]["Expiration"] - datetime.datetime.now(datetime.UTC)).total_seconds() / 3600


def sts(c, key):
    return boto3.client("sts", "us-east-1", endpoint_url=c.endpoint, aws_access_key_id=key[0], aws_secret_access_key=key[1],
                        aws_session_token=key[2] if key[2:] else None)


def signed_get(url, key, signer=S3SigV4Auth, service="s3"):
    signed = AWSRequest("GET", url)
    signer(Credentials(*key), service, "us-east-1").add_auth(signed)
    status, _, body = request(signed.url, **signed.headers)
    return status, body.decode()


def finish(c, provider, **claims):
    """The last step of the console's sign-in, for an ID token with these claims."""
    provider.replies["/token"] = (200, json.dumps({"id_token": provider.token(nonce="n", **claims), "access_token": "the-access-token"}))
    return call(console_url(c), "FinishSignIn", None, {"code": "c", "verifier": "v", "nonce": "n"})


def test_sts_serves_the_requests_of_other_clients_and_logs_no_token(work, provider):
    log = Path(work, "access.log")
    with signing_gateway(work, provider.section(), "--access-log", log, env={"HOLDFAST_LOG": "debug"}) as c:
        token = provider.token()
        assert 0.9 < hours_left(assume(c, token, DurationSeconds=7 * 86400)) <= 1
        issued = sts(c, c.keys).assume_role(RoleArn="arn:aws:iam::0:role/unused", RoleSessionName="test", DurationSeconds=86400)
        assert 11.9 < hours_left(issued) <= 12
        assert all("ValidationError" in refusal(c, token, DurationSeconds=seconds) for seconds in [0, -1, "1h"])

        extras = {"WebIdentityAccessToken": "second-token", "WebIdentityRefreshToken": "third-token", "TokenRevokeType": "job"}
        for method in ["POST", "GET"]:
            assert "<SessionToken>" in http(c, method, f"/?{form(token, DurationSeconds='9' * 30, **extras)}").text
        assert "<Code>InvalidIdentityToken<" in http(c, "GET", f"/?{form(token[:-4] + 'AAAA')}").text
        assert "<SessionToken>" in signed_get(f"{c.endpoint}/?Action=AssumeRole&Version=2011-06-15", c.keys, SigV4Auth, "sts")[1]
        assert "<Buckets>" in signed_get(f"{c.endpoint}/?Action=Other", c.keys)[1]

        origin = {"Origin": "https://app.example"}
        asking = origin | {"Access-Control-Request-Headers": "amz-sdk-request, content-type"}
        for method, path, status in [("POST", "/", 200), ("GET", f"/?{form(token)}", 200), ("GET", "/", 403), ("POST", "/home", 403)]:
            preflight = http(c, "OPTIONS", path, asking | {"Access-Control-Request-Method": method})
            allowed = [preflight.headers[f"Access-Control-Allow-{name}"] for name in ["Origin", "Methods", "Headers", "Credentials"]]
            assert preflight.status == status
            assert allowed == (["*", method, "amz-sdk-request, content-type", None] if status == 200 else [None] * 4)
        replies = [http(c, "POST", "/", origin, form(each)) for each in [token, "wrong"]] + [http(c, "GET", "/", origin)]
        assert [(reply.status, reply.headers["Access-Control-Allow-Origin"]) for reply in replies] == [(200, "*"), (400, "*"), (403, None)]

        parent = policy_key(c, ("Deny *", "*"))
        keys = [c.keys, parent, assume_role(c, parent), temporary_key(c, token)]
        identities = [sts(c, key).get_caller_identity() for key in keys]
        assert [(each["UserId"], each["Account"]) for each in identities] == [(key[0], "0" * 12) for key in keys]
        names = ["root", f"user/{parent[0]}", f"assumed-role/{parent[0]}/{keys[2][0]}", f"assumed-role/staff/{keys[3][0]}"]
        assert [each["Arn"].split(":")[5] for each in identities] == names
        assert outcome(sts(c, (parent[0], "wrong")).get_caller_identity) == "SignatureDoesNotMatch"
        assert http(c, "GET", "/?Action=GetCallerIdentity").status == 403

        c.stop()
        written = c.output + log.read_text()
        assert "get_caller_identity" in written
        assert not [secret for secret in [*token.split(".")[1:], "second-token", "third-token"] if secret in written]


@full
def test_the_log_has_the_subject_of_a_user_without_a_name(work, provider):
    log = Path(work, "access.log")
    with signing_gateway(work, provider.section() + 'user-claim = "name"\n', "--access-log", log) as c:
        nameless = client(c, temporary_key(c, provider.token(sub="u-17")))
        assert {outcome(nameless.put_object, Bucket="home", Key=key) for key in ["u-17/a", "/a", "/\tu-17/a"]} == {"AccessDenied"}
        client(c, temporary_key(c, provider.token(sub="u-18", name="bob"))).put_object(Bucket="home", Key="bob/a")
        c.stop()

        lines = [json.loads(line) for line in log.read_text().splitlines()]
        assert sorted((line["user"], line.get("subject")) for line in lines) == [("", "u-17")] * 4 + [("bob", None)] * 2
        assert 'allows "u-17" nothing in the role staff, because the token lacks' in c.output


@full
def test_a_client_without_azp_is_checked_if_clients_is_set_and_otherwise_reported(work, provider):
    with signing_gateway(work, provider.section()) as c:
        staff = role("staff", key=c.parent)
        for claim in ["cid", "appid", "client_id"]:
            load(c, f"# {claim}\n" + provider.section() + staff)
            assume(c, provider.token(**{claim: "holdfast"}))
            assert warnings(c) == ""
            assume(c, provider.token(**{claim: "wiki"}))
            warning = f'another client is accepted ({claim} is "wiki")'
            assert warning in warnings(c)
            wait_for("the warning in the log", lambda warning=warning: warning in c.output)

            for clients, code in [("", "InvalidIdentityToken"), ('"cli"', "ok")]:
                load(c, provider.section() + f"clients = [{clients}]\n" + staff)
                assert f'another client ({claim} is "wiki")' in refusal(c, provider.token(**{claim: "wiki"}))
                assert outcome(assume, cluster=c, token=provider.token(**{claim: "cli"})) == code
                assume(c, provider.token(azp="holdfast", **{claim: "wiki"}))
                assume(c, provider.token())
                assert warnings(c) == ""
        assert "another client" in refusal(c, provider.token(cid="cli", client_id=["wiki"]))


@full
def test_the_console_needs_the_userinfo_only_for_claims_that_the_token_lacks(work, provider):
    section = provider.section() + CONSOLE + 'user-claim = "name"\n'
    with signing_gateway(work, section, "--console", "0") as c:
        def roles(**claims):
            status, reply = finish(c, provider, **{"name": "alice"} | claims)
            return [offer["role"] for offer in reply["roles"]] if status == 200 else f"{status} {reply['message']}"

        signed = provider.token(exp=None, team="ops")
        forged = provider.token(SigningKey(), {"kid": provider.keys[0].id}, team="ops")
        failures = [(401, ""), (500, ""), (200, "<html>"), (200, "[]"), (200, '{"sub": "bob", "team": "ops"}'), (200, forged),
                    (200, provider.token(aud="wiki", team="ops"))]
        for provider.replies["/userinfo"] in [*failures, (200, signed)]:
            assert roles() == ["staff"]
        assert "/userinfo" not in provider.requests

        load(c, section + role("staff", key=c.parent) + role("ops", 'team = "ops"', admin="full"))
        for provider.replies["/userinfo"] in failures:
            assert roles() == ["staff"]
            assert all(re.match("503 .*userinfo has failed", roles(**{claim: None})) for claim in ["groups", "name"])
        for provider.replies["/userinfo"] in [(200, signed), (200, '{"sub": "alice", "team": "ops"}')]:
            assert roles() == ["ops", "staff"]
        assert "claim exp" in refusal(c, signed) and "the-access-token" not in c.output

        provider.keys = [SigningKey()]
        assert roles() == ["ops", "staff"]


@full
def test_an_empty_file_grants_nothing_and_ends_no_session_of_the_console(work, provider):
    with signing_gateway(work, provider.section() + CONSOLE, "--console", "0") as c:
        text = provider.section() + CONSOLE + role("staff", key=create_key(c)[0], admin="full")
        load(c, text)
        offer = finish(c, provider)[1]["roles"][0]
        key = [offer["key"][part] for part in ["id", "secret", "token"]]

        def answers():
            on_console = signed_get(f"{console_url(c)}/home", key)[0], call(console_url(c), "ListKeys", offer["credential"])[0]
            return *on_console, outcome(client(c, key).list_buckets), outcome(assume, cluster=c, token=provider.token())

        for empty in ["", "# nobody\n"]:
            load(c, empty)
            assert answers() == (503, 503, "InvalidAccessKeyId", "AccessDenied") and "nobody can sign in" in warnings(c)
        load(c, text)
        assert answers() == (200, 200, "ok", "ok") and warnings(c) == ""
        load(c, provider.section())
        assert answers() == (403, 401, "InvalidAccessKeyId", "AccessDenied")


@full
def test_the_console_learns_only_of_own_folders_that_the_user_may_list(work, provider):
    with signing_gateway(work, provider.section(), "--console", "0") as c:
        def folders(key, bucket=""):
            found = json.loads(signed_get(f"{console_url(c)}/{bucket}?console-folders=", key)[1])
            return [f"{folder['bucket']}/{folder['prefix']}" for folder in found]

        def user(name="alice"):
            return temporary_key(c, provider.token(sub=name))

        assert folders(user()) == folders(user(), "home") == ["home/alice/"] and folders(user(), "other") == folders(user("a/b")) == []
        s3 = client(c, user())
        on_bucket = [outcome(operation, Bucket="home") for operation in [s3.get_bucket_location, s3.list_objects]]
        assert [outcome(s3.list_buckets), *on_bucket] == ["AccessDenied"] * 3

        root = c.s3()
        for bucket in ["alice", "team"]:
            root.create_bucket(Bucket=bucket)
        wide = policy_key(c, ("Allow *", "${oidc:user} ${oidc:user}/* missing missing/${oidc:user}/*"),
                          ("Allow PutObject", "home/${oidc:user}/*"))
        load(c, provider.section() + role("staff", key=wide[0]))
        assert folders(user()) == ["alice/"] and folders(user("bob")) == []

        policy = json.loads(identity(("Allow GetObject", "team/people/${oidc:user}/* team/unlisted/*"), ("Allow ListBucket", "team")))
        policy["Statement"] = [statement | {"Principal": {"AWS": wide[0]}} for statement in policy["Statement"]]
        root.put_bucket_policy(Bucket="team", Policy=json.dumps(policy))
        assert folders(user(), "team") == ["team/people/alice/"] and folders(c.keys, "team") == []

        by_id = policy_key(c, ("Allow GetObject", "home/${aws:username}/*"), ("Allow ListBucket", "home"))
        assert folders(by_id) == [f"home/{by_id[0]}/"] and folders(policy_key(c, *HOMES)) == []
        assert request(f"{console_url(c)}/?console-folders=")[0] == 403


def test_a_token_may_name_its_algorithm_ed25519(work, provider):
    provider.keys += [key := SigningKey("Ed25519"), older := SigningKey("EdDSA")]
    forged = SigningKey("Ed25519")
    forged.id = key.id

    with signing_gateway(work, provider.section()) as c:
        for token in [provider.token(key), provider.token(older, {"alg": "Ed25519"}), provider.token(key, {"alg": "EdDSA"})]:
            assert assume(c, token)["SubjectFromWebIdentityToken"] == "alice"

        for code, token in [
            ("ExpiredTokenException", provider.token(key, exp=1)), ("InvalidIdentityToken", provider.token(key, exp=None)),
            ("InvalidIdentityToken", provider.token(key, aud="other")), ("InvalidIdentityToken", provider.token(key, {"crit": ["x"]})),
        ]:
            assert outcome(assume, cluster=c, token=token) == code
        assert outcome(assume, cluster=c, token=provider.token(forged)) in ("InvalidIdentityToken", "IDPCommunicationError")


def test_a_presigned_request_names_its_signer_as_the_issuer_did(work, provider):
    def presigned(key, action="GetCallerIdentity", signer=SigV4QueryAuth, service="sts", seconds=60):
        signed = AWSRequest("GET", f"{c.endpoint}/?Action={action}&Version=2011-06-15", headers={"x-k8s-aws-id": "a  b"})
        signer(Credentials(*key), service, "us-east-1", seconds).add_auth(signed)
        return signed.url.removeprefix(c.endpoint)

    def ask(path, cluster_id="a  b"):
        reply = http(c, "GET", path, {"x-k8s-aws-id": cluster_id})
        return re.search(r"<(?:Arn|Code)>(.*?)<", reply.text)[1]

    with signing_gateway(work, provider.section()) as c:
        by_role = sts(c, c.keys).assume_role(RoleArn="arn:aws:iam::0:role/unused", RoleSessionName="test")
        for issued in [assume(c, provider.token()), by_role]:
            key = [issued["Credentials"][field] for field in ("AccessKeyId", "SecretAccessKey", "SessionToken")]
            arns = [sts(c, key).get_caller_identity()["Arn"], ask(presigned(key)), ask(presigned(key, signer=S3SigV4QueryAuth))]
            assert arns == [issued["AssumedRoleUser"]["Arn"]] * 3

        assert ask(presigned((c.keys[0], "wrong"))) == ask(presigned(c.keys), "other") == "SignatureDoesNotMatch"
        assert ask(presigned(c.keys) + "&Added=1") == "SignatureDoesNotMatch"
        assert ask(presigned(c.keys, service="s3")) == "IncompleteSignature"
        assert ask(presigned(c.keys, "AssumeRole")) == "AccessDenied"
        brief = presigned(c.keys, seconds=1)
        wait_for("the expiry", lambda: ask(brief) == "AccessDenied")
