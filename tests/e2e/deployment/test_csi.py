"""The CSI driver without Kubernetes: csi-sanity, and direct calls for what that suite leaves out."""
import errno
import importlib
import json
import os
import re
import signal
import subprocess
import sys
import tarfile
import urllib.error
import urllib.request
from pathlib import Path

import grpc
import pytest
from botocore.exceptions import ClientError

from cluster import HOLDFAST, REPO, run, suspend, wait_for
from support.clocks import Clock
from support.k8s_tools import tool
from support.loopback import Site, address, cli
from support.losses import Program, paused

pytestmark = [pytest.mark.full, pytest.mark.root]
WRITER = {"mount": {}, "access_mode": {"mode": 5}}
READER = {"mount": {}, "access_mode": {"mode": 3}}


@pytest.fixture(scope="session")
def messages(tmp_path_factory):
    out = tmp_path_factory.mktemp("csi")
    run(sys.executable, "-m", "grpc_tools.protoc", f"-I{REPO}/fs/csi/proto", f"--python_out={out}", "csi.proto")
    sys.path.append(str(out))
    return importlib.import_module("csi_pb2")


class Driver:
    def __init__(self, site, messages, *mounter_flags, keep_deleted="0"):
        self.work, self.pb = site.work, messages
        self.storage = site.node("a", "--init").start()
        token = site.token(self.storage, "create", "csi", "--admin", "--prefix", "k8s-")
        cluster, state = ["--cluster", address("a"), "--token-file", token], ["--state", self.work / "state", "--max-volumes", 2]
        self.controller = site.process("controller", "csi", "controller", "--endpoint", f"unix://{self.work}/Controller", *cluster,
                                       "--keep-deleted", keep_deleted).start()
        self.mounts_token = site.token(self.storage, "create", "mounts", "--admin", "--prefix", "k8s-", "--mounts-only")
        cluster = ["--cluster", address("a"), "--token-file", self.mounts_token]
        self.mounter = site.process("mounter", "csi", "mounter", *state, "--memory", "256M", *mounter_flags).start()
        self.node = site.process("node", "csi", "node", "--endpoint", self.work / "Node", "--node-id", "n1", *cluster, *state).start()
        site.callback(self.unmount_all)

    def unmount_all(self):
        if self.mounter.process:
            self.mounter.stop(120)
        for line in reversed(Path("/proc/mounts").read_text().splitlines()):
            if f" {self.work}/" in line:
                run("umount", "-l", "-c", "-i", line.split()[1])

    def call(self, method, request, reply="Empty", **fields):
        service = "Node" if method.startswith("Node") else "Controller"
        with grpc.insecure_channel(f"unix://{self.work}/{service}", [("grpc.default_authority", "localhost")]) as channel:
            data = channel.unary_unary(f"/csi.v1.{service}/{method}")(getattr(self.pb, request)(**fields).SerializeToString(), timeout=120)
        return getattr(self.pb, reply).FromString(data)

    def create(self, name, size=1 << 30, **fields):
        fields = {"name": name, "capacity_range": {"required_bytes": size}, "volume_capabilities": [WRITER]} | fields
        return self.call("CreateVolume", "CreateVolume", "OneVolume", **fields).volume

    def static(self, handle):
        return self.pb.Volume(volume_id=handle)

    def path(self, volume, name="staged"):
        return self.work / f"{volume.volume_id.replace('/', '-')}.{name}"

    def stage(self, volume, flags=(), access=WRITER, **fields):
        self.path(volume).mkdir(exist_ok=True)
        self.call("NodeStageVolume", "Stage", volume_id=volume.volume_id, staging_target_path=str(self.path(volume)),
                  volume_capability=access | {"mount": {"mount_flags": flags}}, volume_context=volume.volume_context, **fields)

    def publish(self, volume, pod="pod", group="", readonly=False, flags=(), access=WRITER, **fields):
        capability = access | {"mount": {"volume_mount_group": group, "mount_flags": flags}}
        self.call("NodePublishVolume", "Publish", volume_id=volume.volume_id, staging_target_path=str(self.path(volume)), readonly=readonly,
                  target_path=str(self.path(volume, pod)), volume_capability=capability, volume_context=volume.volume_context, **fields)
        return self.path(volume, pod)

    def mount(self, volume, **fields):
        self.stage(volume, **fields)
        return self.publish(volume)

    def unpublish(self, volume, pod="pod"):
        self.call("NodeUnpublishVolume", "VolumeAtPath", volume_id=volume.volume_id, path=str(self.path(volume, pod)))

    def unmount(self, volume):
        self.unpublish(volume)
        self.call("NodeUnstageVolume", "VolumeAtPath", volume_id=volume.volume_id, path=str(self.path(volume)))

    def stats(self, volume):
        return self.call("NodeGetVolumeStats", "VolumeAtPath", "Stats", volume_id=volume.volume_id, path=str(self.path(volume, "pod")))

    def buckets(self):
        return {bucket["name"] for bucket in json.loads(cli(self.storage, "fs", "list", "--json").stdout)} - {"home"}

    def mount_scopes(self):
        tokens = json.loads(cli(self.storage, "cluster", "token", "list", "--json").stdout)
        return [token["scope"]["buckets"] for token in tokens if token["name"].startswith("csi:")]


@pytest.fixture
def site(work):
    with Site(work) as site:
        yield site


@pytest.fixture
def driver(site, messages):
    return Driver(site, messages)


def refusal(action, *args, **fields):
    with pytest.raises(grpc.RpcError) as error:
        action(*args, **fields)
    return f"{error.value.code().name}: {error.value.details()}"


def test_csi_sanity_skips_only_what_is_not_advertised(driver):
    work = driver.work
    run(tool("csi-sanity"), f"--csi.endpoint={work}/Node", f"--csi.controllerendpoint={work}/Controller", f"--csi.mountdir={work}/target",
        f"--csi.stagingdir={work}/staging", f"--ginkgo.json-report={work}/report.json", "--ginkgo.no-color", timeout=500)
    specs = json.loads((work / "report.json").read_text())[0]["SpecReports"]
    reasons = {spec["Failure"]["Message"] for spec in specs if spec["State"] == "skipped"}
    print(sum(spec["State"] == "passed" for spec in specs), "passed; skipped because", reasons)
    assert [reason for reason in reasons if not re.search("not support|not have|not provided", reason, re.I)] == []
    assert sum(spec["State"] == "passed" for spec in specs) >= 60
    assert driver.buckets() == set() and driver.mount_scopes() == []


def test_a_snapshot_outlives_its_volume_and_clones_are_independent(driver):
    volume = driver.create("first")
    file = driver.mount(volume) / "file"
    file.write_text("monday")
    snapshot = driver.call("CreateSnapshot", "CreateSnapshot", "OneSnapshot", source_volume_id=volume.volume_id, name="monday").snapshot
    file.write_text("tuesday")
    clone = driver.create("clone", volume_content_source={"volume": {"id": volume.volume_id}})
    assert "is mounted" in refusal(driver.call, "DeleteVolume", "Id", id=volume.volume_id)
    assert file.read_text() == "tuesday" and driver.mount_scopes() == [["k8s-first"]]
    driver.unmount(volume)
    for _ in range(2):
        driver.call("DeleteVolume", "Id", id=volume.volume_id)
    restored = driver.create("restored", 2 << 30, volume_content_source={"snapshot": {"id": snapshot.snapshot_id}})
    assert driver.buckets() == {"k8s-first.deleted", "k8s-clone", "k8s-restored"}
    driver.call("DeleteSnapshot", "Id", id=snapshot.snapshot_id)
    assert driver.buckets() == {"k8s-clone", "k8s-restored"}
    assert [(driver.mount(each) / "file").read_text() for each in (restored, clone)] == ["monday", "tuesday"]
    assert driver.stats(restored).usage[0].total == 2 << 30
    assert "RESOURCE_EXHAUSTED: this node already has its limit of 2" in refusal(driver.stage, driver.create("third"))


def test_a_volume_that_returns_finds_its_disk_cache(site, messages):
    driver = Driver(site, messages, "--cache-dir", site.work / "cache", "--cache-size", "64M")
    volume, data = driver.create("cached"), os.urandom(3 << 20)
    (driver.mount(volume) / "file").write_bytes(data)
    for field in ("miss_bytes", "hit_bytes"):
        driver.unmount(volume)
        assert (driver.mount(volume) / "file").read_bytes() == data
        cache = json.loads(run(HOLDFAST, "cache", "status", driver.path(volume), "--json").stdout)
        assert cache[field] >= len(data) and cache["size_bytes"] == 32 << 20


def test_the_root_gets_its_owner_once_and_a_reader_cannot_write(driver):
    assert "there is no parameter \"owner\"" in refusal(driver.create, "bad", parameters={"owner": "7"})
    volume = driver.create("owned", parameters={"uid": "1000", "gid": "1001", "mode": "750"})
    root = driver.mount(volume)
    assert (root.stat().st_uid, root.stat().st_gid, root.stat().st_mode) == (1000, 1001, 0o40750)
    root.chmod(0o700)
    (root / "file").write_text("kept")
    driver.unmount(volume)
    assert not root.exists()
    wait_for("the revocation", lambda: driver.mount_scopes() == [])
    assert driver.mount(volume).stat().st_mode == 0o40700
    driver.publish(volume, "grouped", group="2000")
    assert (root.stat().st_gid, root.stat().st_mode, (root / "file").stat().st_gid) == (2000, 0o42770, 0)
    reader = driver.publish(volume, "reader", readonly=True)
    with pytest.raises(OSError) as error:
        (reader / "file").write_text("changed")
    assert error.value.errno == errno.EROFS and (reader / "file").read_text() == "kept"
    assert refusal(driver.publish, volume, "reader").startswith("ALREADY_EXISTS")


def test_a_static_volume_is_neither_changed_nor_deleted(driver, site):
    home, shared = driver.static("home"), driver.create("shared")
    assert "nodeStageSecretRef" in refusal(driver.stage, home)
    token = site.token(driver.storage, "--client", "--bucket", "home").read_text()
    driver.stage(home, secrets={"token": token})
    assert driver.publish(home, group="2000").stat().st_gid == 0
    driver.unmount(home)
    (driver.mount(shared) / "team").mkdir()
    assert "there is no directory absent" in refusal(driver.stage, driver.static("k8s-shared/absent"))
    team = driver.static("k8s-shared/team")
    (driver.mount(team) / "file").write_text("kept")
    driver.unmount(team)
    for volume in (home, team):
        driver.call("DeleteVolume", "Id", id=volume.volume_id)
    assert (driver.path(shared, "pod") / "team/file").read_text() == "kept"
    assert '"home"' in cli(driver.storage, "fs", "list", "--json").stdout
    wait_for("only the token in use", lambda: driver.mount_scopes() == [["k8s-shared"]])


def test_only_the_id_of_a_created_volume_deletes_a_bucket(driver):
    volume = driver.create("claim")
    cli(driver.storage, "fs", "create", "k8s-data")
    for handle in ("k8s-data", "k8s-claim", "k8s-claim/", "s3://k8s-claim", "k8s-claim#copy", f"{volume.volume_id}/"):
        driver.call("DeleteVolume", "Id", id=handle)
    assert driver.buckets() == {"k8s-data", "k8s-claim"}
    driver.call("DeleteVolume", "Id", id=volume.volume_id)
    assert driver.buckets() == {"k8s-data"}


def test_volumes_with_one_handle_do_not_get_each_others_view(driver):
    volume = driver.create("teams")
    for team in ("a", "b"):
        (driver.mount(volume) / team / f"of-{team}").mkdir(parents=True)
    driver.unmount(volume)
    first, second = driver.static("k8s-teams"), driver.static("k8s-teams#second")
    driver.stage(first, ["subdir=a", "ro"])
    assert os.listdir(driver.publish(first, flags=["ro,subdir=/a/"])) == ["of-a"]
    for flags in (["subdir=b", "ro"], ["ro"], ["subdir=a", "snapshot=monday"], ["subdir=a"]):
        assert re.match("FAILED_PRECONDITION: .* volumeHandle of its own", refusal(driver.publish, first, "other", flags=flags))
        assert refusal(driver.stage, first, flags).startswith("ALREADY_EXISTS") and not driver.path(first, "other").exists()
    driver.stage(second, ["subdir=b"])
    (driver.publish(second, flags=["subdir=b"]) / "of-b/file").write_text("written")


def test_a_plugin_leaves_the_tokens_of_a_cloned_machine(driver, site):
    instance = (driver.work / "state/instance").read_text()
    driver.node.stop()
    for node in ("n0", "n1"):
        cli(driver.storage, "fs", "create", f"k8s-{node}")
        site.token(driver.storage, "create", f"csi:{instance}:{'0' * 32}:{node}", "--client", "--bucket", f"k8s-{node}")
    driver.node.start()
    wait_for("the revocation", lambda: ["k8s-n1"] not in driver.mount_scopes())
    assert driver.mount_scopes() == [["k8s-n0"]]


def test_only_a_member_starts_without_the_join_secret(site):
    def fetch(data):
        flags = ["--data", data, "--join-secret", "join", "--output", output]
        return run("env", "-u", "KUBERNETES_SERVICE_HOST", HOLDFAST, "csi", "fetch-token", *flags, check=False)

    member, output = site.node("a", "--init").start(), site.work / "node.token"
    member.stop()
    assert "only in a Kubernetes pod" in fetch(site.work / "empty").stderr and not output.exists()
    assert fetch(member.data).returncode == 0 and output.read_bytes() == b""
    member.args.remove("--init")
    member.start()


def test_a_new_pod_gets_a_new_mount_after_the_mounter_has_ended(driver):
    volume = driver.create("survivor")
    old = driver.mount(volume)
    (old / "file").write_text("kept")
    driver.node.kill()
    driver.node.start()
    assert driver.publish(volume) == old and not driver.stats(volume).volume_condition.abnormal
    driver.mounter.stop()
    assert "mounter pod of this node is not running" in refusal(driver.publish, volume, "new")
    assert not driver.path(volume, "new").exists() and driver.stats(volume).volume_condition.abnormal
    driver.mounter.start()
    assert (driver.publish(volume, "new") / "file").read_text() == "kept"
    driver.unpublish(volume)
    assert not old.exists()


def test_a_volume_is_mounted_afresh_after_a_loss(driver):
    volume = driver.create("losing")
    root, read_only = driver.mount(volume), driver.publish(volume, "reader", readonly=True)
    pid = json.loads(run(HOLDFAST, "status", driver.path(volume), "--json").stdout)["pid"]
    with Program(root) as container:
        container.do("fd = os.open('file', os.O_RDWR | os.O_CREAT); os.write(fd, b'synced'); os.fsync(fd)")
        container.do(f"os.write(fd, b' and lost'); os.kill({pid}, 9)")
        wait_for("the new mount", lambda: "containers get the new mount" in driver.mounter.output, 120)
        assert container("os.mkdir('x')") == "ENOTCONN"
    assert {(path / "file").read_text() for path in (root, read_only, driver.publish(volume, "later"))} == {"synced"}
    assert [bool(os.statvfs(path).f_flag & os.ST_RDONLY) for path in (root, read_only)] == [False, True]
    driver.unmount(volume)


def test_the_archive_of_an_evicted_volume_is_in_the_state_directory_of_the_host(driver):
    volume = driver.create("evicted")
    root = driver.mount(volume)
    pid = json.loads(run(HOLDFAST, "status", driver.path(volume), "--json").stdout)["pid"]
    [session] = [each["session"] for each in json.loads(cli(driver.storage, "client", "list", "--json").stdout) if each["kind"] == "mount"]
    with Program(root) as container:
        container.do("Path('first').write_text('synced'); sync('first')")
        container.do(f"Path('new').write_text('closed'); os.kill({pid}, {signal.SIGSTOP:d})")
        with paused(pid):
            cli(driver.storage, "admin", "evict", session.removeprefix("session."), "--now", "--yes")

    def staying():
        return [path for path in driver.work.glob("state/archives/*/*.tar") if path.suffixes == [".tar"]]

    [archive] = wait_for("the archive", staying, 120)
    with tarfile.open(archive) as tar:
        assert tar.extractfile("files/new").read() == b"closed"


def test_a_mount_survives_a_crash_and_takes_over_the_program_of_a_new_plugin(driver):
    def serving():
        return json.loads(run(HOLDFAST, "status", driver.path(volume), "--json").stdout)["pid"]

    volume, newer = driver.create("lasting"), driver.work / "newer"
    with open(driver.mount(volume) / "file", "w+b", buffering=0) as file:
        file.write(b"synced")
        os.fsync(file.fileno())
        os.kill(serving(), signal.SIGKILL)
        file.write(b", unsynced")
        newer.write_bytes(Path(HOLDFAST).read_bytes() + b"newer")
        newer.chmod(0o755)
        driver.node.stop()
        driver.node.command = lambda: [newer, *driver.node.args]
        driver.node.start()
        wait_for("the restart", lambda: "runs the new program" in driver.mounter.output, 120)
        assert os.stat(f"/proc/{serving()}/exe").st_size == newer.stat().st_size
        os.fsync(file.fileno())
        assert os.pread(file.fileno(), 100, 0) == b"synced, unsynced"
    driver.unmount(volume)
    wait_for("a clean end", lambda: "the mount has ended (exit status: 0)" in driver.mounter.output)


@pytest.mark.parametrize("parameters", [{}, {"outageTimeout": "5s"}], ids=["waiting", "timeout"])
def test_an_outage_names_its_cause_and_keeps_unsynced_data(driver, parameters):
    volume, other = driver.create("busy", parameters=parameters), driver.create("other")
    root = driver.mount(volume)
    (root / "file").write_text("written")
    suspend(driver.storage.process.pid)
    wait_for("the condition", lambda: driver.stats(volume).volume_condition.abnormal, 120)
    assert "cannot reach the cluster's leader" in refusal(driver.publish, volume, "new") and not driver.path(volume, "new").exists()
    assert address("a") in refusal(driver.stage, other)
    driver.unpublish(volume)
    assert "stays until the cluster has stored" in refusal(driver.unmount, volume)
    os.kill(driver.storage.process.pid, signal.SIGCONT)
    driver.unmount(volume)
    assert (driver.mount(volume) / "file").read_text() == "written"


def test_a_deleted_volume_is_closed_to_s3_and_can_be_brought_back_for_a_time(site, messages):
    driver = Driver(site, messages, keep_deleted="1h")
    volume, s3 = driver.create("claim"), driver.storage.s3()
    s3.put_object(Bucket="k8s-claim", Key="file", Body=b"kept")
    public = {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::k8s-claim/*"}
    s3.put_bucket_policy(Bucket="k8s-claim", Policy=json.dumps({"Version": "2012-10-17", "Statement": [public]}))
    snapshot = driver.call("CreateSnapshot", "CreateSnapshot", "OneSnapshot", source_volume_id=volume.volume_id, name="last").snapshot
    driver.call("DeleteVolume", "Id", id=volume.volume_id)
    driver.call("DeleteSnapshot", "Id", id=snapshot.snapshot_id)
    assert not driver.call("ListSnapshots", "List", "Snapshots").entries and not driver.call("ListVolumes", "List", "Volumes").entries

    cli(driver.storage, "fs", "create", "k8s-mine.deleted")
    s3.put_object(Bucket="k8s-mine.deleted", Key="file", Body=b"")
    assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["home", "k8s-mine.deleted"]
    for call in (s3.get_object, s3.put_object, s3.delete_object, lambda **old: s3.copy_object(Bucket="home", Key="f", CopySource=old)):
        with pytest.raises(ClientError, match="deleted Kubernetes volume"):
            call(Bucket="k8s-claim.deleted", Key="file")
    anonymous = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with pytest.raises(urllib.error.HTTPError, match="403"):
        anonymous.open(f"{s3.meta.endpoint_url}/k8s-claim.deleted/file")

    cli(driver.storage, *re.search("`holdfast (.*)` brings it back", refusal(driver.stage, volume))[1].split())
    assert (driver.mount(volume) / "file").read_bytes() == anonymous.open(f"{s3.meta.endpoint_url}/k8s-claim/file").read() == b"kept"
    driver.unmount(volume)
    driver.call("DeleteVolume", "Id", id=volume.volume_id)
    driver.controller.stop()
    driver.controller.args[-1] = "2s"
    driver.controller.start()
    driver.call("DeleteVolume", "Id", id=driver.create("next").volume_id)
    wait_for("the purge", lambda: driver.buckets() == {"k8s-mine.deleted"})


def test_a_clock_that_is_briefly_ahead_purges_no_deleted_volume(site, messages):
    driver, clock = Driver(site, messages, keep_deleted="3d"), Clock(site.work)
    volume = driver.create("claim")
    snapshot = driver.call("CreateSnapshot", "CreateSnapshot", "OneSnapshot", source_volume_id=volume.volume_id, name="last").snapshot
    driver.call("DeleteVolume", "Id", id=volume.volume_id)
    driver.controller.stop()
    clock.shift(30 * 86400)
    driver.controller.env |= clock.env
    driver.controller.start()
    driver.call("DeleteSnapshot", "Id", id=snapshot.snapshot_id)
    assert driver.buckets() == {"k8s-claim.deleted"}


def test_the_token_of_a_node_plugin_only_obtains_mounts(driver, site):
    def attempt(command):
        return run(HOLDFAST, *command.split(), "--cluster", address("a"), "--token-file", driver.mounts_token, check=False, input="")

    volume, name = driver.create("used"), f"csi:{'0' * 16}:{'0' * 32}:other"
    driver.create("idle")
    root = driver.mount(volume)
    site.token(driver.storage, "create", "laptop", "--client", "--bucket", "k8s-idle")
    for command in ["bucket delete k8s-idle --recursive --yes", "quota remove k8s-idle", "bucket rename k8s-idle k8s-new", "status",
                    "bucket create k8s-new", "snapshot create k8s-idle s", "cluster token create lasting --client --bucket k8s-idle",
                    f"cluster token create {name} --client --bucket home", f"cluster token create {name} --client"]:
        assert "permission denied" in attempt(command).stderr, command
    tokens = json.loads(cli(driver.storage, "cluster", "token", "list", "--json").stdout)
    assert [attempt(f"cluster token revoke {token['id']} --yes").returncode for token in tokens] == [1] * 4
    (root / "file").write_text("still mounted")
    driver.unmount(volume)
    wait_for("the revocation", lambda: driver.mount_scopes() == [])


def test_a_new_pod_uses_the_new_token_of_a_static_volume(driver, site):
    old, new = ({"token": site.token(driver.storage, "create", name, "--client", "--bucket", "home").read_text()} for name in "ab")
    home = driver.static("home")
    driver.storage.s3().put_object(Bucket="home", Key="file", Body=b"kept")
    driver.mount(home, secrets=old)
    cli(driver.storage, "cluster", "token", "revoke", "a")
    wait_for("the end of the mount", lambda: "the mount has ended" in driver.mounter.output, 120)
    assert "nodePublishSecretRef" in refusal(driver.publish, home, "new")
    assert refusal(driver.publish, home, "new", secrets={"token": "oops"}).startswith("INVALID_ARGUMENT")
    assert (driver.publish(home, "new", secrets=new) / "file").read_text() == "kept"


def test_kubelet_can_remove_a_subpath_in_an_outage_while_containers_wait(driver):
    volume, subpath = driver.create("parts"), driver.work / "subpath"
    root = driver.mount(volume)
    for directory in (root / "part", subpath):
        directory.mkdir()
    run("mount", "--bind", root / "part", subpath)
    run(HOLDFAST, "admin", "sync", driver.path(volume))
    script = 'umount -cil "$1"; echo ready; read go; stat --cached=never -c %F "$2"'
    with subprocess.Popen(["unshare", "--mount", "sh", "-ec", script, "sh", driver.path(volume), subpath], text=True,
                          stdin=subprocess.PIPE, stdout=subprocess.PIPE) as container:
        assert container.stdout.readline() == "ready\n"
        suspend(driver.storage.process.pid)
        try:
            wait_for("kubelet's error", lambda: "Input/output error" in run("stat", subpath, check=False, timeout=60).stderr, 120)
            print(file=container.stdin, flush=True)
            assert [run("stat", subpath, check=False, timeout=60).returncode for _ in range(2)] == [1, 1]
            run("umount", "-i", subpath, timeout=60)
            driver.unpublish(volume)
            assert container.poll() is None
        finally:
            driver.storage.process.send_signal(signal.SIGCONT)
        assert container.stdout.read() == "directory\n"


def test_publishing_waits_for_the_lease_of_a_dead_machine(driver, site):
    volume = driver.create("moving")
    dead = site.process("dead", "mount", f"{address('a')}/k8s-moving", "mnt", "--token-file", site.token(driver.storage, "--client"),
                        mount=True).start()
    Path(dead.mnt, "file").write_text("kept")
    run(HOLDFAST, "admin", "sync", dead.mnt)
    driver.stage(volume)
    Path(dead.mnt, "unsynced").mkdir()
    dead.kill()
    assert (driver.publish(volume) / "file").read_text() == "kept"


def test_only_a_copy_of_its_source_counts_as_a_restored_volume(driver):
    first, second = driver.create("first"), driver.create("second")
    root = driver.mount(first)
    (root / "file").write_text("kept")
    (driver.mount(second) / "other").touch()
    snapshot = driver.call("CreateSnapshot", "CreateSnapshot", "OneSnapshot", source_volume_id=first.volume_id, name="monday").snapshot
    sources = {"restored": {"snapshot": {"id": snapshot.snapshot_id}}, "cloned": {"volume": {"id": first.volume_id}}}
    cli(driver.storage, "bucket", "create", "k8s-empty")
    copies = {name: driver.create(name, volume_content_source=source) for name, source in sources.items()}
    for later in ("a", "b"):
        for name, source in sources.items():
            assert driver.create(name, volume_content_source=source) == copies[name]
            for taken in ("empty", "second"):
                assert "is no copy of the requested source" in refusal(driver.create, taken, volume_content_source=source)
        (root / later).touch()
        run(HOLDFAST, "admin", "sync", root)
        driver.controller.restart()


def test_a_volume_is_writable_if_any_of_its_access_modes_is(driver):
    flags = ['context="system_u:object_r:container_file_t:s0:c1,c2"']
    for name, modes in {"both": [READER, WRITER], "reader": [READER]}.items():
        volume = driver.create(name, volume_capabilities=modes)
        driver.stage(volume, flags, READER)
        assert run("touch", driver.publish(volume, flags=flags, access=READER) / "file", check=False).returncode == (name == "reader")
    assert "INVALID_ARGUMENT: the parameter outageTimeout" in refusal(driver.create, "bad", parameters={"outageTimeout": "soon"})


def test_a_snapshot_keeps_its_size_and_no_clone_is_smaller_than_its_source(driver):
    def take():
        return driver.call("CreateSnapshot", "CreateSnapshot", "OneSnapshot", source_volume_id=volume.volume_id, name="small").snapshot

    volume = driver.create("growing", 8 << 20)
    snapshot = take()
    driver.call("ControllerExpandVolume", "ExpandVolume", volume_id=volume.volume_id, capacity_range={"required_bytes": 64 << 20})
    assert snapshot.size_bytes == 8 << 20 and take() == snapshot
    assert [entry.snapshot for entry in driver.call("ListSnapshots", "List", "Snapshots").entries] == [snapshot]
    for kind, source, size in [("snapshot", snapshot.snapshot_id, 8 << 20), ("volume", volume.volume_id, 64 << 20)]:
        assert refusal(driver.create, kind, size - 1, volume_content_source={kind: {"id": source}}).startswith("OUT_OF_RANGE")
        assert driver.create(kind, size, volume_content_source={kind: {"id": source}}).capacity_bytes == size
    # Release 0.3.0 recorded no size.
    cli(driver.storage, "snapshot", "create", "k8s-growing", "csi-old")
    assert driver.call("ListSnapshots", "List", "Snapshots", snapshot_id="k8s-growing@csi-old").entries[0].snapshot.size_bytes == 0
    driver.create("old", 8 << 20, volume_content_source={"snapshot": {"id": "k8s-growing@csi-old"}})
