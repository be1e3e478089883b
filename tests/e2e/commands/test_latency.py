"""Latency histograms, the log of slow operations, and `holdfast top`."""
import fcntl
import os
import re
import shlex
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from cluster import HOLDFAST, Cluster, run, wait_for
from support.s3.access import Authority
from support.workloads.writers import writing


def total(metrics, name, op):
    return sum(value for series, value in metrics.items() if series.startswith(f"holdfast_{name}{{") and f'op="{op}"' in series)


@pytest.mark.parametrize("binding", ["dev", pytest.param("fuser", marks=pytest.mark.full)])
def test_each_layer_counts_its_operations_and_errors(work, binding):
    c = Cluster(work, osds=3, options=["-o", f"binding={binding}"])
    try:
        s3 = c.start().s3()
        with open(c.path("file"), "wb", buffering=0) as file:
            for _ in range(3):
                file.write(bytes(1 << 20))
                os.fsync(file.fileno())
        assert not os.path.exists(c.path("absent"))
        s3.put_object(Bucket="home", Key="object", Body=b"data")
        with pytest.raises(ClientError):
            s3.get_object(Bucket="home", Key="absent")
        metrics = c.metrics()
    finally:
        c.destroy()
    counts = {("fuse", "fsync"): (3, 0), ("s3", "put_object"): (1, 0), ("s3", "get_object"): (1, 1), ("meta", "put_object"): (1, 0)}
    for (layer, op), expected in counts.items():
        assert (total(metrics, f"{layer}_duration_seconds_count", op), total(metrics, f"{layer}_errors_total", op)) == expected
        assert metrics[f'holdfast_{layer}_duration_seconds_bucket{{le="+Inf",op="{op}"}}'] == expected[0]
    assert total(metrics, "fuse_duration_seconds_count", "lookup") > total(metrics, "fuse_errors_total", "lookup") == 0
    assert total(metrics, "osd_duration_seconds_count", "put") >= 9
    assert metrics[f'holdfast_build_info{{release="{run(HOLDFAST, "--version").stdout.split()[1]}"}}'] == 1


def test_the_certificate_expiry_follows_a_renewal(work):
    def end(certificate):
        return ssl.cert_time_to_seconds(run("openssl", "x509", "-noout", "-enddate", "-in", certificate).stdout.strip().split("=")[1])

    certificate, key = Authority(work).issue("gateway")
    c = Cluster(work, osds=1, mount=False, options=["--tls-cert", certificate, "--tls-key", key])
    try:
        first = end(certificate)
        assert c.start().metrics()["holdfast_s3_certificate_expiry_timestamp_seconds"] == first
        run("openssl", "req", "-x509", "-key", key, "-subj", "/CN=renewed", "-days", "20000", "-out", certificate)
        wait_for("the new expiry", lambda: c.metrics()["holdfast_s3_certificate_expiry_timestamp_seconds"] == end(certificate) > first)
    finally:
        c.destroy()


def test_a_wait_for_a_lock_is_logged_while_it_lasts(shared):
    with open(shared.path("lock"), "w") as holder:
        fcntl.flock(holder, fcntl.LOCK_EX)
        waiter = subprocess.Popen(["flock", shared.path("lock"), "true"])
        wait_for("the log line", lambda: re.search(r"FUSE setlkw \(1 running .*waiting for: .*a file lock", shared.output))
    assert waiter.wait(60) == 0


def test_a_mount_logs_that_it_waits_for_the_leader(lab):
    node = lab.node("a", osds=1).init()
    mount = lab.mount("x", bucket="home")
    node.pause()
    reader = lab.spawn(["stat", mount.path("file")], Path(lab.work, "stat.log"))
    wait_for("the log line", lambda: re.search(r"slow operations: FUSE \w+ \(1 running .*waiting for: .*leader", mount.output))
    node.resume()
    assert reader.wait(60) == 1


def test_a_gateway_and_the_leader_name_the_same_slow_request(lab):
    leader = lab.node("a", osds=1).init()
    gateway = lab.node("b", osds=0, options=["--roles", "gateway"]).join(leader)
    mount, s3 = lab.mount("x", bucket="home"), gateway.s3()
    Path(mount.path("file")).write_bytes(b"data")
    mount.pause()
    # The leader must recall the mount's delegation first.
    with ThreadPoolExecutor() as pool:
        put = pool.submit(s3.put_object, Bucket="home", Key="file", Body=b"new")
        try:
            wait_for("the log lines", lambda: all("; requests: " in node.output for node in (gateway, leader)))
        finally:
            mount.resume()
    request = put.result()["ResponseMetadata"]["RequestId"][-12:]
    assert all(re.search(f"slow operations: .*; requests: .*{request}", node.output) for node in (gateway, leader))


def test_top_prints_plain_updates_into_a_pipe(shared):
    with writing(shared.path("busy\x1b[2J")):
        def update():
            shown = run(HOLDFAST, "top", shared.mnt, "--count", "2", "--interval", "1s").stdout
            return all(re.search(row, shown, re.M) for row in rows) and shown

        rows = [r"^FUSE +fsync +\d", r"^metadata ", r"KiB/s +python\S* +/.*/busy\\u\{1b}\[2J$",
                r"KiB/s +\d+ +session\.\d+ +mount +\S+ +home$"]
        shown = wait_for("the writer to show", update)
    assert "\x1b" not in shown and shown.count("holdfast top: ") == 2


@pytest.mark.parametrize("key", ["q", "C-c"])
def test_top_fits_a_terminal_and_restores_it(shared, work, key):
    def tmux(*arguments, check=True):
        return run("tmux", "-f", "/dev/null", "-S", f"{work}/tmux", *arguments, check=check).stdout

    top = shlex.join([HOLDFAST, "top", shared.data, "--interval", "1s"])
    script = f'trap : INT; echo earlier; a=$(stty -g); {top}; s=$?; [ "$a" = "$(stty -g)" ] && echo restored $s; exec cat'
    tmux("new-session", "-d", "-x", "120", "-y", "30", "sh", "-c", script)
    try:
        with writing(shared.path("busy")):
            screen = wait_for("a full update", lambda: "/busy" in (shown := tmux("capture-pane", "-p")) and "SESSION" in shown and shown)
            print(screen)
            assert screen.startswith("holdfast top: ") and "earlier" not in screen
            tmux("resize-window", "-x", "50", "-y", "18")
            wait_for("a smaller update", lambda: re.fullmatch(r"holdfast top: .*PROGRAM.*SESSION.*", tmux("capture-pane", "-p"), re.S))
        tmux("send-keys", key)
        screen = wait_for("the shell", lambda: "restored 0" in (shown := tmux("capture-pane", "-p", "-S", "-")) and shown)
        assert "earlier" in screen and "LAYER" not in screen
    finally:
        tmux("kill-server", check=False)
