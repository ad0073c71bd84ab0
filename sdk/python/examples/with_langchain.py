"""A LangChain model whose HTTP clients are wrapped, so retries and usage count. RATEQUEUE_URL names the node."""

from __future__ import annotations

import asyncio

import openai
import provider
from langchain_openai import ChatOpenAI

import ratequeue

RESOURCE = "example-langchain"


def main() -> None:
    with ratequeue.Client() as admin:
        admin.resources.put(RESOURCE, ratequeue.presets.openai(rpm=500, tpm=90_000))
    with provider.running() as account:
        model = ChatOpenAI(
            model="gpt-4o",
            api_key="mock",
            base_url=f"{account.url}/v1",
            max_tokens=200,
            http_client=ratequeue.wrap(openai.DefaultHttpxClient(), RESOURCE),
            http_async_client=ratequeue.wrap(openai.DefaultAsyncHttpxClient(), RESOURCE),
        )
        assert all(message.content for message in model.batch(["Say hello."] * 6))
        assert all(message.content for message in asyncio.run(model.abatch(["Say goodbye."] * 6)))


if __name__ == "__main__":
    main()
