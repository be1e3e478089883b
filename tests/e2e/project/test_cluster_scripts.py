"""The demos and the benchmark jobs, with small files."""
import json
import os
import re
import sys

import pytest

from cluster import HOLDFAST, REPO, run

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


@pytest.mark.full
def test_the_first_demo_reads_its_file_without_two_disks_and_prints_no_rate(work):
    settings = {"HOLDFAST": HOLDFAST, "VENV": sys.prefix, "TMPDIR": work, "KEEP": ""}
    output = run(REPO / "scripts/demo.sh", env=os.environ | settings, input="", timeout=500).stdout

    assert all(text in output for text in ["health     degraded", "every byte is intact", "/_console/#link="]), output
    assert not re.search(r"B/s|IOPS", output), output
    assert os.listdir(work) == []


@pytest.mark.full
def test_the_demo_verifies_both_files_and_cleans_up(work):
    output = run(sys.executable, REPO / "scripts/cluster-demo.py", work, "--mib", 4, timeout=500).stdout
    assert output.count("4 MiB written without an error") == output.count("4 MiB verified") == 2, output
    assert os.listdir(work) == []


def job(name, work, *flags):
    report = json.loads(run(sys.executable, REPO / "bench/harness/jobs", name, work, *flags, timeout=500).stdout)
    assert os.listdir(work) == []
    return report


@pytest.mark.full
def test_the_files_job(work):
    report = job("files", work, "--sizes", "1,300", "--per-dir", 70)
    assert [row["files"] for row in report["rows"]] == [1, 300]
    assert all(report["rows"][1][step]["per_s"] > 0 for step in ["create", "stat_random_warm", "list", "delete"])


@pytest.mark.full
def test_the_du_job_needs_a_fraction_of_the_calls_of_du(work):
    os.chmod(work, 0o711)
    report = job("du", work, "--files", 10_000, "--rounds", 1)
    assert 5 * report["holdfast"]["calls"] <= report["du"]["calls"] and report["holdfast"]["neighbour_ms"]["max"] > 0, report


@pytest.mark.full
@pytest.mark.parametrize("hosts", [1, 3])
def test_the_rebuild_job_repairs_every_file_beside_each_load(work, hosts):
    rows = job("rebuild", work, "--mib", 8, "--size-kib", 1024, "--hosts", hosts)
    assert {row["load"]: row["client"]["per_s"] > 0 for row in rows} == {"idle": False, "trickle": True, "read": True, "write": True}
    assert all(row["data_mib"] >= 8 for row in rows), rows


@pytest.mark.full
def test_the_compression_job_meets_the_targets_for_space(work):
    report = job("compression", work, "--mib", 48, "--rounds", 1)
    source, log, noise = (report["space"][f"{kind}_stored_mib"]["percent"] for kind in ["source", "log", "random"])
    assert source <= 60 and log <= 50 and noise <= 100, report
    assert report["harddisks"]["write_device_mib"]["percent"] < 70 and report["rates"]["random_write_mib_s"]["zstd"] > 0, report


@pytest.mark.full
def test_the_terabyte_job_stores_rebuilds_and_deletes(work):
    report = job("terabyte", work, "--mib", 256)
    assert report["verify"]["saved_mib"] > 370 and report["delete"]["saved_mib"] == 0, report


@pytest.mark.full
def test_the_snapshots_job_runs_each_workload_with_snapshots(work):
    report = job("snapshots", work, "--seconds", 2, "--every", 1, "--mib", 8)
    assert all(report[name]["percent_with_snapshots"] > 0 for name in ["seq-write", "rand-write", "untar"])


@pytest.mark.full
def test_the_benchmark_reports_every_figure(work):
    report = job("hosts", work, "--mib", 16, "--rounds", 1, "--files", 100)
    assert list(report["failover"]) == ["leader_kill", "leader_partition", "dead_mount"]
    assert list(report["throughput"]["median_mib_s"]) == ["tls", "raw_write", "raw_read", "mount_write", "mount_read"]
    assert report["throughput"]["tls_cipher"] == "TLS_AES_128_GCM_SHA256"


@pytest.mark.full
def test_the_counts_job_counts_on_every_setup(work):
    rows = job("counts", work, "--setups", "1+0,member,hosts", "--jobs", "^(write-1m|stat)$", "--mib", 4)
    assert [(row["setup"], row["job"]) for row in rows] == [(s, j) for s in ["1+0", "member", "hosts"] for j in ["write-1m", "stat"]]
    one, _, hosts = rows[::2]
    assert one["write_kib"] >= 1024 and one["rpcs"] == 0
    assert hosts["write_kib"] >= 1536 and hosts["rpcs"] >= 1


@pytest.mark.full
def test_the_datapath_job_compares_each_binary_with_the_first(work):
    sizes = "--rounds 2 --aged-rounds 1 --seconds 0.05 --sustain 0.1 --mib 4 --files 10".split()
    jobs = r"1\+0/write|stat|threads/read-1m|aged"
    rows = job("datapath", work, "--binary", HOLDFAST, "--binary", f"{HOLDFAST},max_write=128K", "--jobs", jobs, *sizes)
    base, other = ({row["job"]: row for row in rows[first::2]} for first in (0, 1))
    assert all(row["ratio"] == 1 for row in base.values()) and list(base) == list(other)
    assert all(row["ratio"] > 0 and row["cpu_us"] > 0 for row in other.values())
    assert len(other["1+0/write-1m"]["per_s_by_round"]) == 2 and other["4+2/stat"]["per_s"] > 0
    assert other["threads/read-1m-x4"]["cpu_to_one_stream"] > 0 and other["aged/overwrite"]["peak_mib"] >= 6


@pytest.mark.full
def test_the_layouts_job_stays_within_the_limits_of_its_devices(work):
    report = job("layouts", work, "--systems", "one,hosts", "--volume", "bps=20M", "--mib", 16, "--seconds", 1, "--rounds", 1)
    assert all(list(rates) == ["one", "hosts"] and min(rates.values()) > 0 for rates in report["per_s"].values()), report
    # Four of the six devices take data. The margin is for the emulator's burst.
    assert max(report["per_s"]["write-1m"].values()) < 4 * 20 * 1.1, report


@pytest.mark.full
@pytest.mark.parametrize("system, jobs", [("one", 13), ("dirs", 14), ("hosts", 14), ("plain", 10)])
def test_every_job_on_hard_disks_reaches_the_disks(work, system, jobs):
    rows = job("harddisks", work, "--systems", system, "--mib", 12, "--streams", 3, "--photos", 16)[system]
    assert len(rows) == jobs and all(row["device_mib"] >= 2 and row["mib_per_seek"] > 0 for row in rows.values()), rows
    assert all(row["device_mib"] >= 12 for name, row in rows.items() if name.startswith(("read-many", "download"))), rows


@pytest.mark.full
@pytest.mark.parametrize("setup", ["4+2", "remote"])
def test_the_largefile_job_reads_from_the_devices(work, setup):
    rows = job("largefile", work, "--setup", setup, "--mib", 8, "--seconds", 1, "--mixes", 1)
    assert list(rows)[-3:] == ["large/read-after-writes", "large/read-later", "large/mix-1"]
    assert all(row["iops"] > 0 and row["device_kib"] > 0 and row["disk_mib"] >= 16 for row in rows.values()), rows


@pytest.mark.full
def test_the_sustained_job_reports_its_rate_over_time(work):
    report = job("sustained", work, "--mib", 8, "--seconds", 1, "--idle", 0)
    assert len(report["iops_by_fifth"]) == 5 and report["aged_read_mib_s"] > 0 and report["peak_disk_per_coded_byte"] >= 1


@pytest.mark.full
def test_the_overwrite_job_counts_every_written_byte(work):
    [row] = job("overwrite", work, "--device-mib", 256, "--file-mib", 8, "--block-kib", 64, "--passes", 2)
    assert 1 <= row["burst_bytes_per_byte"] <= row["settled_bytes_per_byte"], row


@pytest.mark.full
def test_the_replica_job(work):
    lines = run(sys.executable, REPO / "bench/harness/jobs", "replica", work, "--files", 20, "--jobs", "rename").stdout.splitlines()
    assert [(step["step"], step["met"]) for step in map(json.loads, lines)] == [("built 20 files", None), ("the tree renamed", True)]
    assert os.listdir(work) == []


@pytest.mark.full
def test_the_cliffs_job_compares_a_rate_for_each_limit(work):
    rows = job("cliffs", work, "--shrink", 100)
    assert len({name.partition("/")[0] for name, row in rows.items() if row.get("percent")}) == 8, rows
    assert rows["headers/device_reads"]["beyond_limit"] > 1, rows


@pytest.mark.full
@pytest.mark.skipif(not os.path.isdir("/usr/lib/postgresql"), reason="PostgreSQL is not installed")
def test_the_pgbench_job_runs_both_scripts(work):
    os.chmod(work, 0o755)
    rows = job("pgbench", work, "--systems", "plain,holdfast", "--scale", 1, "--seconds", 1, "--clients", 2)["systems"]
    assert len(rows) == 2 and all(row["database_mib"] >= 15 and min(row.values()) > 0 for row in rows.values()), rows


@pytest.mark.full
def test_the_everyday_job_counts_on_the_nodes_of_both_clusters(work):
    report = job("everyday", work, "--files", 40, "--entries", 42, "--rounds", 1, "--settle", 0)
    assert len(report["slowdown"]) == 12 and min(report["slowdown"].values()) > 0
    walk = next(row for row in report["rows"] if row["job"] == "cold-grep")
    assert [column["name"] for column in walk["columns"] if column.get("leader_reads_per_op")] == ["remote", "delayed"]
    assert not [note for note in report["environment"]["notes"] if "own requests" in note or "partly warm" in note]
