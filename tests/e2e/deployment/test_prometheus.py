"""The dashboard and the alert rules under Debian's Prometheus."""
import json
import os
import re
import shutil
import sys
import urllib.parse
from pathlib import Path

import pytest

from cluster import REPO, run, wait_for
from support.s3.access import Authority
from support.workloads.writers import writing

pytestmark = pytest.mark.full
RULES = REPO / "packaging/alerts.yml"
DAY = 86400
# For each alert: the values of its metrics when all is well, and those that differ in each fault.
CASES = {
    "Down": ({"health": 0}, {"health": "_"}),
    "Failed": ({"health": 1}, {"health": 2}),
    "Degraded": ({"health": 0}, {"health": 1}),
    "OsdDown": ({"osd_up": 1}, {"osd_up": 0}),
    "DiskFailing": ({"repair_impaired_osds": 0}, {"repair_impaired_osds": 1}),
    "DataUnreadable": ({"repair_lost_stripes": 0}, {"repair_lost_stripes": 1}),
    "RepairBlocked": ({"repair_waiting_stripes": 0}, {"repair_waiting_stripes": 1}),
    "NearlyFull": ({"space_usable_bytes": 100, "space_usable_free_bytes": 11}, {"space_usable_free_bytes": 9}),
    "QuotaNearlyFull": ({"quota_limit_bytes": 100, "quota_used_bytes": 89, "quota_limit_files": 100, "quota_used_files": 89},
                        {"quota_used_bytes": 91}, {"quota_used_files": 91}),
    "NoLeader": ({"cluster_has_leader": 1}, {"cluster_has_leader": 0}),
    "VoterDown": ({"cluster_voters": 3, "cluster_voters_up": 3}, {"cluster_voters_up": 2}),
    "ClockSkew": ({"cluster_clock_skew_seconds": 0.5}, {"cluster_clock_skew_seconds": 3}),
    "ScrubOverdue": ({"repair_unverified_age_seconds": 45 * DAY}, {"repair_unverified_age_seconds": 61 * DAY}),
    "BackupOld": ({"meta_backup_timestamp_seconds": 3 * DAY}, {"meta_backup_timestamp_seconds": 0}),
    "SnapshotOverdue": ({"snapshot_schedules_overdue": 0}, {"snapshot_schedules_overdue": 1}),
    "ReplicaBehind": ({"replica_lag_seconds": 1400, "replica_interval_seconds": 300}, {"replica_lag_seconds": 1600}),
    "ReplicaPointHeld": ({"replica_held_points": 0}, {"replica_held_points": 1}),
    "ReplicaDiffers": ({"replica_differences": 0}, {"replica_differences": 1}),
    "ReplicaUnverified": ({"replica_verification_age_seconds": 61 * DAY, "replica_verification_interval_seconds": 0},
                          {"replica_verification_interval_seconds": 30 * DAY}),
    "WebhookBehind": ({"webhook_lag_seconds": 800}, {"webhook_lag_seconds": 1000}),
    "WebhookLostEvents": ({"webhook_lost_events_total": 3}, {"webhook_lost_events_total": "3+1"}),
    "CertificateExpires": ({"s3_certificate_expiry_timestamp_seconds": 12 * DAY}, {"s3_certificate_expiry_timestamp_seconds": 10 * DAY}),
}


def program(name):
    return shutil.which(name, path=f"{Path(sys.executable).parent}:{os.environ['PATH']}") or pytest.skip(f"needs {name}")


def test_each_alert_fires_for_its_fault_and_not_without_it(work):
    assert re.findall(r"alert: Holdfast(\w+)", RULES.read_text()) == list(CASES)
    tests = []
    for alert, (good, *faults) in CASES.items():
        minutes = 4 * 24 * 60 if alert in ("BackupOld", "CertificateExpires") else 60
        for values, count in [(good, 0), *((good | bad, 1) for bad in faults)]:
            series = [{"series": f'holdfast_{name}{{job="a"}}', "values": f"{value}x{minutes // 5}"} for name, value in values.items()]
            firing = f'count(ALERTS{{alertname="Holdfast{alert}", alertstate="firing"}}) or vector(0)'
            check = {"expr": firing, "eval_time": f"{minutes}m", "exp_samples": [{"labels": "{}", "value": count}]}
            tests.append({"name": alert, "interval": "5m", "input_series": series, "promql_expr_test": [check]})
    Path(work, "tests.yml").write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "5m", "tests": tests}))
    run(program("promtool"), "test", "rules", f"{work}/tests.yml")


def test_every_query_evaluates_against_a_scraped_cluster(lab):
    flags = ["--metrics", "0.0.0.0:9400"]
    a, b, c = lab.cluster(osds=1, code="2+1", options=flags)
    certificate, key = Authority(lab.work).issue("gateway")
    c.options += ["--tls-cert", certificate, "--tls-key", key]
    c.restart()
    a.cli("quota", "set", "shared", "--bytes", "1T", "--files", "1M")
    mount, server = lab.mount("x", options=flags), lab.host("prometheus")
    a.cli("webhook", "create", "feed", "--url", f"http://{server.ip}:9090/unknown", "--bucket", "shared")
    job = {"job_name": "holdfast", "static_configs": [{"targets": [f"{host.ip}:9400" for host in (a, b, c, mount)]}]}
    config = {"global": {"scrape_interval": "2s", "evaluation_interval": "2s"}, "rule_files": [str(RULES)], "scrape_configs": [job]}
    Path(server.dir, "config.yml").write_text(json.dumps(config))
    server.spawn(program("prometheus"), f"--config.file={server.dir}/config.yml", f"--storage.tsdb.path={server.dir}/data",
                 f"--web.listen-address={server.ip}:9090")
    wait_for("Prometheus", lambda: "ready to receive" in server.output)

    def api(path, **query):
        status, text = server.http(9090, f"/api/v1/{path}?{urllib.parse.urlencode(query)}")
        assert status == 200, text
        return json.loads(text)["data"]

    def has_values(query):
        return any(sample["value"][1] != "NaN" for sample in api("query", query=query)["result"])

    panels = json.loads((REPO / "packaging/dashboard.json").read_text())["panels"]
    queries = {target["expr"].replace("$job", "holdfast").replace("$__rate_interval", "1m") for p in panels for target in p["targets"]}
    # This cluster has no replica. test_replicas.py looks for those metrics.
    queries |= {"count(up == 1) == 4", *re.findall(r"holdfast_(?!replica_)\w+", RULES.read_text())}

    def all_have_values():
        a.s3().put_object(Bucket="shared", Key="object", Body=bytes(1 << 20))
        queries.difference_update(list(filter(has_values, queries)))
        return not queries

    with writing(mount.path("busy")):
        wait_for(("a value for each of these queries", queries), all_have_values)

    def rules():
        return {rule["name"]: rule for group in api("rules")["groups"] for rule in group["rules"]}

    assert [rule["health"] for rule in rules().values()] == ["ok"] * len(CASES)
    a.cli("admin", "meta", "backup", f"{lab.work}/backup")
    lab.followers()[0].kill()
    states = {"HoldfastVoterDown": "pending", "HoldfastDegraded": "pending", "HoldfastBackupOld": "inactive"}
    wait_for("the alerts to follow", lambda: all(rules()[name]["state"] == state for name, state in states.items()))
