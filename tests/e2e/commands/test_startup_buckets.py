"""`holdfast up --create-bucket`."""
import os
from pathlib import Path

import pytest

from cluster import HOLDFAST, Cluster, run, wait_for
from support import backends
from support.loopback import Site, cli


def codes(node):
    return {bucket["name"]: bucket["code"] for bucket in node.status()["buckets"]}


@pytest.mark.root
def test_the_buckets_exist_when_the_process_is_ready_and_keep_their_data(work):
    with Site(work) as site:
        flags = ["--create-bucket", "photos, logs,", "--create-bucket", "photos", "--bucket", "photos"]
        c = site.adopt(Cluster(work, osds=3, code="2+1", options=flags)).start()
        assert codes(c) == {"home": "2+1", "logs": "2+1", "photos": "2+1"}
        Path(c.path("file")).write_text("kept")
        c.options, c.env["HOLDFAST_CREATE_BUCKET"] = [], "photos,later"
        assert c.restart().s3().get_object(Bucket="photos", Key="file")["Body"].read() == b"kept"
        assert sorted(codes(c)) == ["home", "later", "logs", "photos"]
        c.env["HOLDFAST_CREATE_BUCKET"] = ""
        c.restart().stop()


@pytest.mark.parametrize("flags, reason", [
    (["--create-bucket", "good,My_Bucket"], "'My_Bucket' is not a valid bucket name"),
    (["--create-bucket", "ab", "--check"], "'ab' is not a valid bucket name"),
    (["--create-bucket", "good", "--create-bucket-nodes", "3"], "--listen"),
])
def test_bad_flags_are_refused_before_anything_is_written(work, flags, reason):
    refused = run(HOLDFAST, "up", "data", *flags, cwd=work, check=False)
    assert refused.returncode in (1, 2) and reason in refused.stderr and os.listdir(work) == []


def test_a_bucket_waits_for_its_nodes_and_gets_the_code_of_the_whole_cluster(work):
    flags = ["--osds", 2, "--create-bucket", "photos", "--create-bucket-nodes", 3]
    with Site(work) as site:
        a = site.node("a", "--init", *flags).start()
        token = site.token(a)
        site.joiner("b", token, *flags).start()
        assert list(codes(a)) == ["home"]
        site.joiner("c", token, *flags).start()
        assert wait_for("the bucket", lambda: codes(a).get("photos")) == "4+2"


@pytest.mark.full
def test_a_node_that_does_not_wait_warns_of_the_code(work):
    with Site(work) as site:
        a = site.node("a", "--init", "--osds", 1, "--create-bucket", "photos").start()
        assert codes(a)["photos"] == "1+0"
        wait_for("the warning", lambda: "photos with the code 1+0, which stays when nodes join" in a.output)


@pytest.mark.full
@pytest.mark.parametrize("backend", ["etcd", "store"])
def test_a_bucket_is_created_with_an_external_backend(work, backend):
    with backends.running(backend, work, osds=1, mount=False, env={"HOLDFAST_CREATE_BUCKET": "photos"}) as c:
        c.s3().put_object(Bucket="photos", Key="key", Body=b"data")
        cli(c, "meta", "check")
