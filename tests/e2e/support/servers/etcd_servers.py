"""Real etcd servers on loopback, a proxy that loses replies, and Holdfast processes that use them."""
import base64
import contextlib
import json
import os
import shutil
import socket
import socketserver
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support.servers.s3_servers import Moto, reserve_port
from support.tiers import require_root

PREFIX = "/holdfast"
# ETCD_* and ETCDCTL_* variables must not lead a test to the machine's own etcd.
ENVIRONMENT = {"PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])}


def program(name):
    path = shutil.which(name, path=ENVIRONMENT["PATH"])
    if not path:
        require_root(f"installing {name}")
    assert path, f"{name} is missing: run `scripts/deps.sh .venv test`"
    return path


class Member:
    def __init__(self, site, scheme):
        self.dir = Path(tempfile.mkdtemp(prefix="etcd-", dir=site.work))
        self.port = site.port()
        self.url, self.peer_url = f"{scheme}://127.0.0.1:{self.port}", f"http://127.0.0.1:{site.port()}"
        self.process = None
        site.callback(self.kill)

    def spawn(self, flags):
        command = [program("etcd"), "--name", self.dir.name, "--data-dir", self.dir / "data", *flags,
                   "--listen-client-urls", self.url, "--advertise-client-urls", self.url,
                   "--listen-peer-urls", self.peer_url, "--initial-advertise-peer-urls", self.peer_url]
        with open(self.dir / "log", "ab") as log:
            self.process = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *map(str, command)], stdout=log, stderr=log, env=ENVIRONMENT)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait(60)
            self.process = None


class Etcd:
    def __init__(self, site, *flags, members=1, scheme="http", client_flags=()):
        self.members = [Member(site, scheme) for _ in range(members)]
        self.flags = ["--initial-cluster", ",".join(f"{m.dir.name}={m.peer_url}" for m in self.members), *flags]
        self.client_flags = list(client_flags)
        self.endpoints = ",".join(member.url for member in self.members)

    def start(self):
        """Starts the members that are not running."""
        def healthy():
            for member in self.members:
                assert member.process.poll() is None, (member.dir / "log").read_text()
            return self.ctl("endpoint", "health", check=False).returncode == 0

        for member in self.members:
            if not member.process:
                member.spawn(self.flags)
        wait_for("etcd to answer", healthy, 120)
        return self

    def ctl(self, *args, check=True):
        return run(program("etcdctl"), "--endpoints", self.endpoints, "--dial-timeout=20s", "--command-timeout=20s", *self.client_flags,
                   *args, check=check, env=ENVIRONMENT)

    def query(self, *args):
        return json.loads(self.ctl(*args, "-w", "json").stdout)

    def values(self, prefix=f"{PREFIX}/"):
        stored = self.query("get", "--prefix", prefix).get("kvs", [])
        return {base64.b64decode(item["key"]).decode(): base64.b64decode(item["value"]) for item in stored}

    def compact(self):
        self.ctl("compact", "--physical", self.query("get", "none")["header"]["revision"])

    def leader(self):
        def find():
            statuses = self.query("endpoint", "status")
            urls = [s["Endpoint"] for s in statuses if s["Status"].get("leader") == s["Status"]["header"]["member_id"]]
            return next((member for member in self.members if member.url in urls), None)

        return wait_for("a leader of etcd", find)


class LossyProxy(socketserver.ThreadingTCPServer):
    """Forwards to one member. The first connection whose requests contain `marker` gets no more replies. `cut` stops all requests."""

    daemon_threads = True

    def __init__(self, member, marker=None):
        super().__init__(("127.0.0.1", 0), None)
        self.member, self.marker, self.sightings, self.cut = member, marker, 0, False
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        threading.Thread(target=self.serve_forever, args=(0.1,), daemon=True).start()

    def finish_request(self, client, _):
        muted = threading.Event()

        def forward_replies(server):
            with contextlib.suppress(OSError):
                while (data := server.recv(1 << 16)) and not muted.is_set():
                    client.sendall(data)

        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.member.port)) as server:
            threading.Thread(target=forward_replies, args=(server,), daemon=True).start()
            while (data := client.recv(1 << 16)) and not self.cut:
                if self.marker and self.marker in data:
                    self.sightings += 1
                    if self.sightings == 1:
                        muted.set()
                server.sendall(data)

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class Site(contextlib.ExitStack):
    """The servers and processes of one test. On exit it kills them and prints the output of the processes."""

    def __init__(self, work):
        super().__init__()
        self.work, self.etcd, self.store = Path(work), None, None

    def port(self):
        return self.enter_context(reserve_port()).getsockname()[1]

    def start_etcd(self, *flags, **settings):
        self.etcd = Etcd(self, *flags, **settings).start()
        return self.etcd

    def start_store(self):
        self.store = self.enter_context(Moto(self.work))
        return self.store

    def process(self, *flags, name="a", url=None, store_endpoint=None, osds=2, **settings):
        """A process that has not been started. It uses the store if there is one."""
        options = ["--etcd", url or self.etcd.endpoints + PREFIX, *(self.store.flags("fs", store_endpoint) if self.store else [])]
        c = Cluster(self.work / name, osds=None if self.store else osds, options=options + list(map(str, flags)), **settings)
        self.callback(lambda: c.output and print(f"==== {name}\n{c.output[-6000:]}"))
        self.callback(lambda: c.process and c.kill())
        return c

    def node(self, name, *flags, join=None, **settings):
        address, token = f"127.0.0.1:{self.port()}", self.work / f"{name}.token"
        if join:
            token.write_text(cli(join, "cluster", "token"))
        entry = ["--join", join.address, "--token-file", token] if join else ["--init"]
        node = self.process("--host", name, "--listen", address, *entry, *flags, name=name, **settings)
        node.address = address
        return node


def cli(c, *args):
    return run(HOLDFAST, *args, "--data", c.data).stdout


def refusal(c):
    result = run(*c.command(), check=False)
    assert result.returncode == 1 and "ready" not in result.stdout.splitlines(), result
    return result.stderr


def trim(c):
    """The log is kept back to the previous snapshot, so two snapshots remove all earlier records."""
    def snapshot():
        result = run(HOLDFAST, "admin", "meta", "snapshot", "--data", c.data, check=False)
        assert result.returncode == 0 or "leader" in result.stderr or "service has stopped" in result.stderr, result
        return result.returncode == 0

    for _ in range(2):
        wait_for("a snapshot under a stable leader", snapshot, 120)


def save_files(c, stem):
    """Writes and fsyncs a small and a large file. Returns their contents by name."""
    files = {f"{stem}-{size}": os.urandom(size) for size in (100, 200_000)}
    for name, data in files.items():
        with open(c.path(name), "wb", buffering=0) as file:
            assert file.write(data) == len(data)
            os.fsync(file.fileno())
    return files


def check_files(c, files):
    c.drop_caches()
    assert [name for name, data in files.items() if Path(c.path(name)).read_bytes() != data] == []


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site
