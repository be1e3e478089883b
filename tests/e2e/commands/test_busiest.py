"""`top` on a node names the busiest users, keys and buckets, and the metrics count each bucket."""
import contextlib
import os
import re
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from cluster import HOLDFAST, run, wait_for
from support.loopback import Site, cli
from support.s3.access import client, create_key

pytestmark = pytest.mark.root
ALICE = 7001
WRITER = "while dd if=/dev/zero of=busy bs=64k count=4 conv=fsync status=none; do sleep 0.05; done"


@contextlib.contextmanager
def busy(directory, s3, bucket):
    """Alice writes on a mount, and a key reads an object."""
    def read():
        while not done.wait(0.05):
            s3.get_object(Bucket=bucket, Key="object")["Body"].read()

    os.chmod(directory, 0o777)
    s3.put_object(Bucket=bucket, Key="object", Body=bytes(100_000))
    done = threading.Event()
    with ThreadPoolExecutor(1) as pool, subprocess.Popen(["sh", "-c", WRITER], cwd=directory, user=ALICE) as writer:
        reader = pool.submit(read)
        try:
            yield
        finally:
            done.set()
            writer.kill()
    reader.result()


def wait_for_rows(node, *rows):
    missing = set(rows)

    def has_shown_all():
        shown = run(HOLDFAST, "top", node.data, "--count", "1", "--interval", "1s").stdout
        print(shown)
        missing.difference_update([row for row in rows if re.search(row, shown, re.M)])
        return not missing

    wait_for("the callers and buckets", has_shown_all)


def test_one_process_shows_its_users_and_keys(shared):
    cli(shared, "bucket", "create", "photos")
    with busy(shared.mnt, client(shared, create_key(shared, "backup")), "photos"):
        wait_for_rows(shared, rf"0 B/s +\S+ [KM]iB/s +\d+ +user {ALICE} +home ", r"[KM]iB/s +0 B/s +\d+ +key backup +photos ",
                      r"[KM]iB/s +0 B/s +\d+ +photos +\S+$")


def test_any_node_shows_the_callers_of_other_hosts(work):
    os.chmod(work, 0o711)
    with Site(work) as site:
        a = site.node("a", "--init", "--osds", 1).start()
        b = site.joiner("b", site.token(a), "--osds", 1).start()
        x = site.mount("x", "a", "home", site.token(a, "--client")).start()
        with busy(x.mnt, client(b, create_key(a, "backup")), "home"):
            for node in (a, b):
                wait_for_rows(node, rf"[KM]iB/s +\d+ +user {ALICE} +home ", r"\d+ +key backup +home +b$",
                              r"iB/s +\S+ [KM]iB/s +\d+ +home +\S+,\S+$")
        wait_for("the callers to go", lambda: "key backup" not in run(HOLDFAST, "top", a.data, "--count", "1", "--interval", "1s").stdout)


def test_the_metrics_count_the_bytes_of_each_existing_bucket(shared):
    def counted(name, bucket):
        return shared.metrics().get(f'holdfast_{name}_total{{bucket="{bucket}"}}', 0)

    cli(shared, "bucket", "create", "counted")
    s3 = shared.s3()
    s3.put_object(Bucket="counted", Key="object", Body=bytes(3000))
    s3.get_object(Bucket="counted", Key="object", Range="bytes=0-999")["Body"].read()
    with pytest.raises(ClientError):
        s3.get_object(Bucket="guessed", Key="object")
    assert [counted(f"s3_bucket_{name}", "counted") for name in ("requests", "written_bytes", "read_bytes")] == [2, 3000, 1000]
    assert not any("guessed" in name for name in shared.metrics())

    before = counted("vfs_bucket_written_bytes", "home")
    Path(shared.path("measured")).write_bytes(bytes(5000))
    assert counted("vfs_bucket_written_bytes", "home") - before >= 5000 and counted("vfs_bucket_requests", "home") > 0
