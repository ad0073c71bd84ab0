"""``max_tokens`` against limits whose window is above a minute."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Callable

import httpx
import pytest
from waiting import eventually

import ratequeue
import ratequeue.aio
from ratequeue.testing import Node

Make = Callable[..., str]
URL = "http://127.0.0.1:1/v1/chat/completions"
CHAT = {"max_tokens": 2000, "messages": [{"content": "four" * 10}]}
USAGE = {"usage": {"prompt_tokens": 10, "completion_tokens": 40}}
DAY: Any = {"kind": "rate", "quota": 20_000, "window_ms": 86_400_000}
MIRROR = {"limits": {"day": DAY, "minute": {**DAY, "window_ms": 60_000}}, "feedback": {"adaptive": True}}


def ask(client: ratequeue.Client, name: str, body: Any = USAGE, headers: Any = None) -> None:
    transport = httpx.MockTransport(lambda request: httpx.Response(200, json=body, headers=headers))
    with ratequeue.wrap(httpx.Client(transport=transport), name, client=client, timeout=0) as http:
        http.post(URL, json=CHAT)


def used(client: ratequeue.Client, name: str) -> dict[str, int]:
    eventually("all leases have ended", lambda: client.stats(name)["held"] == 0)
    return {key: limit["used"] for key, limit in client.stats(name)["limits"].items()}


def in_threads(url: str, name: str, finish: threading.Event) -> None:
    def respond(request: httpx.Request) -> httpx.Response:
        finish.wait()
        return httpx.Response(200, json=USAGE)

    with ratequeue.Client(url) as client, ThreadPoolExecutor(15) as pool:
        http = ratequeue.wrap(httpx.Client(transport=httpx.MockTransport(respond)), name, client=client)
        list(pool.map(lambda _: http.post(URL, json=CHAT), range(15)))


def in_tasks(url: str, name: str, finish: threading.Event) -> None:
    async def respond(request: httpx.Request) -> httpx.Response:
        await asyncio.to_thread(finish.wait)
        return httpx.Response(200, json=USAGE)

    async def main() -> None:
        async with ratequeue.aio.AsyncClient(url) as client:
            http = ratequeue.wrap(httpx.AsyncClient(transport=httpx.MockTransport(respond)), name, client=client)
            await asyncio.gather(*(http.post(URL, json=CHAT) for _ in range(15)))

    asyncio.run(main())


@pytest.mark.parametrize("send", [in_threads, in_tasks])
@pytest.mark.parametrize("is_instance", [False, True])
def test_concurrent_first_requests_reserve_their_maximum(
    ratequeue_node: Node, client: ratequeue.Client, make: Make, send: Any, is_instance: bool
) -> None:
    name = make(limits={"day": DAY})
    if is_instance:
        client.templates.put(name, {"limits": {"day": DAY}}, match=f"{name}/*")
        name = f"{name}/m"

    def arrived() -> bool:
        try:
            stats = client.stats(name)
        except ratequeue.NotFound:
            return False
        return bool(stats["held"] + stats["queue_depth"] == 15)

    finish = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        sending = pool.submit(send, ratequeue_node.url, name, finish)
        try:
            eventually("all requests have arrived", arrived)
            stats = client.stats(name)
        finally:
            finish.set()
        sending.result()
    assert (stats["queue_depth"], stats["limits"]["day"]["used"]) == (6, 9 * 2010)
    assert used(client, name) == {"day": 15 * 50}


def test_an_unknown_output_costs_its_estimate(client: ratequeue.Client, make: Make) -> None:
    name = make(limits={"day": DAY})
    ask(client, name, body={})
    assert used(client, name) == {"day": 210}


def test_a_maximum_above_a_ceiling_or_a_budget_is_not_reserved(client: ratequeue.Client, make: Make) -> None:
    budget = make(limits={"day": {**DAY, "quota": 400}})
    for settings in ({"lanes": {"*": {"max": {"day": 400}}}}, {"budgets": [budget]}):
        name = make(limits={"day": DAY}, **settings)
        ask(client, name)
        assert used(client, name) == {"day": 50}


def test_a_budget_without_space_for_the_maximum_keeps_a_small_cap_protected(
    client: ratequeue.Client, make: Make
) -> None:
    budget = make(limits={"day": {**DAY, "quota": 2100}})
    name = make(limits={"day": DAY}, budgets=[budget])
    with client.acquire(budget, 1000), pytest.raises(ratequeue.Rejected) as raised:
        ask(client, name)
    assert (raised.value.budget, used(client, name)) == (budget, {"day": 0})


@pytest.mark.simulated
def test_the_local_fallback_charges_the_estimate(own_node: Node) -> None:
    with ratequeue.Client(own_node.url, on_unavailable=ratequeue.local(0.025), retry_timeout=0.2) as client:
        with ratequeue.Client(own_node.url) as admin:
            admin.resources.put("r", {"limits": {"day": DAY}})
        client.resources.get("r")
        own_node.kill()
        ask(client, "r", body={})
        ask(client, "r", body={})
        with pytest.raises(ratequeue.Rejected):
            ask(client, "r")


def test_only_the_minute_keeps_the_charge_on_arrival(client: ratequeue.Client, make: Make) -> None:
    name = make(**MIRROR)
    ask(client, name, headers={"openai-processing-ms": "5"})
    assert used(client, name) == {"day": 50, "minute": 2000}
