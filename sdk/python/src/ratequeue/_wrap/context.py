"""The state of the current thread or task: its acquire options, and the leases of the request that it is sending."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar, Token
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Optional

from .. import _limited
from .._core.log import warn_once

if TYPE_CHECKING:
    from typing_extensions import Unpack

current: ContextVar[Mapping[str, Any]] = ContextVar("ratequeue_options", default=MappingProxyType({}))
handed: ContextVar[Optional[list[Any]]] = ContextVar("ratequeue_handed", default=None)
"""The attempt and the lease that a pool has acquired for the next request. The transport takes them out of the list."""
_passed: ContextVar[Sequence[object]] = ContextVar("ratequeue_passed", default=())
_LEFT_CONTEXT = (
    "a ratequeue.options block ended in another context, so its lane and other options did not apply after its first yield. "
    "With FastAPI or Starlette, set them in an async def dependency"
)


class _Block(dict[str, Any]):
    """The options inside one block. Blocks in generators can end in any order, and in another context."""

    def __init__(self, outer: Mapping[str, Any], overrides: Mapping[str, Any]) -> None:
        super().__init__(outer, **overrides)
        self.outer = outer

    def leave(self, token: Token[Mapping[str, Any]], is_closed: bool) -> None:
        """Restores the outer options. ``is_closed`` means that the block's generator was closed before its end."""
        inner, found = None, current.get()
        while found is not self and isinstance(found, _Block):
            inner, found = found, found.outer
        if found is not self:
            if not is_closed:
                warn_once("options", _LEFT_CONTEXT)
        elif is_closed and inner is not None:
            # The garbage collector may close a generator in the middle of another tenant's block.
            inner.outer = self.outer
        else:
            outer = self.outer
            # The block's own context may still need the link. Otherwise it goes, so that a succession of tasks forms no chain.
            with suppress(ValueError):
                current.reset(token)
                self.outer = {}
            current.set(outer)


@contextmanager
def options(**overrides: Unpack[_limited.Options]) -> Iterator[None]:
    """Overrides the acquire options of ``install``, wrapped clients and adapters, for the requests sent inside the block.

        with ratequeue.options(lane=tenant_id, priority=2):
            client.chat.completions.create(...)

    Blocks nest, and also work in coroutines. Tasks started inside the block inherit the options; pool threads do not.
    ``metadata`` replaces that of the client or of an outer block as a whole, so repeat any key that selects a budget.
    """
    block, is_closed = _Block(current.get(), _limited.checked("options", overrides, shared=False)), False
    token = current.set(block)
    try:
        yield
    except GeneratorExit:
        is_closed = True
        raise
    finally:
        block.leave(token, is_closed)


@contextmanager
def sending(policy: object, nodes: Iterable[str] = (), resource: Optional[str] = None) -> Iterator[None]:
    """Tells the inner layers of a request that ``policy`` has been applied, and which lease it took, if any.

    One request may pass a wrapped client, the hook of httpx and the hook of aiohttp. Only the first takes a lease of a resource.
    """
    passed = [*_passed.get(), policy, *((node, resource) for node in nodes)]
    token = _passed.set(passed)
    try:
        yield
    finally:
        _passed.reset(token)
        # A task that was started meanwhile has inherited the list, and its later requests are its own.
        passed.clear()


def has_passed(policy: object) -> bool:
    return policy in _passed.get()


def is_leased(nodes: Iterable[str], resource: str) -> bool:
    """Returns True if an outer layer holds a lease of this resource, from a cluster with one of these nodes."""
    passed = _passed.get()
    return any((node, resource) in passed for node in nodes)
