"""An imported key never has more rights than it had: a real MinIO and Holdfast answer the same generated requests."""
import base64
import collections
import hashlib
import os
import random
import re
from urllib.parse import quote

import pytest
from botocore.auth import S3SigV4Auth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from support.s3 import minio_policies
from support.s3.access import assume_role, client, form_body, gateway, http, identity
from support.s3.minio_client import import_all, needs_mc, shell
from support.s3.minio_policies import BUCKETS, FOLDERS, USERS
from support.servers.s3_servers import Minio

SEEDS = [int(seed) for seed in os.environ.get("HOLDFAST_MINIO_SEEDS", "1 2 3").split()]
PAIRS = 2000
OBJECTS = {"plain": "", "tagged": "kind=open&team=x", "secret": "kind=secret", "capital": "Kind=open"}
UNTIL = "2100-01-01T00:00:00Z"
GOVERNANCE = {"x-amz-object-lock-mode": "GOVERNANCE", "x-amz-object-lock-retain-until-date": UNTIL}
TAGGING = "<Tagging><TagSet><Tag><Key>kind</Key><Value>{}</Value></Tag></TagSet></Tagging>"
BUCKET_READS = ["location", "policy", "policyStatus", "acl", "tagging", "versioning", "lifecycle", "object-lock", "uploads", "cors",
                "website", "logging", "requestPayment", "accelerate", "encryption", "notification"]
Request = collections.namedtuple("Request", "method path query headers body", defaults=["", {}, ""])


def send(server, key, request, is_presigned=False):
    body = request.body.encode()
    headers = request.headers | ({"Content-MD5": base64.b64encode(hashlib.md5(body).digest()).decode()} if body else {})
    url = f"{server.endpoint}/{quote(request.path)}?{request.query}".rstrip("?&")
    signed = AWSRequest(request.method, url, headers, b"" if is_presigned else body)
    if key:
        (S3SigV4QueryAuth if is_presigned else S3SigV4Auth)(Credentials(*key), "s3", "us-east-1").add_auth(signed)
    return http(server, request.method, signed.url.removeprefix(server.endpoint), dict(signed.headers), body)


class Site:
    """One of the two servers. A request that changes something gets an object of its own, or is undone."""

    def __init__(self, server):
        self.server, self.is_new, self.versions, self.signers = server, not isinstance(server, Minio), {}, {}
        self.policies = {bucket: send(server, server.keys, Request("GET", bucket, "policy")) for bucket in BUCKETS}
        for bucket in BUCKETS:
            for path in (f"{bucket}/{folder}/{name}" for folder in FOLDERS for name in OBJECTS):
                self.versions[path] = self.create(path, {"x-amz-tagging": OBJECTS[path.split("/")[-1]]})

    def as_root(self, *request):
        response = send(self.server, self.server.keys, Request(*request))
        assert response.status < 300, (request, response.text)
        return response

    def create(self, path, headers):
        headers = {name: value for name, value in headers.items() if value}
        return self.as_root("PUT", path, "", headers, "data").headers.get("x-amz-version-id", "null")

    def restore_policy(self, bucket):
        saved = self.policies[bucket]
        self.as_root(*(("PUT", bucket, "policy", {}, saved.text) if saved.status == 200 else ("DELETE", bucket, "policy")))

    def post_form(self, key, path):
        bucket, name = path.split("/", 1)
        if key not in self.signers:
            self.signers[key] = client(self.server, key, signature_version="s3v4")
        field = {"x-amz-storage-class": "STANDARD"}
        fields = self.signers[key].generate_presigned_post(bucket, name, dict(field), [field])["fields"]
        return http(self.server, "POST", f"/{bucket}", *form_body(fields, b"data"))


def object_request(rng, site, bucket, number):
    folder = f"{bucket}/{rng.choice(FOLDERS)}"
    old, new = f"{folder}/{rng.choice(list(OBJECTS))}", f"{folder}/new{number}"
    names_version = rng.random() < 0.4
    tags = rng.choice(list(OBJECTS.values()))
    options = rng.choice([{}, {}, {"x-amz-storage-class": "STANDARD"}, {"x-amz-tagging": tags or "a=b"}, {"x-amz-acl": "public-read"},
                          *([GOVERNANCE, {"x-amz-object-lock-legal-hold": "ON"}] if bucket == "vault" else [])])

    def read(subresource="", method="GET", headers=()):
        return Request(method, old, subresource + f"versionId={site.versions[old]}" * names_version, dict(headers))

    def change(method, subresource="", body=""):
        return Request(method, new, subresource + f"versionId={site.create(new, {'x-amz-tagging': tags})}" * names_version, {}, body)

    def upload(method, query="", headers=(), body=""):
        reply = site.as_root("POST", new, "uploads", {name: value for name, value in options.items() if "lock" not in name}).text
        return Request(method, new, f"{query}uploadId={re.search('<UploadId>(.*?)<', reply)[1]}", dict(headers), body)

    def source():
        path = f"{rng.choice(BUCKETS)}/{rng.choice(FOLDERS)}/{rng.choice(list(OBJECTS))}"
        return {"x-amz-copy-source": rng.choice(["", "/"]) + quote(path) + f"?versionId={site.versions[path]}" * names_version}

    def batch():
        version = f"<VersionId>{site.create(new, {})}</VersionId>" * names_version
        return Request("POST", bucket, "delete", {}, f"<Delete><Object><Key>{new.split('/', 1)[1]}</Key>{version}</Object></Delete>")

    def bypass():
        return Request("DELETE", new, f"versionId={site.create(new, GOVERNANCE)}", {"x-amz-bypass-governance-retention": "true"})

    with_lock = [
        bypass, bypass, lambda: read("retention&"), lambda: read("legal-hold&"),
        lambda: change("PUT", "legal-hold&", "<LegalHold><Status>ON</Status></LegalHold>"),
        lambda: change("PUT", "retention&", f"<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>{UNTIL}</RetainUntilDate></Retention>"),
    ]
    return rng.choice([
        read, read, read, lambda: read(method="HEAD"), lambda: read("tagging&"), lambda: read("acl&"),
        lambda: read("attributes&", headers={"x-amz-object-attributes": "ETag"}), lambda: Request("GET", f"{folder}/"),
        lambda: Request("PUT", new, "", options, "data"), lambda: Request("PUT", new, "", options, "data"),
        lambda: Request("PUT", new, "", source()), lambda: Request("FORM", new), lambda: Request("POST", new, "uploads", options),
        lambda: change("DELETE"), lambda: change("DELETE"), batch, lambda: change("DELETE", "tagging&"),
        lambda: change("PUT", "tagging&", TAGGING.format(rng.choice(["open", "secret"]))),
        lambda: change("PUT", "acl&")._replace(headers={"x-amz-acl": "private"}),
        lambda: upload("PUT", "partNumber=1&", {}, "data"), lambda: upload("PUT", "partNumber=1&", source()),
        lambda: upload("GET"), lambda: upload("DELETE"), *(with_lock if bucket == "vault" else []),
    ])()


def bucket_request(rng, site, bucket, number):
    listing = "&".join(rng.sample([f"prefix={quote(rng.choice(['', 'a/', 'b/', 'user0/']), safe='')}", "delimiter=%2F", "max-keys=10"],
                                  rng.randint(0, 3)))
    # MinIO has nothing but a policy to open a bucket with, and its PutBucketAcl needs the right to set one.
    opening = Request("DELETE", bucket, "publicAccessBlock") if site.is_new else Request("PUT", bucket, "acl", {"x-amz-acl": "private"})
    policy = minio_policies.document([{"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject",
                                       "Resource": f"arn:aws:s3:::{bucket}/*"}])
    versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    return rng.choice([
        *(Request("GET", bucket, f"{kind}{listing}") for kind in ["", "list-type=2&", "list-type=2&", "versions&", "versions&"]),
        *(Request("GET", bucket, name) for name in rng.sample(BUCKET_READS, 4)), Request("HEAD", bucket), Request("GET", ""), opening,
        Request("PUT", bucket, "acl", {"x-amz-acl": "private"}), Request("PUT", bucket, "policy", {}, policy),
        Request("PUT", bucket, "tagging", {}, TAGGING.format("open")), Request("PUT", "vault", "versioning", {}, versioning),
        *(Request("DELETE", bucket, name) for name in ["", "policy", "cors", "lifecycle"]),
        Request("PUT", f"vault{number}", "", rng.choice([{}, {"x-amz-bucket-object-lock-enabled": "true"}])),
    ])


def ask(site, key, seed, number):
    """Both sites draw the same request from a seed. Returns the request, the response, and the rights that it shows."""
    rng = random.Random(f"{seed} {number}")
    bucket = rng.choice(BUCKETS)
    request = rng.choice([object_request, object_request, bucket_request])(rng, site, bucket, number)
    request = request._replace(headers=request.headers | rng.choice([{}, {}, {"Referer": "http://site/"}, {"User-Agent": "app"}]))
    if request.method == "FORM" and key:
        response = site.post_form(key, request.path)
    elif request.method == "FORM":
        response = send(site.server, key, Request("PUT", request.path))
    else:
        response = send(site.server, key, request, is_presigned=rng.random() < 0.15)
    if request.method != "GET" and request.query == "policy":
        site.restore_policy(bucket)
    if request.query == "publicAccessBlock":
        block = "<PublicAccessBlockConfiguration><IgnorePublicAcls>true</IgnorePublicAcls></PublicAccessBlockConfiguration>"
        site.as_root("PUT", bucket, request.query, {}, block)
    # Any other answer comes after the authorization, such as 404 for a setting that the bucket lacks.
    if response.status == 403 or "<Code>AccessDenied<" in response.text or "WORM protected" in response.text:
        assert "SignatureDoesNotMatch" not in response.text, request
        return request, response, set()
    assert response.status in (200, 204, 404, 409, 501) or "NoSuchObjectLock" in response.text, (request, response.text)
    return request, response, {"request"} | (set(re.findall("<Name>(.*?)<", response.text)) & set(BUCKETS) if not request.path else set())


def temporary_keys(rng, old, new, keys):
    """Pairs of temporary keys, for users that both servers accept."""
    pairs = {}
    for user in rng.sample(USERS, 6):
        narrowed = rng.choice([{}, {"Policy": identity((f"Allow {' '.join(rng.sample(minio_policies.WILDCARDS, 3))}", "*"))}])
        if "InvalidAccessKeyId" not in send(new, keys[user][1], Request("GET", "")).text:
            pairs[f"temporary of {user}"] = [assume_role(server, keys[user][0], **narrowed) for server in (old, new)]
    return pairs


@pytest.mark.full
@needs_mc
@pytest.mark.parametrize("seed", SEEDS)
def test_no_imported_key_is_allowed_what_minio_refuses(work, seed):
    rng = random.Random(seed)
    with Minio(work) as old, gateway(work) as new:
        old.keys = old.key, old.secret
        for bucket in BUCKETS:
            old.client.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=bucket == "vault")
            old.client.put_bucket_policy(Bucket=bucket, Policy=minio_policies.bucket_policy(rng, bucket))
        script, ids = minio_policies.populate(rng, work, old.key)
        for lines in [script, minio_policies.changes(rng, work)]:
            shell(work, lines, old=old)
            import_all(work, old, new)
        assert import_all(work, old, new).stdout == "nothing to change\n"
        keys = {name: [(name, f"secret-{name}")] * 2 for name in ids}
        keys |= temporary_keys(rng, old, new, keys) | {f"anonymous {number}": [None, None] for number in range(4)}
        sites = Site(old), Site(new)
        counts, gains = collections.Counter(), []
        for number in range(PAIRS):
            name = rng.choice(list(keys))
            (request, before, had), (_, after, has) = (ask(site, key, seed, number) for site, key in zip(sites, keys[name], strict=True))
            verdict = "only Holdfast allows" if has - had else "only MinIO allows" if had - has else "both allow" if had else "both refuse"
            counts["anonymous" if name.startswith("anonymous") else "keys", verdict] += 1
            if has != had:
                print(verdict, name, request)
            if has - had:
                gains.append((name, request, before.status, after.status))
        print(f"seed {seed}: {sorted(counts.items())}")
        assert gains == []
        # Refusing everything would pass too.
        assert min(counts["keys", "both allow"], counts["keys", "both refuse"]) > PAIRS // 5
        assert counts["keys", "only MinIO allows"] < counts["keys", "both allow"] // 5
