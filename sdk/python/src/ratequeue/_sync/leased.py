# Generated from _async/leased.py by generate_sync.py. Do not edit.
"""Sends a request of httpx or httpx2 under a lease. It imports neither, because a program may have only one."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Iterator
from typing import Any

from .._runtime.collector import is_collecting
from .._wrap import controls, httpx_like, layers, routes, sdk_errors, signing
from .._wrap.attempt import Attempt
from .._wrap.idle import IdleWatch
from .._wrap.outgoing import Outgoing
from .._wrap.policy import ERROR_BODY_MAX, Policy
from ..errors import RateQueueError
from . import attempts
from .client import Client
from .functions import shared
from .lease import Lease


class _LeasedStream:
    """A response body that is inspected as it passes through, and releases its lease when it ends."""

    def __init__(self, stream: Any, tee: httpx_like.Tee, attempt: Attempt, lease: Lease) -> None:
        self._stream = stream
        self._tee = tee
        self._attempt = attempt
        self._lease = lease
        self._unread = True
        self._idle = IdleWatch(lease, tee.reader.has_events, attempt.is_billed and tee.reader.reading)

    def __iter__(self) -> Iterator[bytes]:
        self._unread = False
        self._idle.read_started()
        try:
            for raw in self._stream:
                part = self._tee.feed(raw)
                self._attempt.report_early(self._lease)
                if self._tee.reader.finished and not self._lease.released:
                    # Some SDKs stop at [DONE], and never close the response.
                    self._lease._release("eof")
                if part:
                    self._idle.read_ended()
                    yield part
                    self._idle.read_started()
            rest = self._tee.flush()
        except Exception:
            self._lease._release("broken")
            raise
        self._lease._release("eof")
        if rest:
            yield rest

    def close(self) -> None:
        try:
            try:
                self._read_discarded_error()
            finally:
                self._stream.close()
        finally:
            self._lease._release("closed")

    def _read_discarded_error(self) -> None:
        """Reads an error that an SDK closes unread before a retry: only its body shows whether to pause."""
        response = self._attempt.exchange.response
        if not (self._unread and response is not None and response.needs_error_body) or is_collecting():
            return
        self._unread = False
        size = 0
        with contextlib.suppress(Exception):
            for part in self._stream:
                self._tee.feed(part)
                size += len(part)
                if size > ERROR_BODY_MAX:
                    break


class _ResumedStream:
    """A response body whose start has already been read."""

    def __init__(self, stream: Any, start: bytes, rest: Iterator[bytes]) -> None:
        self._stream = stream
        self._start = start
        self._rest = rest

    def __iter__(self) -> Iterator[bytes]:
        yield self._start
        yield from self._rest

    def close(self) -> None:
        self._stream.close()


def send(policy: Policy, transport: Any, request: Any) -> Any:
    """Sends a request through a transport, under the policy's lease and that of any installed URL."""
    try:
        return _send(policy, transport, request)
    except RateQueueError as error:
        # An outer layer would take a response for the provider's.
        response = None if layers.outer() else sdk_errors.adapt(error, request)
        if response is None:
            raise
        return response


def _send(policy: Policy, transport: Any, request: Any) -> Any:
    if policy.pooled and (handed := layers.handed.get()):
        planned, granted = handed.pop()
        headers = controls.as_dict(request.headers)
        outgoing = Outgoing(policy.key, str(request.url), headers, controls.find(headers), planned.terms, planned)
        return _exchange(policy.client(Client, shared), outgoing, planned, granted, transport, request)
    if httpx_like.has_streamed_prompt(policy, request):
        request.read()
    outgoing = httpx_like.plan(policy, request)
    if (attempt := outgoing.attempt) is not None:
        client = policy.client(Client, shared)
        if (lease := attempts.acquire(client, attempt)) is not None:
            return _exchange(client, outgoing, attempt, lease, transport, request)
    return _transmit(outgoing, transport, request)


def _exchange(client: Client, outgoing: Outgoing, attempt: Attempt, lease: Lease, transport: Any, request: Any) -> Any:
    """Sends a request under a lease, which is released when the response ends."""
    response, departure = None, httpx_like.Departure(transport, request)
    try:
        sign = signing.signer_of(request) if attempt.has_waited else None
        if sign is not None:
            sign(request)
        with departure:
            response = _transmit(outgoing, transport, request)
        if attempt.has_waited and sign is None:
            signing.allow_retry(request, response)
        # httpx scans all headers for each lookup, and a profile makes dozens.
        headers = dict(response.headers.items())
        reader = attempts.receive(client, attempt, lease, response.status_code, headers)
        usage_filter = outgoing.usage_filter(response.status_code, headers)
        tee = httpx_like.Tee(response, reader, usage_filter)
        if not response.is_closed:
            stream = httpx_like.subclass(_LeasedStream, httpx_like.library(request).SyncByteStream)
            response.stream = httpx_like.read_ahead(stream(response.stream, tee, attempt, lease))
            return response
        # The transport has already read the body, as caches and mock transports do.
        content = tee.feed_decoded(response.content)
        if usage_filter is not None:
            response._content = content + usage_filter.flush()
    except BaseException as error:
        lease._release(departure.ending(error))
        if response is not None:
            response.close()
        raise
    lease._release("eof")
    return response


def _transmit(outgoing: Outgoing, transport: Any, request: Any) -> Any:
    """Sends a request with its changes, and again if its response calls for other changes."""
    is_repeatable = httpx_like.is_repeatable(request)
    while True:
        changed = httpx_like.changed(request, outgoing.changes(is_repeatable))
        with outgoing.sending():
            response = _installed(transport, request.url).handle_request(changed)
        try:
            size = outgoing.error_bytes(response.status_code)
            start = _peek(response, size) if size else b""
        except BaseException:
            response.close()
            raise
        if not outgoing.repeats(response.status_code, response.headers, start, is_repeatable):
            return response
        response.close()


def _peek(response: Any, size: int) -> bytes:
    """Returns the start of the decoded body, and leaves the whole body to be read."""
    if response.is_closed:
        return bytes(response.content)
    rest, start = response.stream.__iter__(), b""
    for part in rest:
        if len(start := start + part) >= size:
            break
    resumed = httpx_like.subclass(_ResumedStream, httpx_like.library(response).SyncByteStream)
    response.stream = resumed(response.stream, start, rest)
    return httpx_like.decoded_start(response, start, size)


class LeasedTransport:
    """Limits one transport of a client."""

    _takes_leases = True

    def __init__(self, policy: Policy, transport: Any) -> None:
        self._policy = policy
        self._transport = transport

    def handle_request(self, request: Any) -> Any:
        return send(self._policy, self._transport, request)

    def close(self) -> None:
        self._transport.close()


def hook(transport_for_url: Any) -> Any:
    """Returns the replacement of a client's ``_transport_for_url`` for ``install``."""
    return lambda client, url: _installed(transport_for_url(client, url), url)


def hook_signing(prepare_request: Any) -> Any:
    """Returns the replacement of an SDK client's ``_prepare_request``, which signs for AWS."""

    def remembering(sdk: Any, request: Any) -> None:
        prepare_request(sdk, request)
        signing.remember(request, functools.partial(prepare_request, sdk))

    return remembering


def _installed(transport: Any, url: Any) -> Any:
    # A limited transport comes back here with its inner one. Its own policy is thus applied first, and its settings win.
    if not routes.table or hasattr(type(transport), "_takes_leases"):
        return transport
    policy = routes.find(str(url))
    return transport if policy is None else LeasedTransport(policy, transport)
