"""The probes of nodes, which no request waits for. Requests start them, so an idle client sends none.

``/readyz`` decides whether the client returns to a node. ``/healthz`` decides whether a node is reachable at all. The timeout
of an acquire cannot show that, because a healthy node is silent too while it waits for a lost region.
"""

from __future__ import annotations

from typing import Callable, Optional

from .effects import Flow, Probe, Send
from .nodes import Nodes
from .wire import Request, Response

TIMEOUT = 1.0

Clock = Callable[[], float]


def fail_back(nodes: Nodes, clock: Clock) -> Flow[None]:
    """Returns to the first URL whose node is ready."""
    for url in nodes.urls:
        sent = clock()
        reply = yield Send(url, Request("GET", "/readyz"), TIMEOUT)
        if isinstance(reply, Response) and reply.status == 200:
            nodes.responded(url, sent, clock())
            nodes.fail_back(url, clock())
            return


def follow_hint(nodes: Nodes, subject: Optional[str], leader: Optional[str], clock: Clock) -> Flow[None]:
    """Routes a subject to its leader. A suspect leader is probed instead, and stays suspect until it is ready."""
    now = clock()
    if (suspect := nodes.renew_suspicion(leader, now)) is not None:
        yield Probe(_check_ready(nodes, suspect, clock))
    else:
        nodes.prefer(subject, leader, now)


def check_all(nodes: Nodes, clock: Clock) -> Flow[None]:
    """Starts to check which nodes are reachable, unless that was done recently."""
    if nodes.claim_check(clock()):
        for url in nodes.urls:
            yield Probe(_check_reachable(nodes, url, clock))


def _check_ready(nodes: Nodes, url: str, clock: Clock) -> Flow[None]:
    sent = clock()
    if (yield from _passes(nodes, url, "/readyz")):
        nodes.responded(url, sent, clock())


def _check_reachable(nodes: Nodes, url: str, clock: Clock) -> Flow[None]:
    sent = clock()
    if (yield from _passes(nodes, url, "/healthz")):
        nodes.reachable(url, clock())
    else:
        nodes.unreachable(url, sent, clock())


def _passes(nodes: Nodes, url: str, path: str) -> Flow[bool]:
    """Sends a probe. Fails at once if the last one is still running, as in a DNS lookup, which has no timeout."""
    token = object()
    if nodes.probing.setdefault((url, path), token) is not token:
        return False
    try:
        reply = yield Send(url, Request("GET", path), TIMEOUT)
    finally:
        del nodes.probing[url, path]
    # A gateway may hide the path.
    return isinstance(reply, Response) and reply.status < 500
