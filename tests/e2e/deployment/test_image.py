"""The OCI image under runc. The services of the Compose file run in the lab's namespaces, as Docker Compose resolves them."""
import contextlib
import json
import os
import re
import shutil
import sys
from pathlib import Path

import boto3
import pytest

from cluster import HOLDFAST, REPO, run, wait_for
from support.multihost import Daemon
from support.packages import ANY_BUILD, assert_has_notices
from support.transcripts import blocks

pytestmark = [pytest.mark.full, pytest.mark.root]
KEYS = {"HOLDFAST_ROOT_ACCESS_KEY": "admin", "HOLDFAST_ROOT_SECRET_KEY": "preset-secret"}


def compose_services():
    """The services of the Compose file, from `docker-compose config`. That command needs no Docker engine."""
    program = shutil.which("docker-compose", path=f"{sys.prefix}/compose/bin:{os.environ['PATH']}") or pytest.skip("needs docker-compose")
    config = run(program, "-f", REPO / "packaging/compose.yaml", "config", "--format", "json", env=os.environ | KEYS).stdout
    # The output is a Compose file again, so its dollar signs are still doubled.
    return json.loads(config.replace("$$", "$"))["services"]


@pytest.fixture(scope="module")
def bundle(module_work):
    """The image, verified and converted by umoci."""
    archive = run(REPO / "packaging/image.py", HOLDFAST, module_work, env=ANY_BUILD, timeout=240).stdout.strip()
    run("tar", "-C", module_work, "--one-top-level=layout", "-xf", archive)
    run("umoci", "unpack", "--image", f"{module_work}/layout:localhost/holdfast:latest", f"{module_work}/bundle")
    return Path(module_work, "bundle")


class Container(Daemon):
    """Runs with a read-only root and without capabilities, unless a test adds them to `spec`."""

    def __init__(self, lab, name, bundle, cleanup, volumes, env):
        super().__init__(lab, name)
        self.spec = json.loads((bundle / "config.json").read_text())
        self.spec["root"] = {"path": str(bundle / "rootfs"), "readonly": True}
        self.process_spec = self.spec["process"]
        self.process_spec |= {"terminal": False, "capabilities": {}, "rlimits": []}
        self.process_spec["env"] += [f"{key}={value}" for key, value in env.items()]
        linux = self.spec["linux"]
        # The container stays in the lab's network namespace.
        linux["namespaces"] = [entry for entry in linux["namespaces"] if entry["type"] != "network"]
        self.spec["mounts"] = [mount for mount in self.spec["mounts"] if mount["destination"] != "/data"]
        Path(lab.work, "hosts").touch()
        self.bind(Path(lab.work, "hosts"), "/etc/hosts", "ro")
        for name, target, *options in (volume.split(":") for volume in volumes):
            directory, template = Path(lab.work, f"volume-{name}"), (bundle / f"rootfs{target}").stat()
            directory.mkdir(exist_ok=True)
            os.chown(directory, template.st_uid, template.st_gid)
            self.bind(directory, target, *options)
        with Path(lab.work, "hosts").open("a") as hosts:
            hosts.write(f"{self.ip} {self.name}\n")
        self.runc, self.id = ["runc", "--root", f"{lab.work}/runc"], f"holdfast-test-{os.getpid()}-{self.name}"
        cleanup.callback(run, *self.runc, "delete", "--force", self.id, check=False)

    def bind(self, source, target, *options):
        self.spec["mounts"].append({"destination": target, "type": "bind", "source": str(source), "options": ["rbind", *options]})

    def command(self):
        Path(self.dir, "config.json").write_text(json.dumps(self.spec))
        return [*self.runc, "run", "--bundle", self.dir, self.id]

    def execute(self, *argv):
        # runc joins only the namespaces that it has created.
        return self.run(*self.runc, "exec", self.id, *argv).stdout

    def s3(self):
        key, secret = KEYS.values()
        url = f"http://{self.namespace.forward(self.ip, 9000)}"
        return boto3.client("s3", endpoint_url=url, aws_access_key_id=key, aws_secret_access_key=secret, region_name="us-east-1")


@pytest.fixture
def cleanup(lab):
    with contextlib.ExitStack() as stack:
        yield stack


def test_the_image_has_the_notices_of_the_crates(bundle):
    assert_has_notices(bundle / "rootfs/usr")


def test_the_default_command_serves_s3_as_another_user_with_preset_keys(lab, bundle, cleanup):
    node = Container(lab, "one", bundle, cleanup, ["one:/data"], KEYS | {"HOLDFAST_CREATE_BUCKET": "photos"}).start()
    node.s3().put_object(Bucket="photos", Key="key", Body=b"data")
    assert re.search(r"^Uid:\s+7400\s", node.execute("cat", "/proc/1/status"), re.M)
    assert node.restart().s3().get_object(Bucket="photos", Key="key")["Body"].read() == b"data"
    node.stop()


def test_the_container_of_the_manual_prints_its_generated_keys(lab, bundle, cleanup):
    start, show_keys = blocks("deploy/containers.md", "One container", "sh").splitlines()
    assert start.endswith(" localhost/holdfast")
    node = Container(lab, "one", bundle, cleanup, re.findall(r" -v (\S+)", start), {}).start()
    assert "aws_secret_access_key = " in node.execute(*show_keys.removeprefix("docker exec holdfast ").split())
    assert node.execute("holdfast", "status").startswith("health ")
    assert {port: node.http(int(port), "/")[0] for port in re.findall(r" -p \S+:(\d+)", start)} == {"9000": 403, "9001": 307, "9400": 200}
    assert re.match(r"http://(localhost|127.0.0.1):9001/", node.execute("holdfast", "console"))
    node.stop()


def test_every_node_of_the_compose_file_keeps_its_data_in_a_named_volume():
    services = compose_services()
    volumes = {name: {v["target"]: (v["type"], v.get("source")) for v in service["volumes"]} for name, service in services.items()}
    nodes = {"a": "a", "token": "a", "b": "b", "c": "c"}
    assert volumes == {name: {"/data": ("volume", f"data-{node}"), "/tokens": ("volume", "tokens")} for name, node in nodes.items()}


def test_the_compose_file_forms_a_cluster_that_a_container_mounts_onto_a_volume(lab, bundle, cleanup):
    services, containers = compose_services(), {}
    for name, service in services.items():
        volumes = [f"{v['source']}:{v['target']}:{'ro' if v.get('read_only') else 'rw'}" for v in service["volumes"]]
        containers[name] = Container(lab, name, bundle, cleanup, volumes, service.get("environment", {}))
        containers[name].process_spec["args"] = (service["entrypoint"] or ["holdfast"]) + service["command"]
    a, token, b, c = (containers[name] for name in ("a", "token", "b", "c"))

    def compose_up():
        a.start(wait=False)
        assert token.start(wait=False).process.wait(120) == 0
        for node in [b.start(wait=False), c.start(wait=False), a]:
            node.wait_ready()
            wait_for("the health check", lambda node=node: node.http(9400, "/readyz")[0] == 200)
            assert node.execute(*services[node.name]["healthcheck"]["test"][1:]) == "ok\n"

    compose_up()
    wait_for("three voters", lambda: sum(node["voter"] for node in json.loads(a.execute("holdfast", "status", "--json"))["nodes"]) == 3)
    b.s3().put_object(Bucket="home", Key="key", Body=b"data")
    for node in (c, b, a):
        node.stop()
    compose_up()

    volume = Path(lab.work, "shared")
    volume.mkdir()
    run("mount", "--bind", "--make-shared", volume, volume)
    cleanup.callback(run, "umount", "--recursive", "--lazy", volume, check=False)
    (volume / "files").mkdir()
    mount = Container(lab, "mount", bundle, cleanup, [], {"HOLDFAST_TOKEN": a.execute("holdfast", "cluster", "token", "--client").strip()})
    capabilities = dict.fromkeys(["bounding", "effective", "permitted"], ["CAP_SYS_ADMIN"])
    arguments = ["holdfast", "mount", "a,b,c/home", "/mnt/files", "-o", "allow_other"]
    mount.process_spec |= {"args": arguments, "user": {"uid": 0, "gid": 0}, "capabilities": capabilities}
    fuse = {"type": "c", "major": 10, "minor": 229}
    mount.spec["linux"] |= {"devices": [fuse | {"path": "/dev/fuse"}], "rootfsPropagation": "rshared"}
    mount.spec["linux"]["resources"]["devices"].append(fuse | {"allow": True, "access": "rw"})
    mount.bind(volume, "/mnt", "rshared")
    mount.start()
    assert (volume / "files/key").read_bytes() == b"data"
    (volume / "files/new").write_bytes(b"from the host")
    mount.stop()
    assert os.listdir(volume / "files") == []
    assert c.s3().get_object(Bucket="home", Key="new")["Body"].read() == b"from the host"

    # A first node that has lost its volume must not found another cluster.
    a.stop()
    run("find", Path(lab.work, "volume-data-a"), "-mindepth", "1", "-delete")
    cluster = json.loads(b.execute("holdfast", "status", "--json"))["cluster"]
    a.start(wait=False)
    wait_for("the node to join or to exit", lambda: not a.running or "ready" in a.output.splitlines())
    assert not a.running or json.loads(a.execute("holdfast", "status", "--json"))["cluster"] == cluster
