#!/usr/bin/env python3
"""Builds regions from network namespaces, with a delay and partitions between them. Needs root and /dev/net/tun.

    net.py up --tag demo --regions 3 --nodes 3 --rtt-ms 80   prints the addresses as JSON
    net.py cut --tag demo 3                                  partitions region 3, or `all`, from every other
    net.py cut-link --tag demo 1 2                           partitions two regions from each other
    net.py heal --tag demo                                   ends all partitions
    net.py rtt --tag demo 150                                changes the round trip
    net.py status --tag demo
    net.py down --tag demo

Start a node with `ip netns exec NAMESPACE`. Its HTTP address is always reachable from outside, without a delay.
"""

import argparse
import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict
from typing import Any

import layout
import namespaces
import router
import system
from launcher import Failed
from layout import Layout, Node, Usage

State = dict[str, Any]

_CUT_CLIENTS = """
table ip clients {
  chain in { type filter hook input priority filter; iifname "http" drop; }
  chain out { type filter hook output priority filter; oifname "http" drop; }
}
"""


@contextmanager
def running(
    prefix: str, regions: int, nodes: int, rtt_ms: float, has_node_namespaces: bool = False
) -> Iterator[Layout]:
    """Creates a network for this process. Leaving the block removes it, and kills the processes in it."""
    plan = up(f"{prefix}{os.getpid()}", regions, nodes, rtt_ms, os.getpid(), has_node_namespaces)
    try:
        yield plan
    finally:
        down(plan.tag)


def up(tag: str, regions: int, nodes: int, rtt_ms: float, until_pid: int, has_node_namespaces: bool = False) -> Layout:
    """Creates a network, which lasts until `down`, or until the process `until_pid` exits if that is not 0."""
    _check_rtt(rtt_ms)
    plan = Layout(tag, regions, nodes, namespaces.free_subnet(tag), has_node_namespaces)
    command = ["setsid", "--fork", sys.executable, router.__file__, json.dumps(asdict(plan)), str(until_pid)]
    if error := subprocess.check_output(command, stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT, text=True):
        raise Failed(f"cannot create the network: {error}")
    set_rtt(tag, rtt_ms)
    return plan


def down(tag: str) -> None:
    layout.check_tag(tag)
    with suppress(Failed):
        system.end_process(status(tag)["pid"])
    # The router does this too, unless it was killed.
    router.remove(tag)


def cut(tag: str, regions: list[int]) -> State:
    return _update(tag, cut=sorted({*_with_regions(tag, regions)["cut"], *regions}))


def cut_link(tag: str, one: int, other: int) -> State:
    return _update(tag, cut_links=[*_with_regions(tag, [one, other])["cut_links"], sorted((one, other))])


def heal(tag: str) -> State:
    return _update(tag, cut=[], cut_links=[])


def set_rtt(tag: str, rtt_ms: float) -> State:
    _check_rtt(rtt_ms)
    return _update(tag, rtt_ms=rtt_ms)


def set_link(tag: str, source: Node, target: Node, delay_ms: float, loss_percent: float) -> None:
    """Changes one direction between the namespaces of two nodes, until the next change between regions."""
    _update(tag, link=[source.peer_ip, target.peer_ip, delay_ms, loss_percent])


def cut_clients(namespace: str, is_cut: bool) -> None:
    system.nft(namespace, _CUT_CLIENTS if is_cut else "delete table ip clients")


def status(tag: str) -> State:
    return _update(tag)


def _update(tag: str, **changes: object) -> State:
    """Returns the router's state, once the changes are in effect."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
        connection.settimeout(10)
        try:
            connection.connect(router.socket_address(tag))
            connection.send(json.dumps(changes).encode())
            return dict(json.loads(connection.recv(65_536)))
        except (OSError, ValueError) as error:
            raise Failed(f"the network {tag} is not up: {error}") from error


def _with_regions(tag: str, regions: list[int]) -> State:
    """Returns the state of a network that must have these regions."""
    state = status(tag)
    if len(set(regions) & set(range(1, state["regions"] + 1))) != len(regions):
        raise Usage(f"name different regions from 1 to {state['regions']}")
    return state


def _check_rtt(rtt_ms: float) -> None:
    if not 0 <= rtt_ms <= layout.RTT_MAX_MS:
        raise Usage(f"the round trip must be 0 to {layout.RTT_MAX_MS} ms, not {rtt_ms}")


def _run(args: argparse.Namespace) -> State | None:
    match args.command:
        case ["up"]:
            return up(args.tag, args.regions, args.nodes, args.rtt_ms, args.until_pid).as_json()
        case ["cut", "all"]:
            return cut(args.tag, list(range(1, status(args.tag)["regions"] + 1)))
        case ["cut", *regions] if regions:
            return cut(args.tag, list(map(int, regions)))
        case ["cut-link", one, other]:
            return cut_link(args.tag, int(one), int(other))
        case ["rtt", rtt_ms]:
            return set_rtt(args.tag, float(rtt_ms))
        case ["heal" | "status" | "down" as name]:
            return {"heal": heal, "status": status, "down": down}[name](args.tag)
    raise Usage(f"`{' '.join(args.command)}` is not a command: see --help")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("command", nargs="+")
    parser.add_argument("--tag", required=True, help="the network's name: at most 12 letters and digits")
    parser.add_argument("--regions", type=int, default=3)
    parser.add_argument("--nodes", type=int, default=3, help="nodes in each region")
    parser.add_argument("--rtt-ms", type=float, default=80, help="the round trip between any two regions")
    parser.add_argument("--until-pid", type=int, default=0, help="remove the network when this process exits")
    try:
        if state := _run(parser.parse_intermixed_args()):
            print(json.dumps(state))
    except (Usage, ValueError) as error:
        parser.error(str(error))
    except Failed as error:
        sys.exit(f"net.py: {error}")


if __name__ == "__main__":
    main()
