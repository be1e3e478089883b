"""AssumeRoleWithWebIdentity and the file of --oidc-file. tests/e2e/console/test_console_sign_in.py has the browser and a real provider."""
import contextlib
import datetime
import json
import select
import socket
import socketserver
import threading
import time
from pathlib import Path
from urllib.parse import urlencode

import pytest

from cluster import HOLDFAST, run, wait_for
from support import sign_in
from support.loopback import Site
from support.s3.access import Authority, client, create_key, http, identity, key_command, outcome, policy_key
from support.servers.identity_providers import Provider, SigningKey, assume, rewrite, role, temporary_key
from support.sign_in import check, load, refusal, run_sdk, signing_gateway, warnings

full = pytest.mark.full
provider = sign_in.provider


def test_a_token_buys_a_key_for_the_users_own_prefix_until_the_role_ends(work, provider):
    log = Path(work, "access.log")
    with signing_gateway(work, provider.section(), "--access-log", log) as c:
        token = provider.token()
        s3 = client(c, temporary_key(c, token))
        assert [outcome(s3.put_object, Bucket="home", Key=key) for key in ["alice/a", "bob/a"]] == ["ok", "AccessDenied"]
        assert refusal(c, provider.token(groups=["guests"])).startswith("403 AccessDenied")
        assert refusal(c, provider.token(aud="other")).startswith("400 InvalidIdentityToken")
        load(c, provider.section())
        assert outcome(s3.get_object, Bucket="home", Key="alice/a") == "InvalidAccessKeyId"
        c.stop()
        lines = [json.loads(line) for line in log.read_text().splitlines()]
        assert [(line["user"], line["role"]) for line in lines if line["operation"] == "put_object"] == [("alice", "staff")] * 2
        assert "does not match" in c.output and token.split(".")[2] not in c.output + log.read_text()


@full
def test_every_check_of_a_token_has_its_refusal(work, provider):
    provider.keys += map(SigningKey, ["RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"])
    with signing_gateway(work, provider.section() + 'clients = ["cli"]\n') as c:
        token, now = provider.token, int(time.time())
        accepted = [*(token(key) for key in provider.keys), token(header={"kid": None}), token(exp=now - 20), token(nbf=now + 20),
                    token(aud=["other", "holdfast"], azp="cli"), token(azp="holdfast"), token(groups="staff"), token() + "\r\n"]
        assert {assume(c, each)["SubjectFromWebIdentityToken"] for each in accepted} == {"alice"}
        assert assume(c, token(sub="<a&b>"))["SubjectFromWebIdentityToken"] == "<a&b>"
        forged = SigningKey()
        for each, cause in [
            ("text", "header"), ("a.b.c", "header"), (token(header={"alg": "none"}), "algorithm"),
            (token(header={"alg": "HS256"}), "algorithm"), (token(padding="x" * 13_000), "16 KiB"),
            (token(forged, {"kid": provider.keys[0].id}), "signature"), (token(iss=provider.issuer + "/"), "issuer"),
            (token(forged, {"kid": provider.keys[-1].id}), "signature"), (token(header={"alg": "ES512"}, key=provider.keys[-2]), "ES384"),
            (token(iss=[provider.issuer]), "issuer"), (token(aud="other"), "audience"), (token(aud=[]), "audience"),
            (token(aud=["holdfast", "wiki"], azp="wiki"), "another client"), (token(nbf=now + 600), "nbf"),
            *((token(**{name: None}), f"claim {name}") for name in ["iss", "aud", "sub", "exp"]),
        ]:
            text = refusal(c, each)
            assert text.startswith("400 InvalidIdentityToken") and cause in text, (cause, text)
        # The code depends on whether a fetch of the keys is due.
        for header in [{"kid": None, "jwk": forged.jwk()}, {"jku": f"{provider.issuer}/elsewhere"}]:
            assert "signature" in refusal(c, token(forged, header))
        assert "ValidationError: The request is incomplete, or has more than 32768" in refusal(c, token(padding="x" * 25_000))
        assert refusal(c, token(exp=now - 600)).startswith("400 ExpiredTokenException") and "/elsewhere" not in provider.requests

        by_email = role("mail", 'email = "a@example.org"', key=c.parent)
        load(c, provider.section() + by_email + role("root", key=c.keys[0]) + role("gone", key="GONE") + role("boss", admin="full") +
             role("staff", key=c.parent, max_session="20m"))
        assume(c, token(email="a@example.org", email_verified=True), "mail")
        for each, name, why in [
            (token(), "nobody", "no role"), (token(), "root", "root key"), (token(), "gone", "no key has the id"),
            (token(), "boss", "it has no key"), (token(email="a@example.org"), "mail", "not verified"),
            (token(sub="a\nstaff"), "staff", "control character"),
        ]:
            assert refusal(c, each, name).startswith("403 AccessDenied")
            wait_for("the reason in the log", lambda why=why: why in c.output)
        left = assume(c, token(), DurationSeconds=43200)["Credentials"]["Expiration"] - datetime.datetime.now(datetime.UTC)
        assert 15 * 60 < left.total_seconds() <= 20 * 60
        assert "ValidationError" in refusal(c, token(), PolicyArns=[{"arn": "arn:aws:iam::aws:policy/ReadOnly"}])
        narrowed = client(c, temporary_key(c, token(), Policy=identity(("Allow GetObject", "*"))))
        assert outcome(narrowed.put_object, Bucket="home", Key="alice/a") == "AccessDenied"


@full
def test_users_cannot_reach_into_each_others_prefixes(work, provider):
    with signing_gateway(work, provider.section() + 'user-claim = "name"\n') as c:
        def user(name):
            return client(c, temporary_key(c, provider.token(name=name)))

        alice, target = user("alice"), {"Bucket": "home", "Key": "alice/x/file"}
        alice.put_object(**target, Body=b"private")
        upload = target | {"UploadId": alice.create_multipart_upload(**target)["UploadId"]}
        for name in ["bob", "*", "alic?", "alice/x", "Alice", "${oidc:user}", "", None, c.parent]:
            s3 = client(c, temporary_key(c, provider.token(name=name)))
            outcomes = {outcome(s3.get_object, **target), outcome(s3.put_object, **target), outcome(s3.delete_object, **target),
                        outcome(s3.abort_multipart_upload, **upload), outcome(s3.list_parts, **upload),
                        outcome(s3.copy_object, Bucket="home", Key=f"{name}/copy", CopySource="home/alice/x/file"),
                        *(outcome(s3.list_objects_v2, Bucket="home", Prefix=prefix) for prefix in ["", "alice/", "alice/x/"])}
            assert outcomes == {"AccessDenied"}, name
        assert outcome(user("*").put_object, Bucket="home", Key="*/own") == "ok"
        assert alice.list_objects_v2(Bucket="home", Prefix="alice/")["KeyCount"] == 1
        assert outcome(user("alice").abort_multipart_upload, **upload) == "ok"

        fenced = policy_key(c, ("Allow GetObject", "home/*"), ("Deny GetObject", "home/${oidc:user}/closed/*"))
        load(c, provider.section() + 'user-claim = "name"\n' + role("staff", key=fenced[0]))
        readers = [user("bob"), user("a/b"), user(None), client(c, fenced)]
        assert [outcome(s3.get_object, **target) for s3 in readers] == ["ok", *["AccessDenied"] * 3]


@full
def test_sessions_end_with_their_role_or_key_on_every_gateway_and_outlive_the_provider(work):
    with Site(work) as site:
        rules, other = Path(work, "oidc.toml"), Path(work, "other.toml")
        with Provider() as provider:
            rules.write_text(provider.section())
            other.write_text(provider.section())
            a = site.node("a", "--init", "--oidc-file", rules).start()
            b = site.joiner("b", site.token(a), "--roles", "gateway", "--oidc-file", other).start()
            a.rules, b.rules = rules, other
            keys = {name: create_key(a)[0] for name in ["kept", "removed", "changed", "deleted"]}
            roles = {name: role(name, key=key) for name, key in keys.items()}
            load(a, provider.section() + "".join(roles.values()))
            assert "the roles on b differ" in warnings(a)
            load(b, "# the same\r\n" + rules.read_text())
            assert warnings(a) == warnings(b) == ""
            sessions = {name: temporary_key(a, provider.token(), name) for name in keys}

        def working(node):
            return [name for name, key in sessions.items() if outcome(client(node, key).list_buckets) == "ok"]

        rewrite(other, "[role.kept]\nunknown = 1\n")
        wait_for("the warning", lambda: "line 2: unknown field" in warnings(b))
        assert working(b) == list(keys)
        key_command(a, "delete", keys["deleted"], "--yes")
        load(b, provider.section() + roles["kept"] + roles["deleted"] + role("changed", 'groups = "other"', key=keys["changed"]))
        assert working(b) == ["kept"] and temporary_key(b, provider.token(), "kept")
        b.restart()
        assert working(b) == ["kept"] and refusal(b, provider.token(), "kept").startswith("400 IDPCommunicationError")
        assert "the provider company" in warnings(b)


@full
def test_a_new_signing_key_needs_no_restart_and_unknown_keys_cause_few_fetches(work, provider):
    with signing_gateway(work, provider.section()) as c:
        assume(c, provider.token())
        stranger = SigningKey("ES256")
        provider.requests.clear()
        began = time.monotonic()
        for number in range(1000):
            token = provider.token(stranger, {"kid": str(number)})
            form = urlencode({"Action": "AssumeRoleWithWebIdentity", "RoleArn": "arn:aws:iam:::role/staff", "WebIdentityToken": token})
            assert http(c, "POST", "/", body=form).status == 400
        assert provider.requests.count("/keys") <= 1 + (time.monotonic() - began) // 10
        former = provider.token()
        provider.keys = [SigningKey()]

        def is_known():
            code = outcome(assume, cluster=c, token=provider.token())
            assert code in ("ok", "IDPCommunicationError")
            return code == "ok"

        wait_for("the new key", is_known)
        assert "signature" in refusal(c, former)
        wait_for("a request between two fetches", lambda: "IDPCommunicationError: No known key" in refusal(c, provider.token(stranger)))


@full
def test_boto3_signs_in_and_renews_its_key_by_itself(work, provider):
    with signing_gateway(work, provider.section()) as c:
        load(c, provider.section() + role("staff", key=create_key(c)[0], max_session="5m"))
        token = Path(work, "id.jwt")
        token.write_text(provider.token() + "\n")
        assert run_sdk(c, token).stdout == "2\n"


@full
def test_a_mistake_in_the_file_exits_with_2_and_names_its_line(work, provider):
    good, staff = provider.section(), role("staff", key="KEY")
    for text, line, why in [
        (good + 'client-secret = "hunter2"\n', 4, "unknown field"), (good + role("staff", "", key="KEY"), 4, "match is empty"),
        (good.replace("127.0.0.1", "id.invalid"), 2, "only on loopback"), (good + role("staff"), 4, "key, admin or both"),
        (good + provider.section("b") + staff + role("z", provider="b", key="KEY"), 14, "another provider"),
        (good + role("staff", provider="other", key="KEY"), 5, "no [provider.other]"),
        (good + staff + 'max-session = "1d"\n', 8, "at most 12h"), (good + role("staff", 'groups = ["a"]', key="KEY"), 6, "one value"),
        (good.replace('"holdfast"', "“holdfast”"), 3, "curly quotes"), ("aws_secret_access_key = hunter2\n", 1, ""),
    ]:
        result = check(work, text)
        assert result.returncode == 2 and f"line {line}: " in result.stderr and why in result.stderr and "hunter2" not in result.stderr
    refused = run(HOLDFAST, "up", f"{work}/data", "--s3", "0", "--oidc-file", f"{work}/oidc.toml", check=False)
    assert refused.returncode == 2 and not Path(work, "data").exists()

    text = good + staff + role("ops", 'groups = "ops"', admin="full")
    for saved in [text.replace("\n", "\r\n").encode("utf-8-sig"), text.encode("utf-16")]:
        result = check(work, saved, "--token-file", "-", input=provider.token() + "\n")
        assert result.returncode == 0 and 'role staff: matches, as the user "alice"' in result.stdout, result
        assert '"sub":"alice"' in result.stdout and 'role ops: the claim "groups" does not match "ops"' in result.stdout
    assert check(work, text, "--token-file", "-", input=provider.token(groups=[])).returncode == 1


class Tunnel(socketserver.StreamRequestHandler):
    def handle(self):
        self.server.asked.append(self.rfile.readline().split()[1].decode())
        while self.rfile.readline().strip():
            pass
        with socket.create_connection(self.server.target) as far, contextlib.suppress(OSError):
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            peers = {far: self.connection, self.connection: far}
            while data := (source := select.select(list(peers), [], [])[0][0]).recv(65536):
                peers[source].sendall(data)


@full
def test_fetches_verify_tls_use_the_proxy_and_have_limits(work):
    authority = Authority(work)
    with Provider(authority.issue("provider")) as provider, socketserver.ThreadingTCPServer(("127.0.0.1", 0), Tunnel) as proxy:
        trusting = provider.section() + 'ca-file = "authority.crt"\n'
        assert "add the provider's CA, or its self-signed certificate, to ca-file" in check(work, provider.section(), env={}).stdout
        proxy.asked, proxy.target = [], provider.server_address
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        through = {"HTTPS_PROXY": f"http://127.0.0.1:{proxy.server_address[1]}"}
        for variables, tunnels in (through | {"NO_PROXY": "127.0.0.1"}, 0), (through, 2):
            assert "1 signing keys" in check(work, trusting, env=variables).stdout and len(proxy.asked) == tunnels
        proxy.shutdown()
        for reply, why in [((302, ""), "redirects"), ((200, " " * (2 << 20)), "1 MiB"), ((200, "<html>"), "not JSON"),
                           ((200, "{}"), "no signing")]:
            provider.replies["/keys"] = reply
            result = check(work, trusting, env={})
            assert result.returncode == 1 and why in result.stdout, result
        assert "/elsewhere" not in provider.requests
        provider.replies.clear()
        assert "calls itself" in check(work, trusting.replace(provider.issuer, provider.issuer + "/"), env={}).stdout

        provider.bearer = "pod-token"
        Path(work, "token").write_text("pod-token\n")
        direct = trusting + f'jwks-url = "{provider.issuer}/keys"\n'
        assert "HTTP 401" in check(work, direct, env={}).stdout and check(work, direct + 'bearer-file = "token"\n', env={}).returncode == 0
        Path(work, "keys.json").write_text(json.dumps({"keys": [provider.keys[0].jwk()]}))
        offline = provider.section() + 'jwks-file = "keys.json"\n' + role("staff", key="KEY")
        assert check(work, offline, "--token-file", "-", input=provider.token(), env={}).returncode == 0
