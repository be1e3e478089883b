"""Hosts on a switch whose ports have a limited rate, and the traffic on those ports."""

from collections.abc import Iterable
from typing import NamedTuple

from cluster import run
from support.multihost import Host, Lab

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


class Traffic(NamedTuple):
    sent: int
    received: int


def traffic(lab: Lab, hosts: Iterable[Host]) -> Traffic:
    """The bytes of these hosts so far. A port receives what its host sends."""
    names = {host.bridge_port for host in hosts}
    lines = (line.partition(":") for line in run(*lab.switch.prefix, "cat", "/proc/net/dev").stdout.splitlines())
    ports = [fields.split() for name, _, fields in lines if name.strip() in names]
    return Traffic(sent=sum(int(port[0]) for port in ports), received=sum(int(port[8]) for port in ports))
