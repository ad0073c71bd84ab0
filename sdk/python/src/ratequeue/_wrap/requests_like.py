"""Sends a request of ``requests`` with one lease for each attempt, including the retries inside urllib3."""

from __future__ import annotations

import functools
from typing import Any, Callable, Optional

import requests
from requests.adapters import BaseAdapter
from urllib3.exceptions import MaxRetryError
from urllib3.util import Retry

from .._sync import attempts
from .._sync.client import Client
from .._sync.functions import shared
from .._sync.lease import Lease
from ..errors import RateQueueError
from . import layers
from .attempt import Attempt
from .outgoing import Outgoing
from .patches import shallow_copy
from .policy import Policy, content_of, is_repeatable
from .urllib3_response import Held, edit, ending, release_with_body

SendVia = Callable[[Any, requests.PreparedRequest], requests.Response]
"""Sends a request through an adapter."""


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
            self._policy, self._adapter, request, stream, lambda via, sent: via.send(sent, stream, *args, **kwargs)
        )
        response.connection = self  # type: ignore[assignment]  # Digest authentication resends through it.
        return response

    def close(self) -> None:
        self._adapter.close()


class _Attempts:
    """The consecutive attempts of one request."""

    def __init__(self, client: Client, first: Attempt, lease: Lease) -> None:
        self._client = client
        self._first = first
        self._outer = list(layers.outer())
        self.held = Held(client, first, lease)
        self.rejection: Optional[RateQueueError] = None

    def acquire_next(self) -> None:
        try:
            # A retry begins while the first attempt is being sent, whose lease does not pay for it.
            with layers.inside(self._outer):
                granted = attempts.acquire_any(self._client, [self._first.again()], self._first.options)
            self.held = Held(self._client, *granted)
        except RateQueueError as error:
            self.rejection = error
            raise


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
                self.attempts.held.discard(response, error)
            raise
        self.attempts.held.discard(response, error)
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
    send_via: SendVia,
) -> requests.Response:
    """Sends a request under a lease. ``send_via`` gets ``adapter`` and ``request``, or copies of them."""
    outgoing = policy.plan(request, request.method or "", request.url or "", content_of(request.body))
    first = outgoing.attempt
    lease = None if first is None else attempts.acquire(policy.client(Client, shared), first)
    if first is None or lease is None:
        return _transmit(outgoing, adapter, request, send_via)

    client: Client = policy.client(Client, shared)
    sent = _Attempts(client, first, lease)
    try:
        retry = getattr(adapter, "max_retries", None)
        if isinstance(retry, Retry) and retry.total != 0:
            adapter = shallow_copy(adapter)
            adapter.max_retries = shallow_copy(retry, _leased_retry(type(retry)))  # type: ignore[arg-type]
            adapter.max_retries.attempts = sent
        response = _transmit(outgoing, adapter, request, send_via)
        reader = sent.held.receive(response.status_code, response.headers)
        usage_filter = outgoing.usage_filter(response.status_code, response.headers)
        is_read = reader.needs_error_body or outgoing.error_bytes(response.status_code)
        if stream and not is_read and hasattr(response.raw, "release_conn"):
            release_with_body(response.raw, reader, sent.held)
            if usage_filter is not None:
                edit(response.raw, b"", usage_filter)
                response.headers.pop("content-length", None)
            return response
        reader.feed(response.content or b"")
        if usage_filter is not None:
            response._content = usage_filter.push(response.content or b"") + usage_filter.flush()
    except BaseException as error:
        sent.held.release(ending(error))
        if sent.rejection is not None:
            # requests reports a WaitTimeout, which is an OSError, as a connection error.
            raise sent.rejection from None
        raise
    sent.held.release("eof")
    return response


def _transmit(
    outgoing: Outgoing, adapter: Any, request: requests.PreparedRequest, send_via: SendVia
) -> requests.Response:
    """Returns the response that counts, which refers to the application's unchanged request."""
    while True:
        changed = request
        if (changes := outgoing.changes(is_repeatable(request.body))) is not None:
            changed = shallow_copy(request)
            changed.headers = changes.headers(request.headers)
            changed.body = request.body if changes.body is None else changes.body
        with outgoing.sending():
            response = send_via(adapter, changed)
        # Redirects and authentication build their requests from it.
        response.request = request
        body = response.content if outgoing.error_bytes(response.status_code) else b""
        if not outgoing.repeats(response.status_code, response.headers, body or b"", is_repeatable(request.body)):
            return response
        response.close()
