"""The benchmarks on limited links, of lab work and with many clients, and their pages. No test requires a minimum speed."""
import json
import os
import re
import shutil
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from cluster import REPO, run
from jobs.lab.steps import STEPS
from jobs.network.loads import JOBS
from jobs.network.packages import PACKAGES

PAGE = "docs/reference/performance.md"
MACHINE = {"cores": 2, "cpu": "A processor", "kernel": "Linux"}


@pytest.fixture
def root(work):
    """A checkout with the generated pages, and without results."""
    for name in ["README.md", PAGE, "docs/dev/BENCHMARKS.md", "bench/results/targets.md", "bench/results/targets.toml"]:
        Path(work, name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(REPO / name, Path(work, name))
    return Path(work)


def generate(root):
    run(sys.executable, REPO / "scripts/bench-docs.py", "--root", root)
    return (root / PAGE).read_text(), (root / "README.md").read_text()


def save(root, part, *rows, **fields):
    settings = {"mbit": "300", "outage": "60"}
    environment = MACHINE | {"rounds": 1, "file_bytes": 0, "settings": settings, "notes": ["CephFS 1.2 has these settings."]}
    (root / f"bench/results/{part}.json").write_text(json.dumps({"environment": environment, "rows": rows} | fields))


def row(job, unit, values, **fields):
    stats = [value and dict.fromkeys(["median", "min", "max"], value) for value in values]
    columns = [{"name": name, "stats": each} for name, each in zip(["Holdfast", "CephFS", "GlusterFS"], stats, strict=False)]
    cells = [cell | {"cpu_percent": 40} | fields if cell["stats"] else cell for cell in columns]
    return {"job": job, "title": job, "unit": unit, "columns": cells}


def measure(root, part):
    run(sys.executable, REPO / "scripts/bench-all.py", root, part, "--preset=tiny", f"--out={root}/bench/results", timeout=1100)
    return json.loads((root / f"bench/results/{part}.json").read_text())["rows"]


def job(name, work, *flags):
    report = json.loads(run(sys.executable, REPO / "bench/harness/jobs", name, work, *flags, timeout=500).stdout)
    assert os.listdir(work) == []
    return report["rows"]


def test_limited_links_get_a_chart_and_a_list_of_every_loss(root):
    write, read = row("write", "MiB/s", [10, 20, 5], link_percent=29), row("read", "MiB/s", [19, None, 20])
    save(root, "network", write, read, row("wait", "ms", [8, 16, 2], stream_mib_s=30), row("save", "files/s", [9, 3, 3]))

    page, readme = generate(root)

    assert "| wait | GlusterFS | 0.25× |\n| write | CephFS | 0.50× |\n| read | GlusterFS | 0.95× (a tie) |\n\n" in page
    assert "| Limited links | write | CephFS | 0.5× |" in page and "wins 4, ties 1" in page
    assert "| 10<br><sub>link 29 %<br>CPU 40 %</sub> |" in page and "stream 30 MiB/s" in page and "| failed |" in page
    assert "CephFS 1.2 has these settings." in page and "## Many mounts" not in page
    assert "[3 of 4 jobs]" in readme and "docs/charts/network.svg" in readme and "../charts/network.svg" in page

    labels = {label.text for label in ElementTree.parse(root / "docs/charts/network.svg").findall(".//{*}text")}
    assert {"Holdfast", "CephFS", "GlusterFS", "write (MiB/s)", "19", "failed"} <= labels and "wait (ms)" not in labels


def test_lab_work_lists_every_step_that_a_peer_wins_and_every_outcome_of_the_unplugged_mount(root):
    seconds = {"du": [1, 2, 4], "find": [4, 1, 2], "grep": [2, 1.9, None], "untar": [None, 3, None]}
    arrived = {"exit_code": 0, "on_mount": 8, "at_source": 0, "lost": 0}
    lost, hung = arrived | {"on_mount": 5, "lost": 3}, arrived | {"exit_code": None, "on_mount": 0, "at_source": 8}
    unplugged = {"Holdfast": [arrived, lost, arrived], "CephFS": [hung], "GlusterFS": []}
    save(root, "lab", *(row(step, "s", values, unmount_s=0.5) for step, values in seconds.items()), unplugged=unplugged)

    page, _ = generate(root)

    losses = ["untar | CephFS | failed", "find | CephFS | 0.25×", "find | GlusterFS | 0.50×", "grep | CephFS | 0.95× (a tie)"]
    assert "| --- |\n" + "".join(f"| {loss} |\n" for loss in losses) + "\n" in page
    assert "| Lab work | find | CephFS | 0.25× |" in page and "wins 2, ties 1" in page
    assert "| du | 1<br><sub>unmount 0.5<br>CPU 40 %</sub> |" in page and "| untar | failed |" in page

    assert "| Holdfast | 0 | 8 | 0 | 0 | 2 |\n| Holdfast | 0 | 5 | 0 | **3** | 1 |\n" in page
    assert "| CephFS | still running | 0 | 8 | 0 | 1 |\n| GlusterFS | failed |" in page
    assert page.count("## Lab work") == 1 and "for 60 s" in page


def test_many_mounts_stand_beside_the_ideal_and_a_missing_part_leaves_no_link(root):
    save(root, "fleet", row("herd", "s", [12], ideal_s=9, disk_bytes_per_byte=0.04, ideal_bytes_per_byte=0.031))

    page, readme = generate(root)

    assert "| herd | 12 | 9 | 0.04 | 0.031 | 40 |" in page and page.count("## Many mounts") == 1
    assert "network.svg" not in page + readme and "#limited-links" not in readme and "## Lab work" not in page


@pytest.mark.full
@pytest.mark.root
@pytest.mark.timeout(1200)
@pytest.mark.skipif(not PACKAGES.is_dir(), reason="CephFS and GlusterFS are not unpacked")
def test_every_job_runs_on_the_three_systems(root):
    rows = {row["job"]: row["columns"] for row in measure(root, "network")}

    assert list(rows) == list(JOBS) and all(cell["stats"]["median"] > 0 for cells in rows.values() for cell in cells)
    assert all(cell["client_bytes_per_byte"] >= 1 for cell in rows["read"] + rows["read-photos"]), "a client's cache served reads"
    assert all(cell["client_bytes_per_byte"] + cell["node_bytes_per_byte"] >= 1.5 for cell in rows["write"]), "no parity was sent"

    page, _ = generate(root)
    assert all(re.search(rf"^{name} \d+\.\d+\S* has ", page, re.M) for name in ("Holdfast", "CephFS", "GlusterFS"))


@pytest.mark.full
@pytest.mark.root
@pytest.mark.timeout(1200)
@pytest.mark.skipif(not PACKAGES.is_dir(), reason="CephFS and GlusterFS are not unpacked")
def test_lab_work_runs_on_the_three_systems(root):
    rows = {row["job"]: row["columns"] for row in measure(root, "lab")}

    assert list(rows) == list(STEPS) and all(cell["stats"]["median"] > 0 for cells in rows.values() for cell in cells)

    page, _ = generate(root)
    assert float(re.search(r"has 1 ms added, and measured ([\d.]+) ms", page)[1]) >= 1
    assert all(f"| {name} | 0 | 8 | 0 | 0 | 1 |" in page for name in ("Holdfast", "CephFS", "GlusterFS")), "a short outage cost files"


@pytest.mark.full
@pytest.mark.root
def test_selected_jobs_write_their_own_files(work):
    rows = job("network", work, *"--systems holdfast --jobs read-sources,read --mib 2 --seconds 1 --mbit 0".split())

    assert [(row["job"], len(row["columns"])) for row in rows] == [("read", 1), ("read-sources", 1)]


@pytest.mark.full
@pytest.mark.root
def test_one_run_fills_the_many_mounts(root):
    cells = [row["columns"][0] for row in measure(root, "fleet")]

    assert [cell["ideal_bytes_per_byte"] for cell in cells] == [1.5, 1, 0.333]
    assert all(cell["disk_bytes_per_byte"] >= cell["ideal_bytes_per_byte"] for cell in cells)
    assert generate(root)[0].count(": 3 mounts ") == 3


@pytest.mark.full
@pytest.mark.root
def test_gateways_run_the_burst_on_hard_disks(work):
    rows = job("fleet", work, *"--jobs burst --gateways --hard-disks --clients 2 --mib 1".split())

    assert len(rows) == 2 and all("2 gateways" in row["title"] and row["columns"][0]["disk_bytes_per_byte"] >= 1 for row in rows)
