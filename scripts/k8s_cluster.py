"""A real Kubernetes cluster of one node in private namespaces, for `make k8s-demo` and the tests. It needs root and no registry."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

REPO = Path(__file__).resolve().parents[1]
sys.path.append(str(REPO / "packaging"))

import image  # noqa: E402
from k8s_node import BUSYBOX, NODE, hierarchies  # noqa: E402

TOOLS = Path(os.environ.get("HOLDFAST_K8S_TOOLS", REPO / ".venv/kubernetes")).resolve()
PATH = f"{TOOLS}/bin:{TOOLS}/conda/bin:{os.environ['PATH']}:/usr/sbin:/sbin"
CHART, EXAMPLES = REPO / "packaging/helm/holdfast", REPO / "packaging/helm/examples"
SIDECARS = {
    "provisioner": "csi-provisioner", "resizer": "csi-resizer", "snapshotter": "csi-snapshotter", "registrar": "csi-node-driver-registrar",
}
# What differs from the chart's defaults on a single small machine without a registry.
VALUES = {
    "storage": {"antiAffinity": "none", "size": "10Gi", "resources": {"requests": {"memory": "128Mi"}, "limits": {"memory": "1Gi"}}},
    "driver": {"sidecars": {role: f"localhost/{program}:local" for role, program in SIDECARS.items()}},
}
# It only bounds a hang.
WAIT_SECONDS = 600


def which(program: str) -> Path:
    return Path(shutil.which(program, path=PATH) or sys.exit(f"{program} is missing; run scripts/deps.sh .venv kubernetes"))


class Kubernetes(contextlib.ExitStack):
    """On exit, all its processes, mounts and cgroups are gone. The caller removes `work`."""

    def __init__(self, work: Path) -> None:
        super().__init__()
        self.work, self.volumes, self.cgroup = work, 0, f"holdfast-k8s.{os.getpid()}"
        self.env = {"PATH": PATH, "HOME": str(work), "KUBECONFIG": str(work / "kubeconfig")}

    def start(self, holdfast: Path) -> None:
        cgroups = self.make_cgroups()

        def enter_cgroups() -> None:
            for cgroup in cgroups:
                (cgroup / "cgroup.procs").write_text("0")

        namespaces = "--net --mount --pid --uts --ipc --cgroup --fork --kill-child --mount-proc".split()
        command = ["setpriv", "--pdeathsig", "KILL", "unshare", *namespaces, sys.executable, "-B", str(REPO / "scripts/k8s_node.py")]
        with open(self.work / "node.log", "wb") as log:
            self.process = subprocess.Popen([*command, str(self.work), str(TOOLS)], env=self.env, stdin=subprocess.DEVNULL, stdout=log,
                                            stderr=log, preexec_fn=enter_cgroups, start_new_session=True)
        self.callback(self.process.wait)
        self.callback(self.process.kill)
        self.until("containerd", (self.work / "runtime-started").exists)
        self.import_program(BUSYBOX, which("busybox"), ["/bin/sleep", "2147483647"])
        for program in SIDECARS.values():
            self.import_program(f"localhost/{program}:local", which(program))
        self.import_holdfast(holdfast, "latest")
        self.until("the node", (self.work / "started").exists)
        self.wait("condition=Ready", f"node/{NODE}")
        # Only the lifecycle controller, which does not run, would remove this taint.
        self.kubectl("patch", "node", NODE, "-p", '{"spec": {"taints": null}}')
        default = {"storageclass.kubernetes.io/is-default-class": "true"}
        self.apply({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "local", "annotations": default},
                    "provisioner": "kubernetes.io/no-provisioner"})

    def make_cgroups(self) -> list[Path]:
        """Children of the caller's cgroups, so that its limits hold. With cgroup v2 only the root may have processes and such children."""
        all_ = [(point, path) for _, point, path in hierarchies() if point.is_dir()]
        parents = [point / path.lstrip("/") if len(all_) > 1 else point for point, path in all_]
        cgroups = [parent / self.cgroup for parent in parents]
        for cgroup in cgroups:
            cgroup.mkdir()
            self.callback(remove_cgroup, cgroup)
            for name in ("cpuset.cpus", "cpuset.mems") if cgroup.is_relative_to("/sys/fs/cgroup/cpuset") else ():
                (cgroup / name).write_text((cgroup.parent / name).read_text())
            # By default the whole cluster would get the CPU time of one process, and miss its heartbeats beside other tests.
            if (cgroup / "cpu.shares").exists():
                (cgroup / "cpu.shares").write_text("4096")
        return cgroups

    def until(self, what: str, condition: Callable[[], Any]) -> Any:
        deadline = time.monotonic() + WAIT_SECONDS
        while not (value := condition()):
            if self.process.poll() is not None:
                raise RuntimeError(f"Kubernetes has ended: {(self.work / 'node.log').read_text()[-4000:]}")
            if time.monotonic() > deadline:
                raise RuntimeError(f"not within {WAIT_SECONDS} s: {what}")
            time.sleep(2)
        return value

    def enter(self) -> list[str]:
        """The start of a command that runs on the node."""
        return ["nsenter", f"--target={self.process.pid}", "--net", "--mount", f"--pid=/proc/{self.process.pid}/ns/pid_for_children",
                f"--wd={os.getcwd()}"]

    def run(self, *command: str | Path, stdin: bytes = b"", check: bool = True) -> str:
        """The output of a command on the node. Without `check`, its errors follow."""
        done = subprocess.run([*self.enter(), *command], env=self.env, input=stdin, capture_output=True, timeout=2 * WAIT_SECONDS)
        if check and done.returncode:
            raise RuntimeError(f"{command} exited {done.returncode}:\n{(done.stdout + done.stderr).decode()[-4000:]}")
        return (done.stdout if check else done.stdout + done.stderr).decode()

    def kubectl(self, *arguments: str | Path, check: bool = True) -> str:
        return self.run("kubectl", *arguments, check=check)

    def get(self, *arguments: str) -> Any:
        return json.loads(self.kubectl("get", *arguments, "-o", "json"))

    def apply(self, *objects: dict[str, Any]) -> None:
        self.run("kubectl", "apply", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}).encode())

    def wait(self, condition: str, *objects: str) -> None:
        self.kubectl("wait", f"--for={condition}", f"--timeout={WAIT_SECONDS}s", *objects)

    def rolled_out(self, *workloads: str) -> None:
        for workload in workloads:
            self.kubectl("rollout", "status", f"--timeout={WAIT_SECONDS}s", workload)

    def helm(self, *arguments: str | Path) -> str:
        """Installs or upgrades a release, with the values for this cluster."""
        return self.run("helm", *arguments, "--values", "-", stdin=json.dumps(VALUES).encode())

    def add_disk(self, device: str | None = None) -> None:
        """A PersistentVolume of the default class, on a new directory or on a block device."""
        self.volumes += 1
        directory = self.work / f"disk-{self.volumes}"
        directory.mkdir()
        here = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [NODE]}]}
        self.apply({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": directory.name}, "spec": {
            "storageClassName": "local", "capacity": {"storage": "1Ti"}, "accessModes": ["ReadWriteOnce"],
            "volumeMode": "Block" if device else "Filesystem", "local": {"path": device or str(directory)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [here]}}}})

    def import_holdfast(self, binary: Path, tag: str) -> None:
        self.import_image(f"localhost/holdfast:{tag}", image.root_filesystem(binary, which("busybox"), {}), image.holdfast_process(tag))

    def import_program(self, name: str, program: Path, entrypoint: list[str] | None = None) -> None:
        """An image with one program of this machine, its libraries and BusyBox."""
        root, busybox = image.Archive(), which("busybox")
        for applet in image.output(busybox, "--list").split():
            root.add(f"bin/{applet}", mode=0o777, kind=image.tarfile.SYMTYPE).linkname = "busybox"
        for file in {busybox, program}:
            root.add(f"bin/{file.name}", file.read_bytes(), 0o755)
            for library in image.libraries(file):
                root.add(library, library.read_bytes(), 0o755)
        root.add("tmp", mode=0o1777, kind=image.tarfile.DIRTYPE)
        self.import_image(name, root.pack(), {"Entrypoint": entrypoint or [f"/bin/{program.name}"], "Env": ["PATH=/bin"]})

    def import_image(self, name: str, layer: bytes, process: dict[str, Any]) -> None:
        self.run("ctr", "--namespace", "k8s.io", "images", "import", "-", stdin=image.image(layer, process, name, compression=0))


def remove_cgroup(cgroup: Path) -> None:
    """Its processes have been killed, and take a moment to end."""
    deadline = time.monotonic() + WAIT_SECONDS
    while cgroup.exists():
        try:
            for directory, _, _ in os.walk(cgroup, topdown=False):
                os.rmdir(directory)
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)
