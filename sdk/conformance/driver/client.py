"""A worker's client and its leases. Each method is one command.

Options have TypeScript's names in snake case, such as `timeout_ms`, and so have the fields of results and errors.
"""

from __future__ import annotations

from typing import Any

from . import Json
from .worker import Pending, Worker


class _Remote:
    """An object in a worker."""

    def __init__(self, worker: Worker, handle: int) -> None:
        self.worker = worker
        self.handle = handle

    def start_call(self, method: str, *args: Any, **options: Any) -> Pending[Any]:
        fields = {"on": self.handle, "method": method, "args": args, "options": options}
        return self.worker.start("call", lambda _, result: result, **fields)

    def call(self, method: str, *args: Any, **options: Any) -> Any:
        """Calls a public method, such as `resources.put`, and returns its result. An iterator becomes a list."""
        return self.start_call(method, *args, **options).result()


class Lease(_Remote):
    """A lease whose `with` block or callback is running in the worker."""

    def __init__(self, worker: Worker, handle: int, granted: Json) -> None:
        super().__init__(worker, handle)
        self.granted = granted
        """The attributes at the grant, which indexing reads."""

    def __getitem__(self, name: str) -> Any:
        return self.granted.get(name)

    def read(self) -> Json:
        """Returns the current attributes. `lost` is true if the client has signalled the loss."""
        attributes: Json = self.worker.run("read", on=self.handle)
        return attributes

    def start_leave(self) -> Pending[None]:
        return self.worker.start("leave", lambda *_: None, on=self.handle)

    def leave(self) -> None:
        """Ends the block, which releases the lease."""
        self.start_leave().result()

    def fail(self) -> None:
        """Raises an error in the block, which arrives here as a `Failure`."""
        self.worker.run("leave", on=self.handle, raises=True)

    def release_with(self, **feedback: Any) -> None:
        """Ends the block, and has the release carry the feedback. Python defers it, and the others pass it."""
        if self.worker.language == "python":
            self.call("feedback", defer=True, **feedback)
        else:
            self.call("release", **feedback)
        self.leave()

    def __enter__(self) -> Lease:
        return self

    def __exit__(self, *_: object) -> None:
        self.leave()


class Client(_Remote):
    def __init__(self, worker: Worker, url: str | None, **options: Any) -> None:
        """`url` separates several nodes by commas. `on_unavailable` may be `{"local": fraction, "limits": ...}`."""
        options = {"url": url, **options} if url else options
        super().__init__(worker, worker.start("connect", lambda id_, _: id_, options=options).result())

    def start_acquire(
        self,
        resource: Any,
        *,
        cancellable: bool = False,
        inside: Lease | None = None,
        enclosing: Json | None = None,
        **options: Any,
    ) -> Pending[Lease]:
        """Starts an acquire, optionally `inside` the block of a lease, and in a block of `enclosing` options."""
        context = {"cancellable": cancellable, "inside": inside and inside.handle, "enclosing": enclosing}
        return self.worker.start("acquire", self._lease, on=self.handle, resource=resource, options=options, **context)

    def acquire(self, resource: Any, **options: Any) -> Lease:
        return self.start_acquire(resource, **options).result()

    def try_acquire(self, resource: Any, enclosing: Json | None = None, **options: Any) -> Lease | None:
        fields = {"on": self.handle, "resource": resource, "options": options, "enclosing": enclosing, "try": True}
        return self.worker.start("acquire", lambda id_, it: it and self._lease(id_, it), **fields).result()

    def first(self, method: str, *args: Any, **options: Any) -> Any:
        """Calls a method that returns an iterator, and reads only its first item."""
        return self.worker.run("call", on=self.handle, method=method, args=args, options=options, first=True)

    def close(self) -> None:
        self.call("close")

    def _lease(self, handle: int, granted: Json) -> Lease:
        return Lease(self.worker, handle, granted)
