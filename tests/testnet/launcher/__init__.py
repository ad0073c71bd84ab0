"""Starts RateQueue for the Python tests, fault tests and benchmarks. Needs only the standard library.

process.py     runs servers and commands, and waits for conditions
client.py      sends HTTP requests
node.py        a single node on a free port
cluster.py     the cluster file and the nodes' processes, at any addresses
local.py       a cluster on loopback, whose members can change
namespaced.py  a cluster on a network of lan.py or net.py
"""

from .client import Client, retry_until_ok
from .cluster import Cluster, Member
from .local import GLOBAL, Command, LocalCluster, View, leader_of, loopback_member, unique_host
from .node import Node, serve
from .process import (
    BINARY,
    ROOT,
    TIMEOUT_S,
    Failed,
    clean_environment,
    end_on_signals,
    eventually,
    free_ports,
    run,
    running,
    wait_for_port,
)

__all__ = [
    "BINARY",
    "GLOBAL",
    "ROOT",
    "TIMEOUT_S",
    "Client",
    "Cluster",
    "Command",
    "Failed",
    "LocalCluster",
    "Member",
    "Node",
    "View",
    "clean_environment",
    "end_on_signals",
    "eventually",
    "free_ports",
    "leader_of",
    "loopback_member",
    "retry_until_ok",
    "run",
    "running",
    "serve",
    "unique_host",
    "wait_for_port",
]
