"""Leases for the requests of urllib3, which requests and boto3 send through."""

from __future__ import annotations

import functools
import weakref
from collections.abc import Mapping
from typing import Any, Callable, Optional

from urllib3._collections import HTTPHeaderDict
from urllib3.exceptions import MaxRetryError
from urllib3.util import Retry

from .._sync import attempts
from .._sync.client import Client
from .._sync.functions import shared
from . import routes, signing
from .outgoing import Changes, Outgoing
from .patches import shallow_copy
from .policy import Policy, Request, content_of, is_repeatable
from .urllib3_response import Held, edit, ending, release_with_body

PARAMETERS = ("method", "url", "body", "headers", "retries", "redirect")
"""The first parameters of ``urlopen``."""
_POSITIONAL = (
    *PARAMETERS,
    "assert_same_host",
    "timeout",
    "pool_timeout",
    "release_conn",
    "chunked",
    "body_pos",
    "preload_content",
)
"""Instrumentation above the hook may pass all of these by position."""


class _DiscardingRetry(Retry):
    """Ends an attempt that urllib3 gives up or retries. The retry calls ``urlopen`` again, and takes its own lease."""

    held: weakref.ref[Held]
    """Weak, because the response keeps its ``Retry``."""
    undo: Optional[Callable[[dict[str, Any]], dict[str, Any]]] = None
    """Restores the application's body and headers in the arguments of the retry."""

    def increment(
        self, method: Any = None, url: Any = None, response: Any = None, error: Any = None, *args: Any, **kwargs: Any
    ) -> Any:
        held = self.held() if hasattr(self, "held") else None
        try:
            retry = super().increment(method, url, response, error, *args, **kwargs)
        except MaxRetryError:
            if held is not None and self.raise_on_status:
                held.discard(response, error)
            raise
        if held is not None:
            held.discard(response, error)
        retry.undo = self.undo
        return retry


@functools.cache
def _discarding(kind: type[Retry]) -> type[Retry]:
    if issubclass(kind, _DiscardingRetry):
        return kind
    return _DiscardingRetry if kind is Retry else type(kind.__name__, (_DiscardingRetry, kind), {})


def hook(urlopen: Any) -> Any:
    """Returns the replacement of ``HTTPConnectionPool.urlopen`` for ``install``."""

    def limited(pool: Any, *args: Any, **kwargs: Any) -> Any:
        given = {**dict(zip(_POSITIONAL, args)), **kwargs}
        url = _absolute(pool, given.get("url", ""))
        policy = routes.find(url)
        if policy is None:
            return urlopen(pool, *args, **kwargs)

        def send(changes: dict[str, Any]) -> Any:
            # Each argument stays positional or named, because instrumentation below this hook may rely on that.
            first = [changes.pop(name, value) for name, value in zip(PARAMETERS, args)]
            return urlopen(pool, *first, *args[len(first) :], **{**kwargs, **changes})

        undo = getattr(given.get("retries"), "undo", None)
        return _Call(pool, given, {} if undo is None else undo(given), send).run(policy, url)

    return limited


def _absolute(pool: Any, url: str) -> str:
    # Only a request to a forwarding proxy has an absolute URL.
    host = f"[{pool.host}]" if ":" in pool.host else pool.host
    return f"{pool.scheme}://{host}:{pool.port or ''}{url}" if url.startswith("/") else url


class _Call:
    """One call of ``urlopen``. ``changes`` replace some of the ``given`` arguments, and ``send`` takes such changes."""

    def __init__(
        self, pool: Any, given: dict[str, Any], changes: dict[str, Any], send: Callable[[dict[str, Any]], Any]
    ) -> None:
        given = {**given, **changes}
        self._changes = changes
        self._send = send
        self._method = given.get("method", "").upper()
        self._body = given.get("body")
        self._headers = pool.headers if given.get("headers") is None else given["headers"]
        self._is_preloaded = given.get("preload_content", True)
        retries = given.get("retries")
        if not isinstance(retries, Retry):
            retries = Retry.from_int(retries, redirect=given.get("redirect", True), default=pool.retries)
        self._retries = shallow_copy(retries, _discarding(type(retries)))  # type: ignore[arg-type]
        self._has_started = False

    def run(self, policy: Policy, url: str) -> Any:
        texts = HTTPHeaderDict([(signing.text(name), signing.text(value)) for name, value in self._headers.items()])
        request = Request(self._method, url, texts, content_of(self._body))
        outgoing = policy.plan(request, request.method, url, request.content)
        client: Client = policy.client(Client, shared)
        lease = None if outgoing.attempt is None else attempts.acquire(client, outgoing.attempt)
        if outgoing.attempt is None or lease is None:
            return self._transmit(outgoing, None)[0]
        held = Held(client, outgoing.attempt, lease)
        try:
            return self._exchange(outgoing, held)
        except BaseException as error:
            held.release(ending(error) if self._has_started else "unused")
            raise

    def _exchange(self, outgoing: Outgoing, held: Held) -> Any:
        self._retries.held = weakref.ref(held)
        if held.has_waited and (signer := signing.botocore_signer(self._headers)):
            self._changes["headers"] = self._headers = signer.renewed(self._headers, signer.create())
        response, start = self._transmit(outgoing, held)
        if held.finished:  # The response is that of a later attempt.
            return response
        reader = held.receive(response.status, response.headers)
        reader.feed(start)
        if self._is_preloaded or response.length_remaining == 0:
            reader.feed(response.data or b"")
            held.release("eof")
        else:
            release_with_body(response, reader, held)
        usage_filter = outgoing.usage_filter(response.status, response.headers)
        if start or usage_filter:
            edit(response, start, usage_filter)
        return response

    def _transmit(self, outgoing: Outgoing, held: Optional[Held]) -> tuple[Any, bytes]:
        """Returns the response that counts, and the start of its body if that has been taken out of it."""
        while True:
            changes, edits = dict(self._changes), outgoing.changes(is_repeatable(self._body))
            self._retries.undo = edits and functools.partial(_original, outgoing.found, self._body, edits.body)
            if edits is not None:
                changes["headers"] = edits.headers(self._headers)
                changes["body"] = self._body if edits.body is None else edits.body
            if held is not None or edits is not None:
                changes["retries"] = self._retries
            self._has_started = True
            response = self._send(changes)
            if held is not None and held.finished:
                return response, b""
            size = outgoing.error_bytes(response.status)
            start = response.read(size, decode_content=True) if size and not self._is_preloaded else b""
            body = response.data if size and self._is_preloaded else start
            if not outgoing.repeats(response.status, response.headers, body or b"", is_repeatable(self._body)):
                return response, start
            response.close()
            response.release_conn()


def _original(found: Mapping[str, str], body: Any, sent: Optional[bytes], given: dict[str, Any]) -> dict[str, Any]:
    """Returns the application's headers and body for a retry. After a redirect, the retry may have no body."""
    if sent is None or given.get("body") is not sent:
        return {"headers": Changes(found).headers(given["headers"])}
    return {"headers": Changes(found, content_of(body)).headers(given["headers"]), "body": content_of(body)}
