"""An httpx client that keeps within an API's request rate. RATEQUEUE_URL names the node."""

from __future__ import annotations

import asyncio

import httpx
import provider

import ratequeue

RESOURCE = "example-httpx"


async def run(url: str) -> None:
    async with ratequeue.wrap(httpx.AsyncClient(base_url=url), RESOURCE) as http:
        responses = await asyncio.gather(*(http.get(f"/orders/{number}") for number in range(12)))
    assert all(response.is_success for response in responses)


def main() -> None:
    with ratequeue.Client() as admin:
        admin.resources.put(
            RESOURCE, {"limits": {"rps": {"kind": "rate", "quota": 10, "window_ms": 1000, "cost": "one"}}}
        )
    with provider.running() as account:
        asyncio.run(run(account.url))


if __name__ == "__main__":
    main()
