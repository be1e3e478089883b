"""`--store-key-file`: the store sees no content and no name, and only the right key starts a process."""
import json
import os
import shutil
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support import stores
from support.servers import etcd_servers
from support.sizes import MIB
from support.stores import address, key_file, load, objects, refusal, save, token

pytestmark = pytest.mark.root
moto, site = stores.moto, stores.site


@pytest.mark.parametrize("encrypted", [True, pytest.param(False, marks=pytest.mark.full)])
def test_no_content_or_name_reaches_the_store_and_recovery_needs_only_the_key(work, encrypted):
    key = key_file(work)
    with etcd_servers.Site(work) as site:
        site.start_etcd()
        site.start_store()
        c = site.process(*(["--store-key-file", key] if encrypted else [])).start()
        files = {f"telltale-{size}": save(c, f"telltale-{size}", size) for size in (100, 200_000, 5 * MIB)}
        c.s3().put_object(Bucket="home", Key="telltale-upload", Body=files["telltale-100"] * 2)
        files["telltale-upload"] = files["telltale-100"] * 2
        etcd_servers.trim(c)
        assert c.status()["store"]["encrypted"] == encrypted
        c.kill()
        stored = b"".join(name.encode() + data for name, data in objects(site.store, "fs").items())
        assert len(stored) > 5 * MIB
        assert {secret in stored for secret in [b"telltale", *(data[:32] for data in files.values())]} == {not encrypted}
        digits = Path(key).read_text().strip()
        assert digits.encode() not in stored and digits not in c.output and run("grep", "-rqF", digits, c.data, check=False).returncode == 1
        shutil.rmtree(c.data)
        etcd_servers.check_files(c.start(), files)


def test_reads_stay_ranged_a_changed_object_gives_eio_and_garbage_is_collected(site):
    c = site.process("--store-key-file", key_file(site.work)).start()
    data = save(c, "file", 3 * MIB)
    c.restart()
    before = c.metrics()["holdfast_store_downloaded_bytes_total"]
    assert c.s3().get_object(Bucket="home", Key="file", Range=f"bytes={MIB}-{MIB + 9}")["Body"].read() == data[MIB:MIB + 10]
    assert 0 < c.metrics()["holdfast_store_downloaded_bytes_total"] - before < 70_000
    name = max(site.objects(), key=site.objects().get)
    good = site.server.get(name)
    site.server.put(name, good[:200] + bytes([good[200] ^ 1]) + good[201:])
    with pytest.raises(OSError, match="Input/output"):
        load(c, "file")
    site.server.put(name, good)
    assert load(c, "file") == data
    save(c, "small")
    os.unlink(c.path("file"))
    os.unlink(c.path("small"))
    site.wait_empty()


def test_a_wrong_key_is_refused_and_a_change_rewrites_only_the_marker(site):
    old, new, marker = key_file(site.work, "old"), key_file(site.work, "new"), f"{site.prefix}/holdfast.json"
    c = site.process("--store-key-file", old).start()
    data, flags = save(c, "file"), c.options[:-2]
    c.stop()
    before = objects(site.server, site.prefix)
    short = key_file(site.work, "short", "c0ffee")
    for options, message in [([], "it is encrypted"), (["--store-key-file", new], "not the key"), (["--store-key-file", short], "64 hex"),
                             (["--store-key-file", f"{new}.absent"], "No such file"), (["--store-old-key-file", old], "needs --store-key")]:
        text = refusal(c.data, *flags, *options)
        assert message in text and "c0ffee" not in text
    assert "need --store" in refusal(site.work / "osds", "--store-key-file", old)
    site.server.put(marker, json.dumps(json.loads(before[marker]) | {"holdfast_store": 1}))
    assert "without encryption" in refusal(c.data, *c.options)
    site.server.put(marker, before[marker])
    assert objects(site.server, site.prefix) == before

    c.options = [*flags, "--store-key-file", new, "--store-old-key-file", old]
    assert "save store-marker.json again" in c.start().output
    c.restart().stop()
    after = objects(site.server, site.prefix)
    assert {name for name in before if before[name] != after[name]} - {f"{site.prefix}/history"} == {marker}
    assert "not the key" in refusal(c.data, *flags, "--store-key-file", old)
    c.options = [*flags, "--store-key-file", key_file(site.work, "typed", f"\ufeff {Path(new).read_text().upper()}\r\n")]
    site.server.client.delete_object(Bucket="store", Key=marker)
    assert "store-marker.json" in refusal(c.data, *c.options)
    site.server.put(marker, Path(c.data, "store-marker.json").read_bytes())
    assert load(c.start(), "file") == data


@pytest.mark.full
def test_status_warns_while_the_key_file_is_overwritten(site):
    def warnings():
        return [found["text"] for found in c.status()["conditions"] if found["code"] == "StoreKeyAtRisk"]

    key = Path(key_file(site.work))
    c, digits = site.process("--store-key-file", key).start(), key.read_text()
    assert warnings() == []
    key.write_text("0" * 64)
    assert "put the key back" in wait_for("the warning", warnings)[0]
    key.write_text(digits)
    wait_for("the end of the warning", lambda: not warnings())


def test_other_nodes_and_mounts_need_the_key(site):
    key = ["--store-key-file", key_file(site.work)]
    first = site.process(*key, "--listen", "127.0.0.1:0", "--host", "a", "--init").start(120)
    files = {"node": save(first, "node")}
    join = ["--listen", "127.0.0.1:0", "--host", "b", "--roles", "gateway", "--join", address(first), "--token-file", token(first)]
    second = site.process(*join, *key, name="b", mount=False)
    assert "it is encrypted" in refusal(second.data, *second.options[:-2])
    mount = site.process(name="mount")
    os.makedirs(mount.mnt)
    command = [HOLDFAST, "mount", f"{address(first)}/home", mount.mnt, "--token-file", token(first, "--client"), *mount.options[2:]]
    assert "it is encrypted" in run(*command, check=False).stderr
    mount.command = lambda: command + key
    files["mount"] = save(mount.start(120), "mount")
    s3 = second.start(120).s3()
    for name, data in files.items():
        assert load(first, name) == load(mount, name) == s3.get_object(Bucket="home", Key=name)["Body"].read() == data


@pytest.mark.full
def test_a_key_change_reaches_the_marker_copy_of_a_running_node(site):
    old, new = key_file(site.work, "old"), key_file(site.work, "new")
    first = site.process("--listen", "127.0.0.1:0", "--host", "a", "--init", "--store-key-file", old).start(120)
    join = ["--listen", "127.0.0.1:0", "--host", "b", "--roles", "gateway", "--join", address(first), "--token-file", token(first)]
    second = site.process(*join, "--store-key-file", old, name="b", mount=False).start(120)
    copy, previous = (Path(first.data, name) for name in ("store-marker.json", "store-marker.previous.json"))
    before = copy.read_bytes()
    second.stop()
    second.options[-1:] = [new, "--store-old-key-file", old]
    second.start(120)
    wait_for("the new marker", lambda: copy.read_bytes() == site.server.get(f"{site.prefix}/holdfast.json"))
    assert previous.read_bytes() == before
    first.stop()
    first.options[-1] = new
    first.start(120)
    assert not previous.exists()
