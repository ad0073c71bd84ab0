"""The share of the process's file descriptors that the client may use. The rest is left to the application."""

from __future__ import annotations

import sys

ASSUMED_LIMIT = 1024
"""Used where the limit cannot be read."""
LONG_POLLS_MAX = 1024
CONNECTIONS_PER_NODE_MAX = 256


def _limit() -> int:
    if sys.platform == "win32":
        return ASSUMED_LIMIT
    import resource

    soft = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return sys.maxsize if soft == resource.RLIM_INFINITY else soft


def long_polls() -> int:
    """Returns the number of concurrent long polls in this process: a quarter of the descriptors."""
    return max(1, min(_limit() // 4, LONG_POLLS_MAX))


def connections_per_node(nodes: int) -> int:
    """Returns the number of other requests that a runner sends to one node at a time: an eighth for all nodes."""
    return max(2, min(_limit() // 8 // nodes, CONNECTIONS_PER_NODE_MAX))
