"""Failover times and the throughput of a remote mount, on hosts in network namespaces.

failover    3 hosts x 2 OSDs, 4+2. The longest gap between acknowledged writes, on a mount and on a surviving S3 gateway, after the
            leader is killed or partitioned. Then the time that a killed mount delays a write to its file, and one to another bucket.
throughput  1 host, 1+0. Sequential 1 MiB direct I/O on a remote mount and on the raw filesystem, and one OpenSSL stream on the same link.
"""

import argparse
import itertools
import json
import os
import statistics
import sys
import tempfile
import time
from pathlib import Path

from cluster import HOLDFAST, run, wait_for
from support.multihost import PATIENCE, Host, Lab, Mount

from .common import LIMIT_SECONDS, MIB, Report, positive
from .files import Files
from .setups import is_healthy
from .workloads import FOUR_IN_FLIGHT, LargeFiles

# Python has no API for TLS 1.3 cipher suites. This selects the one that Holdfast uses.
OPENSSL_CONF = "openssl_conf=init\n[init]\nssl_conf=ssl\n[ssl]\nsystem_default=tls\n[tls]\nCiphersuites=TLS_AES_128_GCM_SHA256\n"


def lose_leader(lab: Lab, mount: Mount, fault: str) -> Report:
    leader = lab.leader()
    begin, end = {"kill": (leader.kill, leader.start), "partition": (leader.isolate, leader.rejoin)}[fault]
    with lab.load(mounts=[mount], gateways=lab.followers()[:1], pause=0.02) as load:
        load.progress(6)
        start = time.monotonic()
        begin()
        # Every file size is written several times, so a later stall on the lost host's OSDs is measured too.
        load.progress(24)
    report: Report = {}
    for name, writer in zip(["mount", "s3"], load.writers, strict=True):
        times = [start, *(record["time"] for record in writer.acknowledged() if record["time"] > start)]
        report[f"{name}_s"] = round(max(later - earlier for earlier, later in itertools.pairwise(times)), 2)
        report[f"{name}_errors"] = len(writer.errors())
    end()
    wait_for("repair", lambda: is_healthy(leader), PATIENCE)
    return report


def durable_write(path: str) -> None:
    with open(path, "wb", buffering=0) as file:
        file.write(bytes(4096))
        os.fsync(file.fileno())


def lose_mount(lab: Lab, survivor: Mount) -> Report:
    holder, s3 = lab.mount("y"), lab.leader().s3()
    durable_write(holder.path("held"))
    start = time.monotonic()
    holder.kill()
    s3.put_object(Bucket="home", Key="unrelated", Body=bytes(4096))
    other_bucket = time.monotonic() - start
    durable_write(survivor.path("held"))
    return {"same_file_s": round(time.monotonic() - start, 2), "other_bucket_s": round(other_bucket, 2)}


def failover(lab: Lab, args: argparse.Namespace) -> Report:
    first = lab.cluster()[0]
    wait_for("a healthy cluster", lambda: is_healthy(first), PATIENCE)
    mount = lab.mount("x")
    if args.files:
        Files(mount.path("files"), args.files, 1000).create()
        mount.run(HOLDFAST, "admin", "sync", mount.mnt, timeout=LIMIT_SECONDS)
    report: Report = {}
    for fault in ["kill", "partition"]:
        rounds = [lose_leader(lab, mount, fault) for _ in range(args.rounds)]
        report[f"leader_{fault}"] = {key: [result[key] for result in rounds] for key in rounds[0]}
    return report | {"dead_mount": lose_mount(lab, mount)}


def start_tls_sender(host: Host) -> list[str]:
    """Returns the command for a receiver."""
    pem, conf = Path(host.dir, "tls.pem"), Path(host.dir, "openssl.conf")
    request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench -keyout -".split()
    pem.write_text(run("openssl", *request, "-addext", f"subjectAltName=IP:{host.ip}").stdout)
    conf.write_text(OPENSSL_CONF)
    command = ["env", f"OPENSSL_CONF={conf}", sys.executable, str(Path(__file__).with_name("tls_stream.py")), host.ip, str(pem)]
    host.spawn(*command)
    wait_for("the TLS sender", lambda: "ready" in host.output)
    return [*command, "--receive"]


def throughput(lab: Lab, args: argparse.Namespace) -> Report:
    [node] = lab.cluster(hosts="a", osds=1, code="1+0")
    mount, receiver = lab.mount("x"), start_tls_sender(lab.host("tls"))
    rounds = []
    for number in range(args.rounds):
        tls = json.loads(mount.run(*receiver, args.mib).stdout)
        rates = {"tls": tls["mib_s"]}
        # Files stay until the end, because freeing their space would compete with the next job.
        for name, directory in {"raw": lab.work, "mount": mount.mnt}.items():
            file = LargeFiles(Path(directory), args.mib * MIB, name=f"round{number}-")
            rates[f"{name}_write"] = int(file.run("write-1m", *FOUR_IN_FLIGHT).mib_s)
            mount.run(HOLDFAST, "admin", "drop-caches", mount.mnt)
            node.cli("admin", "drop-caches")
            rates[f"{name}_read"] = int(file.run("read-1m", *FOUR_IN_FLIGHT).mib_s)
        rounds.append(rates)
    samples = {key: [rates[key] for rates in rounds] for key in rounds[0]}
    median = {key: statistics.median(values) for key, values in samples.items()}
    report: Report = {"file_mib": args.mib, "tls_cipher": tls["cipher"][0], "mib_s": samples, "median_mib_s": median}
    for direction in ["write", "read"]:
        report[f"{direction}_percent_of_tls"] = round(100 * median[f"mount_{direction}"] / median["tls"])
        report[f"{direction}_percent_of_raw"] = round(100 * median[f"mount_{direction}"] / median[f"raw_{direction}"])
    return report


PARTS = {"failover": failover, "throughput": throughput}


def flags(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--only", choices=PARTS, help="run one part")
    parser.add_argument("--rounds", type=positive, default=3, help="repetitions (default: 3)")
    parser.add_argument("--mib", type=positive, default=1024, help="throughput: file size; each round keeps two files (default: 1024)")
    parser.add_argument("--files", type=positive, help="failover: first create this many empty files")


def measure(work: Path, args: argparse.Namespace) -> Report:
    report = {}
    for name in [args.only] if args.only else PARTS:
        with tempfile.TemporaryDirectory(dir=work) as home, Lab(home) as lab:
            report[name] = PARTS[name](lab, args)
    return report
