"""Renews the credentials of a request that has waited in the queue.

An SDK authenticates a request before its HTTP client sees it. A preset then waits for up to ten minutes, but an AWS signature
lasts five. So the hooks here leave with each signed request the means to sign it again. Other credentials cannot be renewed from
below the SDK, which is asked to retry if the provider rejects them.
"""

from __future__ import annotations

import contextlib
import functools
import io
import re
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Any, Callable, Optional

STALE_AFTER = 1.0
"""Seconds of waiting after which credentials count as old."""
_SIGN = "ratequeue_sign"
_CREDENTIALS = ("authorization", "x-amz-security-token")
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


def text(value: Any) -> str:
    return value.decode("latin-1") if isinstance(value, bytes) else str(value)


class Signer:
    """Signs a request of botocore again, by building another one and taking its signature.

    The application's ``before-send`` handlers run only for the first, so their changes must be kept.
    """

    def __init__(self, request: Any, create: Callable[[], Any]) -> None:
        self.create = create
        self._signed = request.headers.copy()

    def has_signed(self, headers: Any) -> bool:
        return "authorization" in self._signed and self._is_unchanged(headers, "authorization")

    def _is_unchanged(self, headers: Any, name: str) -> bool:
        return text(headers.get(name)) == text(self._signed.get(name))

    def renewed(self, headers: Any, fresh: Any) -> Any:
        """Returns the outgoing headers with the signature of ``fresh``, and with the values that it covers."""
        found = re.search("SignedHeaders=([^,]+)", text(fresh.headers.get("authorization")))
        names = {*_CREDENTIALS, *(found[1].split(";") if found else ())}
        renewed = headers.copy()
        for name, value in fresh.headers.items():
            if name.lower() in names and self._is_unchanged(headers, name) and value != self._signed.get(name):
                renewed[name] = text(value)
        return renewed


def _with_signer(request: Any, create: Callable[[], Any]) -> Any:
    body = request.body
    # Signing reads the body, and must be able to rewind it.
    if isinstance(body, (bytes, bytearray, str, type(None))) or (isinstance(body, io.IOBase) and body.seekable()):
        setattr(request, _SIGN, Signer(request, create))
    return request


def hook_create_request(create_request: Any) -> Any:
    """Returns the replacement of botocore's ``Endpoint.create_request``, which builds and signs an attempt."""

    def remembering(*args: Any, **kwargs: Any) -> Any:
        create = functools.partial(create_request, *args, **kwargs)
        return _with_signer(create(), create)

    return remembering


def hook_async_create_request(create_request: Any) -> Any:
    async def remembering(*args: Any, **kwargs: Any) -> Any:
        create = functools.partial(create_request, *args, **kwargs)
        return _with_signer(await create(), create)

    return remembering


@contextlib.contextmanager
def sending(request: Any) -> Iterator[None]:
    """Surrounds the ``send`` of a botocore session, below which only headers are passed on."""
    token = _botocore.set(request)
    try:
        yield
    finally:
        _botocore.reset(token)


def botocore_signer(headers: Any) -> Optional[Signer]:
    """Returns the signer of outgoing headers. A function for load or lane may send another request meanwhile."""
    signer: Optional[Signer] = getattr(_botocore.get(), _SIGN, None)
    return signer if signer is not None and hasattr(headers, "get") and signer.has_signed(headers) else None
