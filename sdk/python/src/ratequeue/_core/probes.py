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
CONNECT_TIME_MAX = 5.0
"""The longest extension of the timeout. A measurement may include a pause of the process."""

Clock = Callable[[], float]


def fail_back(nodes: Nodes, clock: Clock) -> Flow[None]:
    """Returns to the first URL whose node is ready."""
    for url in nodes.urls:
        sent = clock()
        reply = yield Send(url, Request("GET", "/readyz"), _timeout(nodes, url))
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
    if (yield from _passes(nodes, url, "/readyz", sent)):
        nodes.responded(url, sent, clock())


def _check_reachable(nodes: Nodes, url: str, clock: Clock) -> Flow[None]:
    sent = clock()
    passed = yield from _passes(nodes, url, "/healthz", sent)
    if passed:
        nodes.reachable(url, clock())
    elif passed is not None:
        nodes.unreachable(url, sent, clock())


def _timeout(nodes: Nodes, url: str) -> float:
    """Allows for the probe's new connection, which may be slow while pooled connections work."""
    return TIMEOUT + min(nodes.connect_times.get(url, 0.0), CONNECT_TIME_MAX)


def _passes(nodes: Nodes, url: str, path: str, now: float) -> Flow[Optional[bool]]:
    """Sends a probe, or returns None if the last one is still running.

    Fails at once if the last probe is overdue, as in a DNS lookup, which has no timeout.
    """
    timeout = _timeout(nodes, url)
    token = (now + timeout,)
    if (running := nodes.probing.setdefault((url, path), token)) is not token:
        return None if now < running[0] else False
    try:
        reply = yield Send(url, Request("GET", path), timeout)
    finally:
        del nodes.probing[url, path]
    # A gateway may hide the path.
    return isinstance(reply, Response) and reply.status < 500
