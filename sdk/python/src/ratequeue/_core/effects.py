"""The effects that a flow yields.

A *flow* is a generator that contains client logic but does no I/O. It yields effects and receives their results. One runner
executes flows with blocking calls and another with asyncio, so each decision is written once.
"""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass
from typing import Any, Callable, Optional, TypeVar, Union

from .outage import Call
from .polls import Waiter
from .wire import NoResponse, Request, Response


@dataclass
class Send:
    """Sends a request to one node. The result is a :class:`Response` or a :class:`NoResponse`."""

    url: str
    request: Request
    timeout: float
    call: Optional[Call] = None
    """Set for the attempts of an acquire, which state their deadline."""

    def cutoff(self) -> float:
        """Returns the seconds, from now, after which the attempt times out if its call has met an overload by then."""
        return self.timeout if self.call is None else min(self.timeout, self.call.cutoff())

    def deadline_ms(self) -> int:
        """Returns the value of the deadline header, for a request that is written now."""
        return int(1000 * (self.timeout if self.request.hold else self.cutoff()))


@dataclass(frozen=True)
class Sleep:
    seconds: float


@dataclass(frozen=True)
class Park:
    """Sleeps until the waiter gets a long-poll slot or is notified, for at most ``seconds``."""

    waiter: Waiter
    seconds: float


@dataclass(frozen=True)
class Progress:
    """Passes the queue position to the ``on_wait`` callback."""

    position: int
    retry_after: float


@dataclass(frozen=True)
class Background:
    """Starts another flow without waiting for it."""

    make: Callable[[], Generator[Any, Any, Any]]
    """Creates the flow. It is called again if the flow is cancelled because its event loop ends."""
    in_thread: bool = False
    """The flow must outlive its client and event loop."""


@dataclass(frozen=True)
class Probe:
    """Starts a flow that only sends, on new connections. Neither closing the client nor exiting waits for it."""

    flow: Generator[Any, Any, None]


Effect = Union[Send, Sleep, Park, Progress, Background, Probe]
Reply = Union[Response, NoResponse, None]
T = TypeVar("T")
Flow = Generator[Effect, Reply, T]
MakeFlow = Callable[[], Flow[Any]]
