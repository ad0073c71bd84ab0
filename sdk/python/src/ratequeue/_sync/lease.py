# Generated from _async/lease.py by generate_sync.py. Do not edit.
"""Pending acquires and held leases."""

from __future__ import annotations

import threading
from types import TracebackType
from typing import Optional, TypeVar

from .. import otel
from .._acquire import BaseAcquire, note_failure, start_attempt
from .._core import retry
from .._core.durations import Duration
from .._core.feedback import Ending
from .._core.flows import acquiring
from .._core.flows.grants import Attempt, Grant
from .._core.wire import AcquireRequest
from .._lease import BaseLease
from .._runtime.threads import SyncRunners, ThreadRunner
from ..errors import LeaseLost, QueueFull, Rejected

L = TypeVar("L")


class Lease(BaseLease[threading.Event]):
    """A lease, held until the end of its block or :meth:`release`.

    :attr:`fencing_token`, :meth:`check`, :meth:`report` and :meth:`report_from` raise :class:`~ratequeue.LeaseLost` once the
    lease is lost or released, and in a forked child.
    """

    def __init__(self, runner: ThreadRunner, request: AcquireRequest, grant: Grant) -> None:
        super().__init__(runner, request, grant, runner.new_event())
        self._runner = runner

    def release(self) -> None:
        """Releases the lease, sends the reported usage, and always waits for the server. Idempotent.

        Server failures are logged, not raised. If no node responds, this returns after 3 s and retries in the background.
        """
        self._release(wait=True)

    def _release(self, ending: Ending = "closed", *, wait: bool = False) -> None:
        """Releases the lease. Without ``wait``, as at the end of a block, the release may be sent in the background."""
        state = self._state
        if not state.begin_release(ending):
            return

        try:
            if not state.hand_over(wait):
                self._runner.run(state.release())
        except BaseException:
            # Interrupted by Ctrl-C or a cancellation. A second release is harmless, and a missing one is not.
            self._runner.finish(state.release)
            self._runner.cleanups.pop(state, None)
            raise
        self._runner.cleanups.pop(state, None)

    def extend(self, ttl: Optional[Duration] = None) -> None:
        """Moves the deadline to one TTL from now. ``ttl`` replaces the lease's TTL.

        Leases are renewed automatically, so this is needed only before work that blocks the whole process. Raises
        :class:`LeaseLost`, :class:`Unavailable` if no node responds before the lease expires, and :class:`ConfigurationError`.
        """
        self._runner.run(self._extend_flow(ttl))


class Acquire(BaseAcquire[SyncRunners, L]):
    """A context manager that waits for a lease on entry and releases it on exit. :meth:`open` acquires without a block.

    An object that is dropped without either has limited nothing, and emits a ``RuntimeWarning``. Testing its truth raises
    ``TypeError``.
    """

    def open(self) -> L:
        """Acquires a lease that is held, and renewed in the background, until :meth:`Lease.release`.

        The lease is also released when it is garbage collected (with a ``ResourceWarning``), when the process exits, and when
        its event loop ends. Raises the same errors as entering the block.
        """
        runners, request = self._begin()
        runner = runners.current()
        core = runner.core
        attempt, abandon = start_attempt(runner, request, self._on_wait)
        lease: Optional[Lease] = None

        try:
            with otel.acquiring(core.settings.tracer, request) as granted:
                grant = self._ask_once(runner, request, attempt)
                if grant is None:
                    flow = acquiring.acquire(core, request, attempt, self._on_unavailable)
                    grant = runner.run(flow, self._on_wait)
                granted(grant.view, grant.degraded)
            if runner.cleanups.pop(attempt, None) is None:
                # A cleanup has taken the attempt, and may have released this grant as unused.
                raise LeaseLost(
                    f"{request.name}: the acquire was abandoned, because the process or event loop is ending."
                )
            lease = Lease(runner, request, grant)
            lease._renewer.watch()
        except BaseException as error:
            note_failure()
            # After Ctrl-C, a cancellation, an error in on_wait or a renewer that cannot start, the queue position or the
            # lease is abandoned. A rejection by the server has already cleared the attempt.
            if lease is not None:
                lease._state.begin_release("unused")
                runner.finish(lease._state.release)
                runner.cleanups.pop(lease._state, None)
            elif attempt.sent:
                runner.finish(abandon)
            if isinstance(error, (Rejected, QueueFull)):
                return self._on_rejected(error)
            raise
        finally:
            runner.cleanups.pop(attempt, None)

        return lease  # type: ignore[return-value]

    def _ask_once(self, runner: ThreadRunner, request: AcquireRequest, attempt: Attempt) -> Optional[Grant]:
        """The straight path: returns an immediate grant, or leaves the reply in ``attempt`` for the flow."""
        core = runner.core
        sent, key = core.clock(), core.settings.api_key.value
        send = acquiring.first_send(core, request, self._on_unavailable, sent)
        if send is None:
            return None
        attempt.sent = True
        try:
            reply = runner.send(send)
        except BaseException:
            retry.note_cancelled(core.nodes, send, sent, core.clock())
            raise
        grant = acquiring.immediate_grant(core, request, attempt, reply)
        if grant is None:
            attempt.first = retry.FirstAttempt(send, sent, reply, key)
        return grant

    def __enter__(self) -> L:
        return self._enter(self.open())

    def __exit__(
        self,
        kind: Optional[type[BaseException]],
        error: Optional[BaseException],
        trace: Optional[TracebackType],
    ) -> None:
        lease: Optional[Lease] = self._leave()
        if lease is not None:
            lease._release()
