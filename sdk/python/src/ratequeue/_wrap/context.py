"""The options of the current thread or task."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Awaitable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar, Token
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Callable, Optional, TypeVar, cast

from .. import _limited
from .._core.log import warn_once
from .._core.names import Id
from .._core.wire import check_metadata
from .._release_info import OnRelease

if TYPE_CHECKING:
    from typing_extensions import Unpack

F = TypeVar("F", bound=Callable[..., Any])

current: ContextVar[Mapping[str, Any]] = ContextVar("ratequeue_options", default=MappingProxyType({}))
"""The options of an acquire. ``on_release``, if present, is a tuple of functions."""
_LEFT_CONTEXT = (
    "a ratequeue.options block ended in another context, so its lane and other options did not apply after its first yield. "
    "With FastAPI or Starlette, set them in an async def dependency"
)


def merged(outer: Mapping[str, Any], inner: Mapping[str, Any]) -> dict[str, Any]:
    """Applies overrides. Metadata and callbacks add up, because a lost one would change a budget or silence a ledger."""
    options = {**outer, **inner}
    if outer.get("metadata") and "metadata" in inner:
        options["metadata"] = {**outer["metadata"], **(inner["metadata"] or {})}
    if "on_release" in outer and "on_release" in inner:
        added = (each for each in inner["on_release"] if each not in outer["on_release"])
        options["on_release"] = (*outer["on_release"], *added)
    return options


def with_callback(options: Mapping[str, Any], on_release: Optional[OnRelease]) -> Mapping[str, Any]:
    _limited.check_callback("on_release", on_release)
    return options if on_release is None else {**options, "on_release": (on_release,)}


def completed(
    block: Mapping[str, Any], lane: Optional[Id], priority: Optional[int], metadata: Optional[Mapping[str, str]]
) -> tuple[Optional[Id], Optional[int], Optional[Mapping[str, str]]]:
    """Completes the arguments of an acquire with the options of its block."""
    # A function for the lane needs an HTTP request.
    if lane is None and not callable(block.get("lane")):
        lane = block.get("lane")
    if block.get("metadata"):
        metadata = {**block["metadata"], **(check_metadata(metadata) if metadata else {})}
    return lane, block.get("priority") if priority is None else priority, metadata


class _Block(dict[str, Any]):
    """The options inside one block. Blocks in generators can end in any order, and in another context."""

    def __init__(self, outer: Mapping[str, Any], overrides: Mapping[str, Any]) -> None:
        super().__init__(merged(outer, overrides))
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


class OptionsBlock:
    """The result of :func:`options`: a context manager that can be entered once, or a decorator."""

    def __init__(self, overrides: Mapping[str, Any]) -> None:
        self._overrides = overrides
        self._manager = _applied(overrides)

    def __enter__(self) -> None:
        self._manager.__enter__()

    def __exit__(self, *exception: Any) -> Optional[bool]:
        return self._manager.__exit__(*exception)

    def __call__(self, function: F) -> F:
        _limited.reject_generators(function, "`with ratequeue.options`")

        def blocking(*args: Any, **kwargs: Any) -> Any:
            with _applied(self._overrides):
                result = function(*args, **kwargs)
            # Another decorator may hide a coroutine function.
            return self._around(result) if inspect.iscoroutine(result) else result

        async def asynchronous(*args: Any, **kwargs: Any) -> Any:
            return await blocking(*args, **kwargs)

        return cast(F, functools.wraps(function)(asynchronous if _limited.is_coroutine(function) else blocking))

    async def _around(self, coroutine: Awaitable[Any]) -> Any:
        with _applied(self._overrides):
            return await coroutine


def options(*, on_release: Optional[OnRelease] = None, **overrides: Unpack[_limited.Options]) -> OptionsBlock:
    """Sets the options of the requests inside a block, or inside a decorated function or coroutine function.

        with ratequeue.options(lane=tenant_id, priority=2):
            client.chat.completions.create(...)

    The options override those of ``install``, wrapped clients and adapters. ``acquire``, ``try_acquire`` and ``limited`` take
    only the lane, the priority and the metadata, and their own arguments win.

    Blocks nest. ``metadata`` is merged by key, and ``on_release`` (see :func:`wrap`) is called in addition to any other. Tasks
    started inside the block inherit the options; pool threads do not.
    """
    return OptionsBlock(with_callback(_limited.checked("options", overrides, shared=False), on_release))


@contextmanager
def _applied(overrides: Mapping[str, Any]) -> Iterator[None]:
    block, is_closed = _Block(current.get(), overrides), False
    token = current.set(block)
    try:
        yield
    except GeneratorExit:
        is_closed = True
        raise
    finally:
        block.leave(token, is_closed)
