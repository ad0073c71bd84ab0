"""A worker: a process that runs one client, and calls it as the driver commands.

Both directions are lines of JSON. Commands run concurrently, and names are spelled as in the REST API:

    > {"id": 2, "op": "acquire", "on": 1, "resource": "r", "options": {"timeout_ms": 0}}
    < {"id": 2, "error": {"kind": "Rejected", "message": "...", "retry_after_ms": 250}}

A reply has a `result` or an `error`. `on` is the id of the command that has created a client, a lease, an HTTP client
or a response. A worker also writes `{"warning": text}` for each warning of its client, and
`{"callback": number, "args": [...]}` for each call of a `Callback`. client.py and limited.py show each command.
A line may also be a list of commands, which start at the same time.
"""

from __future__ import annotations

import itertools
import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future, as_completed
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Generic, TypeVar

from . import DIRECTORY, Json

PYTHON = ("blocking", "asyncio")
PACKAGES = (*PYTHON, "typescript")
CLIENTS = (*PACKAGES, "rust")
DEADLINE_S = 900
"""The longest wait for a reply. It exceeds the ten minutes for which a client retries."""

_TARGET = Path(os.environ.get("CARGO_TARGET_DIR", DIRECTORY.parents[1] / "target"))
_COMMANDS: dict[str, list[str | Path]] = {
    "blocking": [sys.executable, "-B", DIRECTORY / "workers/python", "blocking"],
    "asyncio": [sys.executable, "-B", DIRECTORY / "workers/python", "asyncio"],
    "typescript": ["node", DIRECTORY.parent / "typescript/build/test/conformance/worker.js"],
    "rust": [_TARGET / "debug/ratequeue-conformance-worker"],
}
_T = TypeVar("_T")


class Failure(Exception):
    """An error of a client. `kind` is its class, such as `Rejected`, or `Cancelled` or `TransportError`."""

    def __init__(self, fields: Json) -> None:
        super().__init__(f"{fields['kind']}: {fields['message']}")
        self.kind: str = fields["kind"]
        self.fields = fields

    def __getitem__(self, name: str) -> Any:
        return self.fields.get(name)


@dataclass
class Callback:
    """An argument that the worker turns into a function. `calls` collects the arguments of each call."""

    returns: Any = None
    raises: bool = False
    calls: list[list[Any]] = field(default_factory=list)
    prices: Mapping[str, int] | None = None
    """Makes it a `cost` function with these prices, in millionths for a unit."""


@dataclass
class Pending(Generic[_T]):
    """A command that is running."""

    worker: Worker
    id: int
    _reply: Future[Json]
    _convert: Callable[[int, Any], _T]

    def is_done(self) -> bool:
        return self._reply.done()

    def result(self) -> _T:
        """Waits for the command. Raises its error as a `Failure`."""
        reply = self._reply.result(DEADLINE_S)
        if "error" in reply:
            raise Failure(reply["error"])
        return self._convert(self.id, reply.get("result"))

    def cancel(self) -> None:
        """Cancels the command as its runtime does: by Ctrl-C, `Task.cancel`, an `AbortSignal` or dropping the future.

        Only the main thread gets Ctrl-C, so the command needs `cancellable`, and one such command runs at a time.
        """
        self.worker.run("cancel", on=self.id)


def as_done(commands: Iterable[Pending[_T]]) -> Iterator[Pending[_T]]:
    """Yields each command when it has ended."""
    by_reply = {command._reply: command for command in commands}
    return (by_reply[reply] for reply in as_completed(by_reply, DEADLINE_S))


class Worker:
    def __init__(self, name: str, variables: Mapping[str, str]) -> None:
        self.name = name
        self.language = "python" if name in PYTHON else name
        self.warnings: list[str] = []
        self._ids = itertools.count(1)
        self._replies: dict[int, Future[Json]] = {}
        self._callbacks: list[Callback] = []
        self._lock = threading.Lock()
        self._group: list[Json] | None = None
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("RATEQUEUE_")}
        self.process = subprocess.Popen(
            _COMMANDS[name], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env={**inherited, **variables}
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def start(self, op: str, convert: Callable[[int, Any], _T], /, **fields: Any) -> Pending[_T]:
        """Sends a command. `convert` receives its id and its result."""
        with self._lock:
            id_ = next(self._ids)
            reply = self._replies[id_] = Future()
            (self._write if self._group is None else self._group.append)({"id": id_, "op": op, **fields})
        return Pending(self, id_, reply, convert)

    @contextmanager
    def simultaneously(self) -> Iterator[None]:
        """Starts all commands of the block at its end, in one turn of the worker's event loop."""
        group = self._group = []
        try:
            yield
        finally:
            self._group = None
        with self._lock:
            self._write(group)

    def _write(self, message: Json | list[Json]) -> None:
        assert self.process.stdin
        self.process.stdin.write(json.dumps(message, default=self._encode).encode() + b"\n")
        self.process.stdin.flush()

    def run(self, op: str, /, **fields: Any) -> Any:
        return self.start(op, lambda _, result: result, **fields).result()

    def set_variables(self, **variables: str) -> None:
        """Sets environment variables for the clients that are created from now on, until the reset."""
        self.run("setenv", variables=variables)

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Freezes the process during the block, with its connections open."""
        self.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    def reset(self) -> None:
        """Closes all that the worker holds, and restores the state of a new process."""
        self.run("reset")
        self.warnings.clear()

    def exit(self) -> int:
        """Lets the program end without closing anything, and returns its status."""
        assert self.process.stdin
        self.process.stdin.close()
        self._reader.join(DEADLINE_S)
        return self.process.wait(DEADLINE_S)

    def kill(self) -> None:
        with self.process:
            self.process.kill()
            self._reader.join()

    def _encode(self, value: object) -> Json:
        assert isinstance(value, Callback), f"{value!r} is not JSON"
        self._callbacks.append(value)
        behavior = {"returns": value.returns, "raises": value.raises, "prices": value.prices}
        return {"callback": len(self._callbacks) - 1, **behavior}

    def _read(self) -> None:
        assert self.process.stdout
        for message in map(json.loads, self.process.stdout):
            if "warning" in message:
                self.warnings.append(message["warning"])
            elif "callback" in message:
                self._callbacks[message["callback"]].calls.append(message["args"])
            else:
                self._replies.pop(message["id"]).set_result(message)
        for reply in list(self._replies.values()):
            reply.set_exception(AssertionError(f"the {self.name} worker has exited"))
