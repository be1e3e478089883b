"""The harness's network faults are real. Otherwise the partition tests would pass without a partition."""
import sys
import urllib.request

import pytest

from cluster import wait_for


def test_partitions_drop_packets_until_they_heal(lab):
    server, near, far = map(lab.host, ["server", "near", "far"])
    server.spawn(sys.executable, "-u", "-m", "http.server", "--bind", server.ip, "--directory", server.dir, "80")
    wait_for("the server listens", lambda: "Serving" in server.output)
    forwarded = f"http://{server.namespace.forward(server.ip, 80)}/"
    far.namespace.connect(server.ip, 80).close()

    for fault in [lambda: lab.partition([server], [far]), far.isolate]:
        fault()
        with pytest.raises(OSError, match="timed out|No route"):
            far.namespace.connect(server.ip, 80, timeout=0.3)
        near.namespace.connect(server.ip, 80).close()
        lab.heal()
        far.namespace.connect(server.ip, 80).close()

    server.isolate()
    assert server.http(80, "/missing")[0] == 404
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(forwarded) as response:
        assert b"run-1.log" in response.read()
