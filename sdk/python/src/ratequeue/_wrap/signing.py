"""Renews the credentials of a request that has waited in the queue.

An SDK authenticates a request before its HTTP client sees it. A preset then waits for up to ten minutes, but an AWS signature
lasts five. So the hooks here leave with each signed request the means to sign it again. Other credentials cannot be renewed from
below the SDK, which is asked to retry if the provider rejects them.
"""

from __future__ import annotations

import functools
from contextvars import ContextVar
from typing import Any, Callable, Optional

STALE_AFTER = 1.0
"""Seconds of waiting after which credentials count as old."""
_SIGN = "ratequeue_sign"
_botocore: ContextVar[Any] = ContextVar("ratequeue_botocore", default=None)
"""The request that botocore is sending."""


def _has_signature(request: Any) -> bool:
    return str(request.headers.get("authorization", "")).startswith("AWS4-")


def remember(request: Any, sign: Callable[[Any], Any]) -> None:
    """Keeps the function that has signed an httpx request."""
    if _has_signature(request):
        request.extensions[_SIGN] = sign


def signer_of(request: Any) -> Optional[Callable[[Any], Any]]:
    # A redirect to another origin keeps the extensions, but drops the signature.
    return request.extensions.get(_SIGN) if _has_signature(request) else None


def allow_retry(request: Any, response: Any) -> None:
    """Makes the OpenAI or Anthropic SDK retry a request whose token was rejected, which fetches a new one."""
    if (
        response.status_code in (401, 403)
        and "x-stainless-lang" in request.headers
        and "authorization" in request.headers
    ):
        response.headers.setdefault("x-should-retry", "true")


def hook_create_request(create_request: Any) -> Any:
    """Returns the replacement of botocore's ``Endpoint.create_request``, which builds and signs an attempt."""

    def remembering(*args: Any, **kwargs: Any) -> Any:
        request = create_request(*args, **kwargs)
        # Signing reads the body, which must not disturb a stream.
        if isinstance(request.body, (bytes, bytearray, str, type(None))):
            setattr(request, _SIGN, functools.partial(create_request, *args, **kwargs))
        return request

    return remembering


def hook_send(send: Any) -> Any:
    """Returns the replacement of botocore's ``URLLib3Session.send``, below which only headers are passed on."""

    def sending(session: Any, request: Any) -> Any:
        token = _botocore.set(request)
        try:
            return send(session, request)
        finally:
            _botocore.reset(token)

    return sending


def fresh_headers(headers: Any) -> Any:
    """Returns the headers of the request that urllib3 is sending, signed again if it is botocore's."""
    request = _botocore.get()
    # A function for load or lane may send a request of its own meanwhile.
    return getattr(request, _SIGN)().headers if hasattr(request, _SIGN) and headers is request.headers else headers
