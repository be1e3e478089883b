"""The random search through the real kernel. A seed draws the mounts, and bench/races draws the calls that run on them.

It uses only the standard library, because tests/kernel also runs it on older kernels.
"""
import collections
import contextlib
import json
import os
import random
import re
import shlex
import shutil
import signal
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from signer import Signer, raw, sha

# The seeds of one set-up are consecutive, and start at a multiple of this number.
PLANS_PER_SETUP = 10
# This plan of each set-up pauses until remote mounts downgrade their write delegations.
IDLE_PLAN = 4
# The lease of a set-up with a bystander.
SHORT_LEASE_SECONDS = 6
HAS_DIRECT_MAPPINGS = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) >= (6, 6)
ANONYMOUS_ACCESS = {"Effect": "Allow", "Principal": "*", "Action": ["s3:GetObject", "s3:PutObject"], "Resource": "arn:aws:s3:::home/*"}


@dataclass(frozen=True)
class Programs:
    holdfast: str
    races: str
    # The library of pauses.c.
    pauses: str
    # Without it, every set-up uses Raft.
    etcd: str | None = None
    # The binary of the last release. Without it, no set-up has an older mount.
    released: str | None = None
    # Without it, no set-up has a bystander. An emulated machine would miss the short lease.
    allows_bystanders: bool = False


@dataclass(frozen=True)
class Setup:
    is_remote: bool = False
    mounts: int = 1
    binding: str = "dev"
    threads: int = 16
    has_pauses: bool = True
    has_cache_rw: bool = False
    # The last mount starts with `-o ro`, and the kernel then allows writes.
    is_remounted: bool = False
    # The only mount is stopped beyond its lease in one plan of the set-up.
    lingers: bool = False
    # What the operator does meanwhile: "nothing", "schedule" or "drain".
    meanwhile: str = "nothing"
    # It applies only to a set-up that lingers.
    is_on_etcd: bool = False
    # The number of the mount that the last release runs. The cluster then has the format level of that release.
    older_mount: int | None = None
    # In one plan, a further mount reads the files, and then "dies" or "lingers" with their delegations.
    bystander: str | None = None

    @classmethod
    def draw(cls, seed):
        rng = random.Random(seed // PLANS_PER_SETUP)
        is_remote = rng.random() < 0.6
        mounts = rng.choice([1, 2])
        return cls(
            is_remote=is_remote,
            mounts=mounts,
            binding=rng.choice(["dev", "dev", "dev", "fuser"]),
            threads=rng.choice([2, 16]),
            has_pauses=rng.random() < 0.7,
            has_cache_rw=is_remote and rng.random() < 0.35,
            is_remounted=is_remote and rng.random() < 0.5,
            lingers=is_remote and mounts == 1 and rng.random() < 0.5,
            meanwhile=rng.choice(["nothing", "schedule", "drain"]),
            is_on_etcd=rng.random() < 0.3,
            older_mount=rng.choice([0, 1, None, None, None, None]) if is_remote and mounts > 1 else None,
            bystander=rng.choice(["dies", "lingers", None, None]) if is_remote and mounts > 1 else None,
        )

    def limits(self):
        """The calls that the manual rules out on these mounts."""
        if self.mounts == 1:
            # An S3 request would evict a stopped mount.
            return ["r-s3", "w-s3"] if self.lingers else []
        # With fuser, each kernel keeps its own locks. The page cache splits an append, so that other mounts can come between the parts.
        limits = ["locks"] if self.binding == "fuser" else []
        if self.has_cache_rw or not HAS_DIRECT_MAPPINGS:
            limits.append("w-append-setfl+all-mounts-write")
        if not HAS_DIRECT_MAPPINGS:
            limits.append("w-append-read-write+all-mounts-write")
        return limits


class Mounts(contextlib.ExitStack):
    """A new cluster in the directory `work`, with the mounts of a set-up."""

    def __init__(self, programs, setup, work):
        super().__init__()
        self.programs, self.setup, self.work = programs, setup, Path(work)
        self.points = [self.work / f"mount{number}" for number in range(setup.mounts)]
        self.older_point = self.points[setup.older_mount] if programs.released and setup.older_mount is not None else None
        self.has_bystander = programs.allows_bystanders and setup.bystander is not None
        self.logs = []
        self.processes = []

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def spawn(self, *arguments, is_older=False):
        """Returns what the process has printed before it was ready."""
        environment = os.environ | ({"LD_PRELOAD": self.programs.pauses} if self.setup.has_pauses else {})
        log = self.work / f"{len(self.logs)}.log"
        self.logs.append(log)
        with log.open("w") as output:
            binary = self.programs.released if is_older else self.programs.holdfast
            command = [binary, *map(str, arguments), "--threads", str(self.setup.threads), "--memory", "256M"]
            process = subprocess.Popen(command, stdout=output, stderr=output, env=environment)
        self.processes.append(process)
        self.callback(process.wait)
        self.callback(process.kill)
        while "ready" not in log.read_text().splitlines():
            assert process.poll() is None, log.read_text()
            time.sleep(0.02)
        return log.read_text()

    def holdfast(self, *arguments):
        return subprocess.run([self.programs.holdfast, *map(str, arguments)], check=True, capture_output=True).stdout

    def total(self, counter):
        """The sum over all mounts, which must be remote."""
        texts = [self.holdfast("admin", "metrics", "--data", point).decode() for point in self.points]
        return sum(int(count) for text in texts for count in re.findall(rf"^holdfast_{counter}_total\S* (\d+)", text, re.MULTILINE))

    def start_etcd(self):
        """Returns its address."""
        client, peer = f"http://{free_address()}", f"http://{free_address()}"
        flags = ["--listen-client-urls", client, "--advertise-client-urls", client, "--listen-peer-urls", peer]
        with (self.work / "etcd.log").open("w") as log:
            process = subprocess.Popen([self.programs.etcd, "--data-dir", self.work / "etcd", *flags], stdout=log, stderr=log)
        self.callback(process.wait)
        self.callback(process.kill)

        while "ready to serve client requests" not in (self.work / "etcd.log").read_text():
            assert process.poll() is None, (self.work / "etcd.log").read_text()
            time.sleep(0.05)
        return client

    def start(self):
        self.work.mkdir()
        self.callback(shutil.rmtree, self.work)
        data, token = self.work / "data", self.work / "token"
        options = ["-o", f"binding={self.setup.binding}" + ",cache_rw" * self.setup.has_cache_rw]
        for point in self.points:
            point.mkdir()
        disks = ["--osds", 2, "--code", "1+0"] if self.setup.lingers and self.setup.meanwhile == "drain" else ["--osds", 1]
        server = ["up", data, *disks, "--s3", "127.0.0.1:0"]
        if self.setup.lingers and self.setup.is_on_etcd and self.programs.etcd:
            server += ["--etcd", f"{self.start_etcd()}/search"]
        if self.setup.is_remote:
            address = self.address = free_address()
            # The long lease outlasts the stalls of a busy or emulated machine.
            lease = 3 if self.setup.lingers else SHORT_LEASE_SECONDS if self.has_bystander else 120
            server += ["--listen", address, "--lease", f"{lease}s"]
            printed = self.spawn(*server, "--init", is_older=bool(self.older_point))
            if self.older_point:
                self.processes[-1].terminate()
                self.processes[-1].wait()
                printed = self.spawn(*server)
            token.write_bytes(self.holdfast("cluster", "token", "--client", "--data", data))
        else:
            printed = self.spawn(*server, "--mount", self.points[0], *options)
        for point in self.points:
            is_older = point == self.older_point
            if self.setup.is_remounted and point == self.points[-1]:
                self.spawn("mount", f"{address}/home", point, "--token-file", token, "-o", options[1] + ",ro", is_older=is_older)
                subprocess.run(["mount", "-i", "-o", "remount,rw", point], check=True)
            elif self.setup.is_remote:
                self.spawn("mount", f"{address}/home", point, "--token-file", token, *options, is_older=is_older)
            elif point != self.points[0]:
                self.holdfast("mount", data, point, "--background", *options)
            # The first call also ends the requests of a thread that hangs.
            self.callback(subprocess.run, ["umount", "-l", point], capture_output=True)
            self.callback(subprocess.run, ["umount", "-f", point], capture_output=True)
        self.endpoint = re.search(r"^s3: (\S+)", printed, re.MULTILINE)[1]
        self.keys = re.findall(r"^aws_\w+ *= *(\S+)", (data / "credentials").read_text(), re.MULTILINE)
        policy = json.dumps({"Version": "2012-10-17", "Statement": [ANONYMOUS_ACCESS]}).encode()
        headers, _ = Signer(self).headers("PUT", "/home", sha(policy), query="policy=")
        status, text = raw(self, "PUT", "/home?policy=", headers, policy)
        assert status < 300, text

    def operate(self, *arguments):
        return self.holdfast(*arguments, "--data", self.work / "data")

    def await_output(self, wanted, *arguments):
        deadline = time.monotonic() + 300
        while not wanted(output := self.operate(*arguments, "--json")):
            assert time.monotonic() < deadline, output
            time.sleep(0.5)

    def work_beside_lingering_mount(self):
        if self.setup.meanwhile == "schedule":
            earlier = self.operate("snapshot", "list", "home", "--json")
            self.operate("snapshot", "schedule", "home", "--every", "1s", "--keep", "2s")
            self.await_output(lambda output: output != earlier, "snapshot", "list", "home")
            self.operate("snapshot", "schedule", "home", "--every", "1s", "--remove")
        elif self.setup.meanwhile == "drain":
            self.operate("disk", "drain", 1)
            self.await_output(lambda output: b'"drained"' in output, "status")
            self.operate("disk", "drain", 1, "--cancel")

    def stop_until_it_lingers(self, delay):
        time.sleep(delay)
        mount = self.processes[-1]
        mount.send_signal(signal.SIGSTOP)
        try:
            self.await_output(lambda output: b'"lingering"' in output, "client", "list")
            self.work_beside_lingering_mount()
        finally:
            mount.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def bystander(self, name):
        """Yields what a further mount does during the plan in the directory `name`."""
        def read_and_leave(delay):
            time.sleep(delay)
            for directory, _, files in os.walk(point / name):
                for file in files:
                    with contextlib.suppress(FileNotFoundError), open(Path(directory, file), "rb") as opened:
                        opened.read(4096)
            process.send_signal(signal.SIGKILL if self.setup.bystander == "dies" else signal.SIGSTOP)

        point = self.work / f"bystander-{name}"
        point.mkdir()
        self.spawn("mount", f"{self.address}/home", point, "--token-file", self.work / "token")
        process = self.processes[-1]
        try:
            yield read_and_leave

            if self.setup.bystander == "lingers":
                process.send_signal(signal.SIGCONT)
                assert (point / name).exists() == (self.points[0] / name).exists()
        finally:
            process.kill()
            subprocess.run(["umount", "-l", point], capture_output=True)

    def race(self, seed, millis, *arguments):
        """Returns the description of a fault, or None."""
        name = f"seed{seed}"
        location = f"{self.endpoint.removeprefix('http://')}/home/{name}"
        arguments = [*arguments, "--without", " ".join(self.setup.limits()), "--s3", location]
        is_idle_plan = seed % PLANS_PER_SETUP == IDLE_PLAN
        if self.setup.is_remote and self.setup.mounts > 1 and is_idle_plan:
            # The plan continues before the lease of a dead bystander ends, and after that of a lingering one.
            extra = 1000 * SHORT_LEASE_SECONDS if self.has_bystander and self.setup.bystander == "lingers" else 0
            arguments += ["--idle-millis", str(random.Random(seed).randrange(3000, 3800) + extra)]

        with contextlib.ExitStack() as stack, ThreadPoolExecutor(1) as pool:
            pause = None
            if self.setup.lingers and is_idle_plan:
                pause = pool.submit(self.stop_until_it_lingers, random.Random(seed).uniform(0, millis / 1000))
            elif self.has_bystander and is_idle_plan:
                pause = pool.submit(stack.enter_context(self.bystander(name)), millis / 2000 + 0.5)
            fault = race(self.programs, [point / name for point in self.points], seed, millis, *arguments)
            if pause:
                pause.result()

        if fault:
            return "\n".join([f"seed {seed} on {self.setup}", fault, *(log.read_text()[-1500:] for log in self.logs)])
        return None


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as free:
        return f"127.0.0.1:{free.getsockname()[1]}"


def blocked_threads():
    """The kernel stacks of the threads that wait inside FUSE, for a page or for a lock."""
    stacks = collections.Counter()
    for task in Path("/proc").glob("[0-9]*/task/*"):
        with contextlib.suppress(OSError):
            calls = " ".join(re.findall(r"\] ([\w.]+)", (task / "stack").read_text()))
            if re.search("fuse|page|folio|rwsem", calls):
                stacks[f"{task.parts[2]} {(task / 'comm').read_text().strip()}: {calls}"] += 1
    return "".join(f"{count} of {stack}\n" for stack, count in stacks.items())


def race(programs, directories, seed, millis, *arguments):
    """Runs one plan in a new directory. Returns the description of a fault, or None."""
    directories[0].mkdir()
    command = [programs.races, "--seed", str(seed), "--millis", str(millis), *arguments, *map(str, directories)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        # A process with a hung thread cannot exit, so only its output says when it has ended.
        output = process.stdout.readline() + process.stdout.readline()
        if "hangs" in output:
            output += blocked_threads()
            subprocess.run(["umount", "-f", *(directory.parent for directory in directories)], capture_output=True)
        output += process.stdout.read()
    if process.returncode:
        return f"{shlex.join(command)}\n{output}exit status {process.returncode}"
    shutil.rmtree(directories[0])
    return None


def first_seed():
    return int(os.environ.get("HOLDFAST_KERNEL_SEED", random.randrange(10**9) * PLANS_PER_SETUP))


def search(programs, work, first, seconds, millis):
    """Runs consecutive seeds for about `seconds`, or up to the first fault. Returns the number of plans that passed."""
    end, seed = time.monotonic() + seconds, first
    while seed == first or time.monotonic() < end:
        with Mounts(programs, Setup.draw(seed), Path(work, str(seed))) as mounts:
            while True:
                fault = mounts.race(seed, millis)
                assert not fault, fault
                seed += 1
                if seed % PLANS_PER_SETUP == 0 or time.monotonic() > end:
                    break
    return seed - first
