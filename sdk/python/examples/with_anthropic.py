"""Threads that share Anthropic's separate input and output quotas. RATEQUEUE_URL names the node."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import provider
from anthropic import Anthropic

import ratequeue

RESOURCE = "example-anthropic"


def ask(client: Anthropic, question: str) -> str:
    with client.messages.stream(
        model="claude", max_tokens=300, messages=[{"role": "user", "content": question}]
    ) as stream:
        return "".join(stream.text_stream)


def main() -> None:
    with ratequeue.Client() as admin:
        admin.resources.put(RESOURCE, ratequeue.presets.anthropic(rpm=500, itpm=60_000, otpm=30_000))
    with provider.running() as account, ThreadPoolExecutor(4) as threads:
        client = ratequeue.wrap(Anthropic(api_key="mock", base_url=account.url), RESOURCE)
        assert all(threads.map(lambda number: ask(client, f"Describe the number {number}."), range(12)))


if __name__ == "__main__":
    main()
