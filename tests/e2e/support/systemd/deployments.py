"""The clusters of the manual, set up by following its pages, and the files that tests keep in them."""
import configparser
from types import SimpleNamespace

from support.multihost import PATIENCE, S3_PORT
from support.s3.access import client
from support.systemd import packages

ONE_HOST, THREE_HOSTS = "deploy/one-host.md", "deploy/three-hosts.md"
NODE, MOUNT = "holdfast-node", "holdfast-mount@shared"
SIX_DISKS, TWO_DISKS = [f"disk{number}" for number in range(1, 7)], ["disk1", "disk2"]


def one_host(site):
    a = site.add("a")
    a.add_disks(*SIX_DISKS, kind="xfs", before="holdfast")
    a.offer(packages.current())
    a.follow(ONE_HOST, "Install the package")
    site.replay(ONE_HOST, "Set up the service")
    return a


def new_node(site, name, package=None):
    """A machine that is ready for the manual's `apt install`."""
    machine = site.add(name)
    machine.add_disks(*TWO_DISKS, before=NODE)
    machine.offer(package or packages.current())
    return machine


def three_hosts(site, package=None):
    """The nodes a, b and c, and the client x."""
    for name in "abc":
        new_node(site, name, package)
    site.add("x").offer(package or packages.current())
    for machine in site.each("abcx"):
        machine.follow(THREE_HOSTS, "Install the package")

    site.replay(THREE_HOSTS, "Start the first host")
    for machine in site.each("bc"):
        machine.follow(THREE_HOSTS, "Join the other hosts")
    site.replay(THREE_HOSTS, "Check the cluster", PATIENCE)
    site.replay(THREE_HOSTS, "Create a bucket")
    site["x"].follow(THREE_HOSTS, "Mount the bucket")
    return site.each("abcx")


def wait_until_healthy(machine, voters=""):
    def is_healthy(status):
        found = sorted(node["host"] for node in status.get("nodes", []) if node["voter"] and node["state"] == "up")
        is_whole = {osd["state"] for osd in status["osds"]} == {"up"} and status["repair"]["state"] == "idle"
        return status["health"] == "ok" and is_whole and (not voters or found == list(voters))

    return machine.status_when("a healthy cluster", is_healthy)


def store(machine, mount, name):
    """Adds a file to the mount. Root's home keeps a copy."""
    machine(f"mkdir -p files; head -c 3M /dev/urandom > files/{name}; cp --parents files/{name} {mount}; holdfast admin sync {mount}")


def verify(machine, mount):
    """Reads the stored files again, without the mount's own cache."""
    machine(f"holdfast admin drop-caches {mount}; cd files; for file in *; do dd if={mount}/files/$file iflag=direct bs=1M status=none"
            " | cmp - $file; done")


def contents(machine, directory):
    """The digest of each file below a directory."""
    return machine(f"cd {directory}; find . -type f -exec sha256sum {{}} + | sort -k 2").splitlines()


def s3(machine, address, credentials, authority=None):
    """A client of a machine's gateway, through a relay on loopback. `credentials` is the text of a key's file."""
    parser = configparser.ConfigParser()
    parser.read_string(credentials)
    profile = parser[parser.sections()[0]]

    endpoint = f"{'https' if authority else 'http'}://{machine.host.namespace.forward(address, S3_PORT)}"
    return client(SimpleNamespace(endpoint=endpoint), (profile["aws_access_key_id"], profile["aws_secret_access_key"]), authority)
