"""HTTP requests that an integration limits: a wrapped library in a worker, or the proxy."""

from __future__ import annotations

import base64
import json
import re
from contextlib import ExitStack
from typing import Any

from proxies import proxy
from ratequeue.testing import Process

from . import Json
from .client import Client, Lease
from .worker import Failure, Pending, Worker

INTEGRATIONS = {
    "httpx": "blocking",
    "requests": "blocking",
    "async-httpx": "asyncio",
    "fetch": "typescript",
    "node-fetch": "typescript",
    "proxy": "asyncio",
}
"""The worker of each integration. The proxy's worker only sends the requests."""
LIBRARIES = ("httpx", "async-httpx", "fetch")
"""One library for each package."""

# The proxy and `rq.fetch` report an error as a response. These are the exceptions that Python raises instead.
_KINDS = {400: "ConfigurationError", 429: "Blocked", 502: "TransportError", 503: "Unavailable"}
_BLOCKED = ("Rejected", "WaitTimeout", "QueueFull")


class Response:
    """A provider's response, whose body has not been read."""

    def __init__(self, worker: Worker, handle: int, head: Json) -> None:
        self._worker, self._handle = worker, handle
        self.status: int = head["status"]
        self.headers: dict[str, str] = head["headers"]

    def start_read(self, until: str | None = None, cancellable: bool = False) -> Pending[bytes]:
        fields = {"on": self._handle, "until": until, "keeps": True, "cancellable": cancellable}
        return self._worker.start("receive", lambda _, text: base64.b64decode(text), **fields)

    def read(self, until: str | None = None) -> bytes:
        """Reads the rest of the body, or its chunks until they contain some text."""
        return self.start_read(until).result()

    def skip(self) -> None:
        """Reads the rest of the body, which may be too large to return."""
        self._worker.run("receive", on=self._handle, until=None, keeps=False)

    def close(self) -> None:
        self._worker.run("discard", on=self._handle)


class Limited:
    """An HTTP client whose requests take leases."""

    def __init__(self, worker: Worker, handle: int, url: str) -> None:
        self._worker, self._handle = worker, handle
        self.url = url

    def settled_warnings(self) -> list[str]:
        """Returns the warnings of the integration. Call it after the last request."""
        return self._worker.warnings

    def start_send(
        self,
        path: str,
        body: Json | str | bytes | None = None,
        *,
        method: str | None = None,
        headers: Json | None = None,
        streamed: bool = False,
        cancellable: bool = False,
        inside: Lease | None = None,
        enclosing: Json | None = None,
    ) -> Pending[Response]:
        """Starts a request, which ends at the head of the response. `streamed` gives the library the body as a stream.

        An error of RateQueue is a `Failure`, also where it arrives as a response.
        """
        request: Json = {"url": self.url + path, "method": method or ("GET" if body is None else "POST")}
        if isinstance(body, dict):
            body, headers = json.dumps(body), {"content-type": "application/json", **(headers or {})}
        request |= {"base64": base64.b64encode(body).decode()} if isinstance(body, bytes) else {"text": body}
        request |= {"headers": headers or {}, "streamed": streamed}
        context = {"cancellable": cancellable, "inside": inside and inside.handle, "enclosing": enclosing}
        return self._worker.start("send", self._response, on=self._handle, **request, **context)

    def send(self, path: str, body: Json | str | bytes | None = None, **request: Any) -> Response:
        return self.start_send(path, body, **request).result()

    def status(self, path: str, body: Json | str | bytes | None = None, **request: Any) -> int | str:
        """Sends a request and reads its response. Returns the provider's status, or the result of `kind_of`."""
        try:
            response = self.send(path, body, **request)
            response.skip()
        except Failure as failure:
            return kind_of(failure)
        return response.status

    def _response(self, handle: int, head: Json) -> Response:
        response = Response(self._worker, handle, head)
        if code := response.headers.get("ratequeue-error"):
            # An SDK may retry only a failure of the connection to the provider.
            assert response.headers["x-should-retry"] == ("true" if code.startswith("upstream-") else "false"), head
            is_missing = (response.status, code) == (500, "resource-not-found")
            kind = "NotFound" if is_missing else _KINDS.get(response.status, code)
            fields = {"kind": kind, "code": code, "budget": response.headers.get("ratequeue-budget")}
            raise Failure({**head, **fields, "message": response.read().decode()})
        return response


class Proxied(Limited):
    """A plain HTTP client in front of a proxy."""

    def __init__(self, worker: Worker, url: str, process: Process) -> None:
        super().__init__(worker, worker.start("limit", lambda id_, _: id_, library="async-httpx").result(), url)
        self.process = process

    def settled_warnings(self) -> list[str]:
        self.process.stop()
        # The proxy logs "request failed" where a package raises an error.
        return re.findall(r"WARN(?!.*request failed).*", self.process.said())

    def forwarded(self, lease: str) -> int:
        """Returns the number of requests that were forwarded with this kind of lease, such as `held`."""
        metrics = self.send("/_ratequeue/metrics").read().decode()
        return sum(map(int, re.findall(rf'forwarded_total\{{lease="{lease}"\}} (\d+)', metrics)))


def kind_of(failure: Failure) -> str:
    """Returns the kind of a request's error that all integrations agree on. Every rejection or timeout is `Blocked`."""
    return "Blocked" if failure.kind in _BLOCKED else failure.kind


class Integration:
    """One way of limiting HTTP requests."""

    def __init__(self, name: str, worker: Worker, stack: ExitStack) -> None:
        self.name = name
        self.worker = worker
        self._stack = stack

    def limit(self, nodes: str | Client, resource: Any, upstream: str, **options: Any) -> Limited:
        """Returns an HTTP client for `upstream`. `nodes` is their URLs, or except for the proxy a client.

        The options are those of `wrap` and `rq.fetch`. With `install=True`, `install` limits the library instead.
        """
        if self.name == "proxy":
            assert isinstance(nodes, str)
            return self._start_proxy(url=nodes, resource=resource, upstream=upstream, **options)
        client = nodes if isinstance(nodes, Client) else Client(self.worker, nodes)
        installed_url = options.pop("install", False) and upstream
        fields = {"on": client.handle, "library": self.name, "resource": resource, "install": installed_url}
        handle = self.worker.start("limit", lambda id_, _: id_, options=options, **fields).result()
        return Limited(self.worker, handle, upstream)

    def _start_proxy(self, timeout_ms: int | None = None, on_unavailable: Any = None, **flags: Any) -> Limited:
        if isinstance(on_unavailable, dict):
            on_unavailable = f"local={on_unavailable['local']}"
        wait = None if timeout_ms is None else f"{timeout_ms}ms"
        url, process = self._stack.enter_context(proxy(wait=wait, on_unavailable=on_unavailable, **flags))
        return Proxied(self.worker, url, process)
