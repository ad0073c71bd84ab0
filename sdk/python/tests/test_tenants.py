"""Fifty tenants spend their monthly caps on two models, with the real SDKs, while the cluster loses its leader.

The mock provider keeps its own bill, which is the reference for every amount. To see by how much the caps were exceeded:

    ./check.sh slow tests/test_tenants.py -rP
"""

from __future__ import annotations

import asyncio
import json
import math
import random
import statistics
import subprocess
import time
from collections import Counter
from contextvars import ContextVar
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Callable, Optional

import anthropic
import openai
import provider
import pytest
from cluster import Cluster
from waiting import eventually

import ratequeue
from ratequeue.aio import AsyncClient
from ratequeue.testing import find_binary

pytestmark = pytest.mark.simulated

FILE = """
templates:
  tenants: {match: "tenant:*", spend: 0.08/month}
resources:
  gpt:
    preset: openai
    rpm: 1000000
    tpm: 1000000000
    budgets: ["tenant:{lane}"]
    price: {input: 2.50, cache_read: 1.25, output: 10}
  claude:
    preset: anthropic
    rpm: 1000000
    itpm: 1000000000
    budgets: ["tenant:{lane}"]
    price: {input: 3, cache_read: 0.30, cache_write: 3.75, output: 15}
"""
CAP = 80_000
PRICES = {
    "gpt": {"input": "2.50", "cache_read": "1.25", "output": "10"},
    "claude": {"input": "3", "cache_read": "0.30", "cache_write": "3.75", "output": "15"},
}
TENANTS = [f"t{n}" for n in range(50)]
WORKERS = 4
"""Concurrent calls of one tenant."""
CALLS_MAX = 100
KILL_AFTER = 100
MAX_TOKENS = 800
WORST_CASE = {"input": 1625, "output": MAX_TOKENS}
"""A prompt has at most 1,300 tokens, and writing one to the cache costs as much as 1.25 of input."""


@dataclass
class Acquire:
    began: float
    price: int
    lease: Any = None


@dataclass
class Call:
    """One call of an SDK, which acquires once for each attempt."""

    id: str
    tenant: str
    model: str
    stream: bool
    acquires: list[Acquire] = field(default_factory=list)
    outcome: str = "completed"
    ended: float = math.inf
    settled: float = math.inf
    """The end of the call, if the server had confirmed all its releases by then."""
    cost: int = 0
    """The provider's bill in millionths, rounded up."""

    @property
    def granted(self) -> list[Acquire]:
        return [each for each in self.acquires if each.lease is not None]


current: ContextVar[Call] = ContextVar("call")


class RecordingClient(AsyncClient):
    def acquire(self, resource: Any, load: Any = 1, **options: Any) -> Any:
        price = math.ceil(sum(Decimal(PRICES[resource][name]) * units for name, units in load.items()))
        record, pending = Acquire(time.monotonic(), price), super().acquire(resource, load, **options)
        current.get().acquires.append(record)

        async def open_lease() -> Any:
            record.lease = await pending.open()
            assert record.lease.spend == price
            return record.lease

        def with_fields(fields: Any) -> Any:
            pending._with_fields(fields)
            return SimpleNamespace(open=open_lease)

        return SimpleNamespace(_with_fields=with_fields)


async def send(sdk: Any, call: Call, question: str) -> None:
    system = f"{call.tenant:4}" * 1200
    common = {"model": call.model, "max_tokens": MAX_TOKENS, "stream": call.stream}
    messages = [{"role": "user", "content": question}]
    if call.model == "gpt":
        usage = {"stream_options": {"include_usage": True}} if call.stream else {}
        messages.insert(0, {"role": "system", "content": system})
        response = await sdk.chat.completions.create(**common, **usage, messages=messages, user=call.id)
    else:
        cached = [{"type": "text", "text": system, "cache_control": {"type": "ephemeral"}}]
        response = await sdk.messages.create(**common, system=cached, messages=messages, metadata={"user_id": call.id})
    if call.stream:
        async with response:
            assert [event async for event in response]


async def work_until_rejected(sdks: dict[str, Any], tenant: str, worker: int, on_end: Callable[[Call], None]) -> None:
    source = random.Random(f"{tenant} {worker}")
    for n in range(CALLS_MAX):
        call = Call(f"{tenant}/{worker}/{n}", tenant, source.choice(list(sdks)), source.random() < 0.5)
        current.set(call)
        try:
            with ratequeue.options(lane=tenant):
                await send(sdks[call.model], call, call.id.ljust(source.randint(20, 400), "?"))
        except ratequeue.Rejected as error:
            call.outcome = f"rejected by {error.budget}"
        except (openai.APIStatusError, anthropic.APIStatusError):
            call.outcome = "failed"
        call.ended = time.monotonic()
        if all(each.lease.spend != each.price for each in call.granted):
            call.settled = call.ended
        on_end(call)
        if call.outcome.startswith("rejected"):
            return
    pytest.fail(f"{tenant} was never rejected")


async def run_tenants(cluster: Cluster, urls: dict[str, str], load: Optional[ratequeue.Load]) -> list[Call]:
    calls: list[Call] = []
    killed = math.inf

    def on_end(call: Call) -> None:
        nonlocal killed
        calls.append(call)
        if len(calls) == KILL_AFTER:
            cluster.kill_leader("gpt")
            killed = time.monotonic()

    # By default, the SDKs give a connect only 5 s, which 200 tasks in one loop can exceed on a busy machine.
    options = {"api_key": "mock", "timeout": 600}
    async with (
        RecordingClient(cluster.url) as client,
        ratequeue.wrap(openai.AsyncOpenAI(base_url=urls["gpt"], **options), "{model}", client=client, load=load) as gpt,
        ratequeue.wrap(
            anthropic.AsyncAnthropic(base_url=urls["claude"], **options), "{model}", client=client, load=load
        ) as claude,
    ):
        sdks = {"gpt": gpt, "claude": claude}
        workers = [work_until_rejected(sdks, tenant, n, on_end) for tenant in TENANTS for n in range(WORKERS)]
        await asyncio.gather(*workers)
    assert any(call.granted[0].began < killed < call.ended for call in calls if call.granted)
    assert any(call.granted[0].began > killed for call in calls if call.granted)
    return calls


def check_decisions(tenant: str, calls: list[Call]) -> None:
    """Checks that no grant exceeded the cap, that every rejection was necessary, and that underestimates explain any excess."""
    for call in calls:
        for each in call.granted:
            assert sum(other.cost for other in calls if other.settled < each.began) + each.price <= CAP, call

    rejected = [call for call in calls if call.outcome == f"rejected by tenant:{tenant}"]
    assert len(rejected) == WORKERS
    for call in rejected:
        last = call.acquires[-1]
        charged = 0
        for other in calls:
            prices = [each.price for each in other.granted if each.began < call.ended]
            if other.settled < last.began:
                charged += other.cost
            elif prices:
                charged += sum(prices[:-1]) + max(prices[-1], other.cost)
        assert charged + last.price > CAP, call

    last_grant = max(each.began for call in calls for each in call.granted)
    in_flight = [call for call in calls if call.granted and call.settled > last_grant]
    underestimates = sum(max(0, call.cost - call.granted[-1].price) for call in in_flight)
    assert sum(call.cost for call in calls) <= CAP + underestimates


def cli(cluster: Cluster, *args: str) -> str:
    done = subprocess.run([find_binary(), *args, "--url", cluster.url], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.slow
@pytest.mark.parametrize("load", [None, WORST_CASE], ids=["estimated", "worst-case"])
def test_each_tenant_is_capped_and_billed_as_by_the_provider(
    load: Optional[ratequeue.Load], cluster: Cluster, mock: str, tmp_path: Path
) -> None:
    if time.gmtime().tm_mon != time.gmtime(time.time() + 300).tm_mon:
        pytest.skip("the caps are about to reset")
    (tmp_path / "budgets.yaml").write_text(FILE)
    cli(cluster, "resource", "apply", str(tmp_path / "budgets.yaml"))
    settings = {"prices": PRICES, "auto_cache": True, "mean_output": 300, "error_fraction": 0.08, "token_s": 0.001}
    accounts = {model: provider.Account(mock, limits={"requests": 1_000_000}, **settings) for model in PRICES}

    calls = asyncio.run(run_tenants(cluster, {model: account.url for model, account in accounts.items()}, load))

    by_id = {call.id: call for call in calls}
    bill = [line for account in accounts.values() for line in account.counts()["bill"]]
    assert sorted(line["user"] for line in bill) == sorted(call.id for call in calls if call.outcome == "completed")
    expected: Counter[tuple[str, str]] = Counter()
    for line in bill:
        call = by_id[line["user"]]
        call.cost = math.ceil(Decimal(line["cost"]) * 1_000_000)
        expected[call.model, call.tenant] += call.cost
    assert len({(line["model"], by_id[line["user"]].stream) for line in bill if line["cache_read"]}) == 4
    assert {call.model for call in calls if call.outcome == "failed"} == set(PRICES)
    assert {call.model for call in calls if len(call.granted) > 1} == set(PRICES)

    spent = {tenant: sum(expected[model, tenant] for model in PRICES) for tenant in TENANTS}
    with ratequeue.Client(cluster.url) as client:
        leases = sum(len(call.granted) for call in calls)
        eventually("each lease is counted once", lambda: sum(row["leases"] for row in client.daily_usage()) == leases)
        for tenant in TENANTS:
            assert client.resources.usage(f"tenant:{tenant}")["limits"]["spend_per_month"]["used"] == spent[tenant]
            check_decisions(tenant, [call for call in calls if call.tenant == tenant])
    reported: Counter[tuple[str, str]] = Counter()
    for row in json.loads(cli(cluster, "usage", "--json")):
        reported[row["resource"], row["lane"]] += row["spend"]
    assert +reported == +expected

    excess = [amount - CAP for amount in spent.values() if amount > CAP]
    assert load is None or not excess
    print(
        f"{leases} leases, {len(bill)} responses with a mean cost of {sum(spent.values()) // len(bill)}. "
        f"{len(excess)} of {len(TENANTS)} tenants exceeded the cap of {CAP}, by at most {max(excess, default=0)}. "
        f"The median tenant spent {statistics.median(spent.values()):.0f}."
    )
