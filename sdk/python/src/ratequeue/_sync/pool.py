# Generated from _async/pool.py by generate_sync.py. Do not edit.
"""Sends each request of a provider's SDK through whichever of several deployments is free first."""

from __future__ import annotations

import copy
import random
from typing import Any, Optional

from .._core.effects import Flow, Sleep
from .._wrap import context, sdk_errors
from .._wrap.deployments import Deployments
from .._wrap.policy import Attempt
from ..errors import LoadTooLarge, QueueFull, RateQueueError, Rejected, WaitTimeout
from . import attempts
from .client import Client
from .functions import shared

BACKOFF_MIN = 0.5
BACKOFF_MAX = 8.0
"""Range of the seconds between two rounds, as between the retries of the SDKs."""


class Router:
    """Replaces the ``request`` and ``close`` methods of an SDK client.

    In one *round*, a request tries each deployment at most once. A round takes the place of one attempt of the SDK.
    """

    def __init__(self, deployments: Deployments) -> None:
        self._deployments = deployments

    def request(self, cast_to: Any, options: Any, **arguments: Any) -> Any:
        deployments = self._deployments
        if hasattr(deployments.first, "_copy_and_prepare"):
            # Anthropic's options may contain iterators and open files, which can be read only once.
            options = deployments.first._copy_and_prepare(options)
        plan = deployments.plan(options)
        if plan is None:
            return deployments.first.request(cast_to, options, **arguments)

        once = copy.copy(options)
        once.max_retries = 0
        client: Client = deployments.policy.client(Client, shared)
        backoff = BACKOFF_MIN
        for _ in range(options.get_max_retries(deployments.first.max_retries)):
            try:
                return self._round(client, plan, cast_to, once, arguments)
            except Exception as error:
                if not deployments.is_retryable(error):
                    raise
            runner = client._runners.current()
            runner.run(_sleep(backoff * random.uniform(0.75, 1)))
            backoff = min(2 * backoff, BACKOFF_MAX)
        return self._round(client, plan, cast_to, once, arguments)

    def _round(self, client: Client, plan: Attempt, cast_to: Any, options: Any, arguments: dict[str, Any]) -> Any:
        deployments = self._deployments
        untried = deployments.candidates(plan)
        failure: Optional[Exception] = None
        while True:
            try:
                settings = plan.options if failure is None else deployments.failover_options(plan)
                attempt, lease = attempts.acquire_any(client, list(untried), settings)
            except RateQueueError as error:
                if failure is not None and isinstance(error, (Rejected, WaitTimeout, QueueFull, LoadTooLarge)):
                    raise failure from None
                sdk_errors.adopt(error, deployments.package)
                raise

            member = untried.pop(attempt)
            handed = [(attempt, lease)]
            token = context.handed.set(handed)
            try:
                return member.client.request(cast_to, copy.copy(options), **arguments)
            except Exception as error:
                if not untried or not deployments.is_retryable(error):
                    raise
                failure = error
            finally:
                context.handed.reset(token)
                if handed:
                    # The SDK failed before it sent the request.
                    handed.clear()
                    lease.feedback(outcome="failed", used=lease._state.request.nothing_used, defer=True)
                    lease.release()

    def close(self) -> None:
        for member in self._deployments.members.values():
            member.client.close()


def _sleep(seconds: float) -> Flow[None]:
    yield Sleep(seconds)
