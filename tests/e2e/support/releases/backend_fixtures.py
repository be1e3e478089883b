"""The fixtures that need more than one process: three nodes, and etcd with an S3 store."""
import base64
import contextlib
import http.client
import json
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from cluster import HOLDFAST, run
from support.multihost import Lab
from support.releases.dataset import Dataset
from support.releases.fixtures import FixtureCluster, attached, extract
from support.servers.etcd_servers import PREFIX, Site

# These are on etcd and an encrypted store.
ENCRYPTED = ("encrypted", "cached", "vault", "vault6", "vault7", "vault8", "vault9")
# The zones of the nodes from level 5 on.
ZONES = ["east", "middle", "west"]
# The replica in each vault, and that of `home` at the second site of those nodes.
REPLICA = "follower"
# The admin tokens of `nodes4`, with their flags.
ADMIN_TOKENS = {"admin": [], "reader": ["--read-only"], "prefix": ["--prefix", "k8s-"], "revoked": []}
# The root-squash token of `nodes9`.
SQUASHED_TOKEN = "squashed.token"
# The only file in the disk caches of `nodes4` and `cached`.
CACHED_FILE = "cached"


def cache_flags(root: Path) -> list[str]:
    return ["--cache-dir", str(root / "cache"), "--cache-size", "32M"] if (root / "cache").exists() else []


def cache_status(c: Any) -> dict[str, Any]:
    run_beside_mount = c.mount.run if isinstance(c, ThreeNodes) else run
    return json.loads(run_beside_mount(c.binary, "cache", "status", c.path(), "--json").stdout)


class ThreeNodes:
    """Three nodes and a remote mount, with the methods of FixtureCluster. Their addresses are the same in every lab."""

    def __init__(self, lab: Lab) -> None:
        self.lab, self.root, self.binary, self.dataset = lab, Path(lab.work), HOLDFAST, Dataset()
        self.nodes = [lab.node(name) for name in "abc"]
        self.token, self.scoped_token = self.root / "client.token", self.root / "scoped.token"
        self.mount = lab.mount("x", "home", token=str(self.token), seeds=self.nodes, options=cache_flags(self.root), start=False)
        self.path, self.s3, self.status, self.cli = self.mount.path, self.nodes[1].s3, self.nodes[0].status, self.nodes[0].cli

    def found(self) -> None:
        first, *others = self.nodes
        first.init()
        for node in others:
            node.join(first)
        self.lab.wait_voters(3)
        first.cli("cluster", "set", "--code", "4+2")
        Path(first.token("--client")).rename(self.token)
        self.mount.start()

    def second_site(self) -> Any:
        """The only node of another cluster, stopped and migrated. Call it after `start`, and before any other host is added."""
        node = self.lab.node("d", osds=1)
        if Path(node.data).exists():
            node.cli("admin", "upgrade")
        return node

    def unlock(self) -> None:
        """No fixture of nodes is encrypted."""

    def migrate(self) -> None:
        for node in self.nodes:
            node.cli("admin", "upgrade")

    def start(self) -> None:
        for host in self.lab.hosts:
            host.binary = self.binary
        self.lab.start_all()
        self.mount.start()

    def stop(self) -> None:
        for host in [self.mount, *self.nodes]:
            host.stop()

    def kill(self) -> None:
        """Kills the nodes. The mount ends its session first, or the next one would wait for its lease."""
        self.mount.stop()
        for node in self.nodes:
            node.kill()

    def restart(self) -> None:
        self.stop()
        self.start()

    def sync(self) -> None:
        self.mount.run(self.binary, "admin", "sync", self.mount.mnt)

    def admin(self, *args: object) -> subprocess.CompletedProcess[str]:
        return self.nodes[0].cli("admin", *args)

    def assert_level(self, level: int) -> None:
        assert_level(self.nodes, level)


def rotate(c: Any, file: Path) -> None:
    """Restarts a running cluster with the keys in `file`. A remote mount gets a new token."""
    c.stop()
    if not isinstance(c, ThreeNodes):
        c.options += ["--rotate-to", str(file)]
        c.start()
        del c.options[-2:]
        return

    for node in c.nodes:
        node.start("--rotate-to", file, wait=False)
    for node in c.nodes:
        node.wait_ready()
    Path(c.nodes[0].token("--client")).rename(c.token)
    c.mount.start()


def assert_level(nodes: list[Any], level: int) -> None:
    for node in nodes:
        file = json.loads(Path(node.data, "holdfast.json").read_text())
        assert node.status()["format_level"] == level
        assert (file["format"], file["level"]) == (level + 1, {"announced": level, "committed": level})


@contextlib.contextmanager
def three_nodes(root: Path) -> Iterator[ThreeNodes]:
    with Lab(root) as lab:
        yield ThreeNodes(lab)


@contextlib.contextmanager
def external(root: Path) -> Iterator[FixtureCluster]:
    """A stopped process on new servers. `backends.json` has their contents: it is loaded if it exists, and saved at the end."""
    saved = root / "backends.json"
    with tempfile.TemporaryDirectory(dir=root.parent) as servers, Site(servers) as site, attached(root, "external") as c:
        etcd, store = site.start_etcd(), site.start_store()
        contents = json.loads(saved.read_text()) if saved.exists() else {"etcd": {}, "store": []}
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", etcd.members[0].port, timeout=60)) as connection:
            for key, value in contents["etcd"].items():
                connection.request("POST", "/v3/kv/put", json.dumps({"key": base64.b64encode(key.encode()).decode(), "value": value}))
                response = connection.getresponse()
                assert (response.read() and response.status) == 200
        for number, key in enumerate(contents["store"]):
            store.put(key, (root / f"{number}.object").read_bytes())
        c.options += ["--etcd", etcd.endpoints + PREFIX, *store.flags("fs"), *cache_flags(root)]
        if (root / "store.key").exists():
            c.options += ["--store-key-file", str(root / "store.key")]
        yield c
        # The leader's key would outlive its lease.
        values = {key: base64.b64encode(value).decode() for key, value in etcd.values().items() if not key.endswith("/state/leader")}
        keys = sorted(store.keys("fs"))
        if not c.process:
            for number, key in enumerate(keys):
                (root / f"{number}.object").write_bytes(store.get(key))
            saved.write_text(json.dumps({"etcd": values, "store": keys}, indent=1))


def shaped(root: Path, name: str) -> contextlib.AbstractContextManager[Any]:
    """The stopped cluster in `root`, with the shape of the named fixture."""
    if name.startswith("nodes"):
        return three_nodes(root)
    return external(root) if name in ("external", *ENCRYPTED) else attached(root, name)


@contextlib.contextmanager
def fixture(work: str, name: str) -> Iterator[Any]:
    """A stopped copy of any fixture."""
    root, dataset = extract(work, name)
    with shaped(root, name) as c:
        c.dataset = dataset
        yield c
    shutil.rmtree(root)


@contextlib.contextmanager
def migrated(work: str, name: str) -> Iterator[Any]:
    """A stopped copy of any fixture, ready for its first startup."""
    with fixture(work, name) as c:
        c.migrate()
        yield c
