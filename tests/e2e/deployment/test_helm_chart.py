"""What Helm makes of the chart. tests/e2e/deployment/test_kubernetes.py installs it."""
import os
import shutil
from pathlib import Path

import pytest
import yaml

from cluster import HOLDFAST, REPO, run
from support.k8s_tools import k8s_cluster, tool

pytestmark = pytest.mark.full
EXTERNAL = "storage.enabled=false,external.addresses={a,b:7401},external.tokenSecret=admin"


def helm(command, *flags, check=True):
    return run(tool("helm"), command, k8s_cluster.CHART, *flags, check=check, env={"KUBECONFIG": "/dev/null"})


def render(*flags):
    objects = yaml.safe_load_all(helm("template", "--name-template=holdfast", *flags).stdout)
    return {(each["kind"], each["metadata"]["name"]): each for each in objects if each}


def pods(objects):
    return {name: each["spec"]["template"]["spec"] for (_, name), each in objects.items() if "template" in each.get("spec", {})}


@pytest.mark.parametrize("values", [
    "storage.replicas=1", "storage.replicas=5,storage.antiAffinity=preferred", "storage.devices.count=2,console.enabled=true", EXTERNAL,
    "oidc.enabled=true,oidc.existingSecret=client",
    "driver.snapshots=true,driver.cache.hostPath=/nvme,monitoring.podMonitor=true,monitoring.labels.release=prometheus",
    "driver.mounter.resources.limits.memory=2147483648,storage.memory=1.5gb,driver.keepDeleted=0,image.repository=r:5000/a/b",
    "storageClass.parameters.code=4+2,storageClass.parameters.outageTimeout=24h,storage.resources=null,storage.extraArgs={--code,2+1}",
])
def test_the_chart_lints_and_only_the_node_plugin_is_privileged(values):
    helm("lint", "--strict", "--set", values)
    all_pods = pods(render("--set", values))
    privileged = {name for name, pod in all_pods.items() for each in pod["containers"] if each["securityContext"].get("privileged")}
    assert privileged == {"holdfast-node", "holdfast-mounter"} and ("holdfast" in all_pods) == (values != EXTERNAL)
    for name, pod in all_pods.items():
        assert pod["automountServiceAccountToken"] is False if name in privileged else pod["securityContext"]["runAsNonRoot"]


@pytest.mark.parametrize(("values", "named"), [
    ("storage.replicas=2", "replicas"), ("storage.replica=3", "replica"), ("storageClass.parameters.mode=770", "mode"),
    ("driver.prefix=K8S_", "prefix"), ("storage.enabled=false", "external."), ("storageClass.default=true", "storage.storageClassName"),
    ("driver.mounter.resources.limits.memory=1Gi", "2048Mi"), ("driver.mounter.resources.limits.memory=2G", "2048Mi"),
    ("driver.maxVolumes=65,driver.mounter.resources=null", "8320Mi"), ("driver.cache.hostPath=/c,driver.cache.size=100M", "cache.size"),
    ("storage.resources.limits.memory=512Mi", "storage.resources"), ("storage.memory=32M", "64M"), ("storage.memory=much", "memory"),
    ("storage.extraArgs={--s3=:80}", "sets itself"), ("storage.extraArgs={--code 2+1}", "--FLAG=VALUE"), ("image.tag=", "tag"),
    ("image.repository=a/b:1", "repository"), ("storageClass.parameters.code=8+3", "11 OSDs"), ("driver.keepDeleted=7", "keepDeleted"),
    ("storageClass.parameters.outageTimeout=1s", "3s to 24h"), (f"driver.kubeletDir=/{'k' * 67}", "socket"),
])
def test_a_wrong_value_is_named(values, named):
    result = helm("template", "--set", values, check=False)
    assert result.returncode and named in result.stderr


def test_the_secret_of_a_rotation_reaches_the_nodes():
    pod = pods(render("--set", "storage.rotateToSecret=keys"))["holdfast"]
    assert "--rotate-to=/rotate-to/cluster.keys" in pod["containers"][0]["args"]
    assert {"name": "rotate-to", "mountPath": "/rotate-to", "readOnly": True} in pod["containers"][0]["volumeMounts"]
    assert [each["secret"]["secretName"] for each in pod["volumes"] if each["name"] == "rotate-to"] == ["keys"]
    assert "rotate-to" not in str(pods(render()))


def test_the_registrar_cannot_reach_the_state_of_the_mounts():
    all_pods = pods(render())
    node = all_pods["holdfast-node"]
    arguments = node["containers"][0]["args"] + all_pods["holdfast-mounter"]["containers"][0]["args"]
    [state] = {Path(each.removeprefix("--state=")) for each in arguments if each.startswith("--state=")}
    holders = {each["name"] for each in node["volumes"] if "hostPath" in each and state.is_relative_to(each["hostPath"]["path"])}
    assert [each["name"] for each in node["containers"] if holders & {mount["name"] for mount in each["volumeMounts"]}] == ["holdfast"]


@pytest.mark.parametrize(("token", "flags"), [(None, ["--init"]), ("", []), ("token", ["--join", "--token-file"])])
def test_a_node_founds_a_cluster_only_without_a_token_file(tmp_path, token, flags):
    pod = pods(render())["holdfast"]
    assert {"name": "data", "mountPath": "/data"} in pod["initContainers"][0]["volumeMounts"]
    if token is not None:
        (tmp_path / "node.token").write_text(token)
    script = pod["containers"][0]["command"][2].replace("/tokens/", f"{tmp_path}/").replace("exec holdfast", "echo")
    words = run("sh", "-c", script, env=os.environ | {"NODES": "a"}).stdout.split()
    assert words[0] == "up" and [word for word in words if word.startswith("--")] == flags


def test_values_reach_their_objects():
    rules = REPO / "packaging/alerts.yml"
    objects = render("--set-json", 'storageClass.parameters={"uid": 1000000, "mode": "0770"}', "--set-file", f"monitoring.rules={rules}")
    assert objects["StorageClass", "holdfast"]["parameters"] == {"uid": "1000000", "mode": "0770"}
    assert objects["PrometheusRule", "holdfast-alerts"]["spec"] == yaml.safe_load(rules.read_text())
    assert yaml.safe_load((k8s_cluster.CHART / "Chart.yaml").read_text())["appVersion"] == run(HOLDFAST, "--version").stdout.split()[1]


def test_buckets_wait_for_all_nodes():
    assert "CREATE_BUCKET" not in helm("template").stdout
    node = pods(render("--set", "storage.buckets={photos,logs.eu},storage.replicas=5"))["holdfast"]["containers"][0]
    variables = {each["name"]: each.get("value") for each in node["env"]}
    assert (variables["HOLDFAST_CREATE_BUCKET"], variables["HOLDFAST_CREATE_BUCKET_NODES"]) == ("photos,logs.eu", "5")
    assert all("buckets" in helm("template", "--set", f"storage.buckets={{{name}}}", check=False).stderr for name in ("Photos", "a..b"))


def test_the_console_is_off_unless_it_is_enabled():
    assert "console" not in helm("template").stdout
    objects = render("--set", "console.enabled=true")
    node = pods(objects)["holdfast"]["containers"][0]
    assert "--console=0.0.0.0:9001" in node["args"] and {"name": "console", "containerPort": 9001} in node["ports"]
    service = objects["Service", "holdfast-console"]["spec"]
    assert service["selector"] == objects["Service", "holdfast-s3"]["spec"]["selector"] and service["ports"][0]["targetPort"] == "console"
    assert "sets itself" in helm("template", "--set", "console.enabled=true,storage.extraArgs={--console=80}", check=False).stderr


def test_the_chart_is_a_subchart_with_a_condition(tmp_path):
    shutil.copytree(k8s_cluster.CHART, tmp_path / "charts/holdfast")
    dependency = {"name": "holdfast", "version": "*", "condition": "holdfast.enabled"}
    (tmp_path / "Chart.yaml").write_text(yaml.dump({"apiVersion": "v2", "name": "app", "version": "1.0.0", "dependencies": [dependency]}))
    (tmp_path / "values.yaml").write_text("holdfast: {enabled: true, image: {tag: 20270101}}")
    assert '"localhost/holdfast:20270101"' in run(tool("helm"), "template", tmp_path, env={"KUBECONFIG": "/dev/null"}).stdout


def test_no_ordinary_pod_preempts_a_part_of_the_cluster():
    lasting = [pod for name, pod in pods(render()).items() if name != "holdfast-members"]
    assert [pod["priorityClassName"] for pod in lasting] == ["system-node-critical"] * 4
    assert pods(render("--set", "storage.priorityClassName="))["holdfast"]["priorityClassName"] == ""


@pytest.mark.parametrize(("values", "secrets"), [
    ("image.tag=0.4.0", ["holdfast-driver", "holdfast-mounts"]), ("image.tag=0.3.0", ["holdfast-driver", "holdfast-driver"]),
    (EXTERNAL, ["admin", "admin"]), (f"{EXTERNAL},external.mountsTokenSecret=mounts", ["admin", "mounts"]),
])
def test_the_node_plugins_have_a_secret_of_their_own_where_one_is_filled(values, secrets):
    all_pods = pods(render("--set", values))
    assert [all_pods[f"holdfast-{name}"]["volumes"][-1]["secret"]["secretName"] for name in ("controller", "node")] == secrets
    assert any(flag in str(all_pods) for flag in ("--reserve", "--keep-deleted", "--mounts-secret")) == ("0.3.0" not in values)


def test_the_stop_hook_waits_for_its_reservation_with_the_programs_of_the_image(tmp_path):
    fakes = {"wget": "exit 0", "sleep": "exit 0",
             "holdfast": f'echo "$*" >> {tmp_path}/calls; test $(/usr/bin/wc -l < {tmp_path}/calls) = 8'}
    for name, script in fakes.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    for applet in set(k8s_cluster.image.APPLETS) - set(fakes):
        (tmp_path / applet).symlink_to(shutil.which(applet))
    script = pods(render())["holdfast"]["containers"][0]["lifecycle"]["preStop"]["exec"]["command"][2].replace("/proc/1/fd/2", "/dev/null")
    result = run("/bin/sh", "-c", script, env={"PATH": str(tmp_path), "POD": "a", "NODES": "a.invalid:7400,b.invalid:7400"})
    assert (result.stderr, (tmp_path / "calls").read_text()) == ("", "cluster ok-to-stop a --reserve\n" * 8)


def test_the_hook_of_a_rollback_refuses_fewer_replicas_than_members():
    command = pods(render())["holdfast-members"]["containers"][0]["command"]
    assert [run(*command, env=os.environ | {"NEEDED": needed}, check=False).returncode for needed in ("", "3", "4")] == [0, 0, 1]


@pytest.mark.parametrize(("zone", "flags"), [("eu-1a", ["--zone=eu-1a"]), ("", [])])
def test_a_node_takes_the_zone_of_its_machine(tmp_path, zone, flags):
    objects = render("--set", "storage.zoneLabel=example.com/rack")
    pod = pods(objects)["holdfast"]
    assert pod["topologySpreadConstraints"][0]["topologyKey"] == "example.com/rack"
    assert objects["ClusterRole", "default-holdfast-zones"]["rules"] == [{"apiGroups": [""], "resources": ["nodes"], "verbs": ["get"]}]
    arguments = [each.replace("$(MACHINE)", "worker-1.example") for each in pod["initContainers"][1]["args"]]
    assert "--label=example.com/rack" in arguments
    assert "only in a Kubernetes pod" in run("env", "-u", "KUBERNETES_SERVICE_HOST", HOLDFAST, *arguments, check=False).stderr
    (tmp_path / "zone").write_text(zone)
    script = pod["containers"][0]["command"][2].replace("/tokens/", f"{tmp_path}/").replace("exec holdfast", "echo")
    assert run("sh", "-c", script).stdout.split() == ["up", "--init", *flags]


@pytest.mark.parametrize("values", ["storage.zoneLabel=", "image.tag=0.3.0"])
def test_the_chart_can_ignore_zones(values):
    assert "zone" not in str(render("--set", values))
