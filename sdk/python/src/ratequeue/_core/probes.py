"""The probes of nodes, which no request waits for. Requests start them, so an idle client sends none.

``/readyz`` decides whether the client returns to a node. ``/healthz`` decides whether a node is reachable at all. The timeout
of an acquire cannot show that, because a node that works is silent too while its Raft group is slow.
"""

from __future__ import annotations

from typing import Callable, Optional

from .effects import Flow, Probe, Send
from .nodes import Nodes
from .wire import Request, Response

CHECK_INTERVAL = 2.0
"""The shortest time between two checks of all nodes, in seconds."""
CHECK_INTERVAL_AFTER_TIMEOUT = 0.25
"""Whether a timeout is a failure depends on a response since its attempt was sent, so an older check is of no use."""
TIMEOUT = 1.0
CONNECT_TIME_MAX = 5.0
"""The longest extension of the timeout. A measurement may include a pause of the process."""
_NO_RESPONSE = 504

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


def check_all(nodes: Nodes, clock: Clock, interval: float = CHECK_INTERVAL) -> Flow[None]:
    """Starts to check which nodes are reachable, unless that was done recently."""
    if nodes.claim_check(clock(), interval):
        for url in nodes.urls:
            yield Probe(_check_reachable(nodes, url, clock))


def _check_ready(nodes: Nodes, url: str, clock: Clock) -> Flow[None]:
    sent = clock()
    status = yield from _status(nodes, url, "/readyz", sent)
    if status is not None and status < 500:
        nodes.responded(url, sent, clock(), works=status == 200)


def _check_reachable(nodes: Nodes, url: str, clock: Clock) -> Flow[None]:
    sent = clock()
    if (status := (yield from _status(nodes, url, "/healthz", sent))) is None:
        return
    # A gateway may hide the path.
    if status < 500:
        nodes.reachable(url, clock(), works=status == 200)
    else:
        nodes.unreachable(url, sent, clock())


def _timeout(nodes: Nodes, url: str) -> float:
    """Allows for the probe's new connection, which may be slow while pooled connections work."""
    return TIMEOUT + min(nodes.connect_times.get(url, 0.0), CONNECT_TIME_MAX)


def _status(nodes: Nodes, url: str, path: str, now: float) -> Flow[Optional[int]]:
    """Sends a probe and returns its status, or returns None if the last one is still running.

    Fails at once if the last probe is overdue, as in a DNS lookup, which has no timeout.
    """
    timeout = _timeout(nodes, url)
    token = (now + timeout,)
    if (running := nodes.probing.setdefault((url, path), token)) is not token:
        return None if now < running[0] else _NO_RESPONSE
    try:
        reply = yield Send(url, Request("GET", path), timeout)
    finally:
        del nodes.probing[url, path]
    return reply.status if isinstance(reply, Response) else _NO_RESPONSE
