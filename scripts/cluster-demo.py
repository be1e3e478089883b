#!/usr/bin/env python3
"""Starts three nodes and two mounts in network namespaces, kills the leader under fio, and verifies the data. Needs root."""

import argparse
import contextlib
import json
import os
import shutil
import signal
import sys
import tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/e2e"))

from cluster import HOLDFAST, run, wait_for
from support.multihost import PATIENCE, Lab, Mount, Node

WRITE_SECONDS = 8


def say(text: str) -> None:
    print(f"\n== {text}", flush=True)


def fio(mount: Mount, file: str, mib: int) -> list[str]:
    path = mount.path(file).replace(":", "\\:")
    job = "--name=demo --rw=write --bs=256k --fallocate=none --verify=crc32c --verify_fatal=1 --verify_state_save=0 --output-format=json"
    return ["fio", *job.split(), f"--filename={path}", f"--size={mib}m"]


def kill_leader_under_load(lab: Lab, mib: int) -> Node:
    say(f"fio writes {mib} MiB on each mount, with an fsync after every block")
    leader = lab.leader()
    options = ["--fsync=1", "--end_fsync=1", "--do_verify=0", f"--rate={(mib << 20) // WRITE_SECONDS}"]
    reports = {mount: Path(mount.dir, "fio.json") for mount in lab.mounts}
    jobs = {mount: lab.spawn([*fio(mount, mount.name, mib), "--thread", *options], report) for mount, report in reports.items()}
    files = [Path(mount.path(mount.name)) for mount in lab.mounts]
    wait_for("the first writes", lambda: all(file.exists() and file.stat().st_size >= (mib << 20) // 8 for file in files), PATIENCE)

    say(f"kill -9 of the leader, {leader.name}")
    leader.kill()
    print(f"the new leader is {lab.leader().name}")
    for mount, job in jobs.items():
        if job.wait(PATIENCE) != 0:
            raise RuntimeError(f"fio failed on {mount.name}:\n{reports[mount].read_text()}")
        text = reports[mount].read_text()
        result = json.loads(text[text.index("{") :])["jobs"][0]
        longest = max(result[call]["lat_ns"]["max"] for call in ("write", "sync")) / 1e9
        print(f"{mount.name}: {result['write']['io_bytes'] >> 20} MiB written without an error; the slowest call took {longest:.1f} s")
    return leader


def demo(lab: Lab, mib: int) -> None:
    say("starting nodes a, b and c with two OSDs each, a 4+2 filesystem, and mounts x and y")
    lab.cluster()
    x, y = lab.mount("x"), lab.mount("y")
    print(lab.leader().cli("status").stdout, end="")
    killed = kill_leader_under_load(lab, mib)

    say(f"each mount verifies the other's file while {killed.name} is down")
    for reader, writer in [(x, y), (y, x)]:
        text = run(*fio(reader, writer.name, mib), "--verify_only").stdout
        print(f"{reader.name}: {json.loads(text[text.index('{') :])['jobs'][0]['read']['io_bytes'] >> 20} MiB verified")

    say(f"{killed.name} restarts and catches up")
    killed.start()
    wait_for("repair", lambda: (status := killed.status())["health"] == "ok" and status["repair"]["state"] == "idle", PATIENCE)
    print(killed.cli("status").stdout, end="")
    say("passed: fio saw no error, and every block is intact")


def keep_running(lab: Lab) -> None:
    say("the cluster runs until Ctrl-C, which also deletes it")
    for mount in lab.mounts:
        print(f"mount {mount.name}: {mount.mnt}", flush=True)
    for node in lab.nodes:
        print(f"node {node.name}: pid {node.process.pid}, S3 {node.endpoint}, --data {node.data}", flush=True)
    with contextlib.suppress(KeyboardInterrupt):
        signal.pause()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", metavar="DIR", nargs="?", default=os.environ.get("TMPDIR") or "/var/tmp", help="for temporary data")
    parser.add_argument("--mib", type=int, default=64, help="size of each file (default: 64)")
    parser.add_argument("--keep", action="store_true", help="keep the cluster running afterwards")
    args = parser.parse_args()
    if args.mib < 1 or not os.path.isdir(args.directory):
        parser.error("DIR must be a directory and --mib must be positive")
    if os.geteuid() != 0:
        if not shutil.which("sudo"):
            sys.exit("mounts and network namespaces need root; run this as root, or install sudo")
        print("mounts and network namespaces need root; continuing with sudo", flush=True)
        os.execvp("sudo", ["sudo", "env", f"HOLDFAST={HOLDFAST}", f"TMPDIR={args.directory}", sys.executable, "-B", *sys.argv])
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="holdfast-demo.", dir=args.directory) as work, Lab(work) as lab:
        demo(lab, args.mib)
        if args.keep:
            keep_running(lab)


if __name__ == "__main__":
    main()
