"""Tenants under FastAPI, which runs each step of a blocking generator in a new copy of the context."""

import asyncio
import contextvars
import re
from pathlib import Path

import httpx
import pytest
from budgets import PRICES
from fastapi.responses import StreamingResponse
from openai import OpenAI

import ratequeue
from ratequeue._wrap import context

MANUAL = Path(__file__).parents[3] / "docs" / "clients" / "frameworks.md"


@pytest.fixture
def recipe(setup, monkeypatch):
    """Yields the setup, and a function that calls the manual's app as several tenants."""
    s, names = setup(), {}
    monkeypatch.setenv("OPENAI_BASE_URL", s.url)
    monkeypatch.setenv("OPENAI_API_KEY", "mock")
    code = re.search(r"## Tenants under FastAPI.*?```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)[1]
    exec(re.sub(r"ratequeue\.install.*", "", code), names)

    @names["app"].get("/blocking")
    def blocking(question: str):
        def parts():
            request = {"model": "gpt-4o", "messages": [{"role": "user", "content": question}], "stream": True}
            with OpenAI() as openai:
                for chunk in openai.chat.completions.create(**request):
                    yield "".join(choice.delta.content or "" for choice in chunk.choices)

        return StreamingResponse(parts())

    async def call(*tenants, path="answer"):
        transport = httpx.ASGITransport(names["app"])
        async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1") as http, names["openai"]:
            return await asyncio.gather(
                *(http.get(f"/{path}?question=Hi", headers={"x-tenant": each}) for each in tenants)
            )

    with ratequeue.install({s.url: s.name}, client=s.client):
        yield s, call


@pytest.mark.own_node
@pytest.mark.parametrize("path", ["answer", "blocking"])
def test_the_recipe_charges_each_tenant_for_its_own_streams(recipe, path, caplog):
    s, call = recipe
    s.client.resources.patch(s.name, {"prices": PRICES})
    assert [response.text for response in asyncio.run(call("a", "b", "a", path=path))] == ["abc " * 20] * 3
    rows = s.client.daily_usage(prefix=s.name)
    assert ({row["lane"]: (row["leases"], row["estimated"]) for row in rows}, caplog.text) == (
        {"a": (2, 0), "b": (1, 0)},
        "",
    )


def test_the_recipe_responds_with_429_to_an_exhausted_budget(recipe):
    s, call = recipe
    s.client.resources.put(
        f"{s.name}-budget", {"limits": {"cap": {"kind": "rate", "quota": 1, "window_ms": 3_600_000, "cost": "one"}}}
    )
    s.client.resources.patch(s.name, {"budgets": [f"{s.name}-budget"]})
    assert sorted(response.status_code for response in asyncio.run(call("a", "a"))) == [200, 429]


def steps():
    with ratequeue.options(lane="acme"):
        yield


def test_a_block_that_ends_in_another_context_warns_once(caplog):
    for generator in [steps(), steps()] * 2:
        contextvars.copy_context().run(next, generator, None)
    assert caplog.text.count("another context") == 1


def test_closing_an_abandoned_generator_keeps_the_current_tenant():
    def run():
        next(abandoned := steps())
        with ratequeue.options(lane="globex"):
            abandoned.close()
            return context.current.get()

    assert contextvars.copy_context().run(run) == {"lane": "globex"}


def interleaved():
    for generator in [steps(), steps()] * 2:
        next(generator, None)


def closed_in_a_later_block():
    next(generator := steps())
    with ratequeue.options(lane="globex"):
        generator.close()


def finished_after_its_outer_block():
    with ratequeue.options(lane="globex"):
        next(generator := steps())
    next(generator, None)


def closed_by_another_task():
    with ratequeue.options(lane="globex"):
        next(generator := steps())
        contextvars.copy_context().run(generator.close)


@pytest.mark.parametrize(
    "run", [interleaved, closed_in_a_later_block, finished_after_its_outer_block, closed_by_another_task]
)
def test_no_tenant_outlasts_its_block(run):
    with ratequeue.options(lane="initech"):
        run()
        assert context.current.get() == {"lane": "initech"}
