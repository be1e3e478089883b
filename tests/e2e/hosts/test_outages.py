"""Waiting through outages of OSD hosts, the leader and the network, and the limit on that wait."""
import http.client
import os
import signal
import sys
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from cluster import HOLDFAST, run, suspend, wait_for
from signer import Signer
from support.multihost import PATIENCE
from support.servers.s3_servers import Moto

MIB = 1 << 20

# Writes 1 MiB of the letter x, and calls fsync until it succeeds. Each step waits for the file that it names.
WRITER = """
import mmap, os, sys, time
def wait(name):
    while not os.path.exists(os.path.join(sys.argv[2], name)):
        time.sleep(0.02)
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT | int(sys.argv[3]))
os.fsync(fd)
data = mmap.mmap(-1, 1 << 20)
data.write(b"x" * len(data))
print("open", flush=True)
wait("write")
os.write(fd, data)
print("written", flush=True)
wait("sync")
while True:
    try:
        os.fsync(fd)
        break
    except OSError as e:
        print("errno", e.errno, flush=True)
"""


class Writer:
    """A program with unsynced data. It runs apart from the test, whose own descriptors would block in an outage."""

    def __init__(self, lab, path, flags=0):
        self.work, self.path = Path(lab.work), Path(path)
        self.log = self.work / f"{self.path.name}.log"
        self.process = lab.spawn([sys.executable, "-S", "-c", WRITER, path, lab.work, flags], self.log)
        self.wait_for("open")

    def wait_for(self, text):
        wait_for(f"the writer prints {text}", lambda: text in self.log.read_text(), PATIENCE)

    def write(self):
        (self.work / "write").touch()
        self.wait_for("written")

    def sync(self):
        (self.work / "sync").touch()

    def finish(self):
        """Returns the number of failed fsyncs."""
        assert self.process.wait(PATIENCE) == 0, self.log.read_text()
        return self.log.read_text().count("errno")


def is_stored(node, writer):
    return node.s3().get_object(Bucket="shared", Key=writer.path.name)["Body"].read() == b"x" * MIB


@pytest.mark.full
def test_fsyncs_keep_their_data_while_four_hosts_return_one_by_one(lab):
    nodes = lab.cluster(hosts="abcd", osds=1, code="3+1")
    x = lab.mount("x")
    voters = {member["host"] for member in nodes[0].members() if member["voter"]}
    nodes.sort(key=lambda node: node.name not in voters)
    writers = [Writer(lab, x.path(f"file{n}"), os.O_DIRECT) for n in range(8)]
    for writer in writers:
        writer.write()
    for node in nodes:
        node.kill()
    writers[0].sync()
    # The length of the outage is the fault.
    time.sleep(65)
    lab.start_all(nodes[:2])
    for node in nodes[2:]:
        time.sleep(5)
        node.start()
    assert [writer.finish() for writer in writers] == [0] * 8
    assert all(is_stored(nodes[0], writer) for writer in writers)


@pytest.mark.full
def test_the_outage_timeout_fails_calls_and_keeps_their_data(lab):
    settings = Path(lab.work, "settings.toml")
    settings.write_text('outage-timeout = "4s"\n')
    a, b, c = lab.cluster(options=["--config", settings])
    x = lab.mount("x", options=["--config", settings])
    writer = Writer(lab, x.path("file"))
    writer.write()
    b.kill()
    c.kill()
    writer.sync()
    writer.wait_for("errno 5")
    with pytest.raises(ClientError, match="ServiceUnavailable"):
        a.s3().put_object(Bucket="shared", Key="refused", Body=b"data")
    wait_for("the lease lapses", lambda: "the lease has lapsed" in x.output)
    assert "Input/output error" in run("stat", x.path("absent"), check=False).stderr
    lab.start_all([b, c])
    assert writer.finish() > 0
    wait_for("the gateway answers", lambda: run("stat", x.path("file"), check=False).returncode == 0)
    assert is_stored(a, writer) and "written data is lost" not in x.output


@pytest.mark.parametrize("flags, message", [(["1s"], "from 3s to 24h"), (["5s", "-o", "binding=fuser"], "needs binding=dev")])
def test_an_unusable_outage_timeout_is_refused(work, flags, message):
    os.mkdir(f"{work}/mnt")
    result = run(HOLDFAST, "up", f"{work}/data", "--mount", f"{work}/mnt", "--outage-timeout", *flags, check=False)
    assert result.returncode != 0 and message in result.stderr and not os.path.exists(f"{work}/data")


def test_queries_that_wait_through_an_eviction_are_repeated(lab):
    [node] = lab.cluster(hosts="a", osds=1, code="1+0", options=["--lease", "3s", "--linger", "0"])
    for key in ("read", "stat", "dir/entry"):
        node.s3().put_object(Bucket="shared", Key=key, Body=b"content")
    x = lab.mount("x")
    x.isolate()
    commands = {"cat": ["read"], "stat": ["stat", "--format=%s"], "ls": ["dir"]}
    logs = {name: Path(lab.work, name) for name in commands}
    programs = [lab.spawn([name, x.path(path), *flags], logs[name]) for name, (path, *flags) in commands.items()]
    wait_for("the eviction", lambda: "session evicted" in node.output)
    x.rejoin()
    codes = [program.wait(PATIENCE) for program in programs]
    assert ([log.read_text().strip() for log in logs.values()], codes) == (["content", "7", "entry"], [0, 0, 0])
    assert "session evicted" in x.output


@pytest.mark.full
def test_a_mount_that_cannot_reach_the_leader_keeps_its_session_and_data(lab):
    lab.cluster(options=["--lease", "8s"])
    x, leader = lab.mount("x"), lab.leader()
    writer = Writer(lab, x.path("file"))
    lab.partition([x], [leader])
    writer.write()
    writer.sync()
    wait_for("the fsync or an eviction", lambda: writer.process.poll() is not None or "session evicted" in leader.output, PATIENCE)
    assert "session evicted" not in leader.output
    assert writer.finish() == 0 and is_stored(leader, writer)
    # The leader recalls the file through the relay.
    leader.s3().put_object(Bucket="shared", Key="file", Body=b"replaced")
    assert writer.path.read_bytes() == b"replaced" and "relaying through" in x.output
    lab.heal()
    wait_for("the direct route", lambda: "answers directly again" in x.output)
    assert "session evicted" not in x.output


@pytest.mark.full
def test_uploads_on_an_evicted_gateway_get_503(lab):
    [node] = lab.cluster(hosts="a", osds=1, code="1+0", options=["--lease", "3s"])
    gateway = lab.node("g", osds=0, options=["--roles", "gateway"])
    gateway.join(node)
    upload = gateway.s3().create_multipart_upload(Bucket="shared", Key="parts")["UploadId"]
    address, connections = urllib.parse.urlparse(gateway.endpoint), []
    for path, query in [("/shared/whole", ""), ("/shared/parts", f"partNumber=1&uploadId={upload}")]:
        headers, _ = Signer(gateway).headers("PUT", path, "UNSIGNED-PAYLOAD", {"content-length": str(16 * MIB)}, query)
        connections.append(http.client.HTTPConnection(address.hostname, address.port, timeout=PATIENCE))
        connections[-1].request("PUT", f"{path}?{query}", bytes(8 * MIB), headers)
    wait_for("the first stripes", lambda: gateway.metrics()["holdfast_objects_writes_total"] >= 4)
    gateway.pause()
    wait_for("the shards are collected", lambda: node.status()["space"]["live"] < MIB and "session evicted" in node.output, PATIENCE)
    gateway.resume()
    for connection in connections:
        connection.send(bytes(8 * MIB))
    assert [connection.getresponse().status for connection in connections] == [503, 503]
    gateway.s3().put_object(Bucket="shared", Key="whole", Body=bytes(MIB))


def test_s3_requests_behind_a_mount_that_waits_for_the_store_get_503(work):
    with Moto(Path(work)) as store:
        c = store.cluster(Path(work, "a"), "fs", "--outage-timeout", "3s")
        try:
            s3, body = c.start().s3(), os.urandom(1 << 20)
            suspend(store.process.pid)
            Path(c.path("file")).write_bytes(body)
            for request, arguments in ((s3.get_object, {"Key": "file"}), (s3.list_objects_v2, {}), (s3.delete_object, {"Key": "file"})):
                with pytest.raises(ClientError, match="ServiceUnavailable"):
                    request(Bucket="home", **arguments)
            store.process.send_signal(signal.SIGCONT)
            wait_for("the write-back", lambda: run(HOLDFAST, "admin", "sync", c.mnt, check=False).returncode == 0)
            assert s3.get_object(Bucket="home", Key="file")["Body"].read() == body
        finally:
            store.process.send_signal(signal.SIGCONT)
            c.destroy()


def memory_waits(cluster):
    return cluster.metrics()["holdfast_vfs_budget_waits_total"]


@pytest.mark.full
def test_a_write_that_waits_for_memory_keeps_its_mount_while_s3_needs_the_file(work):
    with Moto(Path(work)) as store, ThreadPoolExecutor() as pool:
        c = store.cluster(Path(work, "a"), "fs", "--memory", "64M")
        try:
            s3 = c.start().s3()
            stream = os.open(c.path("stream"), os.O_WRONLY | os.O_CREAT)
            log = os.open(c.path("log"), os.O_WRONLY | os.O_CREAT)
            os.fsync(stream)
            os.fsync(log)

            suspend(store.process.pid)
            streamed = pool.submit(lambda: sum(os.write(stream, b"x" * MIB) for _ in range(256)))
            wait_for("the stream has used up the memory", lambda: memory_waits(c) > 0 and "slow operations: FUSE write" in c.output)

            # The kernel keeps a partly written page locked until the write is answered.
            waits_before = memory_waits(c)
            written = pool.submit(os.write, log, b"line")
            wait_for("the write waits for memory", lambda: memory_waits(c) > waits_before)
            read = pool.submit(lambda: s3.get_object(Bucket="home", Key="log")["Body"].read())
            # The outage outlasts the deadline of the recall.
            time.sleep(15)
            assert not written.done()

            store.process.send_signal(signal.SIGCONT)
            assert (written.result(), streamed.result(), read.result()) == (4, 256 * MIB, b"line")
            for fd in (stream, log):
                os.fsync(fd)
                os.close(fd)
            assert c.metrics()["holdfast_vfs_evictions_total"] == 0
        finally:
            store.process.send_signal(signal.SIGCONT)
            c.destroy()
