"""A program on the local socket, with Python's gRPC and the services of releases up to 0.2.1."""
import importlib.util
import os
import re
import sys

import pytest

from cluster import REPO, run
from support.loopback import Site

CALLS = """
import json, os
import admin_pb2 as pb, admin_pb2_grpc, cluster_pb2

def ask(service, command):
    call = channel.unary_unary(f"/holdfast.cluster.v1.{service}/Run", response_deserializer=cluster_pb2.Document.FromString)
    return json.loads(call(cluster_pb2.Document(json=json.dumps(command)).SerializeToString()).json)

admin, hour = admin_pb2_grpc.AdminStub(channel), {"secs": 3600, "nanos": 0}
admin.CreateBucket(pb.CreateBucketRequest(name="kept", code="1+0"))
admin.CreateBucket(pb.CreateBucketRequest(name="gone"))
admin.DeleteBucket(pb.DeleteBucketRequest(name="gone"))
admin.DropCaches(pb.DropCachesRequest())
admin.Scrub(pb.ScrubRequest(deep=True))
assert {bucket["name"] for bucket in json.loads(admin.Status(pb.StatusRequest()).json)["buckets"]} == {"home", "kept"}
assert "# TYPE" in admin.Metrics(pb.MetricsRequest()).text and "operations" in ask("Observe", "Activity")
assert "osd.1" in admin.Osd(pb.OsdRequest(action="add", dir=os.path.abspath("disk"))).said
assert len({admin.Osd(pb.OsdRequest(action=action, osd=1)).said for action in ["drain", "undrain"]}) == 2
backup = admin.Meta(pb.MetaRequest(action="backup-keep", id=60))
assert backup.data and admin.Meta(pb.MetaRequest(action="more", id=json.loads(backup.json)["id"])).data
assert [hold["gives_way"] for hold in json.loads(admin.Meta(pb.MetaRequest(action="holds")).json)] == [False]

schedule = {"schedule": {"every": hour, "keep": hour}}
assert ask("Snapshots", {"bucket": "kept", "command": schedule}) == [{"every_s": 3600, "keep_s": 3600}]
assert ask("Quotas", {"get": {"bucket": "kept", "path": []}}) is None and ask("Observe", {"Sessions": "Locks"})["locks"] == []
assert ask("Keys", {"create": {"name": "k", "permissions": {"read_only": True, "buckets": ["kept"]}}})["secret_key"]
assert ask("Keys", "list") == [ask("Keys", {"delete": "k"})]
for client in [False, True]:
    assert ask("Cluster", {"create_token": {"client": client, "name": "", "lifetime": hour}}).startswith("holdfast-")
ask("Cluster", {"create_scoped_token": {"name": "", "buckets": None, "read_only": False, "lifetime": None}})
assert [(t["kind"], bool(t["scope"])) for t in ask("Cluster", "list_tokens")] == [("node", False), ("client", False), ("client", True)]
code = {"k": 1, "m": 1}
for command in [{"revoke_token": 1}, {"set_code": code}, {"set_rebuild_after": hour}, {"set_voters": 1}, {"set": {"repair_share": 9}},
                {"set": {"bucket_code": {"bucket": "kept", "code": code, "confirmed": True}}}]:
    assert isinstance(ask("Cluster", command), str)
found = ask("Cluster", {"find_node": "a"})
assert found["local"] and len(ask("Cluster", {"check_stop": found["node"]})) > 0
for service, command in [("Keys", {"delete": "k"}), ("Cluster", {"unknown": 1})]:
    try:
        ask(service, command)
    except grpc.RpcError as error:
        print(error.code().name)
"""


def test_the_manuals_channel_reaches_the_released_services(work):
    if not importlib.util.find_spec("grpc_tools"):
        pytest.skip("grpcio-tools is not installed")
    channel = re.search(r'^channel = grpc.insecure_channel\("unix:.*', (REPO / "docs/reference/admin-api.md").read_text(), re.M)[0]
    with Site(work) as site:
        node = site.node("a", "--init").start()
        outputs = ["--python_out=.", "--grpc_python_out=."]
        run(sys.executable, "-m", "grpc_tools.protoc", f"-I{REPO}/fs/daemon/proto", *outputs, "admin.proto", "cluster.proto", cwd=node.work)
        program = f"import grpc\n{channel}\n{CALLS}"
        result = run(sys.executable, "-c", program, cwd=node.work, env={**os.environ, "no_grpc_proxy": "*"}, check=False)
        assert result.stdout.split() == ["FAILED_PRECONDITION"] * 2, result.stderr
