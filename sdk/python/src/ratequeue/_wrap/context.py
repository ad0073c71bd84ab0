"""The state of the current thread or task: its acquire options, and the leases of the request that it is sending."""

from __future__ import annotations

import inspect
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ContextDecorator, contextmanager, suppress
from contextvars import ContextVar, Token
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Callable, Optional, TypeVar

from .. import _limited
from .._core.log import warn_once

if TYPE_CHECKING:
    from typing_extensions import Unpack

F = TypeVar("F", bound=Callable[..., Any])

current: ContextVar[Mapping[str, Any]] = ContextVar("ratequeue_options", default=MappingProxyType({}))
handed: ContextVar[Optional[list[Any]]] = ContextVar("ratequeue_handed", default=None)
"""The attempt and the lease that a pool has acquired for the next request. The transport takes them out of the list."""
_passed: ContextVar[Sequence[object]] = ContextVar("ratequeue_passed", default=())
_LEFT_CONTEXT = (
    "a ratequeue.options block ended in another context, so its lane and other options did not apply after its first yield. "
    "With FastAPI or Starlette, set them in an async def dependency"
)
_NOT_ENTERED = "the result of ratequeue.options() was never entered, so it had no effect: use it in a `with` statement"
_NOT_AROUND_BODY = "ratequeue.options has no effect as a decorator of %s, whose body runs later: use `with` inside it"
_NOT_PASSED = (
    "the acquire of %s ignores the %s of the enclosing ratequeue.options, so a tenant's budget and pause do not apply to it. "
    "Pass %s= to acquire, try_acquire or limited"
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


class OptionsBlock(ContextDecorator):
    """The result of :func:`options`, which logs a warning if it is dropped unused."""

    def __init__(self, overrides: Mapping[str, Any]) -> None:
        self._is_used = False
        self._manager = _applied(overrides)

    def __enter__(self) -> None:
        self._is_used = True
        self._manager.__enter__()

    def __exit__(self, *exception: Any) -> Optional[bool]:
        return self._manager.__exit__(*exception)

    def __call__(self, function: F) -> F:
        self._is_used = True
        decorated = self._manager(function)
        kinds = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
        if any(is_kind(function) and not is_kind(decorated) for is_kind in kinds):
            warn_once(name := _limited.name_of(function), _NOT_AROUND_BODY, name)
        return decorated

    def __del__(self) -> None:
        if not self._is_used:
            warn_once("options", _NOT_ENTERED)


def options(**overrides: Unpack[_limited.Options]) -> OptionsBlock:
    """Overrides the acquire options of ``install``, wrapped clients and adapters, for the requests sent inside the block.

        with ratequeue.options(lane=tenant_id, priority=2):
            client.chat.completions.create(...)

    Blocks nest, and also work in coroutines. Tasks started inside the block inherit the options; pool threads do not.
    ``metadata`` replaces that of the client or of an outer block as a whole, so repeat any key that selects a budget.

    ``acquire``, ``try_acquire`` and ``limited`` ignore the block, and log a warning if they lack its lane or metadata.
    """
    return OptionsBlock(overrides)


@contextmanager
def _applied(overrides: Mapping[str, Any]) -> Iterator[None]:
    block, is_closed = _Block(current.get(), _limited.checked("options", overrides, shared=False)), False
    token = current.set(block)
    try:
        yield
    except GeneratorExit:
        is_closed = True
        raise
    finally:
        block.leave(token, is_closed)


def warn_if_ignored(resource: str, has_lane: bool, metadata: Optional[Mapping[str, str]]) -> None:
    """Logs a warning if an acquire lacks the lane or a metadata key of the enclosing block."""
    block = current.get()
    # A function for the lane takes an HTTP request, and may have returned None for this one.
    if not has_lane and block.get("lane") is not None and not callable(block["lane"]):
        warn_once("lane", _NOT_PASSED, resource, "lane", "lane")
    if block.get("metadata") and any(key not in (metadata or ()) for key in block["metadata"]):
        warn_once("metadata", _NOT_PASSED, resource, "metadata", "metadata")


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


def has_passed_any() -> bool:
    return bool(_passed.get())


def is_leased(nodes: Iterable[str], resource: str) -> bool:
    """Returns True if an outer layer holds a lease of this resource, from a cluster with one of these nodes."""
    passed = _passed.get()
    return any((node, resource) in passed for node in nodes)
