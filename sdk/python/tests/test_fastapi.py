"""Tenants under FastAPI, which runs each step of a blocking generator in a new copy of the context."""

import asyncio
import contextvars
import re
from pathlib import Path

import httpx
import pytest

import ratequeue
from ratequeue._core import log
from ratequeue._wrap import context

MANUAL = Path(__file__).parents[3] / "docs" / "clients" / "frameworks.md"


def test_the_recipe_charges_each_tenant_for_its_own_streams(setup, monkeypatch, caplog):
    s, names = setup(), {}
    s.client.resources.patch(s.name, {"usage_days": 2})
    monkeypatch.setenv("OPENAI_BASE_URL", s.url)
    monkeypatch.setenv("OPENAI_API_KEY", "mock")
    exec(re.search(r"## Tenants under FastAPI.*?```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)[1], names)

    async def run():
        async with httpx.AsyncClient(transport=httpx.ASGITransport(names["app"]), base_url="http://127.0.0.1") as http:
            calls = (http.get("/answer?question=Hi", headers={"x-tenant": each}) for each in ("a", "b", "a"))
            return [response.text for response in await asyncio.gather(*calls)]

    with ratequeue.install({s.url: s.name}, client=s.client), names["openai"]:
        assert asyncio.run(run()) == ["abc " * 20] * 3
    rows = s.client.daily_usage(prefix=s.name)
    assert ({row["lane"]: (row["leases"], row["estimated"]) for row in rows}, caplog.text) == (
        {"a": (2, 0), "b": (1, 0)},
        "",
    )


def steps():
    with ratequeue.options(lane="acme"):
        yield


def test_a_block_that_ends_in_another_context_warns_once(monkeypatch, caplog):
    monkeypatch.setattr(log, "_warned", {})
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
