"""Calls over HTTP that are written down before and after, on connections that are kept."""
from __future__ import annotations

import asyncio
import json
from dataclasses import dataclass, field
from typing import Any

from history import History

# A problem with one of these codes leaves open whether the call had its effect.
_DOUBTFUL = ("unknown-outcome", "shutting-down")
# Of what an answer says, this is written down.
_SAID = ("state", "expires_in_ms", "charged", "position", "refunded", "debited", "version", "code", "violated",
         "granted_ago_ms", "deferred", "resource", "fast", "effective_index", "budget", "budgets", "over_budget", "spend")
_IDLE_MAX = 64
_END_OF_HEAD = b"\r\n\r\n"


@dataclass
class Answer:
    """What became of a call."""

    outcome: str
    status: int = 0
    body: dict[str, Any] = field(default_factory=dict)

    @property
    def code(self) -> str:
        return str(self.body.get("code", ""))


class Connection(asyncio.BufferedProtocol):
    """One connection, for one call at a time."""

    # For all of them: what has come is taken out at once.
    _buffer = memoryview(bytearray(1 << 16))

    def __init__(self) -> None:
        self._unread = b""
        self._answer: asyncio.Future[bytes] = asyncio.Future()
        self._answer.cancel()

    async def exchange(self, request: bytes) -> bytes:
        """The whole answer, with its head."""
        self._answer = asyncio.Future()
        self.transport.write(request)
        return await self._answer

    def connection_made(self, transport: Any) -> None:
        self.transport: asyncio.Transport = transport

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._unread += self._buffer[:nbytes]
        head, ends, content = self._unread.partition(_END_OF_HEAD)
        if ends and len(content) >= int(_field(head, b"content-length") or 0) and not self._answer.done():
            self._answer.set_result(self._unread)
            self._unread = b""

    def connection_lost(self, exc: Exception | None) -> None:
        if not self._answer.done():
            self._answer.set_exception(ConnectionError("the connection has ended before the answer"))


class Caller:
    """Calls nodes and writes it down."""

    def __init__(self, places: dict[int, str], history: History) -> None:
        self.places = places
        self._history = history
        self._idle: dict[int, list[Connection]] = {node: [] for node in places}

    def find(self, places: dict[int, str]) -> None:
        """Goes by other places from now on."""
        self.places = places
        for node in places:
            self._idle.setdefault(node, [])

    def close(self) -> None:
        for connections in self._idle.values():
            while connections:
                connections.pop().transport.close()

    async def call(self, node: int, method: str, path: str, body: dict[str, Any], within_s: float,
                   key: str | None = None, **record: Any) -> Answer:
        """One call; one that is cancelled is broken off and stays without an outcome."""
        number = self._history.call(node=node, **({"key": key} if key else {}), **record)
        try:
            async with asyncio.timeout(within_s):
                answer = await self._exchange(node, method, path, body, key)
        except (OSError, ValueError):
            answer = Answer("unknown")
        said = {name: answer.body.get(name) for name in _SAID}
        self._history.outcome(number, answer.outcome, status=answer.status or None, lease=answer.body.get("id"),
                              token=answer.body.get("fencing_token"), index=answer.body.get("log_index"), **said)
        return answer

    async def _exchange(self, node: int, method: str, path: str, body: dict[str, Any], key: str | None) -> Answer:
        content = b"" if method == "GET" else json.dumps(body).encode()
        head = f"{method} {path} HTTP/1.1\r\nHost: {self.places[node]}\r\nContent-Type: application/json\r\n"
        head += f"Idempotency-Key: {key}\r\n" if key else ""
        head += f"Content-Length: {len(content)}\r\n\r\n"
        connection = await self._connection(node)
        try:
            answered, _, content = (await connection.exchange(head.encode() + content)).partition(_END_OF_HEAD)
        except BaseException:
            connection.transport.close()
            raise
        if _field(answered, b"connection") == b"close" or len(self._idle[node]) >= _IDLE_MAX:
            connection.transport.close()
        else:
            self._idle[node].append(connection)
        status, said = int(answered.split(maxsplit=2)[1]), json.loads(content) if content else {}
        if index := _field(answered, b"ratequeue-log-index"):
            said["log_index"] = int(index)
        return Answer(_outcome(status, said), status, said)

    async def _connection(self, node: int) -> Connection:
        while self._idle[node]:
            connection = self._idle[node].pop()
            if not connection.transport.is_closing():
                return connection
        host, port = self.places[node].rsplit(":", 1)
        return (await asyncio.get_running_loop().create_connection(Connection, host, int(port)))[1]


def _field(head: bytes, name: bytes) -> bytes:
    """The value of a field, in lower case; empty if there is none."""
    return head.lower().partition(b"\r\n" + name + b":")[2].partition(b"\r\n")[0].strip()


def _outcome(status: int, said: dict[str, Any]) -> str:
    if status < 300:
        return "ok"
    if status < 500 or ("code" in said and said["code"] not in _DOUBTFUL):
        return "refused"
    return "unknown"
