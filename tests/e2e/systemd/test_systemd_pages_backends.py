"""Root sets up packaged hosts on an S3 store and on etcd, and recovers one from its store."""
import pytest

from support.systemd import packages, site as sites
from support.systemd.deployments import SIX_DISKS, contents, store, verify
from support.systemd.machine import Machine
from support.systemd.site import Site
from support.transcripts import blocks

pytestmark = sites.MARKS
site, journals = sites.site, sites.journals

BACKENDS, RECOVER = "deploy/backends.md", "recover/from-the-store.md"
FILES = "/srv/files"


@pytest.fixture(scope="module")
def b(site: Site) -> Machine:
    """Another Holdfast cluster is the store, and the source of a replica."""
    b = site.add("b")
    b.install(packages.current())
    b("holdfast init /var/lib/holdfast/data --listen 10.0.0.2 --s3 10.0.0.2:9000; systemctl enable --now holdfast-node")
    return b


@pytest.fixture(scope="module")
def host(site: Site) -> Machine:
    a = site.add("a")
    a.add_disks(*SIX_DISKS, before="holdfast")
    a.install(packages.current())
    return a


def forget_the_cluster(a: Machine) -> None:
    a("systemctl stop holdfast; rm -rf /mnt/disk?/holdfast /etc/holdfast/node.toml /etc/default/holdfast /var/lib/holdfast-service/*")


@pytest.fixture
def a(host: Machine, b: Machine) -> Machine:
    """A host without a cluster, and with the key of an empty store."""
    forget_the_cluster(host)
    b("holdfast bucket delete bucket --recursive --yes || true; holdfast bucket create bucket")
    host("mkdir -p /etc/holdfast; rm -rf files; scp b:/var/lib/holdfast/data/credentials /etc/holdfast/store.keys")
    return host


def test_a_host_and_a_client_use_a_store(site: Site, a: Machine) -> None:
    a.follow(BACKENDS, "Data on an S3 store")
    store(a, FILES, "first")
    verify(a, FILES)

    x = site.add("x")
    x.install(packages.current())
    a("""echo 'listen = "10.0.0.1:7400"' >> /etc/holdfast/node.toml; systemctl restart holdfast
         holdfast token create x --client > client.token""")
    x("scp a:client.token a:/etc/holdfast/store.keys .")
    x.follow(BACKENDS, "Several nodes and remote mounts")
    assert contents(x, FILES) == contents(a, FILES)
    x.power_off()


def test_a_replica_is_recovered_from_its_encrypted_store(a: Machine, b: Machine) -> None:
    a.follow(BACKENDS, "Encryption")
    b("holdfast bucket create shared; holdfast token create vault --replica --bucket shared > vault.token")
    a("scp b:vault.token .; holdfast replica create --all --from 10.0.0.2 --token-file vault.token; holdfast replica sync --all")

    forget_the_cluster(a)
    with a.running(blocks(RECOVER, "Recover the cluster", "sh").strip()):
        pass
    assert "shared" in a.follow(RECOVER, "Set up the service")
    assert "confirmed" in a.follow(RECOVER, "Check and confirm")


def test_a_host_keeps_its_metadata_on_etcd(a: Machine) -> None:
    a.provide("etcd")
    a.provide("etcdctl")
    a("systemd-run --unit etcd etcd --data-dir /var/lib/etcd --listen-client-urls http://127.0.0.1:2379"
      " --advertise-client-urls http://127.0.0.1:2379 --listen-peer-urls http://127.0.0.1:2380")
    a.wait("etcdctl endpoint health")

    # `etcdctl user add` reads a password from its terminal.
    users = blocks(BACKENDS, "Give Holdfast a user", "sh")
    a(users.replace("user add holdfast", "user add holdfast:secret"))
    a(blocks(BACKENDS, "Metadata on etcd", "sh").removesuffix(users))

    store(a, FILES, "first")
    a("systemctl restart holdfast")
    verify(a, FILES)
    assert a("etcdctl get --prefix --keys-only /holdfast/").strip()
