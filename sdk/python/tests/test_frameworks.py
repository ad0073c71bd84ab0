"""Claude through LangChain and pydantic-ai, which send the model's largest ``max_tokens`` by default."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import anthropic
import provider
import pytest

import ratequeue

# Their imports are slow, so they are made only when these tests run.
pytestmark = [
    pytest.mark.slow,
    # pydantic-ai warns once the model's retirement is near.
    pytest.mark.filterwarnings("ignore:Model .* is deprecated"),
]
MODEL = "claude-sonnet-5-5"
OTPM = 30_000


def langchain(url: str, limit: Any) -> str:
    from langchain_anthropic import ChatAnthropic

    model = ChatAnthropic(model=MODEL, api_key="mock", base_url=url, max_retries=0)
    with limit(model._client) as model._client:
        return str(model.invoke("Hello").content)


def pydantic_ai(url: str, limit: Any) -> str:
    from pydantic_ai import Agent
    from pydantic_ai.models.anthropic import AnthropicModel
    from pydantic_ai.providers.anthropic import AnthropicProvider

    async def run() -> str:
        async with limit(anthropic.AsyncAnthropic(api_key="mock", base_url=url, max_retries=0)) as client:
            agent = Agent(AnthropicModel(MODEL, provider=AnthropicProvider(anthropic_client=client)))
            return (await agent.run("Hello")).output

    return asyncio.run(run())


@pytest.mark.parametrize("greet", [langchain, pydantic_ai])
@pytest.mark.parametrize("quotas", [{}, {"rpm": 500, "itpm": 60_000, "otpm": OTPM}], ids=["no numbers", "numbers"])
def test_hello_with_the_anthropic_recipe(
    greet: Any, quotas: Any, mock: str, client: ratequeue.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    for variable in ("LANGSMITH_TRACING", "LANGCHAIN_TRACING_V2"):
        monkeypatch.setenv(variable, "false")
    account = provider.Account(mock, output=20, latency_s=0, token_s=0)
    name = f"{greet.__name__}-{len(quotas)}"
    client.templates.put(name, ratequeue.presets.anthropic(**quotas), match=f"{name}/*")

    assert greet(account.url, lambda sdk: ratequeue.wrap(sdk, name + "/{model}", client=client, timeout=5))
    assert json.loads(account.counts()["last"]["body"])["max_tokens"] > OTPM
    # Only the request's acquire can have created the instance.
    assert client.stats(f"{name}/{MODEL}")["held"] == 0
