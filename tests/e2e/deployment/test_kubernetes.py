"""The chart and the driver on a real Kubernetes node with the real sidecars. The tests share one installation, and run in order."""
import base64
import json
import os
import re
import signal
import stat
import sys
from pathlib import Path

import pytest

from cluster import HOLDFAST, REPO, run
from support.k8s_tools import k8s_cluster, tool
from support.transcripts import blocks, replay

pytestmark = [pytest.mark.full, pytest.mark.root, pytest.mark.timeout(2400)]
CHART, BUSYBOX, FIO = k8s_cluster.CHART, k8s_cluster.BUSYBOX, "localhost/fio:local"
PAGE = "deploy/kubernetes.md"
NODES = ["holdfast-0", "holdfast-1", "holdfast-2"]
WORKLOADS = ["statefulset/holdfast", "deployment/holdfast-controller", "daemonset/holdfast-node"]
# Each round writes and verifies a file of its own, and syncs it. Its name enters `synced` only after that.
JOB = "--name=load --rw=randwrite --bs=64k --size=2M --verify=crc32c --verify_state_save=0 --fallocate=none --output=/dev/null"
LOAD = f"""touch /tmp/synced /tmp/failed; n=0
until test -e /tmp/stop; do
  n=$((n + 1))
  if fio {JOB} --filename=/v/$n --fsync=8 --end_fsync=1 2>> /tmp/errors; then echo $n >> /tmp/synced; else echo $n >> /tmp/failed; fi
  while test -e /tmp/pause; do touch /tmp/paused; sleep 1; done
  sleep 1
done
touch /tmp/stopped; sleep 9999"""


@pytest.fixture(scope="module")
def installation(module_work):
    tool("kubelet")
    with k8s_cluster.Kubernetes(Path(module_work)) as k8s:
        k8s.start(Path(HOLDFAST))
        for _ in NODES:
            k8s.add_disk()
        (k8s.work / "packaging").symlink_to(REPO / "packaging")
        (k8s.work / "values.json").write_text(json.dumps(k8s_cluster.VALUES))
        replay_section(k8s, "Install")
        yield k8s


@pytest.fixture
def k8s(installation):
    yield installation
    print(installation.kubectl("get", "pods,pvc", "-o", "wide"), installation.kubectl("events", "--types=Warning")[-6000:])
    print(installation.kubectl("logs", "-l", "app.kubernetes.io/name=holdfast", "--all-containers", "--prefix", "--tail=15", check=False))


def enter(k8s, script, check=True):
    """Runs commands of the manual, with the images and the values of this cluster."""
    script = re.sub(r"REGISTRY/holdfast,image.tag=[\d.]+", "localhost/holdfast,image.tag=latest", script)
    script = script.replace("helm install", "helm install --values values.json")
    return k8s.run("bash", "-eo", "pipefail", "-c", f"cd {k8s.work}\n{script}", check=check)


def replay_section(k8s, heading):
    def execute(_host, command):
        # These only read, and are repeated until they match.
        return enter(k8s, command, check=not command.startswith("kubectl exec"))

    replay(PAGE, heading, execute, k8s_cluster.WAIT_SECONDS, blur=lambda text: re.sub(r"writers-\w+-\w+", "POD", text))


def claim(name, size="1Gi", storage_class="holdfast"):
    spec = {"storageClassName": storage_class, "accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": size}}}
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}


def pod(name, claim_name, script="sleep 9999", image=BUSYBOX, read_only=False, **security):
    container = {"name": "main", "image": image, "command": ["sh", "-c", script], "volumeMounts": [{"name": "v", "mountPath": "/v"}]}
    volume = {"name": "v", "persistentVolumeClaim": {"claimName": claim_name, "readOnly": read_only}}
    spec = {"containers": [container], "volumes": [volume], "terminationGracePeriodSeconds": 1}
    spec["securityContext"] = {"runAsUser": 1000} | security
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"test": "pod"}}, "spec": spec}


def start(k8s, *objects):
    k8s.apply(*objects)
    k8s.wait("condition=Ready", *(f"pod/{each['metadata']['name']}" for each in objects if each["kind"] == "Pod"))


def shell(k8s, where, script, check=True):
    return k8s.kubectl("exec", where, "--", "sh", "-c", script, check=check)


def ask(k8s, command, node="holdfast-0"):
    return json.loads(shell(k8s, node, f"holdfast {command} --json"))


def secret(k8s, name):
    return {key: base64.b64decode(value).decode() for key, value in k8s.get("secret", name)["data"].items()}


def node_pods(k8s):
    return k8s.get("pods", "-l", "app.kubernetes.io/component=storage,app.kubernetes.io/instance=holdfast")["items"]


def processes(k8s, word):
    """The pids and parents of this cluster's processes `holdfast WORD`, as the test sees them."""
    cgroup, found = f"/{k8s.cgroup}/", {}
    for process in Path("/proc").glob("[0-9]*"):
        try:
            if (process / "cmdline").read_text().split("\0")[1:1 + len(word)] == word and cgroup in (process / "cgroup").read_text():
                found[int(process.name)] = int((process / "stat").read_text().rpartition(")")[2].split()[1])
        except OSError:
            continue
    return found


def serving_processes(k8s):
    mounts = processes(k8s, ["mount"])
    return [pid for pid, parent in mounts.items() if parent in mounts]


def test_two_pods_without_root_share_a_claim_that_s3_also_reaches(k8s):
    replay_section(k8s, "Share a volume")
    k8s.rolled_out(*WORKLOADS)
    k8s.until("a line of each pod", lambda: shell(k8s, "deployment/writers", "sort -u /shared/log", False).count("hello from") == 2)
    bucket = "k8s-" + k8s.get("pvc", "shared")["spec"]["volumeName"]
    assert [(each["code"], each["quota"]["bytes"]) for each in ask(k8s, "fs list") if each["name"] == bucket] == [("4+2", 1 << 30)]
    endpoint = f"http://{k8s.get('service', 'holdfast-s3')['spec']['clusterIP']}:9000"
    (k8s.work / "reports").write_text(enter(k8s, blocks(PAGE, "Share a volume", "sh")).partition("patched\n")[2])
    k8s.wait("jsonpath={.status.capacity.storage}=5Gi", "pvc/shared")
    root_key = [f"{name}={value}" for name, value in secret(k8s, "holdfast-s3").items()]
    read = f"import boto3; print(boto3.client('s3', endpoint_url='{endpoint}').get_object(Bucket='{bucket}', Key='log')['Body'].read())"
    for key in (root_key, [f"AWS_SHARED_CREDENTIALS_FILE={k8s.work}/reports"]):
        assert "hello from" in k8s.run("env", *key, "AWS_EC2_METADATA_DISABLED=true", sys.executable, "-c", read)
    start(k8s, pod("reader", "shared", read_only=True), pod("grouped", "shared", fsGroup=2000))
    assert "Read-only file system" in shell(k8s, "reader", "touch /v/new", False)
    assert shell(k8s, "grouped", "touch /v/new; stat -c %g /v/new /v/log").split() == ["2000", "0"]


def test_an_urgent_pod_preempts_no_node(k8s):
    uids, urgent = {each["metadata"]["uid"] for each in node_pods(k8s)}, pod("urgent", "shared")
    urgent["spec"]["priorityClassName"] = "urgent"
    # It would fit beside the driver, but not beside the nodes.
    millicores = 1000 * int(k8s.get("node", "node")["status"]["allocatable"]["cpu"]) - 200
    urgent["spec"]["containers"][0]["resources"] = {"requests": {"cpu": f"{millicores}m"}}
    k8s.kubectl("create", "priorityclass", "urgent", "--value=1000")
    k8s.apply(urgent)
    k8s.until("the refusal", lambda: "preemption: 0/1 nodes" in k8s.kubectl("events", "--for=pod/urgent"))
    k8s.kubectl("delete", "pod/urgent")
    assert {each["metadata"]["uid"] for each in node_pods(k8s) if "deletionTimestamp" not in each["metadata"]} == uids


def test_a_full_claim_gives_edquot_and_is_expanded(k8s):
    start(k8s, claim("small", "16Mi"), pod("filler", "small"))
    fill = "dd if=/dev/urandom of=/v/file bs=1M count=40 conv=fsync"
    assert "Disk quota exceeded" in shell(k8s, "filler", fill, False)
    k8s.apply(claim("small", "64Mi"))
    k8s.wait("jsonpath={.status.capacity.storage}=64Mi", "pvc/small")
    k8s.until("the new size", lambda: " 65536 " in shell(k8s, "filler", "df -k /v"))
    shell(k8s, "filler", fill)
    metric = 'kubelet_volume_stats_capacity_bytes{namespace="default",persistentvolumeclaim="small"} 6.7108864e+07'
    k8s.until("the statistics", lambda: metric in k8s.kubectl("get", "--raw", "/api/v1/nodes/node/proxy/metrics"))


def test_a_snapshot_becomes_a_claim_and_deleting_claims_returns_the_space(k8s):
    shell(k8s, "grouped", "echo monday > /v/day")
    enter(k8s, blocks(PAGE, "Snapshots and clones", "sh"))
    k8s.wait("jsonpath={.status.readyToUse}=true", "volumesnapshot/monday")
    shell(k8s, "grouped", "echo tuesday > /v/day")
    clone = claim("clone", "5Gi")
    clone["spec"]["dataSource"] = {"kind": "PersistentVolumeClaim", "name": "shared"}
    start(k8s, clone, pod("restored", "restored"), pod("clone", "clone"))
    assert [shell(k8s, name, "cat /v/day") for name in ("restored", "clone")] == ["monday\n", "tuesday\n"]
    smaller = claim("smaller")
    smaller["spec"]["dataSource"] = k8s.get("pvc", "restored")["spec"]["dataSource"]
    k8s.apply(smaller)
    k8s.until("the refusal", lambda: "is less than the size" in k8s.kubectl("events", "--for=pvc/smaller"))
    full = ask(k8s, "status")["space"]["usable_used"]
    k8s.kubectl("delete", "deployment/writers", "--wait=false")
    k8s.kubectl("delete", "pods", "-l", "test=pod")
    k8s.kubectl("delete", "pvc/shared", "pvc/small", "pvc/restored", "pvc/clone", "pvc/smaller", "volumesnapshot/monday")
    k8s.until("the renames", lambda: sum(bucket["name"].endswith(".deleted") for bucket in ask(k8s, "fs list")) == 4)
    k8s.run("helm", "upgrade", "holdfast", CHART, "--reuse-values", "--set", "driver.keepDeleted=5s")
    k8s.until("the deletions", lambda: [bucket["name"] for bucket in ask(k8s, "fs list")] == ["home"])
    k8s.until("the space", lambda: ask(k8s, "status")["space"]["usable_used"] < full - (30 << 20))
    assert sorted(token["name"] for token in ask(k8s, "cluster token list")) == ["holdfast-driver", "holdfast-join", "holdfast-mounts"]


def test_fio_runs_through_upgrades_kills_and_new_addresses(k8s):
    def rounds(kind):
        return shell(k8s, "fio", f"cat /tmp/{kind}").split()

    def progress():
        before = len(rounds("synced"))
        k8s.until("two more rounds", lambda: len(rounds("synced")) >= before + 2)

    k8s.import_program(FIO, tool("fio"))
    start(k8s, claim("load", "4Gi"), pod("fio", "load", LOAD, FIO))
    progress()
    # A changed build id makes it another program.
    run("objcopy", "--remove-section=.note.gnu.build-id", "--remove-section=.comment", HOLDFAST, k8s.work / "next")
    k8s.import_holdfast(k8s.work / "next", "next")
    keys, [server], pods = secret(k8s, "holdfast-s3"), serving_processes(k8s), node_pods(k8s)
    program = os.stat(f"/proc/{server}/exe").st_size
    enter(k8s, blocks(PAGE, "Upgrade", "sh").replace("=NEW", "=next"))
    k8s.rolled_out(*WORKLOADS)
    k8s.until("the new program", lambda: "runs the new program" in k8s.kubectl("logs", "daemonset/holdfast-mounter"))
    progress()
    [server] = serving_processes(k8s)
    assert os.stat(f"/proc/{server}/exe").st_size != program and secret(k8s, "holdfast-s3") == keys
    assert not {each["metadata"]["uid"] for each in pods} & {each["metadata"]["uid"] for each in node_pods(k8s)}

    [plugin] = processes(k8s, ["csi", "node"])
    os.kill(plugin, signal.SIGKILL)
    progress()
    assert rounds("failed") == [], shell(k8s, "fio", "cat /tmp/errors")

    # A crash between two rounds loses nothing, so the mount continues. One that misses its lease may lose writes that were not synced.
    shell(k8s, "fio", "touch /tmp/pause; until test -e /tmp/paused; do sleep 1; done; sync /v")
    os.kill(server, signal.SIGKILL)
    shell(k8s, "fio", "rm /tmp/pause")
    progress()
    addresses = {each["status"]["podIP"] for each in node_pods(k8s)}
    k8s.kubectl("delete", "pods", *NODES, "--grace-period=1")
    k8s.rolled_out("statefulset/holdfast")
    progress()
    assert not addresses & {each["status"]["podIP"] for each in node_pods(k8s)}

    shell(k8s, "fio", "touch /tmp/stop; until test -e /tmp/stopped; do sleep 1; done")
    synced = rounds("synced")
    assert len(rounds("failed")) <= 2 and "verify" not in shell(k8s, "fio", "cat /tmp/errors")
    assert k8s.get("pod", "fio")["status"]["containerStatuses"][0]["restartCount"] == 0
    k8s.kubectl("delete", "pod/fio")
    k8s.until("the end of the mount", lambda: not processes(k8s, ["mount"]))
    start(k8s, pod("verifier", "load", image=FIO))
    shell(k8s, "verifier", "fio " + " ".join(f"{JOB} --filename=/v/{n} --verify_only --stonewall" for n in synced))
    print(len(synced), "files verified")


def test_a_terminating_node_waits_until_the_cluster_can_do_without_it(k8s):
    k8s.rolled_out("statefulset/holdfast")
    k8s.until("health", lambda: ask(k8s, "status")["health"] == "ok")
    k8s.kubectl("scale", "statefulset/holdfast", "--replicas=2")
    k8s.wait("delete", "pod/holdfast-2")
    k8s.until("the obstacle", lambda: "cannot stop now" in shell(k8s, "holdfast-0", "holdfast cluster ok-to-stop holdfast-1", False))
    uid = k8s.get("pod", "holdfast-1")["metadata"]["uid"]
    k8s.kubectl("delete", "pod/holdfast-1", "--wait=false")
    k8s.until("repeated refusals", lambda: k8s.kubectl("logs", "holdfast-1").count("cannot stop now") >= 6)
    shell(k8s, "holdfast-0", "holdfast fs create meanwhile")
    k8s.kubectl("scale", "statefulset/holdfast", "--replicas=3")
    k8s.until("the new pod", lambda: uid not in [each["metadata"]["uid"] for each in node_pods(k8s)])
    k8s.rolled_out("statefulset/holdfast")


def test_the_first_node_joins_again_after_losing_its_disk(k8s):
    cluster = ask(k8s, "status")["cluster"]
    k8s.until("health", lambda: ask(k8s, "status")["health"] == "ok")
    k8s.add_disk()
    k8s.kubectl("delete", "pvc/data-holdfast-0", "pod/holdfast-0")
    k8s.until("the new node", lambda: [node["state"] for node in ask(k8s, "status", "holdfast-1")["nodes"]] == ["down", "up", "up", "up"])
    shell(k8s, "holdfast-1", "holdfast cluster remove holdfast-0 --yes")
    k8s.until("health", lambda: ask(k8s, "status")["health"] == "ok")
    assert ask(k8s, "status")["cluster"] == cluster and [node["voter"] for node in ask(k8s, "status")["nodes"]] == [True] * 3
    shell(k8s, "verifier", "cat /v/* > /dev/null")


def test_without_the_cluster_pods_are_deleted_and_new_ones_name_the_cause(k8s):
    part = pod("part", "busy", "while sleep 1; do echo more >> /v/log; sync /v/log; done")
    part["spec"]["containers"][0]["volumeMounts"][0]["subPath"] = "part"
    start(k8s, claim("busy"), claim("idle"), pod("stays", "busy"), pod("leaves", "busy"), part)
    shell(k8s, "stays", "echo kept > /v/file; sync /v/file")
    k8s.wait("jsonpath={.status.phase}=Bound", "pvc/idle")
    k8s.kubectl("scale", "statefulset/holdfast", "--replicas=0")
    for name in NODES:
        shell(k8s, name, "kill 1", check=False)
    k8s.until("the end of the nodes", lambda: not node_pods(k8s))
    k8s.kubectl("delete", "pod/leaves")
    k8s.apply(pod("joins", "busy"), pod("first", "idle"))
    for name in ("joins", "first"):
        k8s.until("the cause", lambda name=name: "holdfast-0.holdfast-nodes" in k8s.kubectl("events", f"--for=pod/{name}"))
        assert k8s.get("pod", name)["status"]["phase"] == "Pending"
    k8s.kubectl("delete", "pod/stays", "pod/first", "pod/part")
    k8s.kubectl("scale", "statefulset/holdfast", "--replicas=3")
    k8s.wait("condition=Ready", "pod/joins")
    assert shell(k8s, "joins", "cat /v/file") == "kept\n"


def test_a_second_driver_uses_the_cluster_from_outside(k8s):
    # The first release is the cluster outside, so the second one needs names of its own.
    values = "driver.name=other.csi,driver.prefix=other-,storageClass.name=other,storageClass.parameters.code=1+1"
    script = blocks(PAGE, "Use a cluster outside Kubernetes", "sh")
    for shown, here in [("holdfast token", "kubectl exec holdfast-0 -- holdfast token"), ("--prefix k8s-", "--prefix other-"),
                        ("install holdfast", f"install other --set {values},driver.cache.hostPath={k8s.work}/cache"),
                        ("10.0.0.1,10.0.0.2,10.0.0.3", ",".join(f"{name}.holdfast-nodes.default.svc.cluster.local" for name in NODES))]:
        assert shown in script
        script = script.replace(shown, here)
    enter(k8s, script)
    enter(k8s, blocks(PAGE, "Use an existing bucket", "sh"))
    start(k8s, claim("other", storage_class="other"), pod("other", "other"), pod("static", "home"))
    assert [each["code"] for each in ask(k8s, "fs list") if each["name"].startswith("other-")] == ["1+1"]
    assert re.search(r"/home on /v type fuse(blk)?\.holdfast", shell(k8s, "static", "mount"))
    assert list((k8s.work / "cache").glob("*/*"))
    token = shell(k8s, "holdfast-0", "holdfast cluster token create rotated --client --bucket home")
    k8s.kubectl("patch", "secret/home-token", "-p", json.dumps({"stringData": {"token": token}}))
    shell(k8s, "holdfast-0", "holdfast cluster token revoke home")
    k8s.until("the end of the mount", lambda: "home: the mount has ended" in k8s.kubectl("logs", "daemonset/holdfast-mounter"))
    start(k8s, pod("rotated", "home"))
    shell(k8s, "rotated", "ls /v")
    k8s.kubectl("delete", "pod/other", "pod/static", "pod/rotated")
    k8s.run("helm", "uninstall", "other")


def test_uninstalling_deletes_no_data(k8s):
    keys = secret(k8s, "holdfast-s3")
    k8s.kubectl("delete", "pods", "-l", "test=pod")
    k8s.until("the end of the mounts", lambda: not processes(k8s, ["mount"]))
    # Neither of the last two nodes is then allowed to stop.
    k8s.kubectl("scale", "statefulset/holdfast", "--replicas=2")
    k8s.wait("delete", "pod/holdfast-2")
    k8s.until("the obstacle", lambda: "cannot stop now" in shell(k8s, "holdfast-0", "holdfast cluster ok-to-stop holdfast-1", False))
    k8s.run("helm", "uninstall", "holdfast")
    k8s.until("the end of the pods", lambda: not k8s.get("pods")["items"])
    k8s.helm("install", "holdfast", CHART)
    start(k8s, pod("later", "busy"))
    assert shell(k8s, "later", "cat /v/file") == "kept\n" and secret(k8s, "holdfast-s3") == keys


def test_a_copied_volume_with_two_access_modes_is_deleted_and_brought_back(k8s):
    original = claim("original")
    original["spec"]["accessModes"].insert(0, "ReadOnlyMany")
    start(k8s, original, pod("author", "original"))
    shell(k8s, "author", "echo kept > /v/file")
    k8s.kubectl("delete", "pod/author")
    name, second = k8s.get("pvc", "original")["spec"]["volumeName"], claim("copy")
    copy = k8s.get("pv", name)
    copy["metadata"] = {"name": "copy", "annotations": copy["metadata"]["annotations"]}
    copy["spec"]["claimRef"], second["spec"]["volumeName"] = {"name": "copy", "namespace": "default"}, "copy"
    k8s.apply(copy, second)
    k8s.wait("jsonpath={.status.phase}=Bound", "pvc/copy")
    k8s.kubectl("delete", "pvc/copy")
    k8s.until("the deletion", lambda: not k8s.kubectl("get", "pv/copy", "--ignore-not-found"))
    enter(k8s, blocks(PAGE, "Bring a deleted volume back", "sh").replace("NAME", f"k8s-{name}"))
    start(k8s, pod("heir", "original"))
    assert shell(k8s, "heir", "cat /v/file") == "kept\n"


def test_a_rollback_to_fewer_replicas_than_members_is_refused(k8s):
    for _ in range(2):
        k8s.add_disk()
    k8s.helm("upgrade", "holdfast", CHART, "--set", "storage.replicas=5")
    k8s.rolled_out("statefulset/holdfast")
    k8s.until("the members", lambda: secret(k8s, "holdfast-join")["replicas"] == "5")
    shell(k8s, "later", "dd if=/dev/urandom of=/v/wide bs=1M count=16 conv=fsync")
    assert "holdfast-members" in k8s.run("helm", "rollback", "holdfast", check=False)
    assert "members need 5" in k8s.kubectl("logs", "job/holdfast-members") and k8s.get("statefulset", "holdfast")["spec"]["replicas"] == 5
    k8s.run("helm", "rollback", "holdfast", "2")

    # Without Helm, the reservation still lets only one of the two nodes go.
    k8s.until("health", lambda: ask(k8s, "status")["health"] == "ok")
    k8s.kubectl("scale", "statefulset/holdfast", "--replicas=3")
    k8s.until("the first stop", lambda: len(node_pods(k8s)) < 5)
    [last] = {each["metadata"]["name"] for each in node_pods(k8s)} - set(NODES)
    k8s.until("repeated refusals", lambda: k8s.kubectl("logs", last).count("cannot stop now") >= 6)
    shell(k8s, "later", "dd if=/v/wide of=/dev/null bs=1M iflag=direct")
    k8s.kubectl("scale", "statefulset/holdfast", "--replicas=5")


def test_one_node_runs_on_block_devices(k8s):
    devices = []
    try:
        for number in range(2):
            run("truncate", "-s", "2G", k8s.work / f"image-{number}")
            devices.append(run("losetup", "--find", "--show", k8s.work / f"image-{number}").stdout.strip())
            # The machine's own device file may lack the group "disk".
            file = k8s.work / f"device-{number}"
            os.mknod(file, stat.S_IFBLK, os.stat(devices[-1]).st_rdev)
            os.chown(file, 0, 6)
            file.chmod(0o660)
            k8s.add_disk(str(file))
        k8s.add_disk()
        k8s.helm("install", "raw", CHART, "--set", "driver.enabled=false,storage.replicas=1,storage.devices.count=2")
        for _ in range(2):
            k8s.rolled_out("statefulset/raw-holdfast")
            k8s.wait("condition=Ready", "pod/raw-holdfast-0")
            assert [osd["state"] for osd in ask(k8s, "status", "raw-holdfast-0")["osds"]] == ["up", "up"]
            k8s.kubectl("delete", "pod/raw-holdfast-0")
    finally:
        k8s.run("helm", "uninstall", "raw", check=False)
        # kubelet holds each device with a loop device of its own, and releases it after the pod.
        k8s.until("kubelet's loop devices", lambda: not any(run("losetup", "-j", file).stdout for file in k8s.work.glob("device-*")))
        for device in devices:
            run("losetup", "--detach", device)


@pytest.mark.xdist_group("test_kubernetes")
def test_the_demo_leaves_nothing_behind(work):
    def host():
        names = [*sys.modules["k8s_node"].SYSCTLS, "net/ipv4/ip_forward", "kernel/hostname"]
        sysctls = [Path("/proc/sys", name).read_text() for name in names]
        paths = ["/var/lib/kubelet", "/var/lib/containerd", "/var/log/pods", "/opt/containerd", "/usr/libexec/kubernetes", "/etc/cni"]
        cgroups = {path for path, _, _ in os.walk("/sys/fs/cgroup") if os.path.basename(path).startswith("holdfast-k8s.")}
        return sysctls, list(filter(os.path.exists, paths)), cgroups, os.listdir(work)

    tool("kubelet")
    before = host()
    output = run(REPO / "scripts/k8s-demo.py", env=os.environ | {"HOLDFAST": HOLDFAST, "HOLDFAST_TEST_DIR": work}, timeout=1800).stdout
    print(output)
    assert output.count("hello from") == 2 and output.endswith("two pods have written to one volume\n")
    assert host() == before
