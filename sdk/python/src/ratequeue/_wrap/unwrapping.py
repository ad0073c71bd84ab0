"""Hooks that bring RateQueue's errors past libraries which take them for their own connection errors.

``WaitTimeout`` is a ``TimeoutError``, and so an ``OSError``. requests, botocore and azure-core wrap such an error, and
google-genai retries it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

from ..errors import RateQueueError, WaitTimeout


class _Hidden(Exception):
    """Carries a ``WaitTimeout`` through a retry loop."""


@contextlib.contextmanager
def own_errors() -> Iterator[None]:
    """Raises RateQueue's error in place of one that wraps it."""
    try:
        yield
    except Exception as error:
        causes = (*error.args, getattr(error, "kwargs", {}).get("error"), getattr(error, "inner_exception", None))
        own = next((cause for cause in causes if isinstance(cause, RateQueueError)), None)
        if own is None:
            raise
        raise own from None


@contextlib.contextmanager
def _hidden_timeouts() -> Iterator[None]:
    try:
        yield
    except WaitTimeout as error:
        raise _Hidden(error) from None


def hook_send(send: Any) -> Any:
    return own_errors()(send)


def hook_async_send(send: Any) -> Any:
    async def sending(*args: Any, **kwargs: Any) -> Any:
        with own_errors():
            return await send(*args, **kwargs)

    return sending


def hook_attempt(attempt: Any) -> Any:
    """Returns the replacement of a method that a retry loop calls. The method around that loop needs :func:`hook_send`."""
    return _hidden_timeouts()(attempt)


def hook_async_attempt(attempt: Any) -> Any:
    async def attempting(*args: Any, **kwargs: Any) -> Any:
        with _hidden_timeouts():
            return await attempt(*args, **kwargs)

    return attempting
