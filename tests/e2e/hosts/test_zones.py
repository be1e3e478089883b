"""Zones and device classes decide where shards and voters go."""
import http.server
import json
import os
import ssl
import threading
from pathlib import Path

import pytest

from cluster import HOLDFAST, run, wait_for
from support.loopback import Site, cli, status_when
from support.tiers import full

ZONES = dict(zip("abcdef", ["rack1", "rack1", "rack2", "rack2", "rack3", "rack3"], strict=True))
SURVIVES_A_ZONE = {"data": 1, "metadata": 1}


def put(node, bucket, prefix, sizes=(700, 40_000, 300_000, 1_500_000)):
    s3, bodies = node.s3(), {f"{prefix}{number}": os.urandom(size) for number, size in enumerate(sizes)}
    for key, body in bodies.items():
        s3.put_object(Bucket=bucket, Key=key, Body=body)
    return bodies


def assert_stored(node, bucket, bodies):
    s3 = node.s3()
    assert [key for key, body in bodies.items() if s3.get_object(Bucket=bucket, Key=key)["Body"].read() != body] == []


def is_protected(status):
    return status["health"] == "ok" and status.get("zone_tolerance") == SURVIVES_A_ZONE


@pytest.mark.parametrize(("fault", "osds"), [("kill", 1), full("kill", 2), full("isolate", 2)])
def test_six_hosts_lose_a_zone_with_no_failed_request(lab, fault, osds):
    first, *others = nodes = [lab.node(host, osds, options=["--zone", zone]) for host, zone in ZONES.items()]
    first.init()
    for node in others:
        node.join(first)
    lab.wait_voters(5)
    # Twelve OSDs without zones would get 8+3, which puts four shards into one zone.
    status_when(first, lambda status: is_protected(status) and status["code"] == "4+2")
    first.cli("bucket", "create", "shared")
    wait_for("the gauges", lambda: all(first.metrics()[f"holdfast_cluster_zone_tolerance_{kind}"] == 1 for kind in SURVIVES_A_ZONE))
    wait_for("the tolerance in the status", lambda: "1 of the zones" in first.cli("status").stdout)
    assert {node["host"]: node["zone"] for node in first.members()} == ZONES
    bodies = put(first, "shared", "old", [700, *[40_000] * 10, *[300_000] * 4])
    zone = ZONES[lab.leader().name]
    lost, survivors = ([node for node in nodes if (ZONES[node.name] == zone) == is_lost] for is_lost in (True, False))
    with lab.load(mounts=[lab.mount("x")], gateways=survivors[:1]) as load:
        for node in lost:
            getattr(node, fault)()
        load.progress()
        assert_stored(survivors[-1], "shared", bodies)
    assert [error for writer in load.writers for error in writer.errors()] == []
    status_when(survivors[0], lambda status: status["zone_tolerance"] == {"data": 0, "metadata": 0})
    if osds > 1:
        lab.start_all(lost) if fault == "kill" else lab.heal()
        status_when(survivors[0], is_protected)


@pytest.mark.full
def test_stored_data_and_voters_move_when_hosts_get_zones(lab):
    a, b, *_, f = nodes = lab.cluster(ZONES, osds=1, code="2+1")
    a.cli("cluster", "voters", "3", "--yes")
    bodies = put(a, "shared", "old", [200_000] * 30)
    assert "zone_tolerance" not in a.status()
    for node in nodes:
        if node is f:
            status = status_when(a, lambda status: "no --zone: f" in str(status["warnings"]))
            assert status["zone_tolerance"] == {"data": 0, "metadata": 0}
        node.stop()
        node.start("--zone", ZONES[node.name].upper() if node is b else ZONES[node.name])
    # Without the flag, a host keeps its zone.
    f.restart()
    status = status_when(f, is_protected)
    assert sorted(node["zone"] for node in status["nodes"] if node["voter"]) == ["rack1", "rack2", "rack3"]
    refused = a.cli("bucket", "set", "shared", "--code", "5+1", check=False, input="")
    assert refused.returncode and "lost zones that the data survives would fall from 1 to 0" in refused.stdout
    a.kill()
    b.kill()
    assert_stored(f, "shared", bodies)


def classes_with_data(node):
    return {osd["device_class"] for osd in node.status()["osds"] if osd["live"]}


def await_class(node, name):
    def has_moved():
        status = node.status()
        is_settled = status.get("stripes_outside_class") == 0 and status["metadata"]["packs"]["staged_bytes"] == 0
        return is_settled and classes_with_data(node) == {name}

    wait_for(f"all data on {name}", has_moved, 180)


@pytest.mark.parametrize("hosts", [1, full(3)])
def test_a_bucket_keeps_its_data_in_its_class(work, hosts):
    with Site(work) as site:
        if hosts == 1:
            node = mount = site.process("a", "up", "data", "--osds", 6, "--code", "2+1", "--s3", "0", "--mount", "mnt", mount=True).start()
        else:
            *_, node = site.three_voters()
            cli(node, "bucket", "set", "home", "--code", "2+1", "--yes")
            mount = site.mount("x", "abc", "home", site.token(node, "--client")).start()
        assert {osd["device_class"] for osd in node.status()["osds"]} in ({"ssd"}, {"hdd"})
        assert "needs 3 OSDs, and 0 have the class nvme" in cli(node, "bucket", "set", "home", "--class", "nvme", check=False).stderr
        assert "no osd.9" in cli(node, "disk", "set", 9, "--class", "hdd", check=False).stderr
        cli(node, "disk", "set", 0, 2, "osd.4", "--class", "NVMe")
        cli(node, "disk", "set", "1,3,5", "--class", "hdd")
        cli(node, "bucket", "set", "home", "--class", "nvme")
        assert json.loads(cli(node, "bucket", "info", "home", "--json").stdout)["device_class"] == "nvme"
        # The class is in the metadata.
        for process in dict.fromkeys([node, mount]):
            process.stop()
            process.start()

        bodies = put(node, "home", "object")
        for key, body in list(bodies.items()):
            Path(mount.mnt, f"file-{key}").write_bytes(body)
            bodies[f"file-{key}"] = body
        run(HOLDFAST, "admin", "sync", mount.mnt)
        assert "hdd" not in classes_with_data(node)
        cli(node, "admin", "repack")
        await_class(node, "nvme")

        cli(node, "bucket", "set", "home", "--class", "hdd")
        await_class(node, "hdd")
        assert "2+1/hdd" in cli(node, "bucket", "list").stdout and "CLASS" in cli(node, "disk", "list").stdout

        # A class that has too few OSDs costs no redundancy.
        cli(node, "disk", "drain", 5, "--yes")
        wait_for("the warning", lambda: "outside their bucket's device class" in str(node.status()["warnings"]), 120)
        bodies |= put(node, "home", "spilled")
        if hosts > 1:
            cli(node, "disk", "drain", 5, "--cancel")
            await_class(node, "hdd")
        cli(node, "admin", "drop-caches")
        assert_stored(node, "home", bodies)


class NodesApi(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if (self.path, self.headers["Authorization"]) == ("/api/v1/nodes/worker-1", "Bearer test") else 403)
        body = json.dumps({"kind": "Node", "metadata": {"labels": {"topology.kubernetes.io/zone": "eu-1a"}}}).encode()
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.mark.full
@pytest.mark.root
@pytest.mark.parametrize(("flags", "zone"), [([], "eu-1a"), (["--label", "rack"], "")])
def test_a_pod_reads_the_zone_of_its_machine(tmp_path, flags, zone):
    account = tmp_path / "secrets/kubernetes.io/serviceaccount"
    account.mkdir(parents=True)
    for name in ("token", "namespace"):
        (account / name).write_text("test")
    run("openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=api", "-addext", "subjectAltName=IP:127.0.0.1",
        "-addext", "basicConstraints=CA:FALSE", "-keyout", tmp_path / "key", "-out", account / "ca.crt")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(account / "ca.crt", tmp_path / "key")
    with http.server.HTTPServer(("127.0.0.1", 0), NodesApi) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.handle_request, daemon=True).start()
        pod = ["unshare", "--mount", "sh", "-c", 'mount --no-mtab --bind "$0" /var/run && exec timeout 30 "$@"', tmp_path]
        run(*pod, HOLDFAST, "csi", "fetch-zone", "--data", tmp_path, "--machine", "worker-1", "--output", tmp_path / "zone", *flags,
            env=os.environ | {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(server.server_port)})
    assert (tmp_path / "zone").read_text() == zone
