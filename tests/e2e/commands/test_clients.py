"""`admin clients`, `admin locks` and `admin evict`, and mount points in place of data directories."""
import json
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

from cluster import HOLDFAST, run, wait_for
from support.workloads.writers import writing

# Holds a lock. After a signal, it prints the outcome of a write.
HOLDER = """import errno, fcntl, os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
fd = os.open(sys.argv[1], os.O_RDWR)
fcntl.lockf(fd, fcntl.LOCK_EX, 10, 5)
print("locked", flush=True)
signal.sigwait([signal.SIGUSR1])
try:
    os.write(fd, b"late")
    os.fsync(fd)
except OSError as error:
    print(errno.errorcode[error.errno])
"""
WAITER = "import fcntl, os, sys; fcntl.lockf(os.open(sys.argv[1], os.O_RDWR), fcntl.LOCK_EX)"


def admin(node, command):
    return json.loads(node.cli("admin", command, "--json").stdout)


def test_a_stopped_lock_holder_is_named_and_its_eviction_frees_the_waiter(lab):
    # The lease outlasts the test, so only the eviction can free the lock.
    lab.cluster("ab", osds=1, code="1+1", options=["--lease", "1h"])
    [node] = lab.followers()
    x, y = (lab.mount(name, token=node.token("--client", "--name", f"{name}'s token"), start=False) for name in "xy")
    x.spawn("unshare", "--uts", "sh", "-c", 'echo laptop > /proc/sys/kernel/hostname && exec "$@"', "sh", *x.command())
    x.wait_ready(), y.start()
    os.makedirs(y.path("db/main"))
    Path(y.path("db/main/table")).write_text("synced")
    y.run(HOLDFAST, "admin", "sync", y.mnt)
    log = Path(lab.work, "holder.log")
    holder = lab.spawn([sys.executable, "-c", HOLDER, x.path("db/main/table")], log)
    wait_for("the lock", lambda: "locked" in log.read_text())
    waiter = lab.spawn([sys.executable, "-c", WAITER, y.path("db/main/table")], Path(lab.work, "waiter.log"))
    held, waiting = wait_for("the waiter", lambda: len(locks := admin(node, "locks")["locks"]) == 2 and locks)
    Path(x.path("own")).write_text("synced")
    x.run(HOLDFAST, "admin", "sync", x.mnt)
    x.pause()

    file = {"bucket": "shared", "path": "/db/main/table", "kind": "fcntl", "mode": "exclusive"}
    assert held == held | file | {"state": "held", "host": "laptop", "address": x.ip, "pid": holder.pid, "start": 5, "end": 14}
    assert waiting == waiting | file | {"state": "waiting", "token_name": "y's token", "pid": waiter.pid, "end": None}
    row = ["held", "-", held["session"], "laptop", str(holder.pid), "fcntl", "exclusive", "5-14", "shared:/db/main/table"]
    assert node.cli("admin", "locks").stdout.splitlines()[1].split() == row

    def silent():
        return [client for client in admin(node, "clients") if client["session"] == held["session"] and client["last_contact_ms"] > 2000]

    [client] = wait_for("the silence", silent)
    assert client == client | {"kind": "mount", "host": "laptop", "token_name": "x's token", "bucket": "shared", "locks": 1}
    assert client["release"] == node.status()["release"]
    assert {client["host"] for client in admin(node, "clients") if client["kind"] == "s3"} == {"a", "b"}
    assert "x's token" in node.cli("admin", "clients").stdout

    # This needs the stopped mount's delegation of the file, or of its directory.
    change = lab.spawn(["chmod", "600", y.path("own")], Path(lab.work, "chmod.log"))
    recall = wait_for("the recall", lambda: admin(node, "locks")["recalls"])[0]
    assert recall["host"] == "laptop" and recall["path"] in ("/", "/own")
    wait_for("the leader's log line", lambda: f"{held['session']} to return its delegation" in lab.leader().output)

    refused = node.cli("admin", "evict", held["session"], "--now", check=False, stdin=subprocess.DEVNULL)
    assert refused.returncode == 1 and "permanently lost" in refused.stdout and "pass --yes" in refused.stderr
    assert "there is no session.999" in node.cli("admin", "evict", "999", "--yes", check=False).stderr
    assert "run this command on a node" in y.run(HOLDFAST, "admin", "evict", "1", "--yes", "--data", y.mnt, check=False).stderr
    assert waiter.poll() is None and silent()[0]["state"] == "active"

    evicted = json.loads(node.cli("admin", "evict", held["session"], "--now", "--yes", "--json").stdout)
    assert evicted["evicted"]["host"] == "laptop"
    assert (waiter.wait(60), change.wait(60)) == (0, 0)
    x.resume()
    wait_for("a new session", lambda: any(client["host"] == "laptop" for client in admin(node, "clients")))
    holder.send_signal(signal.SIGUSR1)
    assert holder.wait(60) == 0 and log.read_text().split() == ["locked", "EIO"]
    assert Path(x.path("db/main/table")).read_text() == "synced"

    with writing(y.path("busy")):
        wait_for("the rate", lambda: any(c["address"] == y.ip and c["written_bytes_per_s"] for c in admin(node, "clients")))
        assert "holdfast top: " in y.run(HOLDFAST, "top", y.mnt, "-n", "1", "--interval", "500ms").stdout


def test_the_mount_and_the_gateway_of_a_single_process_go_on_after_an_eviction(shared):
    Path(shared.path("kept")).write_text("synced")
    shared.sync()
    clients = json.loads(run(HOLDFAST, "admin", "clients", shared.data, "--json").stdout)
    host = socket.gethostname()
    assert {(client["kind"], client["bucket"], client["host"]) for client in clients} == {("mount", "home", host), ("s3", None, host)}
    for client in clients:
        assert "is evicted" in run(HOLDFAST, "admin", "evict", client["session"], "--yes", "--data", shared.data).stdout
    assert shared.s3().get_object(Bucket="home", Key="kept")["Body"].read() == b"synced"
    assert Path(shared.path("kept")).read_text() == "synced"
    assert shared.metrics()["holdfast_meta_evictions_total"] == 2


def test_commands_take_a_mount_point_and_an_osd_name(shared, work):
    os.symlink(shared.path(), f"{work}/link")
    for point, cwd in [(shared.mnt, "/"), (shared.mnt + "/", "/"), (".", shared.mnt), ("link", work)]:
        assert json.loads(run(HOLDFAST, "status", point, "--json", cwd=cwd).stdout)["pid"] == shared.process.pid
    backup = f"{work}/backup"
    for command in ["fs list", "key list", "admin locks", "admin upgrade", "admin meta check", f"admin meta backup {backup}"]:
        run(HOLDFAST, *command.split(), "--data", shared.mnt)
    restore = run(HOLDFAST, "admin", "meta", "restore", backup, "--yes", "--data", shared.mnt, check=False)
    assert restore.returncode == 1 and shared.data in restore.stderr
    for name, refusal in [("osd.4", "5 OSDs would be left"), ("OSD.9", "no osd.9"), ("node.4", "write a number")]:
        assert refusal in run(HOLDFAST, "admin", "osd", "drain", name, "--data", shared.mnt, check=False).stderr
    assert shared.metrics()["holdfast_meta_backup_timestamp_seconds"] >= int(os.stat(f"{shared.data}/credentials").st_mtime)
