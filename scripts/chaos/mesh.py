"""A network of one or more regions, in which each direction between two nodes has its own delay and loss.

As in tests/testnet/lan.py, each node has a namespace. Peer traffic passes through switch.py instead of a bridge.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from typing import IO

import lan
import switch
import system
from layout import Layout, Node

_CUT_CLIENTS = """
table ip clients {
  chain in { type filter hook input priority filter; iifname "http" drop; }
  chain out { type filter hook output priority filter; oifname "http" drop; }
}
"""


@dataclass(frozen=True)
class Mesh(Layout):
    namespaces: dict[Node, str]
    switch: IO[bytes]

    def namespace_of(self, node: Node) -> str:
        return self.namespaces[node]

    def set_link(self, source: Node, target: Node, delay_ms: float, loss_percent: float) -> None:
        self.switch.write(f"{source.peer_ip} {target.peer_ip} {delay_ms} {loss_percent}\n".encode())

    def cut_clients(self, node: Node, is_cut: bool) -> None:
        system.nft(self.namespace_of(node), _CUT_CLIENTS if is_cut else "delete table ip clients")


@contextlib.contextmanager
def running(tag: str, regions: int, nodes: int) -> Iterator[Mesh]:
    """Creates a network with `nodes` in each region. Leaving the block removes it, and kills the processes in it."""
    flat = lan.up(tag, regions * nodes)
    with contextlib.ExitStack() as stack:
        stack.callback(lan.down, tag)
        layout = Layout(tag, regions, nodes, flat.subnet)
        members = [node for region in layout.region_numbers() for node in layout.nodes_of(region)]
        namespaces = dict(zip(members, map(flat.namespace_of, flat.nodes_of()), strict=True))
        devices: dict[str, int] = {}
        for node, namespace in namespaces.items():
            system.ip(f"-n {namespace} link del peer")
            devices[node.peer_ip] = switch.open_device(namespace, node.peer_ip)
            stack.callback(os.close, devices[node.peer_ip])
        command = [sys.executable, switch.__file__]
        command += [f"{address}={device}" for address, device in devices.items()]
        with subprocess.Popen(command, stdin=subprocess.PIPE, bufsize=0, pass_fds=list(devices.values())) as process:
            assert process.stdin is not None
            yield Mesh(tag, regions, nodes, flat.subnet, namespaces, process.stdin)
