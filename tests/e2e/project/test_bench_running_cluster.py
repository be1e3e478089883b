"""`bench ceiling --mount` where the nodes measure their disks. No test requires a speed; the job `ceilings` checks the figures."""

import contextlib
import json
import os
import subprocess
from pathlib import Path

import pytest

from cluster import HOLDFAST, REPO, run, wait_for
from support.disks import loop_devices
from support.servers.s3_servers import Moto
from support.sizes import MIB
from support.tiers import serial_devices

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

TINY = "--size 2M --rounds 1 --runtime 250ms --sustain 300ms --settle 0".split()
LOADING = "That loads each fully"
# What only a report with fio on the disks, or with ceilings, may speak of.
OF_FIO, OF_CEILINGS = ["FUSE only", "Disk is", "Disk traffic"], ["A full bar", "is calculated", 'class="track"']


class Report:
    def __init__(self, work, mount, *flags, jobs="first-write", prefix=()):
        out = Path(work, "report")
        selected = [f"--job={job}" for job in jobs.split()]
        done = run(*prefix, HOLDFAST, "bench", "ceiling", "--mount", mount, "--out", out, *TINY, *selected, *flags, timeout=500)
        results = json.loads((out / "results.json").read_text())

        self.said, self.summary, self.page = done.stderr, done.stdout, (out / "report.html").read_text()
        self.environment, self.rows = results["environment"], results["rows"]
        self.hosts = self.environment["hardware"]["hosts"]
        self.lacks = " ".join(self.environment["hardware"]["lacks"])
        self.speeds = [disk["speeds"] for host in self.hosts for disk in host["disks"]]

        assert not any(words in self.page for words in OF_FIO)
        assert self.environment["other_device"] and all(row["raw"] is row["percent"] is None for row in self.rows)
        assert all(row["mount"]["median"] > 0 for row in self.rows)

    def assert_ceilings(self):
        for row in self.rows:
            ceiling = row["ceiling"]
            assert ceiling["value"] == min(bound["allows"] for bound in ceiling["bounds"]) > 0
            share = row["mount"]["median"] / ceiling["value"]
            assert ceiling["percent"] == pytest.approx(100 / share if row.get("under_load") else 100 * share, abs=0.1)
            assert (ceiling["cache"] is not None) == (ceiling["percent"] > 110)
            assert row["cpu"]["nodes_us"] > 0 and bool(row["limited_by"]) != row.get("under_load", False)
        assert all(words in self.page for words in OF_CEILINGS) and "The limit in " in self.summary
        assert self.page.count("This is the calculated ceiling") == len(self.rows)

    def assert_no_ceilings(self, reason):
        assert reason in self.lacks and reason in " ".join(self.summary.split())
        assert not any("ceiling" in row for row in self.rows) and not any(words in self.page for words in OF_CEILINGS)


def from_host(host, mount, *flags, **options):
    return Report(host.dir, mount, *flags, prefix=host.namespace.prefix, **options)


def admin_token(node, name, *flags):
    path = Path(node.dir, f"{name}.token")
    path.write_text(node.cli("token", "create", name, "--admin", *flags).stdout)
    return path


def wait_until_settled(node):
    def is_settled():
        status = node.status()
        return status["health"] == "ok" and status["repair"]["state"] == "idle"

    wait_for("a healthy cluster", is_settled, 180)


def measured(node, report):
    """A stalled disk of a busy machine makes the cluster degraded for a moment, and it then refuses."""

    def attempt():
        wait_until_settled(node)
        made = report()
        return None if "for rebuilding" in made.lacks or "rebuilding data" in made.lacks else made

    return wait_for("a measurement", attempt, 240)


@contextlib.contextmanager
def measuring(work, mount, *flags, prefix=()):
    """Starts a measurement of 12 s. The nodes go on with it after the block has killed the command."""
    run_flags = "--size 2M --rounds 1 --runtime 2s --job first-write".split()
    command = [*prefix, HOLDFAST, "bench", "ceiling", "--mount", mount, *run_flags, *flags]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, env=os.environ | {"TMPDIR": work}) as process:
        try:
            yield
        finally:
            process.kill()


def test_a_client_and_a_node_get_a_ceiling_for_each_job(lab):
    a, b, c = lab.cluster(code="2+2")
    x = lab.mount("x", token=a.token("--client", "--bucket", "shared"))
    a.cli("bucket", "set", "shared", "--code", "4+2", "--yes")

    report = from_host(x, x.mnt)
    report.assert_no_ceilings("needs an admin token")
    assert "have no stored figures" in report.lacks and LOADING not in report.said

    token, jobs = admin_token(a, "full"), "first-write randread-qd1 randwrite-qd1-fdatasync loaded-randread"
    fresh = measured(a, lambda: from_host(x, x.mnt, "--token-file", token, jobs=jobs))
    fresh.assert_ceilings()
    assert LOADING in fresh.said and not fresh.lacks and fresh.environment["code"] == "4+2"
    assert [(host["name"], len(host["disks"][0]["osds"])) for host in fresh.hosts] == [("a", 2), ("b", 2), ("c", 2)]
    assert all(host["round_trip_us"] > 0 for host in fresh.hosts) and all(all(speeds.values()) for speeds in fresh.speeds)
    assert fresh.environment["link"] == fresh.environment["hardware"]["link"] and all(row["cpu"]["mount_us"] > 0 for row in fresh.rows)
    assert lab.work not in json.dumps(fresh.hosts)

    # The figures outlive a restart, and a token that may not measure leaves them alone.
    mount_of_node = os.path.join(b.dir, "mnt")
    os.mkdir(mount_of_node)
    b.stop()
    b.start("--mount", mount_of_node, "--bucket", "shared")
    wait_until_settled(a)
    stored = from_host(x, x.mnt, "--token-file", admin_token(a, "reader", "--read-only"))
    stored.assert_ceilings()
    assert stored.speeds == fresh.speeds and "the token is read-only" in stored.lacks
    assert f"stored at {min(speeds['date'] for speeds in fresh.speeds)}" in stored.lacks

    on_node = measured(a, lambda: from_host(b, mount_of_node))
    on_node.assert_ceilings()
    assert not on_node.lacks and on_node.speeds != fresh.speeds and on_node.rows[0]["cpu"]["mount_us"] is None
    assert on_node.environment["hardware"]["link"] and "link" not in on_node.environment

    c.kill()
    wait_for("the host to be missed", lambda: any(node["state"] == "down" for node in a.members()) and a.status()["health"] != "ok", 120)
    from_host(b, mount_of_node).assert_no_ceilings("rebuilding")


def test_a_kill_frees_the_scratch_space_in_a_directory(lab):
    (a,) = lab.cluster("a", 1, "1+0")
    x = lab.mount("x")
    log = Path(a.data, "osd.0/log")
    wait_until_settled(a)

    def open_files():
        with contextlib.suppress(FileNotFoundError):
            return [os.readlink(link) for link in Path(f"/proc/{a.process.pid}/fd").iterdir()]
        return []

    with measuring(x.dir, x.mnt, "--token-file", admin_token(a, "full"), prefix=x.namespace.prefix):
        wait_for("scratch space without a name", lambda: f"{log}/scratch (deleted)" in open_files(), 120)
    a.kill()
    assert not {"scratch", "speeds"} & set(os.listdir(log))


@serial_devices
def test_a_block_device_keeps_its_data_and_its_space_and_is_refused_when_nearly_full(work):
    with contextlib.closing(loop_devices.Loops(work)) as loops:
        device = loops.add(384)
        cluster = loop_devices.cluster(work, [device])
        data = os.urandom(8 * MIB)

        def has_scratch():
            return "log/scratch" in run(HOLDFAST, "dump", device, check=False).stdout

        try:
            Path(cluster.start().path("kept")).write_bytes(data)
            cluster.sync()
            wait_until_settled(cluster)

            # The reads follow the flush that puts the scratch space into the device's directory.
            before = cluster.metrics()["holdfast_disk_reads_total"]
            with measuring(work, cluster.mnt):
                wait_for("the reads", lambda: cluster.metrics()["holdfast_disk_reads_total"] > before + 200, 120)
            cluster.kill()
            wait_for("the device to show its scratch space", has_scratch)
            cluster.options.remove("--format-devices")
            cluster.start().stop()
            assert not has_scratch()

            cluster.start()
            report = measured(cluster, lambda: Report(work, cluster.mnt, jobs="first-write randwrite-qd1-fdatasync"))
            report.assert_ceilings()
            assert report.environment["hardware"]["link"] is None and "for the metadata log" in report.page
            cluster.drop_caches()
            assert Path(cluster.path("kept")).read_bytes() == data

            with open(cluster.path("filler"), "wb", buffering=0) as filler:
                while (space := cluster.status()["space"])["state"] == "ok":
                    filler.write(os.urandom(max(MIB, space["usable_free"] - space["usable_total"] // 8)))
                    os.fsync(filler.fileno())
            report = Report(work, cluster.mnt)
            assert "nearly full" in report.said and "nearly full" in report.lacks and "stored at" in report.lacks
            cluster.stop()
            assert not has_scratch()
        finally:
            cluster.destroy()


def test_a_report_on_an_s3_store_says_that_it_has_no_ceilings(work):
    with Moto(work) as server:
        cluster = server.cluster(work, "data")
        try:
            report = Report(work, cluster.start().mnt)
        finally:
            cluster.destroy()
    report.assert_no_ceilings("the data is in an S3 store")
    assert LOADING not in report.said and report.rows[0]["cpu"]["nodes_us"] > 0


@pytest.mark.full
def test_every_built_in_job_gets_a_ceiling_on_three_hosts(lab):
    a, *_ = lab.cluster()
    x = lab.mount("x")
    token = admin_token(a, "full")
    report = measured(a, lambda: from_host(x, x.mnt, "--token-file", token, jobs=""))
    report.assert_ceilings()
    assert {row["job"] for row in report.rows} == {path.stem for path in REPO.glob("fio-jobs/*.fio")} | {"settled-read"}
