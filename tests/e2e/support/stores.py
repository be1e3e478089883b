"""Clusters that keep their data in an S3 store."""
import contextlib
import os
import secrets
import subprocess
import threading
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support.servers.etcd_servers import cli
from support.servers.s3_servers import Moto, Proxy

LISTEN = ["--listen", "127.0.0.1:0", "--init"]


@pytest.fixture(scope="module")
def moto(module_work):
    with Moto(module_work) as server:
        yield server


class Site(contextlib.ExitStack):
    """A new prefix, and the processes of one test."""

    def __init__(self, server, work):
        super().__init__()
        self.server, self.work, self.prefix = server, Path(work), secrets.token_hex(4)

    def process(self, *options, name="a", **settings):
        """Each process reaches the server through a proxy of its own."""
        proxy = self.enter_context(Proxy(self.server))
        c = self.server.cluster(self.work / name, self.prefix, *options, endpoint=proxy.endpoint, **settings)
        c.proxy = proxy
        self.callback(lambda: print(f"==== {name}\n{c.output}"))
        self.callback(lambda: c.process and c.kill())
        return c

    def objects(self):
        return self.server.keys(f"{self.prefix}/data")

    def wait_empty(self):
        permanent = {f"{self.prefix}/history", f"{self.prefix}/holdfast.json"}
        wait_for("an empty prefix", lambda: set(self.server.keys(self.prefix)) == permanent, 120)

    def gate(self):
        """An event that is set at the end of the test at the latest."""
        event = threading.Event()
        self.callback(event.set)
        return event


@pytest.fixture
def site(moto, work):
    with Site(moto, work) as site:
        yield site


def save(c, name, size=100_000):
    """Writes and fsyncs a file that is too large to be inline."""
    data = os.urandom(size)
    with open(c.path(name), "wb", buffering=0) as file:
        assert file.write(data) == size
        os.fsync(file.fileno())
    return data


def load(c, name):
    return Path(c.path(name)).read_bytes()


def start_copy(source, target):
    """Copies and fsyncs in a child. A file that is blocked in this process would also block the start of `holdfast status`."""
    return subprocess.Popen(["dd", f"if={source}", f"of={target}", "bs=1M", "conv=fsync", "status=none"])


def refusal(*args, **options):
    result = run(HOLDFAST, "up", *args, check=False, **options)
    assert result.returncode in (1, 2) and "ready" not in result.stdout
    return result.stderr


def token(node, *flags):
    path = Path(node.work, secrets.token_hex(4))
    path.write_text(run(HOLDFAST, "cluster", "token", *flags, "--data", node.data).stdout)
    return str(path)


def address(node):
    return next(line for line in node.lines if line.startswith("cluster: ")).split()[1]


def key_file(directory, name="key", text=None):
    path = Path(directory, name)
    path.touch(0o600)
    path.write_text(text or secrets.token_hex(32) + "\n")
    return str(path)


def objects(server, prefix):
    return {key: server.get(key) for key in server.keys(prefix)}


class Source(Cluster):
    """A running cluster that `target` replicates as the bucket `copy`. `states` has its contents after each change."""

    def __init__(self, site, target):
        super().__init__(site.work / "source", osds=1, mount=False, options=LISTEN)
        site.callback(lambda: self.process and self.kill())
        self.client, self.states = self.start().s3(), [{}]
        self.token = token(self, "create", "b", "--replica", "--bucket", "home")
        cli(target, "replica", "create", "copy", "--from", f"{address(self)}/home", "--token-file", self.token, "--every", "1h")
        cli(target, "replica", "sync", "copy")

    def change(self):
        written = {"telltale": os.urandom(200_000), f"d/small-{len(self.states)}": os.urandom(100)}
        for key, body in written.items():
            self.client.put_object(Bucket="home", Key=key, Body=body)
        self.states.append(self.states[-1] | written)

    def replicate(self, target):
        self.change()
        cli(target, "replica", "sync", "copy")


def contents(c):
    s3 = c.s3()
    keys = [item["Key"] for item in s3.list_objects_v2(Bucket="copy").get("Contents", [])]
    return {key: s3.get_object(Bucket="copy", Key=key)["Body"].read() for key in keys}
