"""Compression in the OSDs: what it saves, damage to it, and a cluster that holds more than its disks."""
import json
import os
import random
import re
import urllib.request
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, delete_folder, run, wait_for, write_directly
from support.disks.encrypted import Rack, needs_fscrypt
from support.disks.loop_devices import Loops, cluster
from support.disks.repair import states, until_healthy
from support.loopback import Site, cli, status_when

BLOCK, MIB = 4096, 1 << 20


def content(name: str, mib: int) -> bytes:
    """A quarter of each block is random. Those quarters line up, so parity compresses too."""
    rng = random.Random(name)
    return b"".join(rng.randbytes(BLOCK // 4).ljust(BLOCK, b".") for _ in range(mib * MIB // BLOCK))


def put(node: Cluster, name: str, mib: int = 4) -> None:
    node.s3().put_object(Bucket="home", Key=name, Body=content(name, mib))


def check(node: Cluster, *names: str, mib: int = 4) -> None:
    cli(node, "admin", "drop-caches")
    s3 = node.s3()
    for name in names:
        data = content(name, mib)
        assert s3.get_object(Bucket="home", Key=name, Range="bytes=1000000-1070000")["Body"].read() == data[1_000_000:1_070_001], name
        assert s3.get_object(Bucket="home", Key=name)["Body"].read() == data, name


def saved(node: Cluster) -> list[int]:
    return [osd["saved"] for osd in node.status()["osds"]]


def compress(node: Cluster, method: str = "zstd") -> None:
    cli(node, "cluster", "set", "--compress", method)


def test_the_saving_is_shown_and_survives_a_restart_and_a_rebuild(work: str) -> None:
    with Site(work) as site:
        c = site.adopt(Cluster(work, mount=False, options=["--metrics", "0"])).start()
        put(c, "plain")
        assert (c.status()["compression"], saved(c)) == ("off", [0] * 6)
        assert "compress" not in cli(c, "status").stdout.replace(work, "") and "SAVED" not in cli(c, "disk", "list").stdout
        assert cli(c, "cluster", "set", "--compress", "lz4", check=False).returncode == 2

        compress(c)
        c.restart()
        put(c, "a")
        wait_for("every shard", lambda: min(saved(c)) > 0.7 * MIB)
        space, metrics = c.status()["space"], c.metrics()
        assert space["live"] + space["saved"] >= 12 * MIB and metrics["holdfast_space_saved_bytes"] == space["saved"] == sum(saved(c))
        assert metrics['holdfast_osd_saved_bytes{osd="0"}'] == saved(c)[0]
        assert re.search(r"^compress +zstd; saves 4\.\d MiB on the disks \(3\d %\)$", cli(c, "status").stdout, re.M)
        assert "SAVED" in cli(c, "disk", "list").stdout and "compress       zstd" in cli(c, "cluster", "set").stdout
        assert [osd["saved"] for osd in json.loads(cli(c, "disk", "list", "--json").stdout)] == saved(c)

        url = next(line.removeprefix("metrics: ") for line in c.lines if line.startswith("metrics: "))
        page = json.load(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{url}/status.json", timeout=60))
        assert (page["space"]["saved"], [osd["saved"] for osd in page["osds"]]) == (space["saved"], saved(c))

        compress(c, "off")
        before = saved(c)
        put(c, "later")
        assert saved(c) == before
        c.kill()
        delete_folder(os.path.join(c.data, "osd.2"))
        c.start()
        check(c, "plain", "a", "later")

        # Repair compresses all three of its shards.
        cli(c, "disk", "replace", "2", "--yes")
        wait_for("the rebuild", lambda: saved(c)[2] > 3 * 0.7 * MIB)
        until_healthy(c)
        check(c, "plain", "a", "later")


def test_flipped_bits_in_a_header_a_frame_table_and_a_frame_are_repaired(work: str) -> None:
    with Site(work) as site:
        c = site.adopt(Cluster(work, osds=3, code="2+1", mount=False)).start()
        compress(c)
        put(c, "a")
        wait_for("every shard", lambda: min(saved(c)) > MIB)

        for osd, byte in enumerate([64 + 70, 64 + 72 + 9, 5 * BLOCK]):
            # The log's magic, and the version of a compressed shard.
            for path in Path(c.data, f"osd.{osd}", "log").glob("*.segment"):
                with open(path, "rb") as file:
                    data = file.read(8 * MIB)
                for record in [at for at in range(0, len(data), BLOCK) if data[at + 4:at + 9] == b"HfRc\1" and data[at + 64] == 2]:
                    start = record + byte // BLOCK * BLOCK
                    block = bytearray(data[start:start + BLOCK])
                    block[byte % BLOCK] ^= 8
                    write_directly(path, start, block)

            assert " 0 faults" not in cli(c, "scrub", "--deep").stdout, byte
            until_healthy(c)
            assert " 0 faults" in cli(c, "scrub", "--deep").stdout, byte
            check(c, "a")
        assert min(saved(c)) > MIB


@pytest.mark.root
@pytest.mark.full
@pytest.mark.timeout(900)
@pytest.mark.parametrize("method", ["zstd", "off"])
def test_a_nearly_full_cluster_replaces_drains_overwrites_and_deletes(work: str, method: str) -> None:
    def write(name: str, data: bytes, offset: int = 0) -> None:
        with open(os.open(c.path(name), os.O_WRONLY | os.O_CREAT), "wb", 0) as file:
            assert os.pwrite(file.fileno(), data, offset) == len(data)
            os.fsync(file)

    def fullness() -> float:
        space = c.status()["space"]
        return float(space["usable_used"] / (space["usable_used"] + space["usable_free"]))

    def check_files() -> None:
        c.drop_caches()
        assert [name for name, data in files.items() if Path(c.path(name)).read_bytes() != data] == []

    with Site(work) as site:
        options, env = ["--capacity", "768M"], {"HOLDFAST_TEST_FOLDERS_ARE_DEVICES": "1"}
        c = site.adopt(Cluster(work, osds=3, code="2+1", s3=False, options=options, env=env)).start()
        compress(c)
        piece, files = content("piece", 16), {}
        while fullness() < 0.95:
            files[f"f{len(files)}"] = piece
            write(f"f{len(files) - 1}", piece)
        assert len(files) * len(piece) > 2 * c.status()["space"]["usable_total"]
        compress(c, method)

        cli(c, "disk", "replace", "1", "--yes")
        wait_for("the rebuild", lambda: c.status()["repair"]["repaired_bytes"] >= len(files) * len(piece), 120)
        until_healthy(c)

        # Each overwrite leaves most of a stripe live, so its space returns only through a copy.
        for name in list(files)[:8]:
            write(name, content(name, 1), MIB)
            files[name] = piece[:MIB] + content(name, 1) + piece[2 * MIB:]
        check_files()

        # A drain leaves the last 5 % of its target free. The target is still far smaller than the shards before compression.
        c.options = ["--capacity", "1152M"]
        cli(c, "disk", "add", Path(work, "fourth"))
        c.restart()
        cli(c, "disk", "drain", "0")
        wait_for("the drain", lambda: states(c)["osd.0"] == "drained", 120)
        cli(c, "disk", "remove", "0", "--yes")
        check_files()

        for name in files:
            os.unlink(c.path(name))
        wait_for("the space to return", lambda: fullness() < 0.02, 120)


@pytest.mark.full
def test_an_added_disk_gets_its_share_of_compressed_data(work: str) -> None:
    def spread() -> float:
        live = [osd["live"] for osd in c.status()["osds"]]
        return float((max(live) - min(live)) * len(live) / sum(live))

    with Site(work) as site:
        c = site.adopt(Cluster(work, osds=3, code="2+1", mount=False, env={"HOLDFAST_TEST_FOLDERS_ARE_DEVICES": "1"})).start()
        compress(c)
        names = [f"a{number}" for number in range(120)]
        for name in names:
            put(c, name, 2)
        cli(c, "disk", "add", Path(work, "fourth"))
        wait_for("an even load", lambda: spread() < 0.15, 240)
        check(c, *names[::10], mib=2)


@pytest.mark.root
@pytest.mark.full
def test_three_hosts_compress_and_rebuild(work: str) -> None:
    with Site(work) as site:
        a, b, c = site.three_voters()
        compress(b)
        wait_for("every node to know", lambda: all(node.status()["compression"] == "zstd" for node in (a, b, c)))
        mount = site.mount("x", "abc", "home", site.token(a, "--client")).start()

        def is_compressed_everywhere() -> bool:
            Path(mount.mnt, "a").write_bytes(content("a", 8))
            mount.sync()
            return min(saved(b)) > MIB

        wait_for("every OSD to compress", is_compressed_everywhere)
        a.kill()
        run(HOLDFAST, "admin", "drop-caches", mount.mnt)
        assert Path(mount.mnt, "a").read_bytes() == content("a", 8)

        a.start()
        status_when(b, lambda status: status["health"] == "ok" and status["compression"] == "zstd")
        cli(a, "disk", "replace", "1", "--yes")
        status_when(b, lambda status: status["health"] == "ok" and status["repair"]["repaired_stripes"] and min(saved(b)) > MIB)
        assert " 0 faults" in cli(b, "scrub", "--deep").stdout
        check(c, "a", mib=8)


@pytest.mark.full
def test_copies_that_other_nodes_build_stay_compressed_after_compression_is_off(work: str) -> None:
    with Site(work) as site:
        nodes = a, b, c = site.three_voters()
        compress(a)
        compress(a, "off")
        names = [f"a{number}" for number in range(48)]
        for name in names:
            put(a, name, 2)

        cli(a, "admin", "repack")
        assert sum(node.metrics()["holdfast_meta_repacked_bytes_total"] for node in nodes) >= 64 * MIB
        wait_for("compressed copies", lambda: sum(saved(b)) > 64 * MIB)
        check(c, *names[::10], mib=2)


def compress_and_crash(node: Cluster) -> None:
    compress(node.start())
    put(node, "a")
    node.kill()
    check(node.start(), "a")
    assert sum(saved(node)) > 2 * MIB and " 0 faults" in cli(node, "scrub", "--deep").stdout


@pytest.mark.root
@pytest.mark.full
def test_block_devices_compress(work: str) -> None:
    loops = Loops(work)
    with Site(work) as site:
        site.callback(loops.close)
        compress_and_crash(site.adopt(cluster(work, [loops.add() for _ in range(3)], "--code", "2+1")))


@pytest.mark.root
@pytest.mark.full
@needs_fscrypt
def test_an_encrypted_disk_compresses(work: str) -> None:
    with Rack(work) as rack:
        node = rack.encrypted([rack.disk()])
        compress_and_crash(node)
        assert [disk["state"] for disk in node.status()["encryption"]] == ["verified"]
