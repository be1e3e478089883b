"""One packaged host: its pages for backups and recovery, and boots with missing and late disks."""
import pytest

from support.systemd import deployments, packages, site as sites
from support.systemd.deployments import ONE_HOST, SIX_DISKS, contents, store, verify, wait_until_healthy
from support.transcripts import blocks

pytestmark = sites.MARKS
site, journals = sites.site, sites.journals

BACK_UP, METADATA, REBUILD = "operate/back-up.md", "recover/the-metadata.md", "recover/the-whole-cluster.md"
DISK, GROW = "recover/a-disk.md", "operate/grow-and-shrink.md"
FILES, UP = "/srv/files", "holdfast up /mnt/disk{1..6}/holdfast --code 4+2 --mount /srv/files"


@pytest.fixture(scope="module")
def a(site):
    a = deployments.one_host(site)
    a.add_disks("backup", parent="/", before="holdfast")
    a("useradd ada")
    store(a, FILES, "first")
    a.follow(BACK_UP, "Record the source")
    return a


def assert_has_its_cluster(a):
    assert wait_until_healthy(a)["cluster"] == a("cat /backup/cluster-id").strip()
    assert a.on_system_disk("/mnt") == a.on_system_disk("/srv") == a.on_system_disk("/backup") == []
    verify(a, FILES)


def assert_backups_refuse(a):
    before = contents(a, "/backup/files"), a("cat /backup/settings.json")
    for heading in ["Back up files", "Back up the settings"]:
        a.refuses(blocks(BACK_UP, heading, "sh"))
    assert before[0] and (contents(a, "/backup/files"), a("cat /backup/settings.json")) == before


def test_commands_find_the_service_and_name_its_unit(a):
    assert a("systemd-analyze verify --man=no holdfast.service holdfast-node.service") == ""
    assert "a service is configured" in a.refuses("holdfast init /srv/other")
    advice = a.refuses("cd /; sudo -u ada holdfast up --config /etc/holdfast/node.toml --check")
    assert "sudo" in advice and "chown" not in advice

    a("systemctl stop holdfast")
    advice = a.refuses("holdfast status")
    assert "systemctl start holdfast" in advice and "holdfast up" not in advice
    a("systemctl start holdfast")


def test_an_ordinary_user_syncs_a_mount(a):
    a(f"install -d -o ada {FILES}/ada; cd /; sudo -u ada sh -c 'echo synced > {FILES}/ada/file && holdfast admin sync {FILES}'")
    a.kill()
    a.boot().wait_until_active("holdfast")
    assert a(f"cat {FILES}/ada/file") == "synced\n"


def test_the_backups_of_the_manual(a):
    a.follow(BACK_UP, "Back up the metadata every hour")
    a.wait("ls /backup/meta/*.meta")

    a("holdfast key create app > app.credentials")
    for heading in ["Back up files", "Back up the settings", "Back up the metadata", "Back up the keys", "Check the metadata"]:
        a.follow(BACK_UP, heading)
    assert contents(a, "/backup/files") == contents(a, FILES)
    a("cmp /backup/sealing.key /mnt/disk1/holdfast/sealing.key; grep -q app /backup/settings.json")


def test_without_its_disks_the_service_founds_nothing_and_returns_with_them(a):
    a.reboot(missing=SIX_DISKS)
    a.wait_for_a_retry("holdfast")
    refusal = a.journal("holdfast", "--priority warning")
    assert [disk for disk in SIX_DISKS if f"/mnt/{disk}" not in refusal] == []
    assert blocks(REBUILD, "Start an empty cluster on the old host", "sh").splitlines()[0] in refusal

    assert "not permitted" in a.refuses(f"touch {FILES}/stray")
    assert_backups_refuse(a)

    # Two disks have no quorum of the metadata.
    a.plug("disk5", "disk6")
    restarts = a.unit("holdfast", "NRestarts")
    a.wait(f"[ $(systemctl show --value --property NRestarts holdfast) -gt $(({restarts} + 1)) ]")
    assert a.unit("holdfast", "ActiveState") != "active"

    a.plug(*SIX_DISKS[:4])
    assert_has_its_cluster(a)


def test_the_service_waits_for_slow_disks(a):
    a.reboot(slow=["disk1", "disk4"])
    assert a.unit("holdfast", "Job") and a.unit("holdfast", "MainPID") == "0"

    a.plug("disk1", "disk4")
    assert_has_its_cluster(a)
    assert a.unit("holdfast", "NRestarts") == "0"


def test_a_degraded_service_takes_its_late_disks_back(a):
    a.reboot(missing=["disk3", "backup"])
    a.wait_until_active("holdfast")
    status = a.status_when("the absent backup disk", lambda status: "FilesystemAbsent" in str(status["conditions"]))
    assert status["health"] == "degraded" and "osd.2" in a.journal("holdfast", "--priority warning")
    store(a, FILES, "degraded")
    a.refuses(blocks(BACK_UP, "Back up files", "sh"))

    a.plug("disk3", "backup")
    assert_has_its_cluster(a)


def test_a_stray_cluster_replaces_no_backup_and_is_named(a):
    real, saved = a("holdfast cluster id").strip(), a("sha256sum < /backup/holdfast.meta")
    a("systemctl stop holdfast; umount /mnt/disk?")
    with a.running(UP):
        stray = a("holdfast cluster id").strip()
        assert stray != real
        assert_backups_refuse(a)
        a.follow(BACK_UP, "Back up the metadata")
        assert a(f"sha256sum < /backup/holdfast.meta.{real[:8]}") == saved

    for disks in ([], SIX_DISKS[1:]):
        if disks:
            a.plug(*disks)
        invocation = a("systemctl start holdfast > /dev/null 2>&1 || systemctl show --value --property InvocationID holdfast").strip()
        refusal = a.wait(f"journalctl --output cat _SYSTEMD_INVOCATION_ID={invocation} | grep -A 9 {real[:8]}")
        assert "/mnt/disk1" in refusal and (not disks or stray[:8] in refusal and "/mnt/disk2" in refusal)
        a("systemctl stop holdfast")

    a("umount /mnt/disk[2-6]; rm -r /mnt/disk?/holdfast")
    a.plug(*SIX_DISKS)
    a("systemctl reset-failed holdfast; systemctl start holdfast")
    assert_has_its_cluster(a)


def test_a_metadata_backup_is_restored(a):
    a.follow(BACK_UP, "Back up the metadata")
    a(f"echo new > {FILES}/new.txt; holdfast admin sync {FILES}")

    assert "home:/new.txt" in a.follow(METADATA, "Restoring a backup")
    assert "confirmed: " in a.follow(METADATA, "Checking and confirming")
    a(f"test ! -e {FILES}/new.txt")
    assert_has_its_cluster(a)


def test_a_startup_without_a_quorum_is_accepted_by_hand(a):
    stop, up = blocks(METADATA, "Startup asks for --accept-stale", "sh").splitlines()
    a(f"{stop}; rm -r /mnt/disk[3-6]/holdfast/meta")
    a.refuses("systemctl start holdfast")
    a.wait("journalctl --boot --unit holdfast --priority err | grep -e --accept-stale")

    a(stop)
    with a.running(up):
        assert "confirmed: " in a.follow(METADATA, "Checking and confirming")
    a("systemctl start holdfast")
    assert_has_its_cluster(a)


def test_a_lost_cluster_is_founded_again_and_restored(a):
    for heading in ["Back up files", "Back up the settings"]:
        a.follow(BACK_UP, heading)
    a("systemctl stop holdfast; umount /mnt/disk?")
    a.add_disks(*SIX_DISKS, kind="xfs")
    a.refuses("systemctl start holdfast")

    a.follow(REBUILD, "Start an empty cluster on the old host")
    assert a(f"ls {FILES}") == ""
    assert_backups_refuse(a)

    for heading in ["Restore the settings", "Restore files", "Restore the quotas"]:
        a.follow(REBUILD, heading)
    assert "app" in a("holdfast key list")
    a.follow(BACK_UP, "Record the source")
    a.follow(BACK_UP, "Back up files")
    assert_has_its_cluster(a)


def test_enlarged_volumes_add_space_once_every_stripe_can_use_it(a):
    def free(status):
        return [osd["free"] for osd in status["osds"]]

    before = a.status()
    a.enlarge("disk1", 2048)
    a.follow(GROW, "Enlarge a volume")
    unequal = a.status_when("one larger OSD", lambda status: free(status)[0] > 3 * free(before)[0])
    assert unequal["space"]["usable_free"] < 1.2 * before["space"]["usable_free"]
    assert "free on too few OSDs" in a("holdfast status")

    for disk in SIX_DISKS[1:]:
        a.enlarge(disk, 2048)
        a(f"xfs_growfs /mnt/{disk}")
    grown = a.status_when("the new space", lambda status: status["space"]["usable_free"] > 3 * before["space"]["usable_free"])
    assert grown["pid"] == before["pid"]


def test_a_disk_gets_a_new_mount_point(a):
    a.follow(GROW, "Change the mount point of a disk")
    assert a.status()["osds"][1]["path"] == "/mnt/bay2/holdfast/osd.1"

    a.reboot()
    assert_has_its_cluster(a)


def test_a_dead_disk_is_logged_as_a_warning_and_replaced(a):
    a("umount --lazy /mnt/disk3")
    a.status_when("the failed disk", lambda status: status["health"] == "degraded")
    a.wait("journalctl --boot --unit holdfast --priority warning | grep osd.2")

    assert "on the root filesystem" in a("holdfast disk replace 2 /mnt/dsik7/holdfast")
    wait_until_healthy(a)
    a.add_disks("disk7", before="holdfast")
    assert "root filesystem" not in a.follow(DISK, "Replace the disk")
    wait_until_healthy(a)

    a("rm -r /mnt/dsik7")
    a.reboot(missing=["disk3"])
    assert_has_its_cluster(a)


def test_removing_the_package_stops_the_service_and_keeps_the_cluster(a):
    a(f"apt purge -y holdfast; ! mountpoint {FILES}")
    a.install(packages.current())
    a("systemctl enable --now holdfast")
    assert_has_its_cluster(a)
    a.power_off()


def test_a_host_on_block_devices_founds_nothing_without_them(site):
    b, metas, devices = site.add("b"), ["meta1", "meta2", "meta3"], [f"sd{letter}" for letter in "bcdefg"]
    b.add_disks(*metas, before="holdfast")
    for name in devices:
        b.add_device(name)
    b("cp -P /run/disks/sd? /dev")
    b.install(packages.current())
    b.follow(ONE_HOST, "Block devices")
    store(b, FILES, "first")

    # The names in /dev are gone after the boot, so the service must find its devices by their contents.
    b.reboot(missing=metas + devices)
    b.wait_for_a_retry("holdfast")
    for name in devices:
        b.connect(name)
    b.plug(*metas)
    wait_until_healthy(b)
    verify(b, FILES)
    assert b.on_system_disk("/mnt") == []


def test_late_devices_and_metadata_disks_return_without_a_command(site):
    b = site["b"]
    b.reboot(missing=["meta1", "meta3", "sdc", "sdf"])
    b.wait_for_a_retry("holdfast")
    assert "/mnt/meta1/holdfast has the metadata database" in b.journal("holdfast", "--priority err")

    b.plug("meta1")
    b.wait_until_active("holdfast")
    before = b.status_when("the advice", lambda status: [osd["remedy"] for osd in status["osds"]].count("connect_or_replace") == 2)
    verify(b, FILES)

    b.connect("sdf")
    b.connect("sdc")
    b.plug("meta3")
    assert wait_until_healthy(b)["pid"] == before["pid"]
    verify(b, FILES)
