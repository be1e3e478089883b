"""Root follows the pages on monitoring, tokens, caches and zones on three packaged hosts and their client."""
import re

import pytest

from support.multihost import PATIENCE
from support.systemd import deployments, site as sites
from support.systemd.deployments import MOUNT, NODE, s3, store, verify, wait_until_healthy
from support.systemd.machine import Machine
from support.systemd.site import Site
from support.transcripts import replay

pytestmark = sites.MARKS
site, journals = sites.site, sites.journals

CACHE, MONITOR, TOKENS, TRUST, ZONES = "use/cache.md", "operate/monitor.md", "secure/tokens.md", "secure/trust.md", "deploy/zones.md"
CRASHES = "use/mount-crashes.md"
SHARED = "/srv/shared"
# Holds a lock, and always has some data that is not synced.
BUILD = f"""import fcntl, os, time
fd = os.open("{SHARED}/build.log", os.O_WRONLY | os.O_CREAT)
fcntl.flock(fd, fcntl.LOCK_EX)
while True:
    os.pwrite(fd, bytes(1 << 20), 0)
    time.sleep(0.25)
    os.fsync(fd)
"""


@pytest.fixture(scope="module")
def hosts(site: Site) -> list[Machine]:
    hosts = deployments.three_hosts(site)
    store(site["x"], SHARED, "first")
    wait_until_healthy(site["a"], "abc")
    return hosts


def without_names(text: str) -> str:
    """Hides which node leads, the version of Python, and the class that loop devices can have."""
    text = re.sub(r" (CLASS|hdd) ", " ", text)
    text = re.sub(r"(?<= )(leader|voter)(?= +meta)", "VOTE", re.sub(r"python[\d.]*", "python", text))
    return re.sub(r"(?<=[ (])[abc](?=[ :)])", "NODE", text)


def test_monitoring(site: Site, hosts: list[Machine]) -> None:
    a, _, _, x = hosts
    a("holdfast quota set shared --bytes 2G; holdfast snapshot create shared first; holdfast meta backup holdfast.meta; holdfast scrub")
    x.write("build.py", BUILD)
    pid = x("python3 build.py > build.out 2>&1 & echo $!")

    try:
        for heading in ["Check the cluster", "Check a remote mount", "See what is busy", "Find out why a program hangs", "Metrics"]:
            site.replay(MONITOR, heading, PATIENCE, blur=without_names)
    finally:
        x(f"kill {pid}")


def test_tokens(site: Site, hosts: list[Machine]) -> None:
    a = hosts[0]
    for heading in ["Running commands from another machine", "Limiting a token", "Expiry and revocation", "The audit log"]:
        site.replay(TOKENS, heading)
    assert "health     ok" in a.follow(TOKENS, "Running commands from another machine")

    assert "is revoked" in a.follow(TOKENS, "Create a token")
    a.follow(TOKENS, "Keep root from changing files")
    assert "lab1" in a("holdfast token list")


def test_a_token_gains_and_loses_a_bucket(hosts: list[Machine]) -> None:
    a, _, _, x = hosts
    output = a.follow(TOKENS, "Change a token's buckets")
    assert re.findall(r"now allows (.*)", output) == ["home, lab", "home"]

    x("scp a:workstations.token .; mkdir /mnt/lab")
    mount = "holdfast mount 10.0.0.1/lab /mnt/lab --token-file workstations.token --background"
    x.refuses(mount)
    a("holdfast token set workstations --add-bucket lab")
    x.wait(mount)
    x("touch /mnt/lab/file; umount /mnt/lab")


def test_a_client_gets_a_cache_and_restarts_its_mount(site: Site, hosts: list[Machine]) -> None:
    x = hosts[3]
    assert "1 planned, 0 after a crash" in site.replay("use/mount.md", "Upgrading")

    x(f"mkdir -p {SHARED}/datasets/imagenet; for n in 1 2 3; do head -c 4M /dev/urandom > {SHARED}/datasets/imagenet/$n; done")
    x.compare(CACHE, "Turn the cache on", "Warm the cache")
    assert "/nvme/cache" in x.follow(CACHE, "Check the cache")

    x(f"systemctl stop {MOUNT}; scp a:client.token .")
    x.follow("use/mount.md", "Mount from another machine")
    verify(x, SHARED)
    x(f"umount {SHARED}; systemctl start {MOUNT}")


def test_zones_and_classes(site: Site, hosts: list[Machine]) -> None:
    a, _, _, x = hosts
    a.follow(ZONES, "Survive the loss of a zone")
    assert "rack1" in a.wait("holdfast status | grep rack1")
    wait_until_healthy(a, "abc")

    # The page makes the OSDs 4, 5 and 6 hard disks, and each class needs a disk in every host.
    for number, node in enumerate(site.each("abc")):
        node.add_disks("disk3", before=NODE)
        node("holdfast disk add /mnt/disk3/holdfast")
        a.status_when("the new OSD", lambda status, count=7 + number: [osd["state"] for osd in status["osds"]] == ["up"] * count)
    a("holdfast disk set 0 1 2 3 4 5 6 7 8 --class ssd; holdfast disk set 0 2 4 --class hdd")
    a("for name in hot archive media; do holdfast bucket create $name --code 2+1; done")
    a.follow(ZONES, "Keep a bucket on one kind of disk", "Put short writes on flash")
    assert "ssd" in a("holdfast bucket info media")
    verify(x, SHARED)


def test_maintenance_and_voters(hosts: list[Machine]) -> None:
    a = hosts[0]
    a.follow("operate/maintain.md", "Maintenance")
    assert "maintenance" in a("holdfast status")
    a("holdfast node maintenance c --end")

    # The page asks for five voters, which three hosts cannot have.
    with pytest.raises(AssertionError, match="5"):
        a.follow("operate/grow-and-shrink.md", "Voters")

    a.follow(TRUST, "The newest keys are lost")
    a("test -s cluster.keys")


def test_closed_files_that_cannot_return_stay_in_an_archive(hosts: list[Machine]) -> None:
    """The machine has no /dev/loop-control, so without `nosyncfs` each `close` would wait for the cluster."""
    a, _, _, x = hosts
    wait_until_healthy(a, "abc")
    x(f"""echo 'options = "nosyncfs"' >> /etc/holdfast/mounts/shared.toml; systemctl restart {MOUNT}
          mkdir photos; head -c 200K /dev/urandom > photos/1.jpg; cp photos/1.jpg original.jpg""")

    # The mount then holds the directory and has its ids, so `mv` needs no answer.
    x(f"echo first > {SHARED}/before; sync {SHARED}/before")
    x.host.isolate()
    try:
        x(f"mv photos {SHARED}")
        a.wait("holdfast client list --json | grep lingering")
        s3(a, "10.0.0.1", a("cat app.credentials")).put_object(Bucket="shared", Key="photos", Body=b"taken\n")
    finally:
        x.host.rejoin()

    def without_ids(text: str) -> str:
        return re.sub(r"archives/\S+\.tar(; [^:]+:).*photos/1\.jpg.*", r"archives/ARCHIVE\1 PATHS", text)

    status = replay(CRASHES, "Closed files after an eviction", lambda _, command: x.execute(command).stdout, PATIENCE, without_ids)
    [archive] = re.findall(r"are in (\S+\.tar);", status)
    x(f"mkdir unpacked; cd unpacked; tar --xattrs -xpf {archive}; cmp files/photos/1.jpg ../original.jpg; rm {archive}")
    x.wait(f"holdfast status {SHARED} > status.txt && ! grep 'closed files' status.txt")
    assert x(f"cat {SHARED}/photos") == "taken\n"
