"""A network of one region in which each node has a namespace of its own: packets between nodes can be dropped, one way
or some of them, or delayed, and callers outside still reach every node.

    namespace TAGnN                   namespace TAGwan
      peer 198.18.1.N  ---- pN ------ peers (bridge)

What a node does not hear is decided where it would arrive, by the address that sent it.
"""
from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

import namespaces
import system
from layout import Layout, Node
from system import ip

_RULES = """
table ip faults {
  set deaf { type ipv4_addr; }
  chain loss { }
  chain in {
    type filter hook input priority filter; policy accept;
    iifname "peer" ip saddr @deaf counter drop
    iifname "peer" jump loss
  }
  chain out { type filter hook output priority filter; policy accept; }
}
"""
# Class 1:1 is never full. A burst of one byte lets no packet of 1:2 pass before the last one is paid for.
_QUEUES = """
qdisc add dev peer root handle 1: htb default 1
class add dev peer parent 1: classid 1:1 htb rate 10gbit burst 1m cburst 1m quantum 1514
class add dev peer parent 1: classid 1:2 htb rate {kbit_per_s}kbit burst 1 cburst 1 quantum 1514
"""


@dataclass(frozen=True)
class Lan(Layout):
    """All names and addresses of one network, and its faults."""

    has_node_namespaces: bool = True

    def cut(self, ways: Iterable[tuple[int, int]]) -> None:
        """From now on nothing that the first of each pair sends arrives at the second."""
        for source, target in ways:
            system.nft(self.namespace_of(self.all_nodes()[target - 1]), f"add element ip faults deaf {{ 198.18.1.{source} }}")

    def lose(self, percent: float) -> None:
        """From now on so many of all packets between nodes are lost, at random."""
        for node in self.all_nodes():
            system.nft(self.namespace_of(node), "flush chain ip faults loss\nadd rule ip faults loss "
                       f"numgen random mod 1000 < {round(percent * 10)} counter drop")

    @contextlib.contextmanager
    def delaying(self, percent: int, kbit_per_s: int) -> Iterator[None]:
        """Within it so many of all packets between nodes, at random, go through a slow queue, and the others overtake them. Not every
        kernel has netem."""
        spaces = [self.namespace_of(node) for node in self.all_nodes()]
        for space in spaces:
            system.run("tc", "-n", space, "-batch", "-", given=_QUEUES.format(kbit_per_s=kbit_per_s))
            system.nft(space, f'add rule ip faults out oifname "peer" numgen random mod 100 < {percent} meta priority set "1:2"')
        yield
        for space in spaces:
            system.nft(space, "flush chain ip faults out")
            system.run("tc", "-n", space, "qdisc", "del", "dev", "peer", "root")

    @contextlib.contextmanager
    def throttling(self, index: int, kbit_per_s: int) -> Iterator[None]:
        """Limits the bandwidth from the other nodes to this one, with a queue of 100 ms."""
        qdisc, port = ("tc", "-n", self.router, "qdisc"), ("dev", f"p{index}", "root")
        system.run(*qdisc, "add", *port, "tbf", "rate", f"{kbit_per_s}kbit", "burst", "16kb", "latency", "100ms")
        try:
            yield
        finally:
            system.run(*qdisc, "del", *port)

    def overtaken(self) -> int:
        """Packets that have reached a node out of order so far, by the count of its kernel."""
        def count(node: Node) -> int:
            names, values, *_ = system.run("ip", "netns", "exec", self.namespace_of(node), "cat", "/proc/net/netstat").splitlines()
            return int(values.split()[names.split().index("TCPOFOQueue")])

        return sum(map(count, self.all_nodes()))

    def heal(self) -> None:
        for node in self.all_nodes():
            system.nft(self.namespace_of(node), "flush chain ip faults loss\nflush set ip faults deaf")

    def dropped(self) -> int:
        """Packets that were dropped so far by the rules that are there now."""
        listed = (system.run("ip", "netns", "exec", self.namespace_of(node), "nft", "list", "table", "ip", "faults")
                  for node in self.all_nodes())
        return sum(int(count) for text in listed for count in re.findall(r"counter packets (\d+)", text))


@contextlib.contextmanager
def running(prefix: str, nodes: int) -> Iterator[Lan]:
    """Creates a network for this process. Leaving the block removes it, and kills the processes in it."""
    tag = f"{prefix}{os.getpid()}"
    lan = Lan(tag, 1, nodes, namespaces.free_subnet(tag))
    try:
        namespaces.create(lan)
        ip(f"-n {lan.router} link add peers up type bridge")
        for node in lan.all_nodes():
            space = lan.namespace_of(node)
            ip(f"-n {lan.router} link add p{node.index} type veth peer name peer netns {space}")
            ip(f"-n {lan.router} link set p{node.index} master peers up")
            ip(f"-n {space} addr add {node.peer_ip}/24 dev peer")
            ip(f"-n {space} link set peer up")
            system.nft(space, _RULES)
        yield lan
    finally:
        namespaces.remove(tag)


def sweep(prefix: str) -> None:
    """Takes down what processes have left behind that are gone: their tags are this prefix and their pid."""
    pids = {found[1] for name in system.namespaces() if (found := re.fullmatch(rf"{prefix}(\d+)(?:wan|n\d+)", name))}
    for pid in pids:
        if not Path("/proc", pid).exists() and int(pid) != os.getpid():
            namespaces.remove(f"{prefix}{pid}")
