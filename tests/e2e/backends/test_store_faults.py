"""An S3 store behind bad links, lying proxies and narrow policies, and keys that are renewed."""
import base64
import errno
import hashlib
import itertools
import os
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support import stores
from support.servers.links import Link, certificate
from support.servers.s3_servers import s3_error
from support.sizes import MIB
from support.stores import load, save, start_copy

pytestmark = pytest.mark.root

moto, site = stores.moto, stores.site

PAGE = b"<html><body>Back soon</body></html>"


def is_data(request, operation):
    return request.operation == operation and "/data/" in request.path


def linked(site, *options, tls=None, **settings):
    c = site.process(*options, **settings)
    link = site.enter_context(Link(c.proxy.server_port, tls))
    c.options[c.options.index("--store-endpoint") + 1] = link.url
    return c.start(), link


def flip_a_bit(request, forward):
    request.body = request.body[:100] + bytes([request.body[100] ^ 1]) + request.body[101:]
    return forward()


def flip_a_bit_unchecked(request, forward):
    del request.headers["Content-MD5"]
    return flip_a_bit(request, forward)


@pytest.mark.parametrize("fault", [flip_a_bit, flip_a_bit_unchecked, lambda *_: (200, {"Content-Type": "text/html"}, PAGE),
                                   lambda *_: (200, {"Content-Type": "text/html", "ETag": '"5f3e-23"'}, PAGE)],
                         ids=["flipped", "flipped_unchecked", "page", "page_with_etag"])
def test_an_upload_that_was_damaged_or_swallowed_is_repeated(site, fault):
    c, puts = site.process().start(), itertools.count()
    c.proxy.intercept = lambda request, forward: fault(request, forward) if is_data(request, "PUT") and next(puts) < 2 else forward()
    data = save(c, "file")
    c.drop_caches()
    assert load(c, "file") == data
    _, path, headers = [seen for seen in c.proxy.seen if seen[0] == "PUT"][-1]
    stored = site.server.get(path.partition("?")[0].removeprefix("/store/"))
    assert base64.b64decode(headers["Content-MD5"]) == hashlib.md5(stored).digest()


def test_a_page_in_place_of_an_object_is_no_damage(site):
    c, gets = site.process().start(), itertools.count()
    data = save(c, "file")
    c.drop_caches()
    page = 200, {"Content-Type": "text/html", "ETag": '"5f3e-23"'}, PAGE
    c.proxy.intercept = lambda request, forward: page if is_data(request, "GET") and next(gets) < 6 else forward()
    with open(c.path("file"), "rb", buffering=0) as file:
        assert file.read(len(data)) == data
    assert c.metrics()["holdfast_store_failures_total"] == 6


def test_etags_that_are_no_md5_cost_one_read(site):
    def encrypted(_, forward):
        status, headers, body = forward()
        return status, headers | {"ETag": f'"{hashlib.md5(headers.get("ETag", "").encode()).hexdigest()}"'}, body

    c = site.process()
    c.proxy.intercept = encrypted
    c.start()
    files = {name: save(c, name) for name in "abc"}
    assert sum(operation == "GET" and "/data/" in path for operation, path, _ in c.proxy.seen) <= 1
    c.drop_caches()
    assert {name: load(c, name) for name in files} == files


def test_the_region_is_taken_from_the_error_document(site):
    refusal = s3_error(400, "AuthorizationHeaderMalformed", "<Resource>/store</Resource><Region>garage</Region>")
    c = site.process()
    c.proxy.intercept = lambda request, forward: forward() if "/garage/s3/" in request.headers["Authorization"] else refusal
    save(c.start(), "file")
    assert c.status()["store"]["region"] == "garage"


def test_a_missing_key_that_is_reported_as_denied_is_no_outage(site):
    def deny_missing(request, forward):
        is_missing = request.operation in ("GET", "DELETE") and not site.server.client.list_objects_v2(
            Bucket="store", Prefix=request.path.partition("?")[0].removeprefix("/store/"))["KeyCount"]
        return s3_error(403, "AccessDenied") if is_missing else forward()

    c = site.process("--store-timeout", "20s")
    c.proxy.intercept = deny_missing
    c.start()
    files = {"shared": save(c, "shared"), "own": save(c, "own", 3 * MIB)}
    for key in site.objects():
        site.server.client.delete_object(Bucket="store", Key=key)
    c.drop_caches()
    with pytest.raises(OSError, match="Input/output"):
        load(c, "shared")
    for name in files:
        os.unlink(c.path(name))
    wait_for("the stripes to be forgotten", lambda: c.metrics()["holdfast_meta_stripes_deleted_total"] >= 2, 30)
    assert c.status()["store"]["requests"]["failed"] == 0


@pytest.mark.full
@pytest.mark.parametrize("operation", ["GET", "DELETE"])
def test_one_denied_object_holds_up_no_other_and_is_deleted_later(site, operation):
    c = site.process().start()
    save(c, "held")
    [held] = site.objects()
    denied = s3_error(403, "AccessDenied")
    c.proxy.intercept = lambda request, forward: denied if is_data(request, operation) and held in request.path else forward()
    save(c, "other")
    os.unlink(c.path("held"))
    wait_for("the warning", lambda: any(held in warning and "AccessDenied" in warning for warning in c.status()["warnings"]), 30)
    os.unlink(c.path("other"))
    wait_for("the other object to go", lambda: list(site.objects()) == [held])
    status = c.status()
    assert (status["health"], status["store"]["state"]) == ("ok", "up")
    c.proxy.intercept = None
    site.wait_empty()
    wait_for("the warning to end", lambda: not any(held in warning for warning in c.status()["warnings"]))


@pytest.mark.parametrize("source", ["file", "profile"])
def test_renewed_keys_are_read_and_a_waiting_fsync_succeeds(site, source):
    def keys(token):
        return site.server.credentials.read_text() + f"aws_session_token = {token}\n"

    file = site.work / "keys"
    file.write_text(keys("first"))
    c = site.process("--store-timeout", "30s")
    if source == "file":
        c.options[5] = str(file)
    else:
        del c.options[4:6]
        c.env = {"AWS_EC2_METADATA_DISABLED": "true", "HOME": str(site.work), "AWS_SHARED_CREDENTIALS_FILE": str(file)}
    (site.work / "in").write_bytes(data := save(c.start(), "before"))
    file.write_text("[default]\naws_access_key_id = half")
    refusal = s3_error(403, "InvalidAccessKeyId") if source == "file" else s3_error(400, "ExpiredToken")
    c.proxy.intercept = lambda request, forward: forward() if request.headers["x-amz-security-token"] == "second" else refusal
    copy = start_copy(site.work / "in", c.path("after"))
    wait_for("rejected requests", lambda: c.metrics()["holdfast_store_failures_total"] >= 3)
    file.write_text(keys("second"))
    assert copy.wait(120) == 0
    c.drop_caches()
    assert load(c, "after") == load(c, "before") == data and site.server.secret not in c.output


@pytest.mark.parametrize("scheme", ["http", pytest.param("https", marks=pytest.mark.full)])
def test_a_retry_uses_none_of_the_old_connections(site, scheme):
    tls, authority = None, certificate(site.work, "authority")
    if scheme == "https":
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(*certificate(site.work, "server", authority))
        tls.set_alpn_protocols(["h2", "http/1.1"])
    c, link = linked(site, "--store-timeout", "12s", tls=tls, env={"SSL_CERT_FILE": str(authority[0])})
    together = threading.Barrier(4)
    c.proxy.rule = lambda operation: operation == "PUT" and together.wait(60) is None
    save(c, "opens-connections", 16 * MIB)
    c.proxy.rule = None
    link.fail_over()
    data = save(c, "file")
    assert len(link.dead) >= 4 and link.protocols <= {"http/1.1"}
    assert sum(piece.startswith(f"PUT /store/{site.prefix}/data/".encode()) for piece in list(link.tried.values())) <= 1
    c.drop_caches()
    assert load(c, "file") == data


@pytest.mark.full
def test_transfers_that_take_longer_than_the_timeout_succeed(site):
    c, link = linked(site, "--store-timeout", "6s")
    link.bytes_per_second = MIB // 2
    data = save(c, "file", 12 * MIB)
    c.drop_caches()
    assert load(c, "file") == data
    assert c.metrics()["holdfast_vfs_write_errors_total"] == 0


@pytest.mark.full
def test_a_lost_upload_ends_the_file_instead_of_leaving_zeros(site):
    def refuse_second_chunk(request, forward):
        return s3_error(500, "InternalError") if request.operation == "PUT" and b"\2" * 1000 in request.body else forward()

    c = site.process("--store-timeout", "5s").start()
    c.proxy.intercept = refuse_second_chunk
    with open(c.path("file"), "wb", buffering=0) as file, ThreadPoolExecutor(1) as pool:
        for byte in b"\1\2\3":
            file.write(bytes([byte]) * 4 * MIB)
        assert pool.submit(os.fsync, file.fileno()).exception().errno == errno.EIO
    c.proxy.intercept = None
    assert os.path.getsize(c.path("file")) == 4 * MIB
    c.restart()
    assert Path(c.path("file")).read_bytes() == b"\1" * 4 * MIB
    run(HOLDFAST, "admin", "meta", "check", "--data", c.data)


def test_a_wrong_date_of_a_proxy_does_not_reach_the_signatures(site):
    def with_wrong_date(_, forward):
        status, headers, body = forward()
        return status, headers | {"Date": "Sun, 07 Mar 2021 10:00:00 GMT"}, body

    c = site.process().start()
    c.proxy.intercept, before = with_wrong_date, len(c.proxy.seen)
    for name in ("first", "second"):
        save(c, name)

    years = [headers["x-amz-date"][:4] for _, _, headers in c.proxy.seen[before:]]
    assert len(years) >= 2 and "2021" not in years
