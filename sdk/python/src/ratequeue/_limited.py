"""Support for the decorators and adapters: their options, the load of a call, and the current lease."""

from __future__ import annotations

import functools
import inspect
import weakref
from collections.abc import Coroutine, Iterator, Mapping
from contextvars import ContextVar
from typing import Any, Callable, Optional, TypedDict, Union

from ._core import wire
from ._core.durations import Duration
from ._core.names import Id
from ._core.settings import OnUnavailable, OnWait, Urls, check_on_unavailable
from ._core.wire import Load
from ._lease import BaseLease
from .errors import ConfigurationError

SyncFunction = Callable[..., Any]
AsyncFunction = Callable[..., Coroutine[Any, Any, Any]]

LoadOf = Union[Load, Callable[..., Load]]
"""A load, or a function of the decorated function's arguments that returns one."""
LaneOf = Union[Id, Callable[..., Optional[Id]], None]
"""A lane, or a function that returns one. It receives the same arguments as a function for the load."""


class Options(TypedDict, total=False):
    """The options of :meth:`ratequeue.Client.acquire` that can apply to many calls."""

    timeout: Optional[Duration]
    priority: int
    lane: LaneOf
    ttl: Optional[Duration]
    on_unavailable: OnUnavailable
    metadata: Optional[Mapping[str, str]]
    on_wait: Optional[OnWait]
    retry_timeout: Optional[Duration]


class SharedOptions(Options, total=False):
    """The options of :func:`ratequeue.acquire` that can apply to many calls."""

    api_key: Optional[str]
    base_url: Urls


def checked(caller: str, options: Mapping[str, Any], shared: bool = True) -> dict[str, Any]:
    """Validates options in advance. Raises TypeError or :class:`ConfigurationError`, as an acquire would."""
    if options.get("idempotency_key") is not None:
        raise ConfigurationError("idempotency_key: every call is a separate acquire, so leave the key out")
    for name in options:
        if name not in (SharedOptions if shared else Options).__annotations__ and name != "idempotency_key":
            raise TypeError(f"{caller} got an unexpected keyword argument {name!r}")
    get = options.get
    wire.acquire_request(
        "r", 1, get("timeout"), get("priority"), get("ttl"), None, get("metadata"), get("retry_timeout")
    )
    if get("lane") is not None and not callable(options["lane"]):
        wire.check_lane(options["lane"])
    if options.get("on_unavailable") is not None:
        check_on_unavailable(options["on_unavailable"])
    return dict(options)


def check_callback(name: str, function: Any) -> None:
    """Raises :class:`ConfigurationError` unless ``function`` is None, or can be called from any thread."""
    if function is not None and (not callable(function) or is_coroutine(function)):
        raise ConfigurationError(f"{name} is {name_of(function)}: expected a function that is not async")


def load_of(load: LoadOf, args: Any, kwargs: Any) -> Load:
    return load(*args, **kwargs) if callable(load) else load


def options_of(options: Mapping[str, Any], args: Any, kwargs: Any) -> dict[str, Any]:
    """Returns the options of one call, in which a function for the lane is replaced by its result."""
    lane = options.get("lane")
    return {**options, "lane": lane(*args, **kwargs) if callable(lane) else lane}


def name_of(function: Any) -> str:
    """Returns a callable's name for messages, or its repr if it has none."""
    return getattr(function, "__qualname__", None) or repr(function)


def check_sync_function(function: Any) -> None:
    """Raises :class:`ConfigurationError` for a function that the blocking decorator cannot wrap."""
    reject_generators(function, "acquire")
    if is_coroutine(function):
        raise ConfigurationError(f"{name_of(function)} is async: use limited from ratequeue.aio")


def check_async_function(function: Any) -> None:
    """Raises :class:`ConfigurationError` for a function that the asyncio decorator cannot wrap."""
    reject_generators(function, "acquire")
    if not is_coroutine(function):
        raise ConfigurationError(f"{name_of(function)} is not a coroutine function: use limited from ratequeue")


def is_coroutine(function: Any) -> bool:
    """Returns True for a coroutine function, or an object whose ``__call__`` is one."""
    return any(map(inspect.iscoroutinefunction, _call_targets(function)))


def reject_generators(function: Any, remedy: str) -> None:
    """Rejects generator functions, whose body would run after a decorator has returned."""
    for kind, is_kind in (("a", inspect.isgeneratorfunction), ("an asynchronous", inspect.isasyncgenfunction)):
        if any(map(is_kind, _call_targets(function))):
            raise ConfigurationError(f"{name_of(function)} is {kind} generator function: use {remedy} in it instead")


def _call_targets(function: Any) -> tuple[Any, Any]:
    """Returns the function inside any ``functools.partial``, and its type's ``__call__``."""
    while isinstance(function, functools.partial):
        function = function.func
    return function, type(function).__dict__.get("__call__")


_Current = Optional["weakref.ref[BaseLease[Any]]"]
# A weak reference, so that a context does not keep an abandoned lease alive.
_current: ContextVar[_Current] = ContextVar("ratequeue_lease", default=None)


def enter(lease: BaseLease[Any]) -> None:
    """Makes a lease current."""
    lease._enclosing = _current.get()
    _current.set(weakref.ref(lease))


def leave(lease: BaseLease[Any]) -> None:
    """Restores the previous lease if this one is current. A block may be left in a different context."""
    now = _current.get()
    if now is not None and now() is lease:
        _current.set(lease._enclosing)


def enclosing_leases() -> Iterator[BaseLease[Any]]:
    """Yields the unreleased leases of the enclosing blocks and decorated functions, innermost first."""
    reference = _current.get()
    while reference is not None and (lease := reference()) is not None:
        if not (lease.released or lease._state.inherited):
            yield lease
        reference = lease._enclosing


def current_lease() -> BaseLease[Any]:
    """Returns the lease of the innermost ``acquire`` block or ``@limited`` function.

    Tasks and ``asyncio.to_thread`` inherit the lease of the code that started them; thread pools do not. Raises
    :class:`~ratequeue.ConfigurationError` if there is none.
    """
    lease = None if (current := _current.get()) is None else current()
    if lease is None:
        raise ConfigurationError(
            "there is no current lease: call this inside an acquire block or a @limited function; for a thread pool, pass "
            "the lease or submit contextvars.copy_context().run"
        )
    return lease
