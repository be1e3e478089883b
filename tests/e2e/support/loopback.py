"""Nodes and remote mounts on loopback addresses, for tests that need no network faults."""
import contextlib
import http.client
import os
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import HOLDFAST, Cluster, run, wait_for

# Each test worker has its own addresses, so a stopped node finds its port free again.
SUBNET = f"127.{1 + os.getpid() // 256 % 254}.{os.getpid() % 256}."


def address(host):
    return f"{SUBNET}{ord(host) - ord('a') + 1}:7400"


class Process(Cluster):
    """`holdfast ARGS` in the directory `work`, which holds its `data` or `mnt`."""

    def __init__(self, work, args, mount=False):
        super().__init__(work, mount=mount)
        self.args = [str(arg) for arg in args]
        os.makedirs(self.mnt or self.work, exist_ok=True)

    def command(self):
        return ["env", "-C", self.work, HOLDFAST, *self.args]

    def refusal(self):
        result = run(*self.command(), check=False)
        assert result.returncode == 1 and "ready" not in result.stdout.splitlines(), result
        return result.stderr

    def get(self, path):
        connection = http.client.HTTPConnection(re.search(r"^metrics: http://(.*)", self.output, re.M)[1], timeout=60)
        with contextlib.closing(connection):
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()


def cli(node, *args, check=True):
    """Runs a command on a node, and again if an election interrupted it."""
    def attempt():
        result = run(HOLDFAST, *args, "--data", node.data, check=False, input="", env=node.env)
        interrupted = result.returncode and re.search("leader changed|begin again|not the leader|another backup", result.stderr)
        return not interrupted and result

    result = wait_for("a stable leader", attempt, 180)
    assert not check or result.returncode == 0, result
    return result


def status_when(node, condition=lambda status: True):
    """The first status from a leader that meets the condition."""
    seen = {}

    def matches():
        seen.update(node.status())
        return seen["term"] and seen["leader"] and condition(seen)

    try:
        wait_for("the expected status", matches, 120)
    except AssertionError as error:
        raise AssertionError(f"{error}; the last one: {seen}") from None
    return seen


def voters(status):
    return sorted(node["host"] for node in status["nodes"] if node["voter"])


def start_together(*nodes):
    with ThreadPoolExecutor(len(nodes)) as pool:
        list(pool.map(lambda node: node.start(120), nodes))


class Site(contextlib.ExitStack):
    """Makes processes. On exit it kills them and prints their output."""

    def __init__(self, work):
        super().__init__()
        self.work, self.tokens = Path(work), 0

    def adopt(self, process):
        self.callback(lambda: print(f"--- {process.work}\n{process.output[-4000:]}"))
        self.callback(lambda: process.process and process.kill())
        return process

    def process(self, name, *args, mount=False):
        return self.adopt(Process(self.work / name, args, mount))

    def node(self, host, *flags):
        return self.process(host, "up", "data", "--host", host, "--listen", address(host), "--s3", "0", "--metrics", "0", *flags)

    def token(self, node, *flags):
        self.tokens += 1
        path = self.work / f"{self.tokens}.token"
        path.write_text(cli(node, "cluster", "token", *flags).stdout)
        return path

    def joiner(self, host, token, *flags):
        return self.node(host, "--join", address("a"), "--token-file", token, *flags)

    def mount(self, name, hosts, bucket, token, *flags):
        source = f"{','.join(map(address, hosts))}/{bucket}"
        return self.process(name, "mount", source, "mnt", "--token-file", token, "--metrics", "0", *flags, mount=True)

    def grow(self, founder, *flags):
        token = self.token(founder)
        return founder, *(self.joiner(host, token, *flags).start() for host in "bc")

    def three_voters(self):
        nodes = self.grow(self.node("a", "--init", "--osds", 2).start(), "--osds", 2)
        status_when(nodes[0], lambda status: len(voters(status)) == 3)
        return nodes
