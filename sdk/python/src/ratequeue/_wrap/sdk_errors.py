"""Passes RateQueue's errors through the SDKs that Stainless generates, such as those of OpenAI, Anthropic and Groq.

These SDKs retry a foreign exception from their HTTP client, and report it as a connection error. There are two ways past that:

    OpenAI, Anthropic   re-raise their own errors, so the error gains such a base class.
    the others          call ``raise_for_status`` outside their retry loop, so they get a response that raises the error there.

A request that a quota has blocked also raises the SDK's ``RateLimitError``, to which frameworks react with their fallback
model. A budget's error is not one, because the tenant's cap applies whichever model serves it.
"""

from __future__ import annotations

import functools
import inspect
import math
import sys
from typing import Any, NoReturn, Optional
from urllib.parse import quote

from .._providers.profiles import data
from ..errors import ConfigurationError, LoadTooLarge, RateQueueError, Unavailable, WaitTimeout, _Blocked
from . import httpx_like

_BASES = {"openai": "OpenAIError", "anthropic": "AnthropicError"}


def adapt(error: RateQueueError, request: Any) -> Optional[Any]:
    """Adapts an error to the SDK that is sending an httpx request. Returns a response if the SDK cannot pass it on."""
    package = _calling_package()
    if package not in _BASES and "x-stainless-lang" not in request.headers:
        return None
    if package is not None:
        adopt(error, package, request)
    if package in _BASES:
        return None

    def raise_error() -> NoReturn:
        raise error

    response = _response(error, request)
    response.raise_for_status = raise_error
    return response


def _calling_package() -> Optional[str]:
    """Finds the SDK on the stack. Its headers do not name it reliably, because frameworks replace the user agent."""
    frame = inspect.currentframe()
    while frame is not None:
        package, _, module = str(frame.f_globals.get("__name__")).rpartition(".")
        if module == "_base_client":
            return package
        frame = frame.f_back
    return None


def adopt(error: RateQueueError, package: str, request: Any) -> None:
    """Makes ``error`` also an instance of an SDK's error, with that error's attributes."""
    is_rate_limit = isinstance(error, _Blocked) and error.budget is None
    base = getattr(sys.modules.get(package), "RateLimitError" if is_rate_limit else _BASES.get(package, ""), None)
    if base is None or isinstance(error, base):
        return
    added = {}
    if is_rate_limit:
        response = _response(error, request)
        # The SDKs differ in whether the body is the whole JSON or only its error.
        body = response.json()["error"] if package == "openai" else response.json()
        added = vars(base(str(error), response=response, body=body))
    names = [name for name in added if name not in vars(error)]
    vars(error).update({name: added[name] for name in names}, _of_sdk=(*getattr(error, "_of_sdk", ()), *names))
    error.__class__ = _combined(type(error), base)  # type: ignore[arg-type]


@functools.cache
def _combined(own: type[RateQueueError], base: type[Exception]) -> type[RateQueueError]:
    def reduce(error: RateQueueError) -> Any:
        # The combined class cannot be imported, and the SDK's request has credentials. So a pickle has only RateQueue's part.
        plain = next(kind for kind in own.__mro__ if "__reduce__" not in vars(kind))
        dropped = ("_of_sdk", *getattr(error, "_of_sdk", ()))
        return plain, error.args, {name: value for name, value in vars(error).items() if name not in dropped}

    return type(own.__name__, (own, base), {"__module__": own.__module__, "__reduce__": reduce})


def _response(error: RateQueueError, request: Any) -> Any:
    """Returns an error as a response that must not be retried, like those of the proxy."""
    status, usual_code = _status(error)
    code = error.code or usual_code
    headers = {
        "x-should-retry": "false",
        "ratequeue-error": quote(code),
        **delay_headers(getattr(error, "retry_after", None)),
    }
    body: dict[str, Any] = {
        "error": {"message": f"RateQueue: {error}", "type": "ratequeue_error", "param": None, "code": code}
    }
    if error.budget is not None:
        headers["ratequeue-budget"] = body["budget"] = error.budget
    return httpx_like.library(request).Response(status, headers=headers, json=body, request=request)


def _status(error: RateQueueError) -> tuple[int, str]:
    """RateQueue's own 401 becomes a 500, so that it is not mistaken for the provider's."""
    if isinstance(error, _Blocked):
        return 429, "wait-timeout" if isinstance(error, WaitTimeout) else "limit-exceeded"
    if isinstance(error, Unavailable):
        return 503, "unavailable"
    return (400, "bad-request") if isinstance(error, (LoadTooLarge, ConfigurationError)) else (500, "internal")


def delay_headers(retry_after: Optional[float]) -> dict[str, str]:
    """Returns the headers for a delay in seconds. Some retry loops sleep for any ``Retry-After``, so a long one is left out."""
    if retry_after is None:
        return {}
    ms = math.ceil(round(retry_after * 1000, 3))
    seconds = str(-(-ms // 1000))
    short = {"retry-after": seconds, "retry-after-ms": str(ms)} if ms <= data()["final_retry_after_max_ms"] else {}
    return {"ratequeue-retry-after": seconds, **short}
