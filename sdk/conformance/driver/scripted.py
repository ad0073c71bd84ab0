"""Scripted nodes, on raw sockets because they break HTTP on demand.

    url = scripted.node({"acquire": ["503 no-quorum", "after 300: 200 held"]})

This node rejects the first acquire, grants all later ones after 300 ms, and accepts every other request. A function
of the request can replace a list or the whole script, and a test may edit the script while the node runs. A batch
gets the reply to its kind of request, unless the script has one for `acquire:batch`, for example. The README lists
the replies.

`scripted.gateway(url)` starts a node that forwards its requests to a real one.
"""

from __future__ import annotations

import http.client
import itertools
import json
import os
import socket
import struct
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from ipaddress import IPv4Address
from typing import Any, BinaryIO
from urllib.parse import quote, unquote

from . import Json


@dataclass
class Request:
    node: str
    method: str
    path: str
    headers: dict[str, str]
    """By lowercase name."""
    body: Json
    port: int = 0
    """The client's port, which identifies the connection."""
    at: float = field(default_factory=lambda: time.monotonic())
    reply: Reply | None = None

    @property
    def kind(self) -> str:
        """`cleanup` for an acquire that cancels, `healthz` for a probe, `read` for a GET, or the end of the path."""
        action = self.path.partition("?")[0].rpartition("/")[2]
        if action in ("healthz", "readyz"):
            return "healthz"
        if "ratequeue-cancel" in self.headers:
            return action.replace("acquire", "cleanup")
        return "read" if self.method == "GET" else action

    @property
    def is_batch(self) -> bool:
        return self.path.endswith(":batch")

    @cached_property
    def items(self) -> list[Request]:
        """The single requests that a batch stands for, or this request alone."""
        return [self._item(body) for body in self.body["items"]] if self.is_batch else [self]

    def _item(self, item: Json) -> Request:
        body = {name: value for name, value in item.items() if name not in ("id", "key", "resource")}
        if "id" in item:
            return replace(self, path=f"/v1/leases/{item['id']}/release", body=body)
        path = f"/v1/resources/{quote(item['resource'], safe='')}/acquire" if "resource" in item else "/v1/acquire"
        return replace(self, path=path, headers={**self.headers, "idempotency-key": item["key"]}, body=body)

    @property
    def resource(self) -> str | None:
        """The resource in the path, or that of a batch's first item."""
        path = self.items[0].path.partition("?")[0]
        return unquote(path.split("/")[3]) if path.startswith("/v1/resources/") else None

    @property
    def key(self) -> str | None:
        return self.headers.get("idempotency-key")

    @property
    def identity(self) -> tuple[str | None, str]:
        """The parts that all attempts of an acquire share: the key, and the body without `hold_ms`."""
        return self.key, json.dumps({**self.body, "hold_ms": None}, sort_keys=True)

    def forward(self, url: str, timeout: float | None = None) -> Response:
        """Returns the response of a real node. Raises `TimeoutError` if that takes more than `timeout` seconds."""
        with closing(http.client.HTTPConnection(url.removeprefix("http://"), timeout=timeout)) as connection:
            headers = {name: value for name, value in self.headers.items() if name not in ("host", "content-length")}
            connection.request(self.method, self.path, None if self.method == "GET" else json.dumps(self.body), headers)
            response = connection.getresponse()
            content = response.read()
        # The client must not learn the URL of the node itself.
        kept = {name: value for name, value in response.getheaders() if name.lower().startswith(("ratelimit", "retry"))}
        return Response(response.status, json.loads(content) if content else "", kept)


@dataclass
class Response:
    status: int
    body: Any
    """JSON, or text that is sent as it is."""
    headers: Mapping[str, str] = field(default_factory=dict)

    def encode(self) -> bytes:
        is_text = isinstance(self.body, str)
        body = (self.body if is_text else json.dumps(self.body)).encode()
        headers = {"content-type": "text/html" if is_text else "application/json", "content-length": len(body)}
        lines = "".join(f"{name}: {value}\r\n" for name, value in {**headers, **self.headers}.items())
        return f"HTTP/1.1 {self.status} Scripted\r\n{lines}\r\n".encode() + body


Reply = str | Response
Respond = Callable[[Request], Reply]
Script = Respond | Mapping[str, Sequence[Reply] | Respond]

_HEALTHY = {
    "release": "200 released",
    "cleanup": "410 lease-ended",
    "healthz": "200 empty",
    "read": "404 resource-not-found",
}
_CUTS = {
    "cut": b"",
    "cut-head": b"HTTP/1.1 200 OK\r\ncontent-le",
    "cut-body": b'HTTP/1.1 200 OK\r\ncontent-length: 500\r\n\r\n{"id":',
}
# A client may still send a cleanup after its test, so the next test must not get the same address.
_HOSTS = (str(IPv4Address("127.128.0.0") + (os.getpid() % 512 << 14) + n) for n in itertools.count(1))


def problem(status: int, code: str, **fields: Any) -> Response:
    body = {"type": f"/problems/{code}", "title": code, "status": status, "code": code, "detail": "as scripted"}
    return Response(status, {**body, **fields})


def always(reply: Reply) -> dict[str, list[Reply]]:
    """Returns a script with the same reply to every kind of request."""
    return {kind: [reply] for kind in ("acquire", "extend", *_HEALTHY)}


class Gateway:
    """A scripted node in front of a real one. A test may replace its functions at any time."""

    def __init__(self, scripted: Scripted, target: str) -> None:
        self.intercept: Callable[[Request], Reply | None] = lambda _: None
        """Returns the reply to a request, or None to forward the request."""
        self.rewrite: Callable[[Any], Any] = lambda body: body
        """Edits the JSON of the real node's responses."""
        self._target = target
        self.url = scripted.node(self._respond)

    def _respond(self, request: Request) -> Reply:
        if reply := self.intercept(request):
            return reply
        response = request.forward(self._target)
        return replace(response, body=response.body and self.rewrite(response.body))


class Scripted:
    """The scripted nodes of one test."""

    def __init__(self) -> None:
        self.requests: list[Request] = []
        self.ttl_ms = 60_000
        """The `expires_in_ms` of `200 held`."""
        self._host = next(_HOSTS)
        self._lease_ids: dict[str, str] = {}
        self._sockets: list[socket.socket] = []
        self._closed = threading.Event()
        self._lock = threading.Lock()

    def node(self, script: Script, name: str = "") -> str:
        """Starts a node, and returns its URL. Nodes are named `a`, `b` and so on."""
        name, url = name or chr(ord("a") + len(self._sockets)), self.down()
        listener = self._sockets[-1]
        listener.listen(1024)
        threading.Thread(target=self._accept, args=(listener, name, script), daemon=True).start()
        return url

    def gateway(self, target: str) -> Gateway:
        return Gateway(self, target)

    def down(self) -> str:
        """Returns the URL of a port that refuses connections."""
        self._sockets.append(port := socket.socket())
        port.bind((self._host, 0))
        return f"http://{self._host}:{port.getsockname()[1]}"

    def received(self, kind: str) -> list[Request]:
        return [request for request in self.requests if request.kind == kind]

    def bodies(self, kind: str) -> list[Json]:
        return [request.body for request in self.received(kind)]

    def items(self, kind: str) -> list[Request]:
        """Returns the single requests of a kind, including those in batches."""
        return [item for request in self.requests if _single_kind(request) == kind for item in request.items]

    def keys(self, kind: str) -> set[str | None]:
        return {item.key for item in self.items(kind)}

    def lease_id(self, request: Request) -> str:
        """Returns the lease in a request's path, or that of its key: `g.1` for the first key, then `g.2`."""
        if request.path.startswith("/v1/leases/"):
            return request.path.split("/")[3]
        with self._lock:
            return self._lease_ids.setdefault(request.key, f"g.{len(self._lease_ids) + 1}") if request.key else ""

    def await_quiet(self, seconds: float = 0.5) -> None:
        """Waits until no request has arrived for some time."""
        count = None
        while count != len(self.requests):
            count = len(self.requests)
            time.sleep(seconds)

    def pause(self, ms: float) -> None:
        """Delays a reply, at most until the end of the test."""
        self._closed.wait(ms / 1000)

    def close(self) -> None:
        self._closed.set()
        for port in self._sockets:
            with closing(port), suppress(OSError):
                port.shutdown(socket.SHUT_RDWR)

    def _accept(self, listener: socket.socket, name: str, script: Script) -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(listener.accept()[0], name, script), daemon=True).start()

    def _serve(self, connection: socket.socket, name: str, script: Script) -> None:
        with connection, connection.makefile("rb") as stream, suppress(OSError):
            port = connection.getpeername()[1]
            while (request := _read(name, port, stream)) and not self._closed.is_set():
                self.requests.append(request)
                request.reply = self.choose(script, request)
                if not self._play(request.reply, request, connection):
                    return

    def choose(self, script: Script, request: Request) -> Reply:
        if callable(script):
            return script(request)
        kind = request.kind if request.kind in script else _single_kind(request)
        replies = script.get(kind, [_HEALTHY.get(kind, "200 held")])
        if callable(replies):
            return replies(request)
        earlier = itertools.takewhile(lambda each: each is not request, self.requests)
        alike = (each for each in earlier if each.node == request.node and kind in (each.kind, _single_kind(each)))
        return replies[len(list(itertools.islice(alike, len(replies) - 1)))]

    def _play(self, reply: Reply, request: Request, connection: socket.socket) -> bool:
        """Returns true if the connection stays open."""
        if isinstance(reply, Response):
            connection.sendall(reply.encode())
            return reply.headers.get("connection") != "close"
        if reply.startswith("after "):
            delay_ms, _, rest = reply.removeprefix("after ").partition(": ")
            self.pause(int(delay_ms))
            return self._play(rest, request, connection)
        if reply == "hang":
            self._closed.wait()
        elif reply == "reset":
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        elif reply in _CUTS:
            connection.sendall(_CUTS[reply])
        else:
            return self._play(self.response(reply, request), request, connection)
        return False

    def response(self, reply: str, request: Request) -> Response:
        """Returns the response that a reply such as `200 held` stands for."""
        if reply == "shed":
            deadline_ms = int(request.headers["ratequeue-deadline-ms"])
            self.pause(deadline_ms - min(deadline_ms / 4, 1000))
            return Response(429, problem(429, "too-many-requests", retry_after_ms=1000).body, {"connection": "close"})

        status, word = int(reply[:3]), reply[4:]
        if request.is_batch and (word in ("held", "waiting", "released") or status == 410):
            items = [{**self.response(reply, item).body, "status": status} for item in request.items]
            return Response(200, {"items": items})

        lease = {"id": self.lease_id(request), "resource": request.resource or "r", "state": word, "log_index": 3}
        # A client must ignore a field that it does not know.
        lease["added_later"] = True
        bodies = {
            "held": {**lease, "fencing_token": 7, "charged": {}, "expires_in_ms": self.ttl_ms, "waited_ms": 0},
            "waiting": {**lease, "position": 1, "load_ahead": 0, "retry_after_ms": 50},
            "released": {**lease, "refunded": {}, "debited": {}},
            "expired": problem(status, "lease-ended", state="expired", lease=lease["id"]).body,
            "busy": problem(status, "too-many-requests", retry_after_ms=200).body,
            "backlog": problem(status, "too-many-requests", retry_after_ms=10_000).body,
            "html": "<html>no node</html>",
            "empty": "",
        }
        return Response(status, bodies.get(word, problem(status, word).body), {"location": "/elsewhere"})


def _single_kind(request: Request) -> str:
    return request.kind.removesuffix(":batch")


def _read(node: str, port: int, stream: BinaryIO) -> Request | None:
    """Reads a request. Returns None if the connection ends before it does."""
    words = stream.readline().decode().split()
    if len(words) != 3:
        return None
    headers = {name.lower(): value for name, value in http.client.parse_headers(stream).items()}
    length = int(headers.get("content-length", 0))
    content = stream.read(length)
    if len(content) < length:
        return None
    return Request(node, words[0], words[1], headers, json.loads(content or "{}"), port)
