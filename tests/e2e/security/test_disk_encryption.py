"""--disk-key-file: what a stolen disk shows, and what a wrong or missing key does. A remount locks a disk."""
import contextlib
import itertools
import mmap
import os
import random
import shutil
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from cluster import HOLDFAST, Cluster, run, wait_for
from support import stores
from support.disks import power_cuts as power
from support.disks.encrypted import ATTRIBUTE, NOBODY, Rack, encrypt, needs_fscrypt
from support.disks.faulty import FaultyDisk
from support.loopback import Site, address, cli, status_when, voters
from support.losses import Rig
from support.machines import START, installed
from support.s3.access import client, command
from support.servers import etcd_servers
from support.servers.s3_servers import Moto
from support.stores import Source, contents
from support.tiers import serial_devices
from support.workloads.kernel_cases import opened

pytestmark = [pytest.mark.root, needs_fscrypt]
full = pytest.mark.full
OBJECTS = {"planted-name": b"planted-inline", "large": b"planted-content " * 40_000}


@pytest.fixture
def rack(work):
    with Rack(work) as rack:
        yield rack


def plant(node):
    """Returns the markers."""
    for key, body in OBJECTS.items():
        node.s3().put_object(Bucket="home", Key=key, Body=body, Metadata={"note": "planted-attribute"})
    return {"planted-name", "planted-inline", "planted-content", "planted-attribute", node.keys[1]}


def check(node):
    assert {key: node.s3().get_object(Bucket="home", Key=key)["Body"].read() for key in OBJECTS} == OBJECTS


def states(node):
    return [osd["state"] for osd in node.responsive_status()["osds"]]


def verified(node):
    return {disk["path"] for disk in node.status().get("encryption", []) if disk["state"] == "verified"}


def retire(node, osd):
    """The commands of "Retiring a working disk"."""
    cli(node, "disk", "drain", osd)
    wait_for("the drain", lambda: cli(node, "disk", "remove", osd, "--yes", check=False).returncode == 0, 120)


def test_a_disk_shows_nothing_and_opens_only_with_its_key(rack):
    disk = rack.disk()
    node = rack.encrypted([disk]).start()
    assert "back it up" in node.output and verified(node) == {str(disk.dir)}
    markers = plant(node)
    node.stop()
    wrong = rack.node([disk.dir], "--disk-key-file", rack.new_key("wrong.key"))
    before = rack.snapshot()
    for is_locked in False, True:
        assert not is_locked or disk.reveals(markers) == set()
        assert f"{disk.dir} is encrypted; pass its key" in rack.node([disk.dir]).refusal()
        assert f"{disk.dir} was encrypted with another key" in wrong.refusal()
    assert "holdfast disk unlock" in node.offline("meta", "check", disk.dir, check=False).stderr
    assert rack.snapshot() == before
    check(node.start())


@full
@pytest.mark.parametrize("has_key", [True, False])
def test_no_image_has_a_marker_after_a_replacement_a_metadata_move_a_backup_and_a_restore(rack, has_key):
    first, second, third, fourth, backups = (rack.disk() for _ in range(5))
    backups.dir.mkdir()
    os.chown(backups.dir, NOBODY, NOBODY)
    key = ["--disk-key-file", rack.key] if has_key else []
    flags = [*key, "--code", "1+1", "--meta-backup-dir", backups.dir]
    node = rack.node([first.dir, second.dir], *flags).start()
    markers = plant(node)
    command(node, "disk", "replace", 1, third.dir, "--yes")
    wait_for("the rebuild", lambda: node.status()["health"] == "ok")
    command(node, "disk", "add", fourth.dir)
    retire(node, 0)
    node.data = str(third.dir)
    node.stop()
    first.unmount()
    node = rack.node([third.dir, fourth.dir], *flags).start()
    assert not node.status()["metadata"]["path"].startswith(str(first.dir))
    node.offline("meta", "backup", backups.dir / "manual.meta", "--data", node.data)
    node.stop()
    first.mount()
    rack.lock()
    node.offline("meta", "restore", backups.dir / "manual.meta", "--data", node.data, "--yes", *key)
    check(node.start())
    assert node.conditions("NotEncrypted") == []
    node.stop()
    found = [disk.reveals(markers) for disk in rack.disks]
    assert set().union(*found) == (set() if has_key else markers) and (has_key or all(found))


@full
def test_every_refusal_leaves_all_files_unchanged(rack):
    good, root, unsupported = rack.disk(), rack.disk(), rack.disk("^encrypt")
    (good.point / "used").mkdir()
    (good.point / "used/lock").touch()
    os.chown(good.point / "used", NOBODY, NOBODY)
    short = rack.new_key("short.key")
    short.write_text("abc")
    inside = shutil.copy2(rack.key, root.point)
    os.chown(inside, NOBODY, NOBODY)
    empty = rack.disk()
    before = rack.snapshot()
    for dirs, key, text in [
        ([good.dir], rack.work / "absent.key", "absent.key: No such file"),
        ([good.dir], short, "64 hex digits"),
        ([good.dir, unsupported.dir], rack.key, "tune2fs -O encrypt"),
        ([good.dir, empty.point], rack.key, f"such as {empty.dir}"),
        ([good.dir, good.point / "used"], rack.key, "it is not empty"),
        ([good.dir, root.point], inside, "the key file is inside"),
    ]:
        for flags in [], ["--check"]:
            assert text in rack.node(dirs, "--disk-key-file", key, *flags).refusal()
    with open(rack.work / "blank", "wb") as blank:
        blank.truncate(1 << 30)
    device = run("losetup", "-f", "--show", blank.name).stdout.strip()
    rack.callback(run, "losetup", "-d", device)
    refused = run(HOLDFAST, "up", device, "--meta", good.dir, "--disk-key-file", rack.key, "--check", check=False)
    assert refused.returncode == 1 and "LUKS" in refused.stderr, refused
    assert rack.snapshot() == before and not (rack.work / "absent.key").exists()

    node = rack.encrypted([good]).start()
    for place, text in (unsupported.dir, "tune2fs"), (empty.point, "root of a filesystem"):
        assert text in command(node, "disk", "add", place, check=False).stderr
    assert not unsupported.dir.exists() and len(states(node)) == 1


@full
def test_a_locked_disk_from_disk_add_starts_no_rebuild(rack):
    disks = [rack.disk() for _ in range(3)]
    node = rack.encrypted(disks[:2], "--code", "1+1").start()
    command(node, "disk", "add", disks[2].dir)
    plant(node)
    healthy = states(node)
    command(node, "disk", "offline", 2)
    disks[2].lock()
    command(node, "disk", "online", 2)
    node.stop()
    rack.lock()
    assert "existing cluster" in node.offline("up", *node.dirs, "--disk-key-file", rack.key, "--check").stderr
    rack.lock()
    assert states(node.start()) == healthy and verified(node) == {str(disk.dir) for disk in disks} and "is lost" not in node.output
    node.stop()
    rack.lock()
    assert node.offline("disk", "unlock", disks[0].dir, "--disk-key-file", rack.key).stdout.count("is unlocked") == 3
    assert "sound" in node.offline("meta", "check", node.data).stdout


@full
def test_copies_repair_an_attribute_and_a_disk_without_one_is_never_formatted(rack):
    disks = [rack.disk() for _ in range(3)]
    node = rack.encrypted(disks, "--code", "2+1").start()
    plant(node)
    healthy = states(node)
    node.stop()
    values = [os.getxattr(disk.dir, ATTRIBUTE) for disk in disks]
    for damaged in values[2][:-1], values[1]:
        os.removexattr(disks[0].dir, ATTRIBUTE)
        os.setxattr(disks[2].dir, ATTRIBUTE, damaged)
        rack.lock()
        assert states(node.start()) == healthy and [os.getxattr(disk.dir, ATTRIBUTE) for disk in disks] == values
        node.stop()

    for disk in disks:
        (disk.dir / "disk.keys").unlink()
    os.setxattr(disks[2].dir, ATTRIBUTE, b"damaged")
    rack.lock()
    names = sorted(disks[2].dir.rglob("*"))
    assert states(node.start()) == [*healthy[:2], "lost"] and "is damaged, and no other directory has a copy" in node.output
    check(node)
    assert "is damaged" in command(node, "disk", "replace", 2, "--yes", check=False).stderr and sorted(disks[2].dir.rglob("*")) == names
    shutil.rmtree(disks[2].dir)
    command(node, "disk", "replace", 2, "--yes")
    wait_for("the rebuild", lambda: states(node) == healthy)
    assert str(disks[2].dir) in verified(node)


@full
def test_the_operators_own_fscrypt_is_used_if_unlocked_and_otherwise_called_locked(rack):
    disk = rack.disk()
    disk.dir.mkdir()
    encrypt(disk.dir)
    os.chown(disk.dir, NOBODY, NOBODY)
    nodes = [rack.node([disk.dir / "data"]), rack.node([disk.dir / "data"], "--disk-key-file", rack.key)]
    for node in nodes:
        node.start().stop()
    assert os.listxattr(disk.dir / "data") == []
    disk.lock()
    before = rack.snapshot()
    assert all("encrypted and locked" in node.refusal() for node in [*nodes, rack.node([disk.dir])]) and rack.snapshot() == before


@full
def test_a_key_change_names_the_absent_disk_that_still_needs_the_old_key(rack):
    disks = [rack.disk() for _ in range(3)]
    node = rack.encrypted(disks, "--code", "2+1").start()
    plant(node)
    node.stop()
    dirs, new = [disk.dir for disk in disks], rack.new_key("new.key")
    changing, changed = rack.node(dirs, "--disk-key-file", new, "--disk-old-key-file", rack.key), rack.node(dirs, "--disk-key-file", new)
    disks[2].unmount()
    assert f"may still need it: {disks[2].dir}" in changing.start().output
    changing.stop()
    disks[2].mount()
    assert f"{disks[2].dir} was encrypted with another key" in changed.refusal()
    assert "opens every directory" in changing.start().output
    changing.stop()
    os.removexattr(disks[1].dir, ATTRIBUTE)
    rack.lock()
    assert "another key" in node.refusal()
    check(changed.start())
    assert verified(changed) == set(map(str, dirs))


@full
def test_a_directory_below_an_encrypted_one_checks_and_changes_the_key_of_its_parent(rack):
    disk, new = rack.disk(), rack.new_key("new.key")
    dirs = [disk.dir / "nested/data"]
    node, changed = rack.node(dirs, "--disk-key-file", rack.key), rack.node(dirs, "--disk-key-file", new)
    node.offline("disk", "encrypt", disk.dir, "--disk-key-file", rack.key)
    plant(node.start())
    node.stop()
    changing = rack.node(dirs, "--disk-key-file", new, "--disk-old-key-file", rack.key).start()
    assert "opens every directory" in changing.output
    changing.stop()
    disk.lock()
    check(changed.start())
    changed.stop()
    assert "another key" in node.refusal()


@full
def test_a_copy_that_has_destroyed_the_key_of_its_target_is_reported_before_a_reboot(rack):
    old, new = rack.disk(), rack.disk()
    node = rack.encrypted([old]).start()
    plant(node)
    node.stop()
    node.offline("disk", "encrypt", new.dir, "--disk-key-file", rack.key)
    run("cp", "-a", f"{old.dir}/.", new.dir)
    shutil.rmtree(old.dir)
    moved = rack.encrypted([new])
    assert "of another directory" in moved.refusal()
    os.removexattr(new.dir, ATTRIBUTE)
    assert any("after a reboot" in text for text in moved.start().conditions("DiskKeyAtRisk"))
    moved.stop()

    node.offline("disk", "encrypt", old.dir, "--disk-key-file", rack.key)
    run("cp", "-a", "--no-preserve=xattr", f"{new.dir}/.", old.dir)
    rack.lock()
    check(node.start())


@full
def test_a_disk_that_was_added_while_the_named_one_was_away_needs_its_key(rack):
    disks = [rack.disk() for _ in range(4)]
    node = rack.node([disk.dir for disk in disks[:3]], "--code", "1+1").start()
    node.stop()
    disks[2].unmount()
    node.options += ["--disk-key-file", rack.key]
    command(node.start(), "disk", "add", disks[3].dir)
    node.stop()
    disks[2].mount()
    rack.lock()
    assert f"{disks[3].dir} is encrypted; pass its key" in rack.node([disks[2].dir]).refusal()


@pytest.fixture
def faulty(work):
    with contextlib.closing(FaultyDisk(work, 0)) as disk:
        yield disk


@full
@serial_devices
@pytest.mark.parametrize("is_networked", [False, True])
def test_a_disk_that_answers_late_waits_for_its_key_and_is_not_rebuilt(faulty, rack, is_networked):
    """The late disk has missed a key change. Another disk is absent, and shows when a rebuild is due."""
    disks = [*(rack.disk() for _ in range(4)), rack.disk(device=faulty.device)]
    absent, late = disks[3:]
    flags = ["--code", "1+2", *(["--init", "--listen", address("a")] if is_networked else [])]
    node = rack.encrypted(disks, *flags).start()
    plant(node)
    node.stop()
    new = ["--disk-key-file", rack.new_key("new.key"), *flags]
    changing, changed = rack.node(node.dirs[:1], *new, "--disk-old-key-file", rack.key), rack.node(node.dirs[:1], *new)

    def start_before_the_disk_answers(node):
        late.lock()
        faulty.order("hang")
        try:
            assert f"{late.dir} does not answer" in node.start().output
        finally:
            faulty.order("unhang")

    start_before_the_disk_answers(changing)
    wait_for("the late disk", lambda: states(changing) == ["up"] * 5)
    assert f"may still need it: {late.dir}" in changing.output
    changing.stop()

    before = rack.snapshot()[4]
    absent.unmount()
    start_before_the_disk_answers(changed)
    assert "osd.4 is encrypted" in wait_for("the condition", lambda: changed.conditions("OsdLocked"))[0]
    assert f"{late.dir} was encrypted with another key" in changed.conditions("DiskKeyAtRisk")[0]
    if is_networked:
        cli(changed, "cluster", "set", "--rebuild-after", "1s")
        wait_for("the rebuild of the absent disk", lambda: "osd.3 is out:" in changed.output and "osd.3 is lost (" in changed.output)
    for arguments in ["replace", 4, "--yes"], ["add", late.dir]:
        assert "another key" in command(changed, "disk", *arguments, check=False).stderr
    check(changed)
    changed.stop()
    assert "osd.4 is out:" not in changed.output and "osd.4 is lost (" not in changed.output and rack.snapshot()[4] == before
    check(changing.start())
    wait_for("the disk with its key", lambda: states(changing)[4] == "up")


@full
@pytest.mark.parametrize("has_store", [False, True])
def test_a_node_on_etcd_encrypts_its_directory_and_says_what_is_not_covered(rack, has_store):
    disk = rack.disk()
    with etcd_servers.Site(rack.work) as site:
        site.start_etcd()
        if has_store:
            site.start_store()
        keys = rack.key, rack.new_key("wrong.key")
        node, wrong = (site.process("--disk-key-file", key, dirs=[disk.dir], osds=1, mount=False) for key in keys)
        markers = plant(node.start())
        assert "does not cover etcd" in node.output and verified(node) == {str(disk.dir)}
        node.stop()
        assert disk.reveals(markers) == set()
        before = rack.snapshot()
        assert "another key" in etcd_servers.refusal(wrong) and rack.snapshot() == before
        check(node.start())


@full
def test_a_recovery_from_a_store_fills_an_encrypted_directory_and_never_a_locked_one(rack):
    first, second = rack.disk(), rack.disk()
    flags = ["--store-key-file", rack.new_key("store.key"), "--disk-key-file"]
    with Moto(rack.work) as moto, stores.Site(moto, rack.work) as site:
        target = site.process(*flags, rack.key, dirs=[first.dir], mount=False).start()
        source = Source(site, target)
        source.replicate(target)
        markers = {"telltale", target.keys[1]}
        target.stop()
        assert first.reveals(markers) == set()
        other, before = rack.new_key("other.key"), rack.snapshot()
        assert "another key" in etcd_servers.refusal(site.process(*flags, other, "--recover", dirs=[first.dir], mount=False))
        assert rack.snapshot() == before
        new = site.process(*flags, other, "--recover", dirs=[second.dir], mount=False).start()
        new.stop()
        assert "back it up" in new.output and second.reveals(markers) == set()
        assert contents(new.start()) == source.states[-1]


@full
def test_init_and_join_check_that_the_service_reads_the_key_and_store_its_path(lab):
    machines = installed(lab, "ab")
    key, remount = "/etc/holdfast/disk.key", "umount /mnt/disk1; mount -o loop image /mnt/disk1"
    for name, verb in ("a", "init --listen 10.0.0.1"), ("b", "join 10.0.0.1 --listen 10.0.0.2 --token-file ../../a/home/node.token"):
        machines(name, f"mkfs.ext4 -q -b 4096 -O encrypt image 300M; {remount}")
        machines(name, f"mkdir -p /etc/holdfast; (umask 077; openssl rand -hex 32 > {key})")
        setup = f"holdfast {verb} /mnt/disk1/holdfast --disk-key-file {key}"
        assert f"chown holdfast {key}" in machines(name, f"if {setup}; then exit 1; fi; test ! -e /mnt/disk1/holdfast")
        assert "back it up" in machines(name, f"chown holdfast {key}; {setup}")
        machines(name, f"{remount}; {START}; holdfast token create > node.token")
    assert machines("b", "holdfast status").count("/mnt/disk1/holdfast is verified (fscrypt)") == 2


@full
def test_small_reads_transfer_as_many_bytes_as_on_a_plain_disk(rack):
    reads, sectors = 10_000, []
    data = os.urandom(reads * 8192)
    for flags in [], ["--disk-key-file", str(rack.key)]:
        disk = rack.disk()
        node = Cluster(rack.work, osds=1, dirs=[disk.dir], options=["--memory", "64M", *flags])
        rack.nodes.append(node.start())
        if any(found.get("buffered") for found in node.status().get("encryption", [])):
            pytest.skip("the kernel has no direct I/O for encrypted files")
        node.s3().put_object(Bucket="home", Key="file", Body=data)
        node.restart()
        with opened(node.path("file"), os.O_RDONLY | os.O_DIRECT) as fd, mmap.mmap(-1, 4096) as block:
            before = disk.sectors_read()
            for offset in random.Random(1).sample(range(0, len(data), 8192), reads):
                assert os.preadv(fd, [block], offset) == 4096 and block[:] == data[offset:offset + 4096]
            sectors.append(disk.sectors_read() - before)
        node.stop()
    print(f"sectors read, plain and encrypted: {sectors}")
    assert sectors[0] >= reads * 8 and sectors[1] == pytest.approx(sectors[0], rel=0.02)


@full
def test_status_warns_of_plain_directories_and_of_a_key_beside_its_data(rack):
    plain, added = rack.disk(), rack.disk()
    rack.node([plain.dir]).start().stop()
    key = Path(shutil.move(rack.key, added.point))
    os.chown(key, NOBODY, NOBODY)
    node = rack.node([plain.dir], "--disk-key-file", key, "--cache-dir", added.point / "cache", "--meta-backup-dir", plain.point).start()
    assert {text.split()[0] for text in node.conditions("NotEncrypted")} == {str(plain.dir), str(plain.point)}
    assert ATTRIBUTE in os.listxattr(added.point / "cache/holdfast-cache")
    command(node, "disk", "add", added.dir)
    assert any(f"same filesystem as {added.dir}" in text for text in node.conditions("DiskKeyAtRisk"))


@full
def test_the_cache_of_a_remote_mount_is_encrypted(rack):
    disk = rack.disk()
    with Site(rack.work) as site:
        node = site.node("a", "--init").start()
        plant(node)
        flags = ["--cache-dir", disk.dir, "--cache-size", "16M", "--disk-key-file", rack.key]
        mount = site.mount("m", "a", "home", site.token(node, "--client"), *flags).start()
        run(HOLDFAST, "cache", "warm", mount.mnt)
        mount.stop()
        assert any(b"planted-content" in file.read_bytes() for file in (disk.dir / "holdfast-cache").iterdir())
        assert disk.reveals({"planted-content"}) == set()
        assert Path(mount.start().mnt, "large").read_bytes() == OBJECTS["large"]
        mount.stop()


@full
def test_the_archive_of_an_evicted_mount_is_encrypted(rack, monkeypatch):
    disk = rack.disk()
    monkeypatch.setenv("HOLDFAST_ARCHIVE_DIR", str(disk.dir))
    with Rig(str(rack.work)) as rig:
        program = rig.serve("remote", "--disk-key-file", rack.key).program()
        rig.evict(program, "Path('planted-name').write_text('planted-content')")
        rig.status(lambda status: [each["may_return"] for each in status["archives"]] == [False])
        [archive] = disk.dir.glob("*/*.tar")
        assert b"planted-content" in archive.read_bytes()

        assert disk.reveals({"planted-name", "planted-content"}) == set()
        assert [each["paths"] for each in rig.restart()["archives"]] == [["planted-name"]]


@full
def test_a_supervised_successor_continues_without_the_key_file_and_refuses_new_disks(rack):
    disk, spare = rack.disk(), rack.disk()
    node = Cluster(rack.work, osds=1, dirs=[disk.dir], options=["--disk-key-file", str(rack.key), "--supervise"])
    rack.nodes.append(node.start())
    Path(node.mnt, "kept").write_text("kept")
    rack.key.unlink()
    run(HOLDFAST, "admin", "restart", node.mnt)
    assert Path(node.mnt, "kept").read_text() == "kept"
    assert any("new disks are refused" in text for text in node.status()["warnings"])
    assert "bring the key back" in command(node, "disk", "add", spare.dir, check=False).stderr and not spare.dir.exists()


@full
def test_no_secret_reaches_an_empty_directory_that_has_replaced_an_encrypted_one(rack):
    disk = rack.disk()
    node = rack.encrypted([disk]).start()
    disk.dir.rename(disk.point / "former")
    disk.dir.mkdir()
    os.chown(disk.dir, NOBODY, NOBODY)
    # The first key makes the process write its sealing key.
    refused = run(HOLDFAST, "key", "create", "--data", disk.point / "former", check=False)
    assert "sealing.key" in refused.stderr, refused
    node.process.send_signal(signal.SIGTERM)
    node.process.wait(90)
    assert list(disk.dir.iterdir()) == []


@contextlib.contextmanager
def verifying_load(gateways):
    """Writes through the gateways that are up, and at the end reads every acknowledged object."""
    acknowledged, done, rng = {}, threading.Event(), random.Random(1)
    keys = gateways[0].keys

    def write():
        clients = {}
        for number, gateway in enumerate(itertools.cycle(gateways)):
            if done.wait(0.2):
                return
            body = rng.randbytes(rng.choice([100, 70_000]))
            with contextlib.suppress(BotoCoreError, ClientError):
                if gateway.endpoint not in clients:
                    clients[gateway.endpoint] = client(gateway, keys)
                clients[gateway.endpoint].put_object(Bucket="home", Key=f"load{number}", Body=body)
                acknowledged[f"load{number}"] = body

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            wait_for("the first write", lambda: acknowledged)
            yield
            count = len(acknowledged)
            wait_for("a write afterwards", lambda: len(acknowledged) > count)
        finally:
            done.set()
        writer.result()
    s3 = gateways[0].s3()
    assert [key for key, body in acknowledged.items() if s3.get_object(Bucket="home", Key=key)["Body"].read() != body] == []


@full
def test_one_process_is_converted_disk_by_disk(rack):
    old, new = [rack.disk(), rack.disk()], [rack.disk(), rack.disk()]
    node = rack.node([disk.dir for disk in old], "--code", "1+1").start()
    with verifying_load([node]):
        node.stop()
        node.options += ["--disk-key-file", rack.key]
        node.start()
        for osd, disk in enumerate(new):
            command(node, "disk", "add", disk.dir)
            node.data = str(disk.dir)
            retire(node, osd)
        node.stop()
        for disk in old:
            shutil.rmtree(disk.dir)
        node.dirs = [str(disk.dir) for disk in new]
        node.start()
    assert verified(node) == set(node.dirs) and node.conditions("NotEncrypted") == []


@full
def test_three_nodes_are_converted_with_a_key_each(rack):
    with Site(rack.work) as site:
        nodes = site.grow(site.node("a", "--init").start())
        status_when(nodes[0], lambda status: len(voters(status)) == 3)
        with verifying_load(nodes):
            for host, node in zip("abc", nodes, strict=True):
                disk, former = rack.disk(), node.data
                node.stop()
                node.args = ["up", former, "--listen", address(host), "--s3", "0", "--disk-key-file", str(rack.new_key(f"{host}.key"))]
                status = status_when(node.start())
                [osd] = [osd["id"] for osd in status["osds"] if osd["host"] == host]
                cli(node, "disk", "add", disk.dir)
                node.data = node.args[1] = str(disk.dir)
                retire(node, osd)
                wait_for("the metadata to move", lambda node=node: node.status()["metadata"]["path"].startswith(node.data))
                node.stop()
                shutil.rmtree(former)
                disk.lock()
                status_when(node.start(), lambda status: status["health"] == "ok")
        assert verified(nodes[0]) == {node.data for node in nodes}
        for node in nodes:
            node.stop()


@full
def test_a_stopped_directory_is_converted_by_a_copy(rack):
    """The manual's steps for a --meta directory, and for a node without OSDs."""
    disk, data = rack.disk(), rack.disk()
    node = rack.node([data.dir], "--meta", disk.dir).start()
    plant(node)
    node.stop()
    new = disk.point / "holdfast.new"
    assert "is not empty" in node.offline("disk", "encrypt", disk.dir, "--disk-key-file", rack.key, check=False).stderr
    node.offline("disk", "encrypt", new, "--disk-key-file", rack.key)
    run("cp", "-a", "--no-preserve=xattr", f"{disk.dir}/.", new)
    disk.dir.rename(disk.point / "holdfast.plain")
    new.rename(disk.dir)
    rack.lock()
    node.options += ["--disk-key-file", rack.key]
    check(node.start())
    assert verified(node) == {str(disk.dir)}


@full
@pytest.mark.parametrize("options", ["loop", "loop,data=journal"])
def test_deep_scrubs_and_probes_reach_the_device_also_where_direct_io_is_buffered(rack, options):
    """ext4 buffers direct I/O for journalled data on every kernel, and for encrypted files on some."""
    disk = rack.disk(options=options)
    node = (rack.node([disk.dir]) if "journal" in options else rack.encrypted([disk])).start()
    node.s3().put_object(Bucket="home", Key="large", Body=os.urandom(8 << 20))
    node.restart()
    for _ in range(2):
        before = disk.sectors_read()
        command(node, "scrub", "--deep")
        assert (disk.sectors_read() - before) * 512 >= 8 << 20
    for _ in range(2):
        before = disk.sectors_read()
        wait_for("a probe of the idle disk", lambda before=before: disk.sectors_read() > before)


@full
@pytest.mark.timeout(900)
def test_a_power_cut_at_any_step_of_the_set_up_or_of_a_key_change_leaves_a_directory_that_opens(rack):
    new = rack.new_key("new.key")
    disk = power.RecordingDisk(str(rack.work), features="encrypt")
    data = Path(disk.point, "data")
    both = ["--disk-key-file", str(new), "--disk-old-key-file", str(rack.key)]
    try:
        run("sync", "-f", disk.point)
        disk.mark("set-up")
        run(HOLDFAST, "disk", "encrypt", data, "--disk-key-file", rack.key)
        disk.mark("encrypted")
        node = Cluster(rack.work, osds=1, dirs=[data], mount=False, options=["--disk-key-file", str(rack.key)])
        rack.nodes.append(node.start())
        plant(node)
        node.stop()
        run("sync", "-f", disk.point)
        disk.mark("change")
        node.options = both
        node.start()
        disk.mark("changed")
        node.kill()
    finally:
        disk.close()
    marks = {text: at for at, text in power.marks_of(disk.log)}
    image, point = rack.work / "image", rack.work / "cut"
    point.mkdir()
    # The attribute changes early in the startup.
    change = [*range(marks["change"], min(marks["change"] + 30, marks["changed"])), marks["changed"]]
    for cut in [*range(marks["set-up"], marks["encrypted"] + 1), *change]:
        run(power.FAULTDISK, "replay", disk.log, image, power.SIZE, f"upto={cut}", "keep=0.5", f"seed={cut}", "sector=512")
        run("mount", "-o", "loop", image, point)
        try:
            if cut < marks["change"]:
                run(HOLDFAST, "disk", "encrypt", point / "data", "--disk-key-file", rack.key)
            else:
                run(HOLDFAST, "disk", "unlock", point / "data", *(both[:2] if cut == marks["changed"] else both))
                assert (point / "data/credentials").read_text()
        finally:
            run("umount", point)


@full
@pytest.mark.timeout(900)
def test_acknowledged_work_survives_power_cuts_that_tear_encrypted_blocks(rack):
    work, key = str(rack.work), str(rack.key)
    log, marks = power.record(work, key=key)
    cuts = enumerate(power.cut_points(marks, 20, seed=13))
    assert [(cut, lost) for seed, cut in cuts if (lost := power.losses(work, log, marks, cut, seed, key=key, sector=512))] == []
