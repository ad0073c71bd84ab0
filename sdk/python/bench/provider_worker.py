"""The workers of providers.py: calls the mock provider through the real SDKs, with their default retries.

The last argument is a JSON array of cases, which run concurrently. A case has "name", "api", "base_url", "resource"
(null: do not wrap), "workers", "seconds", "stream", "include_usage" and "max_tokens". Each worker runs one job after
another, and starts none after "seconds". A case may also have "pool", {resource: base URL}, which replaces "resource".
The output is one JSON object: {name: {"done": N, "failed": N}}.
"""

from __future__ import annotations

import asyncio
import gc
import json
import random
import sys
import time
from typing import Any

from anthropic import AsyncAnthropic
from openai import AsyncOpenAI

import ratequeue


async def run_case(case: dict[str, Any]) -> dict[str, int]:
    sdk = AsyncOpenAI if case["api"] == "openai" else AsyncAnthropic
    client = sdk(api_key="mock", base_url=case["base_url"])
    if "pool" in case:
        client = ratequeue.wrap_pool({name: client.copy(base_url=url) for name, url in case["pool"].items()})
    elif case["resource"]:
        client = ratequeue.wrap(client, case["resource"])
    create = client.chat.completions.create if case["api"] == "openai" else client.messages.create
    arguments = {name: case[name] for name in ("max_tokens", "stream") if case[name]}
    if case["include_usage"]:
        arguments["stream_options"] = {"include_usage": True}
    counts = {"done": 0, "failed": 0}

    async def worker() -> None:
        while time.monotonic() < deadline:
            messages = [{"role": "user", "content": "abcd" * random.randint(200, 1000)}]
            try:
                response = await create(model="mock", messages=messages, **arguments)
                if case["stream"]:
                    async for _ in response:
                        pass
                counts["done"] += 1
            except Exception as error:
                if case["resource"]:
                    print(f"{case['name']}: {error!r}", file=sys.stderr)
                counts["failed"] += 1
                await asyncio.sleep(1)

    # Let the other cases build their clients first, which blocks the event loop.
    await asyncio.sleep(0)
    gc.freeze()
    deadline = time.monotonic() + case["seconds"]
    async with client:
        await asyncio.gather(*(worker() for _ in range(case["workers"])))
    return counts


async def run(cases: list[dict[str, Any]]) -> dict[str, dict[str, int]]:
    running = asyncio.gather(*map(run_case, cases))
    await asyncio.sleep(0.1)
    delays = [0.0]
    while not running.done():
        started = time.monotonic()
        await asyncio.sleep(0.1)
        delays.append(time.monotonic() - started - 0.1)
    # A machine that is short of CPU time delays requests and feedback, which distorts the results.
    mean = sum(delays) / len(delays)
    print(f"{cases[0]['name']}...: event loop delay: mean {mean:.3f} s, longest {max(delays):.2f} s", file=sys.stderr)
    results = running.result()
    return {case["name"]: counts for case, counts in zip(cases, results)}


if __name__ == "__main__":
    print(json.dumps(asyncio.run(run(json.loads(sys.argv[-1])))))
