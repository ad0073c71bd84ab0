"""Loopback stand-ins for APIs that are not models, which enforce the limits that their documentation describes."""

from __future__ import annotations

import json
import math
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Protocol

Reply = tuple[int, dict[str, Any], Any]
"""The status, the headers and the JSON body, or None for no body."""


class Api(Protocol):
    def respond(self, headers: Message) -> Reply: ...


class GitHub:
    """Has ``left`` of 5,000 requests until its reset. A conditional request gets a 304, which is not counted."""

    ETAG = '"unchanged"'

    def __init__(self, left: int, reset_in: int) -> None:
        self.left, self.reset, self.rejected = left, math.ceil(time.time()) + reset_in, 0

    def respond(self, headers: Message) -> Reply:
        if time.time() >= self.reset:
            self.left, self.reset = 5000, self.reset + 3600
        body: Any = {"login": "ann", "name": "Ann", "url": f"http://{headers['host']}/users/ann"}
        if self.left == 0:
            status, body = 403, {"message": "API rate limit exceeded for user ID 1."}
        elif headers["if-none-match"] == self.ETAG:
            status, body = 304, None
        else:
            status, self.left = 200, self.left - 1
        self.rejected += status == 403
        quota = {"limit": 5000, "remaining": self.left, "reset": self.reset, "resource": "core"}
        return status, {"etag": self.ETAG, **{f"x-ratelimit-{name}": value for name, value in quota.items()}}, body


class Installations:
    """GitHub for an App: each installation's token has its own quota. The token ``spent`` has three requests left."""

    def __init__(self) -> None:
        self.quotas: dict[str, GitHub] = {}

    def respond(self, headers: Message) -> Reply:
        token = headers["authorization"].split()[-1]
        return self.quotas.setdefault(token, GitHub(3 if token == "spent" else 5000, 3000)).respond(headers)


class Slack:
    """Accepts 20 requests in any minute."""

    def __init__(self) -> None:
        self.accepted: list[float] = []

    def respond(self, headers: Message) -> Reply:
        now = time.monotonic()
        if len(self.accepted) >= 20 and (delay := self.accepted[-20] + 60 - now) > 0:
            return 429, {"retry-after": math.ceil(delay)}, {"ok": False, "error": "ratelimited"}
        self.accepted.append(now)
        return 200, {}, {"ok": True, "channels": []}


class Strict:
    """Blocks its client for good after more than ten requests in any second."""

    def __init__(self) -> None:
        self._arrivals: list[float] = []
        self._is_blocked = False

    def respond(self, headers: Message) -> Reply:
        self._arrivals.append(time.monotonic())
        self._is_blocked |= len(self._arrivals) > 10 and self._arrivals[-1] - self._arrivals[-11] < 1
        return 403 if self._is_blocked else 200, {}, {}


@contextmanager
def serving(api: Api, connect_s: float = 0, latency_s: float = 0) -> Iterator[str]:
    """Yields the URL of an API. A new connection takes ``connect_s``, as for a TLS handshake."""
    lock = threading.Lock()

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def setup(self) -> None:
            time.sleep(connect_s)
            super().setup()

        def do_GET(self) -> None:
            self.rfile.read(int(self.headers["content-length"] or 0))
            with lock:
                status, headers, body = api.respond(self.headers)
            time.sleep(latency_s)
            content = b"" if body is None else json.dumps(body).encode()
            self.send_response(status)
            for name, value in {"content-type": "application/json", "content-length": len(content), **headers}.items():
                self.send_header(name, str(value))
            self.end_headers()
            self.wfile.write(content)

        def do_POST(self) -> None:
            self.do_GET()

        def log_message(self, *arguments: Any) -> None:
            pass

    class Server(ThreadingHTTPServer):
        request_queue_size = 64

    with Server(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
