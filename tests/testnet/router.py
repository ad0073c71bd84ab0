"""The background process of net.py, which owns a network's namespaces and forwards packets between them.

It reads one JSON request from each connection to its socket, and responds with its state.
"""

import itertools
import json
import os
import socket
import sys
from contextlib import suppress
from typing import Any

import namespaces
from launcher import end_on_signals
from layout import Layout, Node
from switch import Switch, open_device


def socket_address(tag: str) -> str:
    return f"/run/ratequeue-net-{tag}.sock"


def _create(plan: Layout) -> dict[str, int]:
    """Creates the namespaces, and returns the TUN device of each peer address."""
    namespaces.create(plan)
    devices: dict[str, int] = {}
    for namespace, nodes in plan.nodes_by_namespace().items():
        peers = [node.peer_ip for node in nodes]
        devices.update(dict.fromkeys(peers, open_device(namespace, *peers)))
    return devices


def remove(tag: str) -> None:
    namespaces.remove(tag)
    with suppress(FileNotFoundError):
        os.unlink(socket_address(tag))


def _link(state: dict[str, Any], source: Node, target: Node) -> tuple[float, float]:
    """Returns the delay in ms and the loss in percent that the regions of two nodes give their link."""
    if source.region == target.region:
        return 0, 0
    regions = sorted((source.region, target.region))
    is_cut = regions in state["cut_links"] or any(region in state["cut"] for region in regions)
    return state["rtt_ms"] / 2, 100 if is_cut else 0


def _serve(plan: Layout, listener: socket.socket, owner: list[int]) -> None:
    switch = Switch(_create(plan))
    state: dict[str, Any] = {"pid": os.getpid(), "regions": plan.regions, "rtt_ms": 0, "cut": [], "cut_links": []}
    # net.py reads the output to its end, and takes any text for an error.
    for descriptor in (1, 2):
        os.dup2(os.open(os.devnull, os.O_WRONLY), descriptor)
    while switch.forward_until(listener.fileno(), *owner) not in owner:
        with suppress(OSError, ValueError), listener.accept()[0] as connection:
            changes = json.loads(connection.recv(65_536))
            if "link" in changes:
                switch.set_link(*changes["link"])
            elif changes:
                state |= changes
                for source, target in itertools.permutations(plan.all_nodes(), 2):
                    switch.set_link(source.peer_ip, target.peer_ip, *_link(state, source, target))
            connection.send(json.dumps(state).encode())


def main() -> None:
    plan, until_pid = Layout(**json.loads(sys.argv[1])), int(sys.argv[2])
    end_on_signals()
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(socket_address(plan.tag))
        listener.listen()
        try:
            _serve(plan, listener, [os.pidfd_open(until_pid)] if until_pid else [])
        finally:
            remove(plan.tag)


if __name__ == "__main__":
    main()
