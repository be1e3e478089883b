"""Root grows one packaged host by a disk, and then to three hosts."""
from support.systemd import deployments, site as sites
from support.systemd.deployments import THREE_HOSTS, store, verify, wait_until_healthy
from support.systemd.site import Site

pytestmark = sites.MARKS
site, journals = sites.site, sites.journals

GROW = "operate/grow-and-shrink.md"
FILES = "/srv/files"


def test_one_host_grows_to_three(site: Site) -> None:
    a = deployments.one_host(site)
    store(a, FILES, "first")

    a.add_disks("disk7", kind="xfs", before="holdfast")
    assert "osd.6 is in service" in a.follow(GROW, "Adding capacity")

    a.follow(GROW, "Grow from one host", "Adding a host")
    for name in "bc":
        deployments.new_node(site, name).follow(THREE_HOSTS, "Install the package", "Join the other hosts")
    assert len(wait_until_healthy(a, "a")["osds"]) == 11

    site.replay(GROW, "Grow from one host")
    wait_until_healthy(a, "abc")
    verify(a, FILES)
