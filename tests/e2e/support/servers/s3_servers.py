"""S3 servers that are not Holdfast, on loopback, and a proxy that injects faults in front of them."""
import contextlib
import http.client
import http.server
import os
import secrets
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from cluster import Cluster, wait_for

# Every process that a test starts inherits this.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"

BUCKET = "store"
# `moto_server` would guess the service anew for each request.
MOTO = """
import logging, sys
from moto.moto_server.werkzeug_app import create_backend_app
from werkzeug.serving import make_server
logging.getLogger("werkzeug").setLevel(logging.ERROR)
make_server("127.0.0.1", int(sys.argv[1]), create_backend_app("s3"), threaded=True).serve_forever()
"""


def reserve_port():
    """A socket that keeps other tests off a port. A server with SO_REUSEADDR can still listen there."""
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    return holder


class Server:
    """A server with one empty bucket. Use it as a context manager."""

    def __init__(self, work):
        self.dir = Path(tempfile.mkdtemp(prefix="s3-", dir=work))
        self.holder, self.process = reserve_port(), None
        self.port = self.holder.getsockname()[1]
        self.endpoint = f"http://127.0.0.1:{self.port}"
        self.key, self.secret = secrets.token_hex(8), secrets.token_hex(16)
        self.credentials = self.dir / "credentials"
        self.credentials.touch(0o600)
        self.credentials.write_text(f"[default]\naws_access_key_id = {self.key}\naws_secret_access_key = {self.secret}\n")
        self.client = self.connect(self.endpoint)

    def connect(self, endpoint):
        config = Config(s3={"addressing_style": "path"}, signature_version="s3v4", retries={"total_max_attempts": 1}, proxies={},
                        request_checksum_calculation="when_required")
        return boto3.client("s3", "us-east-1", endpoint_url=endpoint, aws_access_key_id=self.key, aws_secret_access_key=self.secret,
                            config=config)

    def __enter__(self):
        with contextlib.ExitStack() as on_error:
            on_error.push(self)
            self.start()
            self.client.create_bucket(Bucket=BUCKET)
            on_error.pop_all()
        return self

    def __exit__(self, *_):
        self.kill()
        self.holder.close()

    def start(self):
        def answers():
            assert self.process.poll() is None, (self.dir / "log").read_text()
            with contextlib.suppress(BotoCoreError, ClientError):
                return self.client.list_buckets()

        command, env = self.command()
        with open(self.dir / "log", "ab") as log:
            self.process = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *command], stdout=log, stderr=log, env=os.environ | env)
        wait_for("the S3 server to answer", answers, 120)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait(60)

    def flags(self, prefix, endpoint=None):
        return ["--store", f"s3://{BUCKET}/{prefix}", "--store-endpoint", endpoint or self.endpoint,
                "--store-credentials", str(self.credentials)]

    def cluster(self, work, prefix, *options, endpoint=None, **settings):
        """A Holdfast process on this server that has not been started."""
        return Cluster(work, osds=None, options=[*self.flags(prefix, endpoint), *options], **settings)

    def keys(self, prefix):
        """The size of each object below a prefix."""
        pages = self.client.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix=f"{prefix}/")
        return {item["Key"]: item["Size"] for page in pages for item in page.get("Contents", [])}

    def get(self, key):
        return self.client.get_object(Bucket=BUCKET, Key=key)["Body"].read()

    def put(self, key, body):
        self.client.put_object(Bucket=BUCKET, Key=key, Body=body)


class Moto(Server):
    """Keeps its objects in memory and accepts any credentials."""

    def command(self):
        return [sys.executable, "-c", MOTO, str(self.port)], {}


class Minio(Server):
    program = shutil.which("minio", path=os.pathsep.join([f"{sys.prefix}/minio/bin", os.environ["PATH"]]))

    def command(self):
        assert self.program, "MinIO is missing: install micromamba and run `scripts/deps.sh .venv full`, or put minio on the PATH"
        env = {"MINIO_ROOT_USER": self.key, "MINIO_ROOT_PASSWORD": self.secret, "MINIO_UPDATE": "off", "MINIO_BROWSER": "off",
               "MINIO_CALLHOME_ENABLE": "off", "HOME": str(self.dir)}
        return [self.program, "server", "--quiet", "--address", f"127.0.0.1:{self.port}", str(self.dir / "data")], env


def s3_error(status, code, elements=""):
    return status, {}, f"<Error><Code>{code}</Code><Message>injected</Message>{elements}</Error>".encode()


class Proxy(http.server.ThreadingHTTPServer):
    """Passes requests to a server, and records them in `seen` as (PUT, GET, LIST or DELETE, path, headers).
    Requests for the history of the metadata count as "PUT history" and "GET history".

    `rule(operation)` runs first. It may block, or return (status, S3 error code) to answer in the server's place.
    `intercept(request, forward)` can change the request or the reply. It returns (status, headers, body), as `forward()` does.
    """

    request_queue_size = 256

    def __init__(self, upstream):
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.upstream, self.endpoint = upstream, f"http://127.0.0.1:{self.server_port}"
        self.seen, self.rule, self.intercept = [], None, None
        # Listings are cut into pages of this size. That breaks the signature, so it works only with moto.
        self.page_size = None
        threading.Thread(target=self.serve_forever, args=(0.1,), daemon=True).start()

    def count(self, operation):
        return sum(seen[0] == operation for seen in self.seen)

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class Forwarder(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def forward(self):
        length = int(self.headers.get("Content-Length", 0))
        self.body = self.rfile.read(length)
        if len(self.body) < length:
            return
        self.operation, rule, intercept = "LIST" if "list-type=" in self.path else self.command, self.server.rule, self.server.intercept
        if self.path.partition("?")[0].endswith("/history"):
            self.operation += " history"
        self.server.seen.append((self.operation, self.path, self.headers))
        if fault := rule and rule(self.operation):
            status, headers, reply = s3_error(*fault)
        else:
            status, headers, reply = intercept(self, self.ask_upstream) if intercept else self.ask_upstream()
        self.send_response_only(status)
        for name, value in (headers | {"Content-Length": str(len(reply))}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(reply)

    def ask_upstream(self):
        paging = f"&max-keys={self.server.page_size}" if self.operation == "LIST" and self.server.page_size else ""
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.server.upstream.port)) as connection:
            connection.request(self.command, self.path + paging, self.body, dict(self.headers))
            response = connection.getresponse()
            headers = {name: response.headers[name] for name in ("ETag", "Content-Range", "Content-Type") if name in response.headers}
            return response.status, headers, response.read()

    do_GET = do_PUT = do_DELETE = forward

    def handle(self):
        with contextlib.suppress(OSError):  # the client was killed
            super().handle()
