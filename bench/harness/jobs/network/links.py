"""Hosts on a switch whose ports have a limited rate or a delay, and the traffic on those ports."""

import sys
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from cluster import run, wait_for
from support.multihost import Host, Lab

from ..peers import median_round_trip
from ..voter import TC

# An Ethernet frame of 1,514 bytes carries 1,448 bytes of a TCP stream.
TCP_SHARE = 1448 / 1514
# The bucket must hold one offloaded segment of 64 KiB.
BURST_KIB = 96


class Link(NamedTuple):
    """A rate of zero means no limit."""

    mbit: int
    queue_kib: int

    @property
    def tcp_bytes_per_s(self) -> float:
        return self.mbit * 1e6 / 8 * TCP_SHARE

    def limit(self, lab: Lab) -> None:
        """Limits both directions of every host's link."""
        shaper = f"root tbf rate {self.mbit}mbit burst {BURST_KIB}k limit {self.queue_kib}k".split()
        for host in lab.hosts if self.mbit else ():
            host.run(TC, "qdisc", "add", "dev", "eth0", *shaper)
            run(*lab.switch.prefix, TC, "qdisc", "add", "dev", host.bridge_port, *shaper)


def delay(lab: Lab, host: Host, round_trip_s: float) -> None:
    """Replaces an idle host's link with a slower wire. The devices keep their names, so `Host.isolate` still cuts it."""
    port, plug, log = host.bridge_port, f"{host.bridge_port}-host", Path(host.dir, "wire.log")
    lab.switch.ip(f"link delete {port}")

    wire = lab.spawn([*lab.switch.prefix, sys.executable, Path(__file__).with_name("wire.py"), round_trip_s / 2, port, plug], log)
    wait_for(f"the wire of {host.name}", lambda: wire.poll() is not None or log.read_text() == "ready\n")
    if wire.poll() is not None:
        raise RuntimeError(log.read_text())

    lab.switch.ip(f"link set {port} master br0 up", f"link set {plug} netns {host.namespace.path}")
    host.namespace.ip(f"link set {plug} name eth0", f"address add {host.ip}/24 dev eth0", "link set eth0 up")

    # The host has a new hardware address.
    for other in lab.hosts:
        other.namespace.ip("neigh flush all")


def round_trip(client: Host, server: Host) -> float:
    """The median over TCP, in seconds."""
    with server.namespace.listen(server.ip) as listener:
        with client.namespace.connect(*listener.getsockname()) as near, listener.accept()[0] as far:
            return median_round_trip(near, far)


class Traffic(NamedTuple):
    sent: int
    received: int


def traffic(lab: Lab, hosts: Iterable[Host]) -> Traffic:
    """The bytes of these hosts so far. A port receives what its host sends."""
    names = {host.bridge_port for host in hosts}
    lines = (line.partition(":") for line in run(*lab.switch.prefix, "cat", "/proc/net/dev").stdout.splitlines())
    ports = [fields.split() for name, _, fields in lines if name.strip() in names]
    return Traffic(sent=sum(int(port[0]) for port in ports), received=sum(int(port[8]) for port in ports))
