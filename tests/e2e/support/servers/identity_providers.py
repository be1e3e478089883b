"""Identity providers on loopback: one that signs whatever a test wants, and npm's oidc-provider."""
import base64
import contextlib
import hashlib
import hmac
import json
import os
import secrets
import ssl
import subprocess
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import parse_qs, quote, urlencode, urlsplit
from urllib.request import HTTPCookieProcessor, HTTPRedirectHandler, ProxyHandler, Request, build_opener

import boto3
import pytest
from botocore.config import Config
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa, utils

NODE_MODULES = Path(os.environ.get("HOLDFAST_OIDC_MODULES", f"{sys.prefix}/oidc/node_modules"))
ED25519_NAMES = ("EdDSA", "Ed25519")


def encoded(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class SigningKey:
    def __init__(self, algorithm="RS256"):
        self.id, self.algorithm = secrets.token_hex(4), algorithm
        if algorithm in ED25519_NAMES:
            self.key = ed25519.Ed25519PrivateKey.generate()
        elif algorithm.startswith("ES"):
            self.key = ec.generate_private_key({"ES256": ec.SECP256R1, "ES384": ec.SECP384R1}[algorithm]())
        else:
            self.key = rsa.generate_private_key(65537, 2048)

    def jwk(self):
        if self.algorithm in ED25519_NAMES:
            public = encoded(self.key.public_key().public_bytes_raw())
            return {"kid": self.id, "kty": "OKP", "crv": "Ed25519", "alg": self.algorithm, "x": public}
        public, size = self.key.public_key().public_numbers(), self.key.key_size // 8
        if self.algorithm.startswith("ES"):
            point = {"x": encoded(public.x.to_bytes(size)), "y": encoded(public.y.to_bytes(size))}
            return {"kid": self.id, "kty": "EC", "crv": f"P-{self.key.key_size}", **point}
        return {"kid": self.id, "kty": "RSA", "n": encoded(public.n.to_bytes(size)), "e": "AQAB"}

    def sign(self, message, algorithm):
        if algorithm in ("none", "HS256"):
            return b"" if algorithm == "none" else hmac.digest(self.key.public_key().public_numbers().n.to_bytes(256), message, "sha256")
        if algorithm in ED25519_NAMES:
            return self.key.sign(message)
        digest = getattr(hashes, f"SHA{algorithm[2:]}")()
        if algorithm.startswith("ES"):
            parts = utils.decode_dss_signature(self.key.sign(message, ec.ECDSA(digest)))
            return b"".join(part.to_bytes(self.key.key_size // 8) for part in parts)
        scheme = padding.PSS(padding.MGF1(digest), digest.digest_size) if algorithm.startswith("PS") else padding.PKCS1v15()
        return self.key.sign(message, scheme, digest)


class Provider(ThreadingHTTPServer):
    """`replies` overrides the status and the body of a path. With `bearer`, every request needs that token."""

    def __init__(self, certificate=None):
        super().__init__(("127.0.0.1", 0), Publisher)
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*certificate)
            self.socket = context.wrap_socket(self.socket, server_side=True)
        self.issuer = f"{'https' if certificate else 'http'}://127.0.0.1:{self.server_port}"
        self.keys, self.requests, self.replies, self.bearer = [SigningKey()], [], {}, None
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def section(self, name="company"):
        return f'[provider.{name}]\nissuer = "{self.issuer}"\naudience = "holdfast"\n'

    def token(self, key=None, header=None, **claims):
        """A claim that is None is left out."""
        key = key or self.keys[0]
        header = {"alg": key.algorithm, "kid": key.id} | (header or {})
        claims = {"iss": self.issuer, "aud": "holdfast", "sub": "alice", "groups": ["staff"], "exp": int(time.time()) + 600} | claims
        parts = [{name: value for name, value in part.items() if value is not None} for part in (header, claims)]
        message = ".".join(encoded(json.dumps(part).encode()) for part in parts)
        return f"{message}.{encoded(key.sign(message.encode(), header['alg']))}"


class Publisher(BaseHTTPRequestHandler):
    def do_GET(self):
        provider = self.server
        provider.requests.append(self.path)
        unusable = [{"kty": "oct", "k": "c2VjcmV0"}, {"kty": "RSA", "use": "enc"}, {"kty": "OKP", "crv": "Ed25519", "x": "AAAA"}, "text"]
        endpoints = {f"{name}_endpoint": f"{provider.issuer}/{name}" for name in ["authorization", "token", "userinfo"]}
        documents = {"/.well-known/openid-configuration": {"issuer": provider.issuer, "jwks_uri": f"{provider.issuer}/keys", **endpoints},
                     "/keys": {"keys": [*unusable, *(key.jwk() for key in provider.keys)]}}
        status, body = provider.replies.get(self.path) or (200, json.dumps(documents.get(self.path)))
        # Kubernetes answers like this.
        if self.path == "/keys" and "application/jwk-set+json" not in self.headers["Accept"]:
            status = 406
        is_stranger = provider.bearer and self.headers["Authorization"] != f"Bearer {provider.bearer}"
        self.send_response_only(401 if is_stranger else status)
        self.send_header("Location", f"{provider.issuer}/elsewhere")
        self.send_header("Content-Length", len(body))
        self.end_headers()
        with contextlib.suppress(OSError):
            self.wfile.write(body.encode())

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.do_GET()


@contextlib.contextmanager
def real_provider(redirect_uri, secret, claims_in="userinfo"):
    """Yields the issuer. Its accounts are named like `alice+staff`, with the groups after the plus signs. `claims_in` may be "token"."""
    if not (NODE_MODULES / "oidc-provider").exists():
        pytest.skip("needs `scripts/deps.sh .venv clients`")
    command = ["node", Path(__file__).with_name("provider.mjs"), NODE_MODULES, redirect_uri, secret, claims_in]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield next(line.split()[1] for line in process.stdout if line.startswith("issuer "))
        finally:
            process.kill()


class StopAtClient(HTTPRedirectHandler):
    def redirect_request(self, request, body, code, message, headers, url):
        return None if "code=" in url else super().redirect_request(request, body, code, message, headers, url)


def real_tokens(issuer, redirect_uri, secret, account):
    """The reply of the real provider's token endpoint, after the forms that a user would fill in."""
    agent = build_opener(ProxyHandler({}), HTTPCookieProcessor(), StopAtClient())
    verifier = secrets.token_urlsafe(32)
    query = {"client_id": "holdfast", "response_type": "code", "scope": "openid profile", "redirect_uri": redirect_uri,
             "code_challenge": encoded(hashlib.sha256(verifier.encode()).digest()), "code_challenge_method": "S256"}

    login = agent.open(f"{issuer}/auth?{urlencode(query)}").url
    consent = agent.open(login, urlencode({"prompt": "login", "login": account, "password": "x"}).encode()).url
    with pytest.raises(HTTPError) as redirect:
        agent.open(consent, b"prompt=consent")

    code = parse_qs(urlsplit(redirect.value.headers["Location"]).query)["code"][0]
    form = urlencode({"grant_type": "authorization_code", "code": code, "code_verifier": verifier, "redirect_uri": redirect_uri})
    client = base64.b64encode(f"holdfast:{quote(secret)}".encode()).decode()
    return json.load(agent.open(Request(f"{issuer}/token", form.encode(), {"Authorization": f"Basic {client}"})))


def role(name, wanted='groups = "staff"', provider="company", **settings):
    lines = [f"[role.{name}]", f'provider = "{provider}"', f"match = {{ {wanted} }}"]
    return "\n".join(lines + [f'{setting.replace("_", "-")} = "{value}"' for setting, value in settings.items()]) + "\n"


def rewrite(path, text):
    """A gateway never sees half of the file."""
    staged = path.with_suffix(".new")
    staged.write_text(text)
    staged.replace(path)


def assume(cluster, token, role="staff", **parameters):
    if not hasattr(cluster, "sts") or cluster.sts.meta.endpoint_url != cluster.endpoint:
        config = Config(retries={"total_max_attempts": 1}, parameter_validation=False)
        cluster.sts = boto3.client("sts", "us-east-1", endpoint_url=cluster.endpoint, config=config, aws_access_key_id="unused",
                                   aws_secret_access_key="unused")
    arn = f"arn:aws:iam:::role/{role}"
    return cluster.sts.assume_role_with_web_identity(RoleArn=arn, RoleSessionName="test", WebIdentityToken=token, **parameters)


def temporary_key(cluster, token, role="staff", **parameters):
    issued = assume(cluster, token, role, **parameters)["Credentials"]
    return issued["AccessKeyId"], issued["SecretAccessKey"], issued["SessionToken"]
