"""An HTTP gateway in front of a real node. It records requests, and can reject them or rewrite the responses."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Callable, NamedTuple, Optional

import httpx


class Seen(NamedTuple):
    action: str
    """The last segment of the path."""
    body: dict[str, Any]
    at: float
    path: str = ""
    key: Optional[str] = None


Reply = tuple[int, Any]
"""A status, and a JSON value or raw bytes."""


@dataclass
class Gateway:
    url: str = ""
    intercept: Callable[[Seen], Optional[Reply]] = lambda seen: None
    rewrite: Callable[[Any], Any] = lambda body: body
    loses: Callable[[Seen], bool] = lambda seen: False
    """Selects requests that take effect, but whose outcome the client does not learn."""
    seen: list[Seen] = field(default_factory=list)

    def bodies(self, action: str) -> list[dict[str, Any]]:
        return [seen.body for seen in self.seen if seen.action == action]


def problem(status: int, code: str, **fields: Any) -> Reply:
    return status, {"status": status, "code": code, "title": code, **fields}


@contextmanager
def gateway(node: str) -> Iterator[Gateway]:
    state = Gateway()

    class Handler(BaseHTTPRequestHandler):
        def handle_request(self) -> None:
            content = self.rfile.read(int(self.headers.get("content-length", 0)))
            action, key = self.path.rpartition("/")[2], self.headers.get("idempotency-key")
            seen = Seen(action, json.loads(content or b"{}"), time.monotonic(), self.path, key)
            state.seen.append(seen)
            status, body = state.intercept(seen) or self.forward(content)
            if state.loses(seen):
                status, body = problem(503, "unknown-outcome")
            encoded = body if isinstance(body, bytes) else json.dumps(body).encode()
            self.send_response(status)
            self.send_header("content-length", str(len(encoded)))
            with suppress(ConnectionError):  # The client has timed out.
                self.end_headers()
                self.wfile.write(encoded)

        def forward(self, content: bytes) -> Reply:
            headers = {name: value for name, value in self.headers.items() if name.lower() != "host"}
            response = http.request(self.command, self.path, content=content, headers=headers)
            return response.status_code, state.rewrite(response.json()) if response.content else b""

        do_GET = do_POST = do_PUT = do_PATCH = handle_request

        def log_message(self, format: str, *args: Any) -> None:
            pass

    class Server(ThreadingHTTPServer):
        request_queue_size = 64

    with (
        httpx.Client(base_url=node, timeout=30, trust_env=False, verify=False) as http,
        Server(("127.0.0.1", 0), Handler) as server,
    ):
        state.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield state
        finally:
            server.shutdown()
