"""Root follows the pages that move data between two packaged hosts, and from MinIO."""
import pytest

from support.multihost import PATIENCE
from support.systemd import deployments, packages, site as sites
from support.systemd.deployments import ONE_HOST, SIX_DISKS, contents, store
from support.systemd.machine import Machine
from support.systemd.site import Site
from support.transcripts import blocks

pytestmark = sites.MARKS
site, journals = sites.site, sites.journals

BACK_UP, REBUILD, SECOND_SITE = "operate/back-up.md", "recover/the-whole-cluster.md", "operate/second-site.md"
MINIO, MOVE_IN = "use/move-in-from-minio.md", "use/move-in.md"
FILES, CREDENTIALS = "/srv/files", "/mnt/disk1/holdfast/credentials"


@pytest.fixture(scope="module")
def a(site: Site) -> Machine:
    return deployments.one_host(site)


@pytest.fixture(scope="module")
def b(site: Site) -> Machine:
    b = site.add("b")
    b.add_disks(*SIX_DISKS, before="holdfast")
    b.install(packages.current())

    b.follow(REBUILD, "Start an empty cluster")
    b.follow("use/s3.md", "Serve other machines")
    return b


def root_key(machine: Machine) -> list[str]:
    return machine(f"sed -n 's/^aws_.* = //p' {CREDENTIALS}").split()


def test_files_move_in_and_a_tree_is_restored(a: Machine) -> None:
    a("mkdir -p /mnt/old/dir /backup/design; echo old > /mnt/old/dir/file; echo plan > /backup/design/plan; holdfast bucket create design")
    a.follow(MOVE_IN, "From a filesystem")
    assert a.follow(MOVE_IN, "Verify the files") == "" and a(f"cat {FILES}/dir/file") == "old\n"

    a.follow(REBUILD, "Restore another tree")
    assert "5 B" in a("holdfast info plan --bucket design")


def test_objects_move_in_and_are_backed_up_and_restored(a: Machine, b: Machine) -> None:
    config = blocks(MOVE_IN, "From another S3 service", "ini").replace("https://s3.example.com", "http://10.0.0.2:9000")
    for name, (key, secret) in [("OTHER", root_key(b)), ("HOLDFAST", root_key(a))]:
        config = config.replace(f"{name}_KEY", key).replace(f"{name}_SECRET", secret)
    a.write(".config/rclone/rclone.conf", config)
    a("rclone mkdir other:photos; echo cat | rclone rcat other:photos/cat.jpg")

    a.follow(MOVE_IN, "From another S3 service")
    a.follow(BACK_UP, "Record the source", "Back up objects")
    a("rclone deletefile holdfast:photos/cat.jpg")
    a.follow(REBUILD, "Restore objects")
    assert a("rclone cat holdfast:photos/cat.jpg") == "cat\n"


def test_two_endpoints_are_compared(a: Machine, b: Machine) -> None:
    a(f"scp b:{CREDENTIALS} other.keys; rclone mkdir other:test")
    assert "put-4k" in a(blocks("operate/benchmark.md", "S3 endpoints", "sh").strip() + " --quick --rounds 1 --job put-4k")


def test_settings_move_from_another_cluster(site: Site, a: Machine, b: Machine) -> None:
    b("holdfast key create moved --bucket photos")
    site.replay(MOVE_IN, "From another Holdfast cluster")
    assert "moved" in a("holdfast key list")


def test_a_bucket_and_its_user_move_in_from_minio(a: Machine) -> None:
    a.provide("minio", "minio")
    a.provide("mc", "mc")
    settings = "MINIO_ROOT_USER=operator MINIO_ROOT_PASSWORD=old-secret MINIO_UPDATE=off MINIO_BROWSER=off MINIO_CALLHOME_ENABLE=off"
    pid = a(f"{settings} minio server --quiet --address 127.0.0.1:9100 /var/lib/minio > minio.log 2>&1 & echo $!")
    a.wait("mc alias set old http://127.0.0.1:9100 operator old-secret && mc mb old/scans")
    a(f"""mc alias set new http://127.0.0.1:9000 {' '.join(root_key(a))}; echo scan | mc pipe old/scans/first
          mc admin user add old gallery gallery-secret; mc admin policy attach old readwrite --user gallery""")

    assert "differs" not in a.follow(MINIO, "Move the keys and the settings", "Copy the objects", "Switch over")
    assert a("MC_HOST_app=http://gallery:gallery-secret@127.0.0.1:9000 mc cat app/scans/first") == "scan\n"
    a(f"kill {pid}")


def test_a_second_site_takes_over_and_hands_back(site: Site, a: Machine, b: Machine) -> None:
    site.replay(ONE_HOST, "Mount from other machines")
    a("holdfast bucket create shared")
    store(a, FILES, "first")
    expected = contents(a, FILES)

    site.replay(SECOND_SITE, "Create a replica")
    site.replay(SECOND_SITE, "Verify it")
    a("systemctl stop holdfast")
    site.replay(SECOND_SITE, "The first site is lost")
    b("""echo 'listen = "10.0.0.2:7400"' >> /etc/holdfast/node.toml; systemctl restart holdfast""")
    assert contents(b, FILES) == expected

    a("rm -r /mnt/disk?/holdfast /var/lib/holdfast-service/record.json /etc/holdfast/node.toml /etc/default/holdfast")
    site.replay(ONE_HOST, "Set up the service", PATIENCE)
    site.replay(ONE_HOST, "Mount from other machines")
    site.replay(SECOND_SITE, "Fail back")
    site.replay(SECOND_SITE, "Switch over")
    a("systemctl restart holdfast")
    assert contents(a, FILES) == expected
