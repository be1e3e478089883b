"""Machines on a private network, with the names and addresses of the manual."""
import contextlib
import os
import sys
from pathlib import Path

import pytest

from cluster import run
from support.disks.loop_devices import Loops
from support.multihost import Lab
from support.systemd import packages
from support.systemd.machine import Machine
from support.transcripts import blocks, replay

DEBIAN_ROOT = Path(os.environ.get("HOLDFAST_DEBIAN_ROOT", f"{sys.prefix}/debian-root"))
# The tests of a module share their machines, and run in order.
MARKS = [pytest.mark.full, pytest.mark.root, pytest.mark.timeout(1200)]


def own_cgroup():
    """This process's directory in the unified hierarchy."""
    points = run("findmnt", "--raw", "--noheadings", "--types", "cgroup2", "--output", "TARGET", check=False).stdout.split()
    if not points:
        pytest.skip("needs cgroup v2")
    [path] = [line.removeprefix("0::/") for line in Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::")]
    return Path(points[0], path)


class Site:
    addresses = {name: f"10.0.0.{number}" for number, name in enumerate("abcxdv", 1)}

    def __init__(self, work):
        if not DEBIAN_ROOT.exists():
            pytest.skip("needs the Debian root of `scripts/deps.sh .venv systemd`")
        self.debian_root, self.machines = DEBIAN_ROOT.resolve(), {}
        packages.KEPT.mkdir(parents=True, exist_ok=True)
        self.ssh_key = Path(work, "ssh_key")
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.ssh_key)

        self.cleanup = contextlib.ExitStack()
        self.cgroup = own_cgroup() / Path(work).name
        self.cgroup.mkdir()
        self.cleanup.callback(self.cgroup.rmdir)
        self.loops = self.cleanup.enter_context(contextlib.closing(Loops(work)))
        self.lab = self.cleanup.enter_context(Lab(work))

    def close(self):
        self.cleanup.close()

    def __getitem__(self, name):
        return self.machines[name]

    def add(self, name):
        """Boots a new machine, without Holdfast and with only its system disk."""
        machine = self.machines[name] = Machine(self, name)
        self.cleanup.callback(machine.kill)
        return machine.boot()

    def each(self, names):
        return [self.machines[name] for name in names]

    def replay(self, page, heading, repeat_seconds=0, blur=str, prepare=str):
        """Runs the `console` blocks of a section of the manual, each command on the machine that its prompt names, or else on `a`.

        `prepare` sees each command first, to do what the text between the blocks asks for.
        """
        exports = []

        def execute(name, command):
            machine = self[name or "a"]
            prepare(command)
            if command.startswith("export "):
                exports.append(command)
            if repeat_seconds and command == "holdfast status":
                return machine.wait(command)

            result = machine.execute("\n".join([*exports, command]), terminal=True)
            # A page shows the message of a command that it expects to be denied.
            assert result.returncode == 0 or "denied" in result.stdout.lower() and "denied" in shown, f"{name}$ {command}\n{result.stdout}"
            return result.stdout.replace("Type yes: ", "Type yes: yes\n")

        shown = blocks(page, heading, "console").lower()
        return replay(page, heading, execute, repeat_seconds, blur)

    def journal_sizes(self):
        return {log: log.stat().st_size for host in self.lab.hosts for log in host.logs}


@pytest.fixture(scope="module")
def site(module_work):
    with contextlib.closing(Site(module_work)) as site:
        yield site


@pytest.fixture(autouse=True)
def journals(site):
    """Shows what each machine has logged during a test that fails. A panic fails the test."""
    before = site.journal_sizes()
    yield

    texts = {log: log.read_bytes()[before.get(log, 0):].decode(errors="replace") for log in site.journal_sizes()}
    for text in texts.values():
        print(text[-12000:])
    assert not [log for log, text in texts.items() if "panicked at" in text]
