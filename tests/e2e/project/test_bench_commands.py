"""The benchmark commands on tiny sizes. No test requires a minimum speed."""

import contextlib
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from cluster import HOLDFAST, REPO, Cluster, filesystem, run, wait_for
from support.disks.loop_devices import Loops
from support.servers.s3_servers import Minio
from support.tiers import full, serial_devices

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

TINY = "--size 4M --rounds 1 --runtime 300ms --sustain 500ms --settle 0".split()
LATENCY = r"[\d,.]+<br><sub>[\d,.]+; [\d,.]+</sub>"


@pytest.fixture
def place(work):
    """A directory with one file of the user's. The test must leave it that way."""
    path = Path(work, "my disk:1")
    path.mkdir()
    (path / "mine").write_text("kept")
    yield path
    assert os.listdir(path) == ["mine"] and (path / "mine").read_text() == "kept"
    assert work not in Path("/proc/mounts").read_text()


def bench(work, *arguments, status=0, **options):
    """Returns the environment and the rows by job, with their columns by name."""
    result = run(HOLDFAST, "bench", *arguments, "--out", f"{work}/report", check=False, timeout=500, **options)
    assert result.returncode == status, result.stdout + result.stderr
    results = json.loads(Path(work, "report/results.json").read_text())
    return results["environment"], {row["job"]: row | {"columns": {c["name"]: c for c in row["columns"]}} for row in results["rows"]}


def refusal(*arguments):
    result = run(HOLDFAST, "bench", *arguments, check=False, stdin=subprocess.DEVNULL)
    assert result.returncode in (1, 2), result.stderr
    return result.stderr


def test_a_temporary_cluster_with_a_peer_and_a_job_file(work, place):
    job = Path(work, "my.fio")
    job.write_text("[global]\r\nsize=${SIZE} ; small\r\ndirectory=sub\r\n[<b>]\r\nrw=randwrite\r\nfdatasync=1\r\nnumjobs=2\r\n", "utf-16")
    arguments = ["--code", "2+1", "--peer", f"other={place}", "--job", "first-write", "--job", job]
    environment, rows = bench(work, "ceiling", place, *TINY, *arguments, env=os.environ | {"SIZE": "32k"})
    assert (environment["code"], environment["file_bytes"], environment["settings"]["runtime"]) == ("2+1", 4 << 20, "300ms")
    assert environment["drives"][0]["flush_us"] > 0
    assert [(name, row["depth"], row["durability"]) for name, row in rows.items()] == [
        ("first-write", 4, "device-written"),
        ("<b>", 2, "fdatasync"),
    ]
    for row in rows.values():
        assert list(row["columns"]) == ["raw", "pass", "mount", "other"]
        for column in row["columns"].values():
            latency = column["latency_us"]["write"]
            assert latency["mean"] > 0
            assert 0 < latency["p50"] <= latency["p99"] <= latency["p999"] and column["timelines"][0]["rates"]
    assert rows["<b>"]["buffer"] == {"contiguous": True, "reason": None}
    buffer = rows["first-write"]["buffer"]
    assert buffer["contiguous"] or any(buffer["reason"] in note for note in environment["notes"])
    assert list(rows["<b>"]["columns"]["mount"]["latency_us"]) == ["sync", "write"]
    page = Path(work, "report/report.html").read_text()
    assert "<dd>holdfast bench ceiling " in page and "fio: <code>[&lt;b&gt;] " in page
    assert "<b>" not in page
    assert page.index("Streaming writes") < page.index("over time") < page.index("p99.9") < page.index("flush latency")


@pytest.mark.full
def test_every_built_in_job_gets_a_percentage(work, place):
    _, rows = bench(work, "ceiling", place, *TINY)
    jobs = {path.stem for path in REPO.glob("fio-jobs/*.fio")} | {"settled-read"}
    assert {name for name, row in rows.items() if row["percent"] is not None} == jobs


def test_bad_input_is_refused_before_any_measurement(work, place):
    job = Path(work, "job.fio")
    for line, reason in [(f"filename={place}/mine", "outside the benchmark directory"), ("blocksze=4k", "blocksze")]:
        job.write_text(f"[job]\nrw=write\nsize=4k\n{line}\n")
        assert reason in refusal("ceiling", place, *TINY, "--job", job)
    assert "already in use" in refusal("ceiling", place, "--peer", f"raw={place}")
    assert "neither mount nor" in refusal("ceiling", place, "--pid", "other=1")
    assert "--peer-data names other" in refusal("meta", place, "--peer-data", f"other={place}")
    assert "NAME=DIR" in refusal("meta", place, "--peer", place)
    assert "cannot find" in refusal("ceiling", place / "missing")
    assert "cannot run" in refusal("compare", place / "mine", HOLDFAST, "--dir", place)


@serial_devices
def test_block_devices_are_checked_measured_raw_and_left_blank(work, place):
    with contextlib.closing(Loops(work)) as loops:
        first, second, used = (loops.add() for _ in range(3))
        run("mkfs.ext4", "-q", used)
        flags = ["--meta", place, "--code", "1+1", *TINY, "--job", "first-write"]
        assert "nothing was changed" in refusal("ceiling", first, used, *flags, "--format-devices")
        assert "--format-devices" in refusal("ceiling", first, second, *flags)
        assert os.stat(loops.images[0]).st_blocks == 0
        _, rows = bench(work, "ceiling", first, second, *flags, "--job", "loaded-randread", "--format-devices")
        p99 = {name: column["latency_us"]["read"]["p99"] for name, column in rows["loaded-randread"]["columns"].items()}
        assert p99["raw"] == pytest.approx((p99["raw.1"] + p99["raw.2"]) / 2, abs=0.11) and p99["mount"] > 0
        row = rows["first-write"]
        total = sum(row["columns"][name]["stats"]["median"] for name in ("raw.1", "raw.2"))
        assert row["overhead"] == 2 and row["raw"]["median"] == pytest.approx(total / 2, abs=0.11) and row["percent"] is not None
        for device in (first, second):
            with open(device, "rb") as file:
                assert file.read(1 << 20) == bytes(1 << 20)


@pytest.mark.full
def test_a_running_cluster_on_two_disks_gets_a_percentage(work):
    with filesystem(work, 1024, "a") as a, filesystem(work, 1024, "b") as b:
        cluster = Cluster(work, dirs=[f"{a}/data", f"{b}/data"])
        try:
            _, rows = bench(work, "ceiling", "--data", cluster.start().data, "--mount", cluster.mnt, *TINY, "--job", "buffered-read-4k")
        finally:
            cluster.destroy()
    row = rows["buffered-read-4k"]
    assert row["overhead"] == 1 and row["percent"] is not None
    assert all(row["columns"][name]["device_bytes_per_byte"] >= 1 for name in ("raw.1", "raw.2", "pass", "mount"))


@serial_devices
def test_a_volume_limits_the_rate_and_every_read_reaches_it(work, place):
    flags = "--quick --volume iops=1014,bps=100M --size 8M --rounds 2 --job first-write --job seq-read".split()
    environment, rows = bench(work, "ceiling", place, *flags)
    assert environment["settings"]["volume"] == "iops=1014,bps=100M"
    for column in rows["seq-read"]["columns"].values():
        # Idle credit can halve the time of a single request.
        assert column["stats"]["max"] < 210 and column["device_bytes_per_byte"] >= 1
    assert rows["seq-read"]["percent"] is not None


@serial_devices
@pytest.mark.parametrize("flags", [[], ["--hosts", "3", "--round-trip", "1ms", "--degraded"]])
@pytest.mark.full
def test_several_volumes_count_together_on_one_host_and_on_three(work, place, flags):
    layout = "--quick --volume cloud,bps=40M --volumes 3 --code 2+1 --size 8M --rounds 1 --job seq-read".split()
    environment, rows = bench(work, "ceiling", place, *layout, *flags)
    assert environment["settings"]["volumes"] == "3" and environment["code"] == "2+1"
    in_service = {"seq-read": 3, "degraded-read": 2} if flags else {"seq-read": 3}
    for job, devices in in_service.items():
        columns = rows[job]["columns"]
        assert columns["raw"]["stats"]["median"] == pytest.approx(devices * columns["raw.1"]["stats"]["median"], rel=0.02)
        assert columns["mount"]["device_bytes_per_byte"] >= 1
    assert all(row["percent"] is not None for row in rows.values()) and ("degraded-write" in rows) == bool(flags)
    limited = [job for note in environment["notes"] if note.startswith("Limited by") for job in note.split(": ")[1][:-1].split(", ")]
    assert sorted(limited) == sorted(rows)


@serial_devices
@pytest.mark.full
def test_small_requests_wait_behind_the_stream_on_every_volume(work, place):
    flags = "--quick --volume bps=40M --volumes 3 --code 2+1 --size 32M --rounds 1 --runtime 2s".split()
    _, rows = bench(work, "ceiling", place, *flags, "--job", "loaded-randread", "--job", "loaded-randwrite-sync")
    assert len(rows) == 2
    for row in rows.values():
        disks, one, mount = (row["columns"][name] for name in ("raw", "raw.1", "mount"))
        # One write of the stream occupies a device for 25 ms. An idle device answers in 0.4 ms.
        assert disks["stats"] == one["stats"] and one["stats"]["median"] > 12_000
        assert disks["stream_mib_per_second"] == pytest.approx(2 * one["stream_mib_per_second"], abs=0.2)
        assert one["stream_mib_per_second"] < 50 and mount["requests_per_round"] >= 1


def test_a_degraded_run_needs_a_code_that_survives_a_host(work):
    refusal = run(HOLDFAST, "bench", "ceiling", work, *"--volume cloud --volumes 6 --hosts 3 --code 5+1 --degraded".split(), check=False)
    assert refusal.returncode != 0 and "survives a lost host" in refusal.stderr


def children(pid):
    """The names of a process's children, by id."""
    found = {}
    for path in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            name, _, rest = (path / "stat").read_text().partition("(")[2].rpartition(")")
            if int(rest.split()[1]) == pid:
                found[int(path.name)] = name
    return found


def is_running(pid):
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    return False


@pytest.mark.parametrize("number", [signal.SIGINT, full(signal.SIGKILL)])
def test_a_terminal_shows_one_bar_and_a_signal_leaves_no_process(work, place, number):
    job = Path(work, "slow.fio")
    job.write_text("[slow]\nrw=write\nsize=1m\nnumjobs=2\nthread=0\nrate_iops=5\ntime_based\nruntime=500\ncreate_on_open=1\n")
    screen, terminal = os.openpty()
    process = subprocess.Popen(
        [HOLDFAST, "bench", "ceiling", place, *TINY, "--job", job], stderr=terminal, env=os.environ | {"TMPDIR": work}
    )
    os.close(terminal)
    try:
        shown = b""
        while shown.count(b"slow: raw") < 2 or not list(place.glob("*/job0/slow.1.0")):
            shown += os.read(screen, 4096)
        assert b"ETA" in shown and b"\n" not in shown
        started = children(process.pid)
        assert [children(pid) for pid, name in started.items() if name == "fio"] == [{}]
        process.send_signal(number)
        assert process.wait(200) != 0
        wait_for("the children to end", lambda: not any(map(is_running, started)))
    finally:
        process.kill()
        os.close(screen)
    if number == signal.SIGKILL:
        bench(work, "meta", place, "--quick", "--job", "create", "--files", 1)


def test_meta_measures_every_step_on_every_target(work, place):
    flags = "--code 1+0 --files 10 --entries 24 --rounds 2 --settle 0".split()
    _, rows = bench(work, "meta", place, *flags, "--peer", f"other={place}", env=os.environ | {"GIT_DIR": str(place)})
    assert list(rows) == "create stat create-fsync remove-files untar read-tree find git-status remove-tree".split()
    for row in rows.values():
        assert [name for name, column in row["columns"].items() if column["stats"]] == ["dir", "pass", "mount", "other"]
    assert rows["read-tree"]["columns"]["dir"]["device_bytes_per_byte"] >= 1
    assert list(bench(work, "meta", place, *flags[2:], "--job", "find", "--job", "stat")[1]) == ["stat", "find"]


def test_everyday_jobs_count_the_requests_of_a_cold_mount(work, place):
    environment, rows = bench(work, "meta", place, *"--code 1+0 --files 40 --entries 42 --rounds 2 --settle 0 --job everyday".split())
    assert len(rows) == 12 and all(column["stats"]["min"] > 0 for row in rows.values() for column in row["columns"].values())
    assert all([name for name, column in row["columns"].items() if "commands_per_op" in column] == ["mount"] for row in rows.values())
    mount = {job: row["columns"]["mount"] for job, row in rows.items()}
    assert all(column["leader_reads_per_op"] > 0 for job, column in mount.items() if job.startswith("cold-")), mount
    assert all(mount[job]["commands_per_op"] > 0 for job in ["move-files", "replace-files", "cold-link-tree", "cold-chown"]), mount
    assert [note.split(",")[0] for note in environment["notes"] if "warm" in note] == ["On dir"]
    assert "| mount commands/op | mount reads/op |" in Path(work, "report/report.md").read_text()
    assert "cold-grep" in refusal("meta", place, "--job", "cold-gerp")


@pytest.mark.full
def test_a_remote_mount_counts_its_own_requests_and_admits_a_warm_start(work, lab):
    lab.cluster("a", 1, "1+0")
    mount = lab.mount("x")

    def measure(*launcher):
        flags = ["--peer", f"x={mount.mnt}", *"--quick --entries 42 --rounds 1 --job cold-chown".split(), "--out", f"{work}/report"]
        mount.run(*launcher, HOLDFAST, "bench", "meta", work, *flags)
        results = json.loads(Path(work, "report/results.json").read_text())
        return results["rows"][0]["columns"][-1], " ".join(results["environment"]["notes"])

    cold, notes = measure()
    assert cold["commands_per_op"] > 0 and "x counted its own requests" in notes and "On x" not in notes
    warm, notes = measure("setpriv", "--bounding-set=-sys_admin")
    assert warm["leader_reads_per_op"] < cold["leader_reads_per_op"] and "On x, the cold jobs ran with warm metadata" in notes


def test_s3_measures_two_endpoints_and_deletes_only_its_objects(work, cluster):
    s3, keys = cluster.s3(), f"{cluster.data}/credentials"
    s3.create_bucket(Bucket="plain")
    s3.put_object(Bucket="plain", Key="mine", Body=b"kept")
    assert "404 NoSuchBucket" in refusal("s3", f"{cluster.endpoint}/missing", "--credentials", keys)
    flags = [
        "--credentials",
        f"a={keys}",
        "--pid",
        f"a={cluster.process.pid}",
        *"--rounds 1 --runtime 50ms --objects 5 --clients 2".split(),
    ]
    _, rows = bench(work, "s3", f"a={cluster.endpoint}/home", f"b={cluster.endpoint}/plain", *flags, env=cluster.s3_env)
    assert list(rows) == "put-4k put-64k put-4m get-4k get-4m list delete".split()
    for row in rows.values():
        assert all(column["latency_us"]["request"]["p50"] > 0 for column in row["columns"].values())
        assert [name for name, column in row["columns"].items() if column["server_cpu_us_per_op"] is not None] == ["a"]
    cold = ["s3", f"a={cluster.endpoint}/home", *flags, "--job", "get-4m-cold"]
    assert "needs --server-data" in refusal(*cold)
    assert bench(work, *cold, "--server-data", f"a={cluster.data}")[1]["get-4m-cold"]["columns"]["a"]["stats"]["median"] > 0
    assert [item["Key"] for item in s3.list_objects_v2(Bucket="plain")["Contents"]] == ["mine"]
    assert s3.list_objects_v2(Bucket="home")["KeyCount"] == 0


@pytest.mark.full
def test_compare_passes_an_unchanged_build(work, place):
    environment, rows = bench(work, "compare", HOLDFAST, HOLDFAST, "--dir", place, "--counters-only")
    assert environment["rounds"] == 5 and {row["regressed"] for row in rows.values()} == {False}
    assert rows["4 KiB write, fdatasync: flushes"]["columns"]["head"]["stats"]["median"] >= 1


def test_compare_catches_a_planted_extra_flush(work, place):
    # The wrapper adds two replicas, so each commit waits for at least one more real flush.
    planted = Path(work, "planted")
    replicate = '[ "$1" = up ] && set -- "${@/#--code=*/--code=1+2}" "$2.b" "$2.c"'
    planted.write_text(f'#!/bin/bash\n{replicate}\nHOLDFAST_TEST_FOLDERS_ARE_DEVICES=1 exec {shlex.quote(HOLDFAST)} "$@"\n')
    planted.chmod(0o755)
    _, rows = bench(work, "compare", HOLDFAST, planted, "--dir", place, "--counters-only", "--rounds", 2, status=1)
    assert rows["4 KiB write, fdatasync: flushes"]["regressed"]
    assert "FAIL" in Path(work, "report/report.md").read_text()


def test_sharing_runs_on_any_directories_and_refuses_unrelated_ones(work, place):
    Path(work, "alias").symlink_to(place)
    flags = ["--quick", "--rounds", 1, "--runtime", "20ms", "--size", "2M"]
    environment, rows = bench(work, "sharing", f"disk={place}", place, f"{work}/alias", *flags)
    assert len(rows) == 11 and (rows["one-directory"]["depth"], rows["growing-file-followed"]["depth"]) == (4, 1)
    assert all(list(row["columns"]) == ["disk", "mounts"] and row["columns"]["mounts"]["stats"] for row in rows.values())
    assert any(note.startswith("one-directory relative to own-directory: ") for note in environment["notes"])
    assert "at least two mounts" in refusal("sharing", place)
    assert "does not show the files of" in refusal("sharing", f"other={work}", place, work)
    assert "is not a directory" in refusal("sharing", place, place / "mine")
    assert "there is no job nope" in refusal("sharing", place, place, "--job", "nope")


@pytest.mark.full
def test_the_sharing_job_verifies_eight_distant_mounts(work):
    flags = "--mounts 8 --round-trip 1ms --rounds 1 --runtime 300ms --size 32M --settle 0".split()
    rows = json.loads(run(sys.executable, REPO / "bench/harness/jobs", "sharing", work, *flags, timeout=500).stdout)["rows"]
    assert [row["depth"] for row in rows] == [16] * 7 + [1] * 4 and all(row["columns"][0]["stats"] for row in rows)


def test_the_published_tables_match_the_committed_results():
    run(sys.executable, REPO / "scripts/bench-docs.py", "--check")


def copy_docs(work):
    pages = ["README.md", "docs/reference/performance.md", "bench/results/targets.md", "docs/dev/BENCHMARKS.md"]
    for name in [*pages, "bench/results/targets.toml"]:
        Path(work, name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(REPO / name, Path(work, name))
    return [sys.executable, REPO / "scripts/bench-docs.py", "--root", work]


def test_the_headlines_show_targets_misses_and_losses(work):
    def row(job, **times):
        empty = {"percent": None, "latency_us": {}, "server_cpu_us_per_op": None, "device_bytes_per_byte": None}
        columns = [empty | {"name": name.strip("_"), "stats": dict.fromkeys(["median", "min", "max"], ms)} for name, ms in times.items()]
        return {"job": job, "title": job, "unit": "ms", "columns": columns}

    generate = copy_docs(work)
    environment = json.loads((REPO / "bench/harness/tests/it/golden/results.json").read_text())["environment"]
    rows = [row("untar", dir=1, pass_=10, mount=12, JuiceFS=50), row("find", dir=1, pass_=2, mount=4, JuiceFS=2)]
    rows.append(row("stat", dir=1, pass_=2, mount=10, JuiceFS=9))
    Path(work, "bench/results/meta.json").write_text(
        json.dumps({"environment": environment | {"settings": {}, "drives": []}, "rows": rows})
    )
    assert "out of date" in run(*generate, "--check", check=False).stderr
    run(*generate)
    run(*generate, "--check")
    readme = Path(work, "README.md").read_text()
    targets = Path(work, "bench/results/targets.md").read_text()
    assert "| untar | 1.2× the time of FUSE only | ≤ 1.5× | yes |" in targets
    assert "| find | 4× the time of ext4 | ≤ 1.2× | **no** |" in targets
    assert "meets 1 of 2" in targets and 'reaches 8.3 % of the speed without Holdfast: "untar"' in readme
    page = Path(work, "docs/reference/performance.md").read_text()
    assert "wins 1, ties 1 and loses these" in page and "| find | JuiceFS | 0.5× |" in page and "| stat | JuiceFS" not in page
    labels = [label.text for label in ElementTree.parse(Path(work, "docs/charts/metadata.svg")).findall(".//{*}text")]
    assert {"ext4", "FUSE only", "Holdfast 4+2", "JuiceFS", "untar (ms)", "0", "12", "50"} <= set(labels)


@pytest.mark.full
def test_the_measuring_script_feeds_the_generator(work):
    generate = copy_docs(work)
    flags = ["--preset", "tiny", "--settle", "0", "--without", "JuiceFS", "--without", "SeaweedFS", "--out", f"{work}/bench/results"]
    for parts in (["mount", "hosts", "--jobs", "seq-write,loaded-randread", "--baseline", f"same={HOLDFAST}"], ["meta"]):
        run(sys.executable, REPO / "scripts/bench-all.py", work, *parts, *flags, timeout=250)
    run(*generate)
    page = Path(work, "docs/reference/performance.md").read_text()
    assert "charts/hosts.svg" in page and "## Three hosts" in page and "baseline" not in page
    assert len(re.findall(rf"Virtual disk, (?:one host|three hosts)(?: \| {LATENCY}){{2}} \| – \| – \|", page)) == 2
    for chart, column in {"mount": "Holdfast 1+0", "hosts": "Holdfast 4+2", "metadata": "Holdfast remote"}.items():
        assert column in Path(work, f"docs/charts/{chart}.svg").read_text()
    readme = Path(work, "README.md").read_text()
    assert re.search(r"\| Streaming writes( \| [\d,.]+ MiB/s \(\d+ %\)<br><sub>CPU [\d,.]+ µs per MiB</sub>){2}", readme)
    assert re.search(r"beside a streaming writer( \| [\d,.]+ ms \(disk: [\d,.]+ ms\)){2}", readme)
    targets = Path(work, "bench/results/targets.md").read_text()
    assert "baseline is same." in targets and "× the median" in targets


@pytest.mark.full
def test_one_run_fills_the_leading_workloads(work):
    generate = copy_docs(work)
    flags = ["--preset", "tiny", "--without", "JuiceFS", "--out", f"{work}/bench/results"]
    run(sys.executable, REPO / "scripts/bench-all.py", work, "harddisks", "updated", "sharing", *flags, timeout=550)
    run(*generate)
    page = Path(work, "docs/reference/performance.md").read_text()
    assert page.count("| Unit | Disk | Holdfast |\n") == 1 and "| Unit | ext4 | Holdfast |\n" in page and "| 8 MiB |" in page
    assert "charts/sharing.svg" in page and "in one directory" in Path(work, "docs/charts/sharing.svg").read_text()
    assert "twelve writers" in Path(work, "docs/charts/harddisks.svg").read_text()


@pytest.mark.full
def test_one_run_fills_the_short_writes_and_only_the_fast_class_uses_the_flash(work: str) -> None:
    generate = copy_docs(work)
    run(sys.executable, REPO / "scripts/bench-all.py", work, "shortwrites", "--preset=tiny", f"--out={work}/bench/results", timeout=550)
    run(*generate)
    assert Path(work, "docs/reference/performance.md").read_text().count("<br>streams ") == 10

    rows = {row["job"]: row["columns"] for row in json.loads(Path(work, "bench/results/shortwrites.json").read_text())["rows"]}
    assert [without["flash_bytes_per_byte"] for without, _ in rows.values()] == [0] * 5
    assert rows["direct-4k"][1]["flash_bytes_per_byte"] > 0


@pytest.mark.full
def test_one_run_fills_the_everyday_programs_and_the_serial_times(work):
    generate = copy_docs(work)
    flags = ["--preset", "tiny", "--without", "JuiceFS", "--out", f"{work}/bench/results"]
    run(sys.executable, REPO / "scripts/bench-all.py", work, "everyday", "serial", *flags, timeout=550)
    run(*generate)
    assert Path(work, "docs/charts/everyday.svg").read_text().count(">cold: ") == 8
    assert Path(work, "docs/dev/BENCHMARKS.md").read_text().count(" | µs | ") == 9
    rows = json.loads(Path(work, "bench/results/serial.json").read_text())["rows"]
    assert all(column["stats"]["median"] > 0 for row in rows for column in row["columns"])


@pytest.mark.full
def test_one_run_fills_the_emulated_disks(work):
    generate = copy_docs(work)
    flags = ["--preset", "tiny", "--without", "JuiceFS", "--without", "SeaweedFS", "--out", f"{work}/bench/results"]
    run(sys.executable, REPO / "scripts/bench-all.py", work, "disks", "layouts", *flags, timeout=550)
    run(*generate)
    page = Path(work, "docs/reference/performance.md").read_text()
    assert len(re.findall(rf", (?:one host|three hosts)(?: \| {LATENCY}){{4}}", page)) == 6 and "what these volumes allow" in page
    assert "Holdfast, 3 hosts" in Path(work, "docs/charts/layouts.svg").read_text()
    assert work not in Path(work, "bench/results/disks/hdd-one/report.md").read_text()


@pytest.mark.full
@pytest.mark.skipif(not Minio.program, reason="MinIO is not installed")
def test_one_run_fills_the_failover_the_store_and_the_cache(work):
    generate = copy_docs(work)
    flags = ["--preset", "tiny", "--out", f"{work}/bench/results"]
    run(sys.executable, REPO / "scripts/bench-all.py", work, "failover", "store", "cache", *flags, timeout=550)
    run(*generate)
    page = Path(work, "docs/reference/performance.md").read_text()
    assert page.count("\n| the leader is ") == 2 and "Failed writes: 0." in page
    assert Path(work, "docs/charts/store.svg").read_text().count(", 20 ms away (MiB/s)") == 3 and "Unpacking 20 files" in page
    assert "| Unit | Holdfast | Local mount |" in page and "A first read also fills the cache" in page


def test_the_readme_charts_the_results_and_the_page_lists_the_losses_that_are_no_tie(work: str) -> None:
    def row(job: str, median: int, highest: int) -> dict[str, object]:
        stats = {"Holdfast": {"median": median, "min": median, "max": highest}, "JuiceFS": {"median": 20, "min": 19, "max": 21}}
        return {"job": job, "title": job, "unit": "% of raw", "columns": [{"name": name, "stats": each} for name, each in stats.items()]}

    def page(*rows: dict[str, object]) -> str:
        environment = {"date": "2026-01-01", "rounds": 3, "file_bytes": 0, "settings": {}, "notes": ["The setup."]}
        Path(work, "bench/results/harddisks.json").write_text(json.dumps({"environment": environment, "rows": rows}))
        run(*generate)
        return Path(work, "docs/reference/performance.md").read_text()

    generate = copy_docs(work)
    tie = row("noisy", 2, 30)
    assert "wins 1, ties 1 and loses none" in page(tie, row("won", 40, 41))
    text = page(tie, row("lost", 10, 11), row("worst", 5, 6))
    assert "| Hard disks | worst | JuiceFS | 0.25× |\n| Hard disks | lost | JuiceFS | 0.5× |\n\n" in text
    assert "The setup." in text and "2026-01-01" not in text and "harddisks.svg" in Path(work, "README.md").read_text()
    labels = {label.text for label in ElementTree.parse(Path(work, "docs/charts/harddisks.svg")).findall(".//{*}text")}
    assert {"Holdfast", "JuiceFS", "worst (% of Disk)", "5", "20", "100"} <= labels


@pytest.mark.full
def test_the_measuring_script_resumes(work):
    binary, calls = Path(work, "holdfast"), Path(work, "calls")
    binary.write_text(f"#!/bin/sh\necho >> {calls}\n[ ! -e {work}/fail ]\n")
    binary.chmod(0o755)

    def measured(*arguments):
        calls.write_text("")
        script = [sys.executable, REPO / "scripts/bench-all.py", work, "--out", work, "--without", "4+2", "--resume"]
        run("env", f"HOLDFAST={binary}", *script, *arguments, check=False)
        return len(calls.read_text())

    assert [measured("volume"), measured("volume", "ram"), measured("ram", "--rounds", 2)] == [1, 1, 1]
    binary.write_text(binary.read_text() + "# Another build.\n")
    Path(work, "fail").touch()
    assert [measured("volume"), measured("volume")] == [1, 1]
