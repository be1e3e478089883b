"""Three hosts with two disks each, and the answer of `ok-to-stop`."""
import json
import random

from cluster import delete_folder
from support.loopback import Site, address, cli, status_when, voters

DISKS = [host + disk for host in "abc" for disk in "12"]
PROMISE = {"data": {"hosts": 1, "disks": 2}, "metadata": {"hosts": 1, "disks": 1}}
BODIES = {f"file-{size}": random.Random(size).randbytes(size) for size in (700, 40_000, 300_000, 1_500_000)}


class Hosts(Site):
    def form(self):
        self.nodes = {"a": self.host("a", "--init").start(120)}
        self.node_token = self.token(self.nodes["a"])
        for name in "bc":
            self.join(name, "a")
        a = self.nodes["a"]
        cli(a, "fs", "create", "shared", "--code", "4+2")
        for key, body in BODIES.items():
            a.s3().put_object(Bucket="shared", Key=key, Body=body)
        self.await_health()
        return self.nodes.values()

    def host(self, name, *flags):
        node = self.process(name, "up", "1", "2", "--host", name, "--listen", address(name), "--s3", "0", *flags)
        node.env["HOLDFAST_TEST_FOLDERS_ARE_DEVICES"] = "1"
        node.data = f"{node.work}/1"
        return node

    def join(self, name, member):
        self.nodes[name] = self.host(name, "--join", address(member), "--token-file", self.node_token).start(120)

    def path(self, disk):
        return self.work / disk[0] / disk[1]

    def empty(self, disk):
        delete_folder(self.path(disk))
        self.path(disk).mkdir()
        self.nodes[disk[0]].data = str(self.path(disk[0] + ("2" if disk[1] == "1" else "1")))

    def replace(self, disk):
        cli(self.nodes[disk[0]], "admin", "osd", "replace", DISKS.index(disk), "--yes")

    def await_health(self):
        for node in self.nodes.values():
            status_when(node, lambda status: (status["health"], status["tolerance"], voters(status)) == ("ok", PROMISE, list("abc")))

    def assert_readable(self, node):
        cli(node, "admin", "drop-caches")
        s3 = node.s3()
        assert {key: s3.get_object(Bucket="shared", Key=key)["Body"].read() for key in BODIES} == BODIES


def answer(node, name, *flags):
    result = cli(node, "cluster", "ok-to-stop", name, "--json", *flags, check=False)
    reply = json.loads(result.stdout)
    assert (result.returncode, bool(reply["reasons"])) == ((0, False) if reply["ok_to_stop"] else (1, True)), result
    return "; ".join(reply["reasons"])
