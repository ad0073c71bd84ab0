"""Sends a request of ``requests`` with one lease for each attempt, including the retries inside urllib3."""

from __future__ import annotations

import contextlib
import functools
import ssl
import weakref
from collections.abc import Iterator
from typing import Any, Callable, Optional

import requests
from requests.adapters import BaseAdapter
from urllib3.exceptions import ConnectTimeoutError, MaxRetryError
from urllib3.util import Retry

from .._providers.exchange import Ending
from .._providers.response import ProviderResponse
from .._sync import attempts
from .._sync.client import Client
from .._sync.functions import shared
from .._sync.lease import Lease
from ..errors import RateQueueError
from .clients import shallow_copy
from .policy import ERROR_BODY_MAX, Attempt, Policy

WRAPPERS_MAX = 5
"""Depth to which an exception is searched for its cause."""


class LeasedAdapter(BaseAdapter):
    """Limits one adapter of a wrapped session."""

    def __init__(self, policy: Policy, adapter: BaseAdapter) -> None:
        super().__init__()
        self._policy = policy
        self._adapter = adapter

    def send(
        self, request: requests.PreparedRequest, stream: bool = False, *args: Any, **kwargs: Any
    ) -> requests.Response:
        response = send(
            self._policy, self._adapter, request, stream, lambda via: via.send(request, stream, *args, **kwargs)
        )
        response.connection = self  # type: ignore[assignment]  # Digest authentication resends through it.
        return response

    def close(self) -> None:
        self._adapter.close()


class _Held:
    """An attempt and its lease."""

    def __init__(self, client: Client, attempt: Attempt, lease: Lease) -> None:
        self._client = client
        self._attempt = attempt
        self._lease = lease

    def receive(self, status: int, headers: Any) -> ProviderResponse:
        return attempts.receive(self._client, self._attempt, self._lease, status, headers)

    def report_early(self) -> None:
        self._attempt.report_early(self._lease)

    def release(self, ending: Ending) -> None:
        self._attempt.finish(self._lease, ending)
        self._lease._release(wait=False)


class _Attempts:
    """The consecutive attempts of one request."""

    def __init__(self, client: Client, first: Attempt, lease: Lease) -> None:
        self._client = client
        self._first = first
        self.held = _Held(client, first, lease)
        self.rejection: Optional[RateQueueError] = None

    def discard(self, response: Any, error: Optional[BaseException]) -> None:
        """Ends an attempt whose urllib3 response, if it has one, never reaches the application."""
        if response is not None:
            reader = self.held.receive(response.status, response.headers)
            if reader.needs_error_body:
                with contextlib.suppress(Exception):
                    reader.feed(response.read(ERROR_BODY_MAX, decode_content=True))
        self.held.release("broken" if error is None else _ending(error))

    def acquire_next(self) -> None:
        try:
            self.held = _Held(
                self._client, *attempts.acquire_any(self._client, [self._first.again()], self._first.options)
            )
        except RateQueueError as error:
            self.rejection = error
            raise


def _ending(error: BaseException) -> Ending:
    """Returns how an exception ends an exchange. requests and urllib3 each wrap the cause."""
    cause: Any = error
    for _ in range(WRAPPERS_MAX):
        # A refused connection and a failed name lookup are kinds of ConnectTimeoutError.
        if isinstance(cause, (ConnectTimeoutError, ssl.SSLCertVerificationError)):
            return "unsent"
        arguments = getattr(cause, "args", ())
        cause = getattr(cause, "reason", None) or next(
            (each for each in arguments if isinstance(each, Exception)), None
        )
    return "broken" if isinstance(error, Exception) else "closed"


class _LeasedRetry(Retry):
    """Hooks into urllib3's retry loop, which calls ``increment`` after an attempt and ``sleep`` before the next."""

    attempts: _Attempts

    def new(self, **changes: Any) -> Any:
        retry = super().new(**changes)
        retry.attempts = self.attempts
        return retry

    def increment(
        self, method: Any = None, url: Any = None, response: Any = None, error: Any = None, *args: Any, **kwargs: Any
    ) -> Any:
        try:
            retry = super().increment(method, url, response, error, *args, **kwargs)
        except MaxRetryError:
            if self.raise_on_status:
                self.attempts.discard(response, error)
            raise
        self.attempts.discard(response, error)
        return retry

    def sleep(self, response: Any = None) -> None:
        super().sleep(response)
        self.attempts.acquire_next()


@functools.cache
def _leased_retry(kind: type[Retry]) -> type[Retry]:
    return _LeasedRetry if kind is Retry else type(kind.__name__, (_LeasedRetry, kind), {})


def send(
    policy: Policy,
    adapter: Any,
    request: requests.PreparedRequest,
    stream: bool,
    send_via: Callable[[Any], requests.Response],
) -> requests.Response:
    """Sends a request under a lease. ``send_via`` sends it through ``adapter`` or a copy of it."""
    body = request.body.encode("utf-8", "surrogatepass") if isinstance(request.body, str) else request.body
    first = policy.attempt(request, request.method or "", request.url or "", body if isinstance(body, bytes) else b"")
    lease = None if first is None else attempts.acquire(policy.client(Client, shared), first)
    if first is None or lease is None:
        return send_via(adapter)

    sent = _Attempts(policy.client(Client, shared), first, lease)
    try:
        retry = getattr(adapter, "max_retries", None)
        if isinstance(retry, Retry) and retry.total != 0:
            adapter = shallow_copy(adapter)
            adapter.max_retries = shallow_copy(retry, _leased_retry(type(retry)))  # type: ignore[arg-type]
            adapter.max_retries.attempts = sent
        response = send_via(adapter)
        reader = sent.held.receive(response.status_code, response.headers)
        if stream and not reader.needs_error_body and hasattr(response.raw, "release_conn"):
            _release_with_body(response.raw, reader, sent.held)
            return response
        reader.feed(response.content or b"")
    except BaseException as error:
        sent.held.release(_ending(error))
        if sent.rejection is not None:
            # requests reports a WaitTimeout, which is an OSError, as a connection error.
            raise sent.rejection from None
        raise
    sent.held.release("eof")
    return response


def _release_with_body(raw: Any, reader: ProviderResponse, held: _Held) -> None:
    """Inspects a streamed urllib3 response, and releases the lease at the end of the body or when it is closed.

    Only the response refers to the lease, and without a cycle, so dropping the response drops the lease at once.
    """
    weak = weakref.ref(raw)
    overridden = {name: vars(raw).get(name) for name in ("stream", "release_conn")}
    reading = False

    def call(name: str, *args: Any, **kwargs: Any) -> Any:
        if (method := overridden[name]) is not None:
            return method(*args, **kwargs)
        raw = weak()
        return None if raw is None else getattr(type(raw), name)(raw, *args, **kwargs)

    def stream(*args: Any, **kwargs: Any) -> Iterator[bytes]:
        nonlocal reading
        chunks = call("stream", *args, **kwargs)
        while True:
            # urllib3 releases the connection before it returns the last chunk, which holds the usage.
            reading = True
            try:
                chunk = next(chunks, None)
            except BaseException as error:
                held.release(_ending(error))
                raise
            finally:
                reading = False
            if chunk is None:
                held.release("eof")
                return
            reader.feed(chunk)
            held.report_early()
            yield chunk

    def release_conn() -> None:
        try:
            call("release_conn")
        finally:
            if not reading:
                held.release("closed")

    raw.release_conn = release_conn
    if reader.reading:
        raw.stream = stream
