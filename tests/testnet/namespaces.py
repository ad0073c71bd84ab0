"""Creates and removes the namespaces of a network, with the bridge over which clients reach the nodes.

    root namespace        TAGwan              TAGrR (all nodes of region R), or TAGnN (one node)
      TAG ---------- http (bridge) ---------- http  198.19.x.y

lan.py and router.py each add a device `peer` to every namespace, for the traffic between nodes.
"""

import signal
from contextlib import suppress

import layout
import system
from launcher import Failed
from layout import Layout
from system import ip


def free_subnet(tag: str) -> str:
    """Returns a free subnet for a new network. Fails without root, or if the tag is in use."""
    system.check_able()
    if any(layout.is_namespace_of(tag, name) for name in system.namespaces()):
        raise Failed(f"the tag {tag} is in use: choose another, or run net.py down --tag {tag}")
    return layout.choose_subnet(tag, system.addresses())


def create(plan: Layout) -> None:
    tag, hub = plan.tag, plan.router
    ip(f"netns add {hub}")
    ip(f"-n {hub} link add http up type bridge")
    ip(f"link add {tag} up type veth peer name root netns {hub}")
    ip(f"-n {hub} link set root master http up")
    ip(f"addr add {plan.root_ip}/27 dev {tag}")
    for number, (namespace, nodes) in enumerate(plan.nodes_by_namespace().items(), 1):
        ip(f"netns add {namespace}")
        ip(f"-n {hub} link add h{number} type veth peer name http netns {namespace}")
        ip(f"-n {hub} link set h{number} master http up")
        # Over the bridge, a namespace reaches only the root namespace.
        ip(f"-n {hub} link set h{number} type bridge_slave isolated on")
        for node in nodes:
            ip(f"-n {namespace} addr add {node.http_ip}/27 dev http")
        for device in ("lo", "http"):
            ip(f"-n {namespace} link set {device} up")


def remove(tag: str) -> None:
    """Removes whatever exists of a network, and kills the processes in it."""
    if system.namespace_exists(layout.router(tag)):
        with suppress(Failed):
            ip(f"-n {layout.router(tag)} link del root")
    for namespace in system.namespaces():
        if layout.is_namespace_of(tag, namespace):
            with suppress(Failed):
                for pid in ip(f"netns pids {namespace}").split():
                    system.end_process(int(pid), signal.SIGKILL)
            ip(f"netns del {namespace}")
