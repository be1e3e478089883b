"""A program on the local socket, with Python's gRPC and `admin.proto`."""
import importlib.util
import os
import re
import sys

import pytest

from cluster import REPO, run
from support.loopback import Site

CALLS = """
import json
import admin_pb2 as pb, admin_pb2_grpc

def meta(action, id=0):
    return json.loads(admin.Meta(pb.MetaRequest(action=action, id=id)).json)

admin = admin_pb2_grpc.AdminStub(channel)
assert [bucket["name"] for bucket in json.loads(admin.Status(pb.StatusRequest()).json)["buckets"]] == ["home"]

backup = admin.Meta(pb.MetaRequest(action="backup-keep", id=60))
about = json.loads(backup.json)
assert backup.data and admin.Meta(pb.MetaRequest(action="more", id=about["id"])).data
assert [hold["gives_way"] for hold in meta("holds")] == [False]
assert meta("release", about["hold"]) is None

assert meta("check")["complaints"] == [] and meta("unreadable")["total"] == 0 and not meta("confirm")["was_open"]
assert meta("upgrade")["format_level"] == json.loads(admin.Status(pb.StatusRequest()).json)["format_level"]
try:
    meta("unknown")
except grpc.RpcError as error:
    print(error.code().name)
"""


def test_the_manuals_channel_reaches_status_and_meta(work):
    if not importlib.util.find_spec("grpc_tools"):
        pytest.skip("grpcio-tools is not installed")
    channel = re.search(r'^channel = grpc.insecure_channel\("unix:.*', (REPO / "docs/reference/admin-api.md").read_text(), re.M)[0]
    with Site(work) as site:
        node = site.node("a", "--init").start()
        outputs = ["--python_out=.", "--grpc_python_out=."]
        run(sys.executable, "-m", "grpc_tools.protoc", f"-I{REPO}/fs/daemon/proto", *outputs, "admin.proto", cwd=node.work)
        program = f"import grpc\n{channel}\n{CALLS}"
        result = run(sys.executable, "-c", program, cwd=node.work, env={**os.environ, "no_grpc_proxy": "*"}, check=False)
        assert result.stdout.split() == ["FAILED_PRECONDITION"], result.stderr
