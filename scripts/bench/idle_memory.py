"""Measures the memory of idle resources on one node, before and after a restart."""

from __future__ import annotations

import contextlib
import json
import re
import signal
import socket
import sys
import time
from collections.abc import Iterator
from io import BufferedReader
from pathlib import Path

import clusters
from launcher import Node, serve

RESOURCES = 200_000
CONNECTIONS = 100
# A node evicts the record of a request within two minutes. A checkpoint follows, sooner than by default.
CHECKPOINT_S = 135
IDLE_S = 150
# The time that the allocator gets to return freed pages after a start.
SETTLE_S = 5
LIMITS = {
    "requests": {"kind": "rate", "quota": 500, "window_ms": 60_000},
    "tokens": {"kind": "rate", "algorithm": "token_bucket", "quota": 100_000, "window_ms": 60_000, "cost": "load"},
}


def anonymous_bytes(pid: int) -> int:
    """Returns the resident memory of a process, without its binary and other files."""
    return int(re.findall(r"^RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)[0]) * 1024


def _expect_created(responses: BufferedReader) -> None:
    status, length = responses.readline(), 0
    while line := responses.readline().strip():
        if line.lower().startswith(b"content-length:"):
            length = int(line.partition(b":")[2])
    body = responses.read(length)
    if not status.startswith(b"HTTP/1.1 201"):
        sys.exit(f"cannot create a resource: {status!r} {body!r}")


def create_resources(port: int) -> None:
    body = json.dumps({"limits": LIMITS})
    rest = f"HTTP/1.1\r\nhost: 127.0.0.1\r\ncontent-type: application/json\r\ncontent-length: {len(body)}\r\n\r\n{body}"
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_connection(("127.0.0.1", port), 60)) for _ in range(CONNECTIONS)]
        readers = [stack.enter_context(connection.makefile("rb")) for connection in sockets]
        for first in range(0, RESOURCES, CONNECTIONS):
            for number, connection in enumerate(sockets, first):
                connection.sendall(f"PUT /v1/resources/r-{number} {rest}".encode())
            for reader in readers:
                _expect_created(reader)


class IdleNode:
    """A node with many resources, which becomes idle while other measurements run."""

    def __init__(self, binary: Path, directory: Path, stack: contextlib.ExitStack) -> None:
        self._binary, self._data, self._stack = binary, directory / "data", stack
        self._node = self._start()
        self._empty_bytes = anonymous_bytes(self._node.pid)
        create_resources(self._node.port)
        self._idle_at = time.monotonic() + IDLE_S

    def _start(self) -> Node:
        env = {"RATEQUEUE_CHECKPOINT_INTERVAL": f"{CHECKPOINT_S}s", "RATEQUEUE_LOG": "error"}
        return self._stack.enter_context(serve(self._binary, self._data, env=env, stop=signal.SIGTERM))

    def _bytes_each(self) -> float:
        used = anonymous_bytes(self._node.pid) - self._empty_bytes
        count = int(re.findall(r'\nratequeue_resources{group="local"} (\d+)', self._node.ok("GET", "/metrics"))[0])
        if count != RESOURCES:
            sys.exit(f"the node has {count} resources instead of {RESOURCES}")
        return used / RESOURCES

    def measure(self) -> tuple[float, float]:
        """Returns the bytes per resource beyond an empty node, when idle and after a restart."""
        time.sleep(max(0.0, self._idle_at - time.monotonic()))
        idle = self._bytes_each()
        self._stack.close()
        self._node = self._start()
        time.sleep(SETTLE_S)
        return idle, self._bytes_each()


@contextlib.contextmanager
def idle_node(binary: Path) -> Iterator[IdleNode]:
    with clusters.scratch() as directory, contextlib.ExitStack() as stack:
        yield IdleNode(binary, directory, stack)
