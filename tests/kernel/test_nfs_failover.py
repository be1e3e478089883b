"""Follows docs/use/nfs-failover.md, and takes the active host away under clients that check everything they were told.

The tests share the machines, and the open files of one `Witness`. Run them with `-s` to see the pauses.
"""
import contextlib
import fcntl
import os
import signal
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import systemd_machine
from cluster import wait_for
from failover_programs import contents, load_file
from failover_site import PAGE, PATIENCE, Program, Site
from support.multihost import UNUSED_MAC, Lab
from support.transcripts import blocks

pytestmark = [pytest.mark.full, pytest.mark.root, pytest.mark.timeout(3000)]

KILLS = 10


def files_below(directory):
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def is_locked(path):
    with path.open("rb") as file:
        try:
            fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB, 100)
        except (BlockingIOError, PermissionError):
            return True
    return False


class Witness:
    """Programs that keep their working directory, their open files and a lock through all failovers. Any error fails the test."""

    def __init__(self, site):
        self.x, self.y, self.rival = Program(site), Program(site), Program(site)
        self.x.makedirs("/mnt/witness/deep/down")
        for program, mount in ((self.x, "/mnt"), (self.y, "/y"), (self.rival, "/y")):
            program.chdir(f"{mount}/witness/deep/down")
        self.stored = Path(site.other.path("team/witness/deep/down"))
        self.expected = {"log": b"", "unsynced": b""}
        self.round = 0

        self.x.store("saved", "first")
        self.expected["saved"] = contents("first")
        assert self.x.try_lock("log")

    def append(self, program, name):
        block = len(self.expected[name]) // len(contents(""))
        program.write(name, block, f"{name} {block}")
        self.expected[name] += contents(f"{name} {block}")

    def make_last_changes(self):
        """No sync follows the create and the rename."""
        self.round += 1
        self.append(self.x, "log")
        self.x.sync("log")
        self.x.store("saved.new", f"saved {self.round}")

        self.x.create(f"created-{self.round}")
        self.x.create("draft")
        self.x.rename("draft", f"renamed-{self.round}")
        self.expected |= {f"created-{self.round}": b"", f"renamed-{self.round}": b"", "saved.new": contents(f"saved {self.round}")}
        self.append(self.y, "unsynced")

    def wait_for_service(self, since, may_repeat=False):
        """Returns the seconds until a new file could be created. The rival asks for the lock all that time.

        With `may_repeat`, the failed host can still create the file, but not answer. The repeated exclusive create then finds it.
        """
        with ThreadPoolExecutor(1) as thread:
            has_lock = thread.submit(self.rival.try_lock, "log")
            with contextlib.suppress(FileExistsError) if may_repeat else contextlib.nullcontext():
                self.x.create("waiting")
            pause = time.monotonic() - since
        assert not has_lock.result()

        # A host that returns still has the request for the first name.
        self.x.rename("waiting", f"waited-{self.round}")
        self.expected[f"waited-{self.round}"] = b""
        return pause

    def carry_on(self):
        self.y.sync("unsynced")
        assert (self.stored / "unsynced").read_bytes() == self.expected["unsynced"]

        # A host that returns still has the earlier bytes.
        last = len(self.expected["unsynced"]) // len(contents("")) - 1
        self.y.write("unsynced", last, f"replaced {self.round}")
        self.y.sync("unsynced")
        self.expected["unsynced"] = self.expected["unsynced"][:-len(contents(""))] + contents(f"replaced {self.round}")

        self.x.rename("saved.new", "saved")
        self.expected["saved"] = self.expected.pop("saved.new")
        self.check()

    def check(self):
        self.append(self.x, "log")
        self.x.sync("log")
        assert sorted(self.x.listdir(".")) == sorted(self.expected)
        assert files_below(self.stored) == self.expected
        assert is_locked(self.stored / "log") and not self.rival.try_lock("log")


@contextlib.contextmanager
def load(site, name):
    """A program that is in the middle of some call at the fault."""
    program = Program(site)
    program.makedirs(f"/mnt/{name}")
    program.start_load(f"/mnt/{name}")
    wait_for("the load", lambda: program.progress() >= 3, PATIENCE)
    yield

    count, repeated = program.stop_load()
    program.end()
    print(f"load: {count} files, repeated calls: {repeated}")
    assert len(repeated) <= 1
    assert files_below(Path(site.other.path("team", name))) == {load_file(number): contents(str(number)) for number in range(count)}


@pytest.fixture(scope="module")
def module_work():
    systemd_machine.skip_unless_installed()
    with tempfile.TemporaryDirectory(prefix="holdfast-failover.", dir=os.environ.get("HOLDFAST_TEST_DIR", "/var/tmp")) as work:
        yield work


@pytest.fixture(scope="module")
def machines(module_work):
    with Lab(module_work) as lab:
        site = Site(lab)
        site.start()
        yield site


@pytest.fixture(scope="module")
def witness(machines):
    return Witness(machines)


@pytest.fixture
def site(machines, request):
    failures = request.session.testsfailed
    yield machines
    if request.session.testsfailed > failures:
        machines.print_logs()


def test_the_standby_refuses_to_start_its_server(site):
    assert site.standby.shell.execute("systemctl start nfs-server")[0] != 0
    assert site.standby.shell("ss --no-header --listening --tcp sport = :2049") == ""
    assert site.active.has_address() and not site.standby.has_address()


def test_the_export_moves_by_hand_and_back(site, witness):
    for _ in range(2):
        witness.make_last_changes()
        started = time.monotonic()
        site.active.shell(blocks(PAGE, "Move the export by hand", "sh"))
        site.swap_roles()

        print(f"pause after a move: {witness.wait_for_service(started):.0f} s")
        witness.carry_on()
        site.standby.wait_until_standby()
        assert site.active.has_address() and not site.standby.has_address()


@pytest.mark.parametrize("number", range(KILLS))
def test_a_kill_of_the_active_host_loses_nothing(site, witness, number):
    """The syncs of a load could also commit the witness's changes, so every other kill has none."""
    with load(site, f"load-{number}") if number % 2 else contextlib.nullcontext(), ThreadPoolExecutor(1) as thread:
        witness.make_last_changes()
        killed = site.kill_active()
        # This read waits for the eviction, which precedes the start of the other server.
        survived = thread.submit((witness.stored / "unsynced").read_bytes)
        pause = witness.wait_for_service(killed)

    print(f"pause after a kill: {pause:.0f} s, unsynced write lost with the host: {survived.result() != witness.expected['unsynced']}")
    witness.carry_on()
    site.boot_standby()


def cut_off(site, host, fault):
    """Returns what ends the fault."""
    match fault:
        case "network":
            host.isolate()
            return host.rejoin
        case "cluster":
            site.node.namespace.ip(f"neigh replace {host.ip} lladdr {UNUSED_MAC} dev eth0 nud permanent")
            return lambda: site.node.namespace.ip(f"neigh del {host.ip} dev eth0")
        case "frozen":
            host.process.send_signal(signal.SIGSTOP)
            return lambda: host.process.send_signal(signal.SIGCONT)


def wait_for_a_fresh_mount(host, earlier):
    host.wait_until(f"systemctl show --value --property InvocationID holdfast-mount@files | grep -v {earlier} | grep .")
    host.wait_until_standby()


@pytest.mark.parametrize("fault", ["network", "cluster", "frozen"])
def test_a_host_that_was_cut_off_returns_and_changes_nothing(site, witness, fault):
    host, mount = site.active, site.active.invocation("holdfast-mount@files")
    witness.make_last_changes()
    end_fault = cut_off(site, host, fault)
    site.swap_roles()
    pause = witness.wait_for_service(time.monotonic(), may_repeat=fault == "cluster")
    print(f"pause after the fault `{fault}`: {pause:.0f} s")
    witness.carry_on()
    server = site.active.invocation("nfs-server")

    with load(site, f"return-{fault}"):
        end_fault()
        wait_for_a_fresh_mount(host, mount)

    witness.check()
    assert site.active.invocation("nfs-server") == server
    assert site.active.has_address() and not host.has_address()


def test_a_host_that_returns_right_after_its_eviction_gives_clients_no_error(site, witness):
    """The clients still send to it, while its mount stops."""
    host, mount, sessions = site.active, site.active.invocation("holdfast-mount@files"), site.sessions()
    witness.make_last_changes()
    end_fault = cut_off(site, host, "cluster")
    site.swap_roles()

    with ThreadPoolExecutor(1) as thread:
        served = thread.submit(witness.wait_for_service, time.monotonic(), may_repeat=True)
        wait_for("the eviction", lambda: sessions - site.sessions(), PATIENCE)
        end_fault()
        served.result()

    witness.carry_on()
    wait_for_a_fresh_mount(host, mount)


def test_another_mount_can_take_a_lock_during_the_failover(site, witness):
    """The holder gets an error only if the other mount still has the lock when the client reclaims it."""
    holder = Program(site)
    assert holder.try_lock("/mnt/taken") and holder.try_lock("/mnt/borrowed")
    witness.make_last_changes()

    with open(site.other.path("team/taken"), "rb") as taken, open(site.other.path("team/borrowed"), "rb") as borrowed:
        killed = site.kill_active()
        for file in (taken, borrowed):
            fcntl.lockf(file, fcntl.LOCK_SH, 100)
        fcntl.lockf(borrowed, fcntl.LOCK_UN, 100)
        witness.wait_for_service(killed)

        with pytest.raises(OSError, match="Input/output error"):
            holder.write("/mnt/taken", 0, "refused")
            holder.sync("/mnt/taken")
        holder.write("/mnt/borrowed", 0, "unaware")
        holder.sync("/mnt/borrowed")
        assert (taken.read(), borrowed.read()) == (b"", contents("unaware"))

    assert is_locked(Path(site.other.path("team/borrowed")))
    holder.end()
    witness.carry_on()
    site.boot_standby()
