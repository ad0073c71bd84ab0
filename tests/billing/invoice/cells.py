"""Plays one cell of the table: a kind of request, through one client.

Two unlike tenants each send two requests, and the second finds the first's prompt in the provider's cache. Then the
larger tenant's cap is lowered below its spend, and both send again, as does a paused tenant. Only the smaller tenant
may be served.
"""

import asyncio
import itertools
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from workers import Worker

from invoice.audit import Audit, audit
from invoice.kinds import Kind
from invoice.stage import Sent, Stage


@dataclass
class Cell:
    client: str
    violations: list[str]
    audits: list[Audit]


def check_served(kind: Kind, sent: Sent) -> Iterator[str]:
    asks = kind.arguments.get("stream_options", {}).get("include_usage")
    if sent.outcome != ("left" if kind.stopped else "read") or not sent.entries:
        yield f"{sent.call.lane} was not served: {sent.outcome}"
    elif sent.saw_usage != bool(asks):
        yield f"{sent.call.lane} {'got no usage' if asks else 'got a chunk that it did not ask for'}"
    elif asks is False and any(line.disclosed for line in sent.entries[0].lines):
        yield f"{sent.call.lane} has declined the usage, and its client has asked for it"


def check_rejected(sent: Sent, cause: str) -> Iterator[str]:
    if sent.entries:
        yield f"{sent.call.lane} was served, and should have failed with {cause}"
    elif not re.match(f"(?s)error: .*({cause})", sent.outcome or ""):
        yield f"{sent.call.lane} did not fail with {cause}, but with {sent.outcome}"


async def play_cell(stage: Stage, kind: Kind, workers: Sequence[Worker]) -> Cell:
    small, large = stage.tenant("small", prompt=300, output=60), stage.tenant("large", prompt=3000, output=3000)
    paused = stage.tenant("paused", prompt=300, output=60)
    turns = itertools.cycle(workers)
    await stage.api.request("POST", f"resources/{paused.budget}/pause", json={})
    for _ in range(2):
        for tenant in (small, large):
            stage.send(next(turns), kind, tenant)
        await stage.settle(kind, [small, large])

    # Each pair is a request that a budget must reject, and the name of that budget.
    over_budget = [(stage.send(next(turns), kind, paused), paused.budget)]
    if spend := await stage.spend_in(large.budget):
        await stage.set_cap(large, spend - 1)
        over_budget.append((stage.send(next(turns), kind, large), large.budget))
    stage.send(next(turns), kind, small)
    await stage.settle(kind, [small, large, paused])

    found: list[str] = []
    for sent in [*small.sent, *large.sent[:2]]:
        found += check_rejected(sent, kind.fails_with) if kind.fails_with else check_served(kind, sent)
    for sent, budget in over_budget:
        found += check_rejected(sent, f"{budget}|{kind.fails_with}" if kind.fails_with else budget)
    audits = [await audit(stage, kind, tenant) for tenant in (small, large, paused)]
    return Cell(workers[0].kind, [*found, *(violation for each in audits for violation in each.violations)], audits)


async def play_kind(stage: Stage, kind: Kind) -> list[Cell]:
    """Plays the kind through all clients of the stage at once."""
    await stage.prepare(kind)
    before = await stage.api.items("usage", lane="default")
    groups = [[worker for worker in stage.workers if worker.kind == client] for client in kind.clients]
    cells = await asyncio.gather(*(play_cell(stage, kind, workers) for workers in groups if workers))
    if await stage.api.items("usage", lane="default") != before:
        cells.append(Cell("some client", ["the lane default has paid for a request"], []))
    return cells
