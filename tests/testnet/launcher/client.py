"""An HTTP client that opens a connection for each request. To generate load, use call.py."""

import json
import ssl
import time
from collections.abc import Callable, Container
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import Any

from .process import TIMEOUT_S, Failed

Send = Callable[[str, str, Any, str | None], tuple[int, Any]]
"""Takes a method, a path, a body and an idempotency key, and returns the status and the body."""


def retry_until_ok(
    send: Send,
    method: str,
    path: str,
    body: Any = None,
    key: str | None = None,
    transient: Container[int] = (503,),
    within_s: float = TIMEOUT_S,
) -> Any:
    """Returns the body of a request that must succeed. Retries while it, or an item of its batch, is `transient`."""
    deadline = time.monotonic() + within_s
    while True:
        status, result = send(method, path, body, key)
        items = result.get("items", []) if isinstance(result, dict) else []
        if problem := next((item for item in items if "code" in item), None):
            status, result = problem["status"], problem
        if status < 300:
            return result
        if status not in transient or time.monotonic() > deadline:
            raise Failed(f"{method} {path} returned {status}: {result}")
        time.sleep(0.2)


@dataclass
class Client:
    url: str
    api_key: str | None = None
    ca: Path | None = None
    timeout_s: float = TIMEOUT_S

    def send(self, method: str, path: str, body: Any = None, key: str | None = None) -> tuple[HTTPResponse, str]:
        """Returns the response and its body. `key` is an idempotency key."""
        headers = {"Content-Type": "application/json"}
        if self.api_key:
            headers["Authorization"] = f"Bearer {self.api_key}"
        if key:
            headers["Idempotency-Key"] = key
        with closing(self._connect()) as connection:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return response, response.read().decode()

    def request(self, method: str, path: str, body: Any = None, key: str | None = None) -> tuple[int, Any]:
        """Returns the status and the body, parsed if it is JSON."""
        response, text = self.send(method, path, body, key)
        return response.status, json.loads(text) if "json" in response.getheader("Content-Type", "") else text

    def try_request(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """Like `request`, but returns the status 0 if there is no response."""
        try:
            return self.request(method, path, body)
        except (OSError, HTTPException) as error:
            return 0, repr(error)

    def ok(self, method: str, path: str, body: Any = None, key: str | None = None) -> Any:
        """Returns the body of a request that must succeed."""
        status, result = self.request(method, path, body, key)
        if status >= 300:
            raise Failed(f"{method} {path} returned {status}: {result}")
        return result

    def _connect(self) -> HTTPConnection:
        scheme, address = self.url.split("://")
        if scheme == "https":
            return HTTPSConnection(address, timeout=self.timeout_s, context=ssl.create_default_context(cafile=self.ca))
        return HTTPConnection(address, timeout=self.timeout_s)
