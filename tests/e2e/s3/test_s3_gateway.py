"""The gateway's certificates, access log, threads, domains and upload expiry."""
import base64
import hashlib
import json
import os
import socket
import ssl
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest

from cluster import HOLDFAST, run, wait_for
from signer import Signer, raw, sha
from support.s3.access import Authority, client, create_key, form_body, gateway, http, outcome


@pytest.fixture
def authority(work):
    return Authority(work)


def address(cluster):
    return "127.0.0.1", int(cluster.endpoint.rpartition(":")[2])


def connect(cluster, authority):
    context = ssl.create_default_context(cafile=authority.certificate)
    return context.wrap_socket(socket.create_connection(address(cluster), 60), server_hostname="127.0.0.1")


def served_name(cluster, authority):
    with connect(cluster, authority) as connection:
        return connection.getpeercert()["subject"][0][0][1]


def test_a_certificate_is_replaced_without_a_restart_once_its_key_matches(work, authority):
    (certificate, key), (new_certificate, new_key) = authority.issue("first"), authority.issue("second", ["rsa:2048"])
    with gateway(work, "--tls-cert", certificate, "--tls-key", key, "--s3-threads", 1) as c:
        assert c.endpoint.startswith("https://") and c.status()["address"] == c.endpoint
        status, text = raw(c, "GET", "/")
        assert status == 400 and "https://" in text
        # The first connection never begins its handshake.
        with socket.create_connection(address(c)), connect(c, authority) as established:
            new_certificate.rename(certificate)
            wait_for("the warning", lambda: "does not match" in c.output)
            assert served_name(c, authority) == "first"
            key.unlink()
            key.symlink_to(new_key)
            wait_for("the new certificate", lambda: served_name(c, authority) == "second")
            established.sendall(b"GET / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
            assert established.recv(12) == b"HTTP/1.1 403"
            c.stop()


def test_one_indented_utf16_file_with_the_key_and_a_reversed_chain(work, authority):
    text = "".join(path.read_text().strip() for path in [authority.certificate, *authority.issue("leaf")])
    bundle = Path(work, "bundle.pem")
    bundle.write_bytes(("Bag Attributes\n" + text).replace("\n", " \r\n  ").encode("utf-16"))
    with gateway(work, "--tls-cert", bundle, "--tls-key", bundle) as c:
        assert served_name(c, authority) == "leaf"


def test_unusable_files_stop_the_startup_before_it_writes(work, authority):
    certificate, key = authority.issue("leaf")
    run("openssl", "pkey", "-in", key, "-aes128", "-passout", "pass:secret", "-out", f"{work}/locked")
    Path(work, "cut").write_text(key.read_text()[:150])
    with_key = ["--tls-cert", certificate, "--tls-key"]
    for flags, message in [([*with_key, "absent"], "cannot read"), ([*with_key, "locked"], "passphrase"), ([*with_key, "cut"], "damaged"),
                           ([*with_key, authority.key], "does not match"), ([*with_key, certificate], "no private key"),
                           (with_key[:2], "--tls-key"), (["--access-log", "absent/log"], "cannot open --access-log")]:
        refused = run(HOLDFAST, "up", "data", "--s3", "127.0.0.1:0", *flags, cwd=work, check=False)
        assert refused.returncode and message in refused.stderr and key.read_text().splitlines()[1] not in refused.stderr
        assert not Path(work, "data").exists()


def test_the_access_log_has_every_request_and_no_signature(work):
    log = Path(work, "logs/access.log")
    log.parent.mkdir()
    with gateway(work, "--access-log", log) as c:
        key, target = create_key(c, "--read-only"), {"Bucket": "home", "Key": 'a"\nb'}
        request_id = c.s3().put_object(**target, Body=b"x" * 300_000)["ResponseMetadata"]["RequestId"]
        wait_for("the first line", lambda: log.read_text().endswith("\n"))
        expected = {"request_id": request_id, "access_key": c.keys[0], "operation": "put_object", "path": "/home/a%22%0Ab", "status": 200,
                    "request_bytes": 300_000, "remote": "127.0.0.1", "error": None}
        assert json.loads(log.read_text()).items() >= expected.items() and log.stat().st_mode & 0o077 == 0

        log.parent.rename(f"{work}/rotated")
        c.s3().list_buckets()
        wait_for("the warning", lambda: "cannot write the access log" in c.output)
        log.parent.mkdir()
        url = client(c, key, signature_version="s3v4").generate_presigned_url("get_object", target)
        raw(c, "GET", url.removeprefix(c.endpoint))
        outcome(client(c, key).delete_object, **target)
        outcome(client(c, (key[0], "wrong")).put_object, **target)
        c.stop()
    entries = [json.loads(line) for line in log.read_text().splitlines() if line]
    assert sorted((e["method"], e["access_key"], e["status"], e["error"]) for e in entries) == [
        ("DELETE", key[0], 403, "AccessDenied"), ("GET", key[0], 200, None), ("PUT", None, 403, "SignatureDoesNotMatch")]
    assert [e["response_bytes"] for e in entries if e["method"] == "GET"] == [300_000]
    assert url[-64:] not in log.read_text() and key[1] not in log.read_text()


def test_the_access_log_names_the_error_of_a_head_request(work):
    log = Path(work, "access.log")
    with gateway(work, "--access-log", log) as c:
        target = {"Bucket": "home", "Key": "absent"}
        for key in [c.keys, (c.keys[0], "wrong"), ("UNKNOWN", "wrong")]:
            outcome(client(c, key).head_object, **target)
        for_get = client(c, c.keys, signature_version="s3v4").generate_presigned_url("get_object", target)
        assert raw(c, "HEAD", for_get.removeprefix(c.endpoint))[0] == 403
        c.stop()

    errors = [entry["error"] for entry in map(json.loads, log.read_text().splitlines()) if entry["method"] == "HEAD"]
    assert sorted(errors) == ["InvalidAccessKeyId", "NoSuchKey", "SignatureDoesNotMatch", "SignatureDoesNotMatch"]


def test_concurrent_uploads_on_several_threads_keep_their_hashes(work):
    def round_trip(size):
        data, target = os.urandom(size), {"Bucket": "home", "Key": str(size)}
        assert s3.put_object(**target, Body=data)["ETag"] == f'"{hashlib.md5(data).hexdigest()}"'
        assert s3.get_object(**target)["Body"].read() == data

    with gateway(work, "--s3-threads", 2, osds=3) as c, ThreadPoolExecutor(6) as pool:
        s3 = c.s3()
        list(pool.map(round_trip, [0, 300_001, (4 << 20) - 1, 4 << 20, (4 << 20) + 1, 9_000_003]))
        # These checksums reuse the ETag's hash and the signature's hash. A wrong one must still be refused.
        data, other = os.urandom(300_000), b"other"
        for algorithm in ["md5", "sha256"]:
            for signed, summed, status in [(data, data, 200), (data, other, 400), (other, other, 400)]:
                checksum = {f"x-amz-checksum-{algorithm}": base64.b64encode(hashlib.new(algorithm, summed).digest()).decode()}
                assert raw(c, "PUT", "/home/sum", Signer(c).headers("PUT", "/home/sum", sha(signed), checksum)[0], data)[0] == status
        c.stop()


def test_buckets_as_host_names(work, monkeypatch):
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _host, *args, **options: resolve("127.0.0.1", *args, **options))
    with gateway(work, "--s3-domain", "test,S3.Test") as c:
        named = SimpleNamespace(endpoint=c.endpoint.replace("127.0.0.1", "s3.test"))
        by_path = client(named, c.keys, proxies={}, s3={"addressing_style": "path"})
        for version, bucket in [("s3v4", "four"), ("s3", "two")]:
            s3 = client(named, c.keys, proxies={}, s3={"addressing_style": "virtual"}, signature_version=version)
            target = {"Bucket": bucket, "Key": "A_b/ü +"}
            s3.create_bucket(Bucket=bucket)
            s3.put_object(**target, Body=b"data")
            assert by_path.get_object(**target)["Body"].read() == b"data"
            url = urllib.parse.urlsplit(s3.generate_presigned_url("get_object", target))
            assert url.hostname == f"{bucket}.s3.test"
            assert raw(c, "GET", f"{url.path}?{url.query}", {"Host": url.netloc}) == (200, "data")
            assert raw(c, "GET", f"{url.path}?{url.query}", {"Host": url.netloc.replace(bucket, "home")})[0] == 403
            headers, body = form_body(s3.generate_presigned_post(bucket, "form")["fields"], b"data")
            assert http(c, "POST", "/", headers | {"Host": url.netloc}, body).getheader("Location") == f"http://{url.netloc}/form"
            assert [entry["Key"] for entry in s3.list_objects(Bucket=bucket)["Contents"]] == [target["Key"], "form"]
        assert "InvalidBucketName" in raw(c, "GET", "/", {"Host": "home/k.s3.test"})[1]
    assert "without a scheme or port" in run(HOLDFAST, "up", work, "--s3", "0", "--s3-domain", "s3.test:9000", check=False).stderr


def test_only_idle_uploads_expire(work):
    with gateway(work, "--s3-upload-expiry", "3s") as c:
        s3 = c.s3()
        s3.create_bucket(Bucket="flat")
        active = {"Bucket": "home", "Key": "active"}
        active["UploadId"] = s3.create_multipart_upload(**active)["UploadId"]

        def idle_uploads_left():
            s3.upload_part(**active, PartNumber=1, Body=b"data")
            return sum(len(s3.list_multipart_uploads(Bucket=bucket, Prefix="idle").get("Uploads", [])) for bucket in ["home", "flat"])

        for bucket in ["home", "flat"]:
            s3.create_multipart_upload(Bucket=bucket, Key="idle")
        assert idle_uploads_left() == 2
        wait_for("the expiry", lambda: idle_uploads_left() == 0)
        assert len(s3.list_parts(**active)["Parts"]) == 1

        def workers():
            return {worker["name"]: worker for worker in c.status()["workers"]}

        wait_for("status to count them", lambda: workers()["s3-expiry"]["done"] == 2)
        for name in ["osd-hangs", "osd-files", "osd-losses", "log-copies"]:
            wait_for(f"progress of {name}", lambda name=name: workers()[name]["done"] > 0)
        assert {"reaper", "cleaner", "osd-index", "checkpoints"} <= workers().keys()
        assert [name for name, worker in workers().items() if worker["state"] == "stopped" or worker["last_error"]] == []
