"""A cluster of real processes, each in its own network namespace on a private bridge.

    a, b, c = lab.cluster()
    x = lab.mount("x")
    with lab.load(mounts=[x], gateways=[a, b, c]) as load:
        lab.leader().kill()
        load.progress()

Starting a process closes its copies of the test's descriptors, which sends FLUSH to their mounts. While a mount is paused or has no
quorum, keep its files open only in a child process.
"""
import contextlib
import http.client
import itertools
import json
import os
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import HOLDFAST, Cluster, drop_kernel_caches, kill_and_wait, run, wait_for
from support.netns import Namespace
from support.tiers import require_root
from support.workloads.multihost_load import Load

CLUSTER_PORT = 7400
S3_PORT = 9000
# No interface has this address, so frames sent to it vanish without an error.
UNUSED_MAC = "02:00:00:00:00:00"
PATIENCE = 120


class Host:
    """A namespace with one address, a directory and at most one long-running process."""

    def __init__(self, lab, name, options=(), env=None):
        number = len(lab.hosts) + 1
        self.lab, self.name, self.options = lab, name, list(options)
        self.env = {**os.environ, **(env or {})}
        self.binary = lab.binary
        self.ip, self.bridge_port = f"192.0.2.{number}", f"port{number}"
        self.dir = os.path.join(lab.work, f"{number}-{name}")
        os.makedirs(self.dir, exist_ok=True)
        self.process, self.logs = None, []
        self.paused = self.isolated = False
        self.blocked = set()
        self.namespace = Namespace()
        lab.hosts.append(self)
        lab.switch.ip(f"link add {self.bridge_port} type veth peer name eth0 netns {self.namespace.path}",
                      f"link set {self.bridge_port} master br0 up")
        self.namespace.ip("link set lo up", f"address add {self.ip}/24 dev eth0", "link set eth0 up")

    def __repr__(self):
        return f"<{type(self).__name__} {self.name}>"

    def run(self, *argv, **options):
        return run(*self.namespace.prefix, *argv, **{"env": self.env, **options})

    def spawn(self, *argv):
        assert not self.running, f"{self} is already running"
        self.logs.append(Path(self.dir, f"run-{len(self.logs) + 1}.log"))
        self.process = self.lab.spawn([*self.namespace.prefix, *argv], self.logs[-1], self.env)
        self.paused = False

    @property
    def running(self):
        return self.process is not None and self.process.poll() is None

    @property
    def output(self):
        """The output since the last start."""
        return self.logs[-1].read_text(errors="replace") if self.logs else ""

    def kill(self):
        if self.process:
            kill_and_wait(self.process, self.dir, PATIENCE)
        unmount_below(self.dir)

    def pause(self):
        self.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        self.paused = True

    def resume(self):
        self.process.send_signal(signal.SIGCONT)
        self.paused = False

    def isolate(self):
        """Drops all packets to and from other hosts. The test still reaches this host."""
        self.lab.switch.ip(f"link set {self.bridge_port} nomaster")
        self.isolated = True

    def rejoin(self):
        self.lab.switch.ip(f"link set {self.bridge_port} master br0")
        self.isolated = False

    def block(self, hosts):
        """Drops this host's packets to `hosts`, until `Lab.heal`."""
        self.namespace.ip(*(f"neigh replace {host.ip} lladdr {UNUSED_MAC} dev eth0 nud permanent" for host in hosts))
        self.blocked.update(hosts)

    def http(self, port, path):
        """The status and text of a GET from a server on this host's address."""
        with contextlib.closing(http.client.HTTPConnection(self.ip, port)) as connection:
            connection.sock = self.namespace.connect(self.ip, port)
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()


class Daemon(Host):
    """A host that runs the Holdfast command of its subclass."""

    def start(self, *flags, wait=True):
        self.spawn(*self.command(*flags))
        return self.wait_ready() if wait else self

    def wait_ready(self, seconds=PATIENCE):
        wait_for(f"{self} prints ready", lambda: "ready" in self.output.splitlines() or not self.running, seconds)
        assert self.running, f"{self} exited with {self.process.returncode}:\n{self.output[-3000:]}"
        return self

    def stop(self, seconds=PATIENCE):
        self.process.terminate()
        self.resume()
        assert self.process.wait(seconds) == 0, f"{self} exited with {self.process.returncode}:\n{self.output[-3000:]}"

    def restart(self):
        if self.running:
            self.stop()
        return self.start()


class Node(Daemon):
    keys, s3, s3_env, aws = Cluster.keys, Cluster.s3, Cluster.s3_env, Cluster.aws

    def __init__(self, lab, name, osds=2, s3=True, options=(), env=None):
        super().__init__(lab, name, options, env)
        self.osds = osds
        self.data = os.path.join(self.dir, "data")
        self.address = f"{self.ip}:{CLUSTER_PORT}"
        self.endpoint = f"http://{self.namespace.forward(self.ip, S3_PORT)}" if s3 else None

    def command(self, *flags):
        osds = ["--osds", str(self.osds)] if self.osds else []
        s3 = ["--s3", f"{self.ip}:{S3_PORT}"] if self.endpoint else []
        return [self.binary, "up", self.data, *osds, "--host", self.name, "--listen", self.address, *s3, *self.options, *flags]

    def init(self, *flags):
        return self.start("--init", *flags)

    def join(self, member, *flags, token=None, wait=True):
        return self.start("--join", member.address, "--token-file", token or member.token(), *flags, wait=wait)

    def wipe(self):
        self.kill()
        shutil.rmtree(self.data)

    def cli(self, *args, **options):
        return self.run(self.binary, *args, "--data", self.data, **options)

    def status(self):
        return json.loads(self.cli("status", "--json").stdout)

    def members(self):
        """The `nodes` of this node's status. Empty if the node cannot answer."""
        return json.loads(self.cli("status", "--json", check=False).stdout or "{}").get("nodes") or []

    def metrics(self):
        samples = (line.rsplit(" ", 1) for line in self.cli("admin", "metrics").stdout.splitlines() if line and line[0] != "#")
        return {name: float(value) for name, value in samples}

    def token(self, *flags):
        """Creates a token and returns the path of its file."""
        path = Path(self.dir, f"{next(self.lab.serial)}.token")
        path.touch(0o600)
        path.write_text(self.cli("cluster", "token", *flags).stdout)
        return str(path)


class Mount(Daemon):
    def __init__(self, lab, name, bucket, token, seeds, options=(), env=None):
        super().__init__(lab, name, options, env)
        self.bucket, self.token, self.seeds = bucket, token, seeds
        self.mnt = os.path.join(self.dir, "mnt")
        os.makedirs(self.mnt, exist_ok=True)

    def command(self, *flags):
        addresses = ",".join(seed if isinstance(seed, str) else seed.address for seed in self.seeds)
        return [self.binary, "mount", f"{addresses}/{self.bucket}", self.mnt, "--token-file", self.token, *self.options, *flags]

    def path(self, *names):
        return os.path.join(self.mnt, *names)

    def drop_caches(self):
        """Drops the kernel's caches. Only a restart empties the process's own read cache."""
        drop_kernel_caches(self.mnt)


class Lab:
    """Owns the hosts and their processes. Use it as a context manager, or through the `lab` fixture."""

    def __init__(self, work):
        require_root("network namespaces")
        self.work = os.path.realpath(work)
        self.hosts, self.processes = [], []
        # What new hosts run. Each has a `binary` of its own.
        self.binary = HOLDFAST
        self.serial = itertools.count(1)
        # A parent-death signal follows the thread that forked, so one long-lived thread starts all processes.
        self.spawner = ThreadPoolExecutor(1)
        self.switch = Namespace()
        self.switch.ip("link add br0 type bridge", "link set br0 up")

    def __enter__(self):
        return self

    def __exit__(self, kind, error, traceback):
        if isinstance(error, Exception):
            self.print_logs()
        self.close()

    @property
    def nodes(self):
        return [host for host in self.hosts if isinstance(host, Node)]

    @property
    def mounts(self):
        return [host for host in self.hosts if isinstance(host, Mount)]

    def live_nodes(self):
        """Nodes that run and are neither paused nor isolated."""
        return [node for node in self.nodes if node.running and not node.paused and not node.isolated]

    def host(self, name):
        return Host(self, name)

    def node(self, name, osds=2, s3=True, options=(), env=None):
        """A node that has not been started."""
        return Node(self, name, osds, s3, options, env)

    def mount(self, name, bucket="shared", token=None, seeds=None, options=(), env=None, start=True):
        token = token or self.live_nodes()[0].token("--client")
        mount = Mount(self, name, bucket, token, seeds or [node for node in self.nodes if node.process], options, env)
        return mount.start() if start else mount

    def cluster(self, hosts="abc", osds=2, code="4+2", bucket="shared", options=(), env=None):
        """Starts a cluster with one filesystem bucket, and returns its nodes."""
        first, *others = nodes = [self.node(name, osds, options=options, env=env) for name in hosts]
        first.init()
        for node in others:
            node.join(first)
        if len(nodes) >= 3:
            self.wait_voters(5 if len(nodes) >= 5 else 3)
        first.cli("cluster", "set", "--code", code)
        if bucket:
            first.cli("fs", "create", bucket, "--code", code)
        return nodes

    def start_all(self, nodes=None):
        """Starts nodes together, because none is ready without a quorum."""
        for node in [node.start(wait=False) for node in nodes or self.nodes]:
            node.wait_ready()

    def leader(self):
        """Waits for a live node that reports itself as the leader."""
        def leads(node):
            return any(member["leader"] and member["address"] == node.address for member in node.members())

        return wait_for("a leader", lambda: next(filter(leads, self.live_nodes()), None), PATIENCE)

    def followers(self):
        leader = self.leader()
        return [node for node in self.live_nodes() if node is not leader]

    def wait_voters(self, count):
        wait_for(f"{count} voters", lambda: sum(member["voter"] for member in self.leader().members()) == count, PATIENCE)

    def partition(self, *groups):
        """Drops packets between the groups. A host in no group still reaches all of them."""
        for group, other in itertools.permutations(groups, 2):
            for host in group:
                host.block(other)

    def heal(self):
        for host in self.hosts:
            if host.isolated:
                host.rejoin()
            if host.blocked:
                host.namespace.ip(*(f"neigh del {other.ip} dev eth0" for other in host.blocked))
                host.blocked.clear()

    def load(self, mounts=(), gateways=(), **options):
        return Load(self, mounts, gateways, **options)

    def spawn(self, argv, log, env=None):
        """Starts a process that ends with the lab, even if the test is killed."""
        command = ["setpriv", "--pdeathsig", "KILL", *map(str, argv)]
        with open(log, "ab") as output:
            started = self.spawner.submit(subprocess.Popen, command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=env)
            self.processes.append(started.result())
        return started.result()

    def logs(self):
        """The output of every run on every host, by title."""
        return {f"{host.name} ({host.ip}) {log.name}": log.read_text(errors="replace") for host in self.hosts for log in host.logs}

    def print_logs(self):
        for title, text in self.logs().items():
            print(f"==== {title}\n{text if len(text) < 24000 else text[:8000] + ' [...] ' + text[-16000:]}")

    def close(self):
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(self.spawner.shutdown)
            for namespace in [self.switch, *(host.namespace for host in self.hosts)]:
                cleanup.callback(namespace.close)
            # A process that waits for a mount exits only when that mount is gone, so all are killed before the first wait.
            for process in self.processes:
                process.kill()
                cleanup.callback(process.wait, PATIENCE)
            unmount_below(self.work)


def unmount_below(directory):
    """Aborts and detaches Holdfast mounts without sending them a request."""
    for line in reversed(Path("/proc/self/mounts").read_text().splitlines()):
        _, point, kind = line.split()[:3]
        point = point.replace("\\040", " ")
        if point.startswith(directory + "/") and kind in ("fuse.holdfast", "fuseblk.holdfast"):
            run("umount", "--force", "--lazy", "--no-canonicalize", point, check=False)
