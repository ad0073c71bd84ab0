"""One tenant's requests, sent at once by all processes of a stage, against its cap."""

import asyncio
import itertools
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal

from invoice.audit import audit
from invoice.cells import check_rejected, check_served
from invoice.kinds import Kind
from invoice.price_list import PRICE_LIST
from invoice.provider import FRAMING_TOKENS
from invoice.stage import Stage, Tenant

REQUESTS = 100
PROMPT = 20
MAXIMUM = 4096
CAP = 500_000
HISTORY = 16
"""The requests from which a process learns its estimates."""
QUIET_S = 1
ARRIVAL_S = 60
TURNS_S = 900
"""The time for all requests of a burst to run one after another."""


@dataclass
class Result:
    violations: list[str]
    figures: str


def request(api: str, maximum: int | None) -> Kind:
    name = "max_output_tokens" if api == "responses" else "max_tokens"
    return Kind(api, {name: maximum} if maximum else {})


def cost_of(kind: Kind, output: int) -> int:
    """Returns the cost of a burst's request. Its question has three tokens."""
    prices = PRICE_LIST[kind.model]
    return math.ceil((PROMPT + 3 + FRAMING_TOKENS) * Decimal(prices["input"]) + output * Decimal(prices["output"]))


async def burst(
    stage: Stage, kind: Kind, tenant: Tenant, count: int, delay: Callable[[], Awaitable[object]] | None = None
) -> list[str]:
    await stage.prepare(kind)
    for worker in itertools.islice(itertools.cycle(stage.workers), count):
        stage.send(worker, kind, tenant, delay)
    await stage.settle(kind, [tenant], TURNS_S)
    return (await audit(stage, kind, tenant)).violations


async def exhaust_cap(stage: Stage, kind: Kind) -> Result:
    """Every response has the maximum length, after the processes have seen only another tenant's brief ones."""
    other, tenant = stage.tenant("brief", PROMPT, 48), stage.tenant("burst", PROMPT, MAXIMUM)
    found = await burst(stage, kind, other, HISTORY * len(stage.workers))
    await stage.set_cap(tenant, CAP)

    async def until_quiet() -> None:
        """Keeps all admitted requests in flight together, which is the worst case for a cap."""
        arrived = 0
        while arrived < (arrived := len(tenant.entries)):
            await asyncio.sleep(QUIET_S)

    found += await burst(stage, kind, tenant, REQUESTS, until_quiet)
    for sent in tenant.sent:
        found += check_served(kind, sent) if sent.entries else check_rejected(sent, tenant.budget)
    spent, one = sum(entry.cost for entry in tenant.entries), cost_of(kind, MAXIMUM)
    figures = f"{len(tenant.entries)} served for {spent:.0f}, {(spent - CAP) / one:+.2f} requests beyond the cap"
    if not CAP - one <= spent <= CAP + one:
        found.append(f"the spend is not within one request of the cap: {figures}")
    return Result(found, figures)


async def take_turns(stage: Stage, kind: Kind) -> Result:
    """One request's maximum costs more than the whole cap, and its response takes a second."""
    tenant, began = stage.tenant("turns", PROMPT, 100), time.monotonic()
    await stage.set_cap(tenant, 2 * REQUESTS * cost_of(kind, tenant.output))
    found = await burst(stage, kind, tenant, REQUESTS, lambda: asyncio.sleep(1))
    found += [violation for sent in tenant.sent for violation in check_served(kind, sent)]
    return Result(found, f"{len(tenant.entries)} served in {time.monotonic() - began:.0f} s")


async def reserve_too_much(stage: Stage, kind: Kind) -> Result:
    """The processes have seen that the provider counts the maximum, so it is in the load, which must fit the cap."""
    other, tenant = stage.tenant("brief", PROMPT, 48), stage.tenant("reserving", PROMPT, 100)
    found = await burst(stage, kind, other, len(stage.workers))
    await stage.set_cap(tenant, 2 * REQUESTS * cost_of(kind, tenant.output))
    found += await burst(stage, kind, tenant, REQUESTS)
    found += [violation for sent in tenant.sent for violation in check_rejected(sent, tenant.budget)]
    return Result(found, f"{len(tenant.entries)} served; {tenant.sent[-1].outcome}")


async def fit_cap(stage: Stage, kind: Kind) -> Result:
    """The cap has exactly the maxima of all requests. None ends before all have arrived, so none may wait for one."""
    tenant, in_flight, all_arrived = stage.tenant("ample", PROMPT, 100), 0, asyncio.Event()
    await stage.set_cap(tenant, REQUESTS * cost_of(kind, MAXIMUM))

    async def until_all_arrive() -> None:
        nonlocal in_flight
        if len(tenant.entries) < REQUESTS:
            with suppress(TimeoutError):
                await asyncio.wait_for(all_arrived.wait(), ARRIVAL_S)
        in_flight = in_flight or len(tenant.entries)
        all_arrived.set()

    found = await burst(stage, kind, tenant, REQUESTS, until_all_arrive)
    found += [violation for sent in tenant.sent for violation in check_served(kind, sent)]
    figures = f"{in_flight} in flight at once"
    return Result(found if in_flight == REQUESTS else [*found, f"requests were delayed: {figures}"], figures)
