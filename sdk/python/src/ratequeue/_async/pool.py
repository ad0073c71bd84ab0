"""Sends each request of a provider's SDK through whichever of several deployments is free first."""

from __future__ import annotations

import copy
import random
from collections.abc import Mapping, Sequence
from typing import Any, Optional

from .._core.durations import seconds
from .._core.effects import Flow, Sleep
from .._core.split import PLACEMENT_DOWN
from .._wrap import layers
from .._wrap.attempt import Attempt
from .._wrap.deployments import Candidate, Deployments, preferred
from ..errors import LoadTooLarge, NotFound, QueueFull, RateQueueError, Rejected, WaitTimeout
from . import attempts
from .client import AsyncClient
from .functions import shared
from .lease import Lease

BACKOFF_MIN = 0.5
BACKOFF_MAX = 8.0
"""Range of the seconds between two rounds, as between the retries of the SDKs."""
_NOT_GRANTED = (Rejected, WaitTimeout, QueueFull, LoadTooLarge)


class AsyncRouter:
    """Replaces the ``request`` and ``close`` methods of an SDK client.

    In one *round*, a request tries each deployment at most once. A round takes the place of one attempt of the SDK.
    """

    def __init__(self, deployments: Deployments) -> None:
        self._deployments = deployments

    async def request(self, cast_to: Any, options: Any, **arguments: Any) -> Any:
        deployments = self._deployments
        if hasattr(deployments.first, "_copy_and_prepare"):
            # Anthropic's options may contain iterators and open files, which can be read only once.
            options = await deployments.first._copy_and_prepare(options)
        plan = deployments.plan(options)
        if plan is None:
            return await deployments.members[0].request(cast_to, options, **arguments)

        once = copy.copy(options)
        once.max_retries = 0
        client: AsyncClient = deployments.policy.client(AsyncClient, shared)
        backoff = BACKOFF_MIN
        for _ in range(options.get_max_retries(deployments.first.max_retries)):
            try:
                return await self._round(client, plan, cast_to, once, arguments)
            except Exception as error:
                if not deployments.is_retryable(error):
                    raise
            runner = await client._runners.current()
            await runner.run(_sleep(backoff * random.uniform(0.75, 1)))
            backoff = min(2 * backoff, BACKOFF_MAX)
        return await self._round(client, plan, cast_to, once, arguments)

    async def _round(
        self, client: AsyncClient, plan: Attempt, cast_to: Any, options: Any, arguments: dict[str, Any]
    ) -> Any:
        deployments = self._deployments
        untried = [Candidate(client._core, member, plan, options.url) for member in deployments.members]
        pool = [each.attempt.resource for each in untried]
        settings: Mapping[str, Any] = plan.options
        failure: Optional[Exception] = None
        while True:
            may_retry = deployments.is_retryable(failure)
            try:
                candidate, lease = await _acquire(client, untried, pool, settings, last_resort=not may_retry)
            except RateQueueError as error:
                if failure is not None and may_retry and isinstance(error, _NOT_GRANTED):
                    raise failure from None
                deployments.adopt(error, options)
                raise

            untried.remove(candidate)
            result, error_here = await self._send(candidate, lease, cast_to, options, arguments)
            if error_here is None:
                return result
            # One deployment's revoked key must not hide an error that a retry may overcome.
            if deployments.is_retryable(error_here) or not may_retry:
                failure = error_here
            if deployments.is_retryable(error_here) and not candidate.health.is_down:
                settings = deployments.failover_options(plan)
            # Waiting out a pause is better than trying a deployment that is down.
            if not untried or (candidate.attempt.spares_health and all(each.health.is_down for each in untried)):
                raise failure or error_here

    async def _send(
        self, candidate: Candidate, lease: Lease, cast_to: Any, options: Any, arguments: dict[str, Any]
    ) -> tuple[Any, Optional[Exception]]:
        """Returns the result, or an error that concerns the deployment. Raises an error that concerns the request."""
        deployments, member = self._deployments, candidate.member
        handed = [(candidate.attempt, lease)]
        token = layers.handed.set(handed)
        try:
            result = await member.request(cast_to, deployments.options_for(member, options), **arguments)
        except Exception as error:
            # An error before the request was sent is most likely from the member's source of credentials.
            moves_on = bool(handed) or deployments.concerns_deployment(error)
            if moves_on and not candidate.attempt.spares_health:
                candidate.record_failure(error)
            else:
                candidate.health.record_success()
            if not moves_on:
                raise
            return None, error
        except BaseException as error:
            # The application's own deadline may be shorter than the SDK's timeout.
            candidate.record_cancellation(error)
            raise
        finally:
            layers.handed.reset(token)
            if handed:
                handed.clear()
                await lease._release("unused")
        candidate.health.record_success()
        return result, None

    async def close(self) -> None:
        for member in self._deployments.members:
            await member.close()


async def _acquire(
    client: AsyncClient,
    untried: Sequence[Candidate],
    pool: Sequence[str],
    settings: Mapping[str, Any],
    last_resort: bool,
) -> tuple[Candidate, Lease]:
    """Acquires a deployment that is up. As a ``last_resort``, when none of those grants, takes a free one that is down."""
    began = client._core.clock()
    chosen = candidates = preferred(untried, began)
    winner = None
    try:
        while True:
            winner, lease = await _acquire_named(client, candidates, pool, settings)
            # The grant of one that has gone down during the wait is given up for the others.
            up = [each for each in candidates if not each.health.is_down]
            if winner in up or winner.is_probe or not up:
                break
            candidates = up
            await lease._release("unused")
    except _NOT_GRANTED as error:
        others = [each for each in untried if each not in chosen]
        timeout: Any = 0
        if error.code == PLACEMENT_DOWN:
            # The request has not had its wait. It waits for all deployments, because a region may return.
            others = [*candidates, *others, *(each for each in chosen if each not in candidates)]
            timeout = settings.get("timeout")
        if not (others and last_resort):
            raise
        left = None if timeout is None else max(seconds(timeout) - (client._core.clock() - began), 0)
        try:
            winner, lease = await _acquire_named(client, others, pool, {**settings, "timeout": left})
        except _NOT_GRANTED:
            raise error from None
    finally:
        for each in chosen:
            if each.is_probe and each is not winner:
                each.health.cancel_probe()
    return winner, lease


async def _acquire_named(
    client: AsyncClient, candidates: Sequence[Candidate], pool: Sequence[str], settings: Mapping[str, Any]
) -> tuple[Candidate, Lease]:
    """Acquires any of the candidates. One whose resource does not exist gets its other name."""
    try:
        attempt, lease = await attempts.acquire_any(client, [each.attempt for each in candidates], settings, pool)
    except NotFound as error:
        if error.budget:
            raise
        renamed = False
        for each in candidates:
            if each.has_other_name and await client._resource(each.attempt.resource, fresh=True) is None:
                each.use_other_name()
                renamed = True
        if not renamed:
            raise
        attempt, lease = await attempts.acquire_any(client, [each.attempt for each in candidates], settings, pool)
    return next(each for each in candidates if each.attempt is attempt), lease


def _sleep(seconds: float) -> Flow[None]:
    yield Sleep(seconds)
