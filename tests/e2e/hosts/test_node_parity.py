"""What crosses the link of a remote mount, and how `bench ceiling` measures that link."""

import json
import os
import shutil
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

MIB = 1 << 20
TC = shutil.which("tc", path=os.environ.get("PATH", "") + ":/usr/sbin:/sbin") or "tc"


def metric(mount, name):
    lines = mount.run(mount.binary, "admin", "metrics", "--data", mount.mnt).stdout.splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"holdfast_{name}_total "))


def save(mount, name, data):
    """Returns the bytes that the mount sent for each byte, less the parity that a busy node did not compute in time."""
    counts = ("rpc_sent_bytes", "objects_node_parity_fallbacks", "objects_node_parity_shards", "objects_parity_bytes")
    before = [metric(mount, count) for count in counts]
    with open(mount.path(name), "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())

    sent, fallbacks, computed, parity = (metric(mount, count) - start for count, start in zip(counts, before, strict=True))
    print(f"{name}: {sent / len(data):.3f} bytes sent per byte, {computed} shards computed, {fallbacks} sent after all")
    return (sent - parity * fallbacks / max(1, fallbacks + computed)) / len(data), computed


def save_without_parity(mount, name, data):
    def is_computed():
        sent, computed = save(mount, name, data)
        return computed > 0 and 1 <= sent < 1.05

    # On a busy machine, a node can be late, and a put can be repeated.
    wait_for("only the data crosses the link", is_computed, 240)


def ceiling(mount, *flags):
    out = Path(mount.dir, "report")
    sizes = "--rounds 1 --runtime 2s --settle 0".split()
    done = mount.run(mount.binary, "bench", "ceiling", "--mount", mount.mnt, "--out", out, *sizes, *flags, timeout=400)
    results = json.loads((out / "results.json").read_text())
    return results["environment"], {row["job"]: row for row in results["rows"]}, done.stdout


def test_only_data_crosses_the_link_and_survives_a_host(lab):
    first, *_ = lab.cluster()
    token = first.token("--client", "--bucket", "shared")
    writer = lab.mount("x", token=token, options=["-o", "parity=nodes"])
    data = os.urandom(16 * MIB)

    save_without_parity(writer, "whole", data)

    lost = lab.followers()[0]
    lost.kill()
    # An idle mount probes no node.
    wait_for("the mount misses the host", lambda: os.statvfs(writer.mnt) and "are unreachable" in writer.output)
    save_without_parity(writer, "degraded", data)

    reader = lab.mount("y", token=token, seeds=lab.live_nodes(), options=["-o", "parity=client"])
    assert all(Path(reader.path(name)).read_bytes() == data for name in ("whole", "degraded"))
    sent, computed = save(reader, "direct", data)
    assert sent >= 2 and computed == 0


@pytest.mark.full
def test_a_default_mount_sees_that_its_link_is_full(lab):
    lab.cluster()
    mount = lab.mount("x")
    mount.run(TC, *"qdisc add dev eth0 root tbf rate 200mbit burst 96k limit 512k".split())
    data = os.urandom(96 * MIB)

    # The early trial needs no full link. Its verdict and every later trial do.
    for name in ("first", "second"):
        save(mount, name, data)
    wait_for("the nodes compute parity after the early trial", lambda: save(mount, "later", data)[1] > 0, 400)


def test_a_local_mount_refuses_parity_on_the_nodes(work):
    os.mkdir(f"{work}/mnt")
    for value, reason in [("nodes", "needs a remote mount"), ("both", "write auto, client or nodes")]:
        command = [HOLDFAST, "up", f"{work}/data", "--s3", "127.0.0.1:0", "--mount", f"{work}/mnt", "-o", f"parity={value}"]
        refusal = run(*command, check=False, timeout=120)
        assert refusal.returncode != 0 and reason in refusal.stderr, refusal.stderr


def test_bench_ceiling_reports_the_link_and_names_it_as_the_limit(lab):
    lab.cluster(hosts="a", osds=3, code="2+1")
    mount = lab.mount("x", options=["-o", "parity=client"])
    # So slow that nothing else is the limit, even on a busy machine. It applies to what the mount sends.
    mount.run(TC, *"qdisc add dev eth0 root tbf rate 32mbit burst 32k limit 256k".split())

    environment, rows, summary = ceiling(mount, "--size", "16M", "--job", "first-write")
    link, row = environment["link"], rows["first-write"]
    assert 0 < link["send_mib_per_second"] <= 32e6 / 8 / MIB and link["receive_mib_per_second"] > 0
    # The parity counts for the link only. A put takes seconds here, and must not be repeated.
    assert row["link"]["busy_percent"] / row["link"]["percent"] == pytest.approx(1.5, abs=0.1)
    assert (row["limited_by"] == "the link") == (row["link"]["busy_percent"] >= 85)
    assert "% of the link" in summary and "The mount's link carries" in summary
    print(summary)
