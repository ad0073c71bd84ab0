"""Concurrent OpenAI calls that share one quota, half of them streams. RATEQUEUE_URL names the node."""

from __future__ import annotations

import asyncio

import provider
from openai import AsyncOpenAI

import ratequeue

MESSAGES = [{"role": "user", "content": "Say hello."}]


async def complete(client: AsyncOpenAI) -> str:
    response = await client.chat.completions.create(model="gpt-4o", messages=MESSAGES, max_tokens=200)
    return str(response.choices[0].message.content)


async def stream(client: AsyncOpenAI) -> str:
    # Someone is watching this one, so it goes to the front of the queue.
    with ratequeue.options(priority=1):
        chunks = await client.chat.completions.create(model="gpt-4o", messages=MESSAGES, max_tokens=200, stream=True)
    return "".join([chunk.choices[0].delta.content or "" async for chunk in chunks])


async def run(url: str) -> None:
    async with ratequeue.wrap(AsyncOpenAI(api_key="mock", base_url=f"{url}/v1"), "openai/{model}") as client:
        assert all(await asyncio.gather(*(call(client) for call in [complete, stream] * 6)))


def main() -> None:
    with ratequeue.Client() as admin:
        admin.resources.put("openai/gpt-4o", ratequeue.presets.openai(rpm=500, tpm=90_000))
    with provider.running() as account:
        asyncio.run(run(account.url))


if __name__ == "__main__":
    main()
