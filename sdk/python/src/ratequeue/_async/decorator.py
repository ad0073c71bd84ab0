"""The decorator that holds a lease around each call of a function."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from typing import Any, Callable, TypeVar

from .. import _limited
from .._core.wire import Target
from .._limited import AsyncFunction, LoadOf
from .lease import Acquire, Lease

F = TypeVar("F", bound=AsyncFunction)


def holding(
    acquire: Callable[..., Acquire[Lease]], resource: Target, load: LoadOf, options: Mapping[str, Any]
) -> Callable[[F], F]:
    """Returns a decorator that acquires a lease for each call of a function."""

    def decorate(function: F) -> F:
        _limited.check_async_function(function)

        @functools.wraps(function)
        async def wrapper(*args: Any, **kwargs: Any) -> Any:
            async with acquire(
                resource, _limited.load_of(load, args, kwargs), **_limited.options_of(options, args, kwargs)
            ):
                return await function(*args, **kwargs)

        return wrapper  # type: ignore[return-value]

    return decorate
