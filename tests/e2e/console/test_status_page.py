"""The status page at `/` of `--metrics`."""
import json
import os
import re
import shutil
import threading
import urllib.request
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support.browser import Browser
from support.loopback import Site, cli
from support.workloads.writers import writing

MARKUP = '<img src=x onerror="document.title=1"><b>'


def get(url):
    return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60)


def metrics_url(output):
    return re.search(r"^metrics: (.*)", output, re.M)[1]


def test_the_page_of_a_degraded_cluster_shows_no_path_and_no_secret(work):
    c = Cluster(work, dirs=[f"{work}/my private disk {n}" for n in range(3)], mount=False, options=["--metrics", "0"])
    try:
        c.start().stop()
        shutil.rmtree(c.dirs[2])
        url = metrics_url(c.start().output)
        text = get(f"{url}/status.json").read().decode()
        assert "private" in " ".join(c.status()["reasons"])
        assert json.loads(text)["process"]["health"] == "degraded" and "osd.2 is lost" in text
        assert not [hidden for hidden in ["/", "private", *c.keys] if hidden in text], text
        assert "default-src 'none'" in get(url).headers["Content-Security-Policy"]
    finally:
        c.destroy()


def test_the_page_and_status_show_the_same_use_of_a_disk(work):
    c = Cluster(work, osds=1, mount=False, options=["--metrics", "0"])
    try:
        url = metrics_url(c.start().output)
        c.s3().put_object(Bucket="home", Key="object", Body=os.urandom(3 << 20))

        def agree():
            [osd] = json.load(get(f"{url}/status.json"))["osds"]
            return re.search(rf"^osd.0 +up +{osd['used'] / (1 << 20):.1f} MiB", run(HOLDFAST, "status", "--data", c.data).stdout, re.M)

        wait_for("one figure", agree)
    finally:
        c.destroy()


@pytest.mark.root
def test_the_first_answer_has_the_history_of_other_nodes_and_of_remote_mounts(work):
    with Site(work) as site:
        a = site.node("a", "--init").start()
        gateway = site.joiner("b", site.token(a), "--roles", "gateway").start()
        x = site.mount("x", "a", "home", site.token(a, "--client", "--name", "private")).start()
        cli(a, "quota", "set", "home", "--bytes", "100G")
        cli(a, "snapshot", "create", "home", "first")
        cli(a, "admin", "meta", "backup", site.work / "backup")
        cli(a, "admin", "scrub")

        def page():
            return json.loads(gateway.get("/status.json")[1])

        def has_seen_the_writes():
            Path(x.path("file")).write_bytes(os.urandom(1 << 20))
            run(HOLDFAST, "admin", "sync", x.mnt)
            # The gateway has neither a mount nor an OSD.
            return any(sample["throughput"][1] and sample["throughput"][3] for sample in page()["rates"]["samples"][1:])

        wait_for("the writes", has_seen_the_writes)
        shown = wait_for("the clients", lambda: (document := page())["clients"]["count"] and document)
        assert (shown["buckets"][0]["quota"]["bytes"], shown["snapshots"]["count"], shown["directory_quotas"]) == (100 << 30, 1, [])
        assert shown["backups"]["newest_ns"] and shown["scrub"]["light"]["faults"] == 0
        assert "home" in [client["bucket"] for client in shown["clients"]["busiest"]] and "private" not in json.dumps(shown)


@pytest.mark.full
def test_chromium_shows_a_cluster_as_it_degrades(lab):
    a, b, c = lab.cluster(options=["--metrics", "0.0.0.0:9400"])
    point = Path(a.dir, "mnt")
    point.mkdir()
    a.run(HOLDFAST, "mount", a.data, point, "--bucket", "shared", "--background")
    with Browser(lab.work) as browser:
        browser.open(f"http://{a.namespace.forward(a.ip, 9400)}/")
        with writing(point / "busy"):
            def is_charted():
                a.s3().put_object(Bucket="shared", Key="object", Body=os.urandom(1 << 20))
                a.s3().get_object(Bucket="shared", Key="object")["Body"].read()
                lines = browser.evaluate("[...document.querySelectorAll('#latency path')].map(p => p.getAttribute('d').split('L').length)")
                return len(lines or []) == 4 and min(lines) > 5

            wait_for("four latency lines", is_charted)
            browser.wait_for_text("#health", "ok")
            assert re.search(r"Written [\d.]+ [KM]iB/s", browser.text("#throughput"))
            assert (browser.text("#nodes").count("up"), browser.text("#osds").count("up")) == (3, 6)
            assert not browser.evaluate("document.querySelector('#tolerance .bad, #tolerance .warn') !== null")
            browser.screenshot("healthy", height=1400)
        c.kill()
        browser.wait_for_text("#health", "degraded")
        browser.wait_for_text("#nodes", "down")
        assert "down" in browser.text("#reasons") and lab.work not in browser.text("body")
        browser.wait_for_text("#tolerance.exposed .bad", "0 hosts or 0 disks")
        browser.screenshot("degraded", height=1400, scheme="dark")
        browser.screenshot("narrow", width=400, height=2600)
        a.kill()
        browser.wait_for_text("#stale", "No current status")
        assert browser.text("#health") == "unknown"


@pytest.mark.full
def test_markup_in_names_stays_text(work):
    c, site = Cluster(work, osds=1, mount=False, options=["--metrics", "0", "--listen", "127.0.0.1:0", "--init"]), Path(work, "site")
    site.mkdir()
    try:
        url = metrics_url(c.start().output)
        # The commands refuse such names, so a copy of the page gets them. The copy also lacks the content security policy.
        assert run(HOLDFAST, "fs", "create", MARKUP, "--data", c.data, check=False).returncode == 1
        assert run(*c.command(), "--host", MARKUP, "--check", check=False).returncode == 2
        for name in ("", "status.js", "status.css"):
            (site / (name or "index.html")).write_bytes(get(f"{url}/{name}").read())
        status = json.load(get(f"{url}/status.json"))
    finally:
        c.destroy()
    status["nodes"][0]["host"] = status["osds"][0]["host"] = status["buckets"][0]["name"] = MARKUP
    status["causes"] = [{"severity": "degraded", "text": text, "details": [text]} for text in [MARKUP, f"run `{MARKUP}`"]]
    status["nodes"][0]["zone"], status["zone_tolerance"] = "rack1", {"data": 1, "metadata": 0}
    client = dict.fromkeys(["session", "kind", "bucket", "calls_per_s", "read_bytes_per_s", "written_bytes_per_s"])
    status["clients"] = {"count": 1, "busiest": [client | {"host": MARKUP}]}
    status["repair"] |= {"state": "repairing", "queued": 9, "queued_bytes": 3 << 30, "repaired_bytes": 1 << 30, "eta_s": 300}
    (site / "status.json").write_text(json.dumps(status))
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=site)) as server, Browser(work) as browser:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            browser.open(f"http://127.0.0.1:{server.server_port}/")
            for selector in ("#process", "#reasons", "#reasons code", "#nodes", "#osds", "#buckets", "#clients"):
                browser.wait_for_text(selector, MARKUP)
            assert browser.evaluate("document.images.length") == 0
            assert "3 GiB to go" in browser.text("#repair")
            assert "(rack1)" in browser.text("#nodes") and "The data can lose 1 zone" in browser.text("#tolerance")
            browser.screenshot("markup")
        finally:
            server.shutdown()
