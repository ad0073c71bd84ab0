"""The background process of net.py, which owns a network's namespaces and forwards packets between its regions.

    root namespace        TAGwan              TAGrR (all nodes of region R)
      TAG ---------- http (bridge) ---------- http  198.19.x.y
                     switch.py -------------- peer  198.18.R.I

It reads one JSON request from each connection to its socket, and responds with its state.
"""

import itertools
import json
import os
import signal
import socket
import sys
from contextlib import suppress
from typing import Any

import layout
import system
from launcher import Failed, end_on_signals
from layout import Layout
from switch import Switch, open_device
from system import ip


def socket_address(tag: str) -> str:
    return f"/run/ratequeue-net-{tag}.sock"


def _create(plan: Layout) -> dict[str, int]:
    """Creates the namespaces, and returns the TUN device of each peer address."""
    tag, hub, devices = plan.tag, plan.router, {}
    ip(f"netns add {hub}")
    ip(f"-n {hub} link add http up type bridge")
    ip(f"link add {tag} up type veth peer name root netns {hub}")
    ip(f"-n {hub} link set root master http up")
    ip(f"addr add {plan.root_ip}/27 dev {tag}")
    for region in plan.region_numbers():
        namespace, nodes = plan.namespace(region), plan.nodes_of(region)
        ip(f"netns add {namespace}")
        ip(f"-n {hub} link add h{region} type veth peer name http netns {namespace}")
        ip(f"-n {hub} link set h{region} master http up")
        # Over the bridge, a region reaches only the root namespace.
        ip(f"-n {hub} link set h{region} type bridge_slave isolated on")
        for node in nodes:
            ip(f"-n {namespace} addr add {node.http_ip}/27 dev http")
        for device in ("lo", "http"):
            ip(f"-n {namespace} link set {device} up")
        peers = [node.peer_ip for node in nodes]
        devices.update(dict.fromkeys(peers, open_device(namespace, *peers)))
    return devices


def remove(tag: str) -> None:
    """Removes whatever exists of a network, and kills the processes in it."""
    if system.namespace_exists(layout.router(tag)):
        with suppress(Failed):
            ip(f"-n {layout.router(tag)} link del root")
    for namespace in system.namespaces():
        if layout.is_namespace_of(tag, namespace):
            for pid in ip(f"netns pids {namespace}").split():
                system.end_process(int(pid), signal.SIGKILL)
            ip(f"netns del {namespace}")
    with suppress(FileNotFoundError):
        os.unlink(socket_address(tag))


def _serve(plan: Layout, listener: socket.socket, owner: list[int]) -> None:
    switch = Switch(_create(plan))
    nodes = [node for region in plan.region_numbers() for node in plan.nodes_of(region)]
    state: dict[str, Any] = {"pid": os.getpid(), "regions": plan.regions, "rtt_ms": 0, "cut": [], "cut_links": []}
    # net.py reads the output to its end, and takes any text for an error.
    for descriptor in (1, 2):
        os.dup2(os.open(os.devnull, os.O_WRONLY), descriptor)
    while switch.forward_until(listener.fileno(), *owner) not in owner:
        with suppress(OSError, ValueError), listener.accept()[0] as connection:
            state |= json.loads(connection.recv(65_536))
            for source, target in itertools.permutations(nodes, 2):
                link = sorted((source.region, target.region))
                is_cut = link in state["cut_links"] or any(region in state["cut"] for region in link)
                switch.set_link(source.peer_ip, target.peer_ip, state["rtt_ms"] / 2, 100 if is_cut else 0)
            connection.send(json.dumps(state).encode())


def main() -> None:
    plan, until_pid = Layout.from_json(json.loads(sys.argv[1])), int(sys.argv[2])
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
