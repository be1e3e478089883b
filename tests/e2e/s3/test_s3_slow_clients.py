"""Slow clients neither block other clients nor push the process past its memory limit."""
import contextlib
import http.client
import os
import pathlib
import resource
import socket
import urllib.parse

import pytest

from cluster import Cluster, wait_for
from signer import Signer, raw

CLIENTS = 1000
# The documented memory for code and request buffers, beside --memory.
OVERHEAD_MIB = 100
DATA = os.urandom(8 << 20)


@pytest.fixture(params=[256, pytest.param(1024, marks=pytest.mark.full)])
def server(request, work):
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    cluster = Cluster(work, osds=1, mount=False, options=["--memory", f"{request.param}M"]).start()
    cluster.memory_mib = request.param
    cluster.s3().put_object(Bucket="home", Key="large", Body=DATA)
    yield cluster
    cluster.destroy()


def begin(stack, server, method, path, payload="UNSIGNED-PAYLOAD", headers=None):
    """Opens a connection and sends the header of a request."""
    address = urllib.parse.urlparse(server.endpoint)
    client = stack.enter_context(socket.create_connection((address.hostname, address.port), timeout=30))
    signed, _ = Signer(server).headers(method, path, payload, headers or {})
    client.sendall("\r\n".join([f"{method} {path} HTTP/1.1", *(f"{name}: {value}" for name, value in signed.items()), "", ""]).encode())
    return client


def response(client):
    reply = http.client.HTTPResponse(client)
    reply.begin()
    assert reply.status == 200
    return reply


def assert_others_are_served(server, operation):
    wait_for("all requests to begin", lambda: server.metrics().get(f'holdfast_s3_requests_total{{op="{operation}"}}', 0) >= CLIENTS)
    for body in ("small", "large" * 1_000_000):
        for method, sent, expected in [("PUT", body, ""), ("GET", None, body)]:
            headers, _ = Signer(server).headers(method, "/home/other", "UNSIGNED-PAYLOAD")
            assert raw(server, method, "/home/other", headers, sent) == (200, expected)
    s3 = server.s3()
    s3.create_bucket(Bucket="copies")
    s3.copy_object(Bucket="copies", Key="large", CopySource="home/large")
    assert server.metrics()["holdfast_s3_connections"] >= CLIENTS, "no slow client was dropped"
    peak_mib = int(pathlib.Path(f"/proc/{server.process.pid}/status").read_text().split("VmHWM:")[1].split()[0]) >> 10
    print(f"peak resident memory: {peak_mib} MiB")
    assert peak_mib <= server.memory_mib + OVERHEAD_MIB


def test_a_thousand_slow_downloads_block_nobody(server):
    with contextlib.ExitStack() as stack:
        clients = [begin(stack, server, "GET", "/home/large") for _ in range(CLIENTS)]
        replies = [stack.enter_context(response(client)) for client in clients]
        assert all(reply.read(1000) == DATA[:1000] for reply in replies)
        assert_others_are_served(server, "get_object")
        assert all(reply.read() == DATA[1000:] for reply in (replies[0], replies[-1]))


def test_a_thousand_slow_uploads_block_nobody(server):
    # Every second client uses aws-chunked encoding, with the chunks of 1 MiB that botocore sends.
    chunked = b"".join(b"100000\r\n" + DATA[at:at + (1 << 20)] + b"\r\n" for at in range(0, len(DATA), 1 << 20)) + b"0\r\n\r\n"
    framing = {"x-amz-decoded-content-length": str(len(DATA)), "x-amz-trailer": ""}
    forms = [(DATA, "UNSIGNED-PAYLOAD", {}), (chunked, "STREAMING-UNSIGNED-PAYLOAD-TRAILER", framing)]
    sent = 150_000
    with contextlib.ExitStack() as stack:
        clients = []
        for n in range(CLIENTS):
            body, payload, headers = forms[n % 2]
            clients.append(begin(stack, server, "PUT", f"/home/slow{n}", payload, headers | {"content-length": str(len(body))}))
            clients[n].sendall(body[:sent])
        assert_others_are_served(server, "put_object")
        for n in (0, CLIENTS - 1):
            clients[n].sendall(forms[n % 2][0][sent:])
            response(clients[n]).close()
            assert server.s3().get_object(Bucket="home", Key=f"slow{n}")["Body"].read() == DATA
