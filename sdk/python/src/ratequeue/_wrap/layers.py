"""The limiting layers that the current request has passed.

One request may pass a wrapped client, the hook of httpx and the hook of aiohttp. Only the first layer takes a lease of a given
resource, and only the first lease with a spend is billed. If none has one, the first with a ``cost`` is.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Callable, NamedTuple, Optional

from .._core.responses import LeaseView
from .controls import Controls


class Layer(NamedTuple):
    policy: object
    """The ``key`` of the layer's policy."""
    options: Mapping[str, Any]
    controls: Controls
    """The headers that the layer has removed from the request."""
    lease: Optional[LeaseView] = None
    nodes: Sequence[str] = ()
    """The URLs of the cluster that has granted the lease."""
    on_paid: Optional[Callable[[list[str]], None]] = None
    """Set if only a ``cost`` prices the lease. Takes the budgets of an inner lease that pays instead."""

    @property
    def pays(self) -> bool:
        """True if the lease has a spend from prices. A ``cost`` alone may yield nothing."""
        return self.lease is not None and self.lease.spend is not None


handed: ContextVar[Optional[list[Any]]] = ContextVar("ratequeue_handed", default=None)
"""The attempt and the lease that a pool has acquired for the next request. The transport takes them out of the list."""
_passed: ContextVar[Sequence[Layer]] = ContextVar("ratequeue_passed", default=())


@contextmanager
def inside(stack: Iterable[Layer]) -> Iterator[None]:
    """Makes ``stack`` the outer layers of the requests in a block."""
    passed = list(stack)
    token = _passed.set(passed)
    try:
        yield
    finally:
        _passed.reset(token)
        # A task that was started meanwhile has inherited the list, and its later requests are its own.
        passed.clear()


def outer() -> Sequence[Layer]:
    """Returns the layers that the request has passed, outermost first."""
    return _passed.get()


def has_passed(policy: object) -> bool:
    return any(layer.policy is policy for layer in outer())


def of_cluster(nodes: Sequence[str]) -> list[Layer]:
    """Returns the outer layers that hold a lease from a cluster with one of these nodes."""
    return [layer for layer in outer() if any(node in nodes for node in layer.nodes)]


def is_leased(nodes: Sequence[str], resource: str) -> bool:
    return any(layer.lease and layer.lease.resource == resource for layer in of_cluster(nodes))


def paid(stack: Iterable[Layer]) -> Optional[list[str]]:
    """Returns the budgets that the paying layers have charged, or None if no layer pays."""
    leases = [layer.lease for layer in stack if layer.lease and layer.pays]
    return list(dict.fromkeys(name for lease in leases for name in lease.budgets or ())) if leases else None
