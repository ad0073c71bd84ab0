"""Sends backlogs of jobs through the `openai` library to two mock deployments on loopback.

Usage: backlog_worker.py blocking|asyncio|typescript
Reads lines of {"lane", "regions", "jobs"}. Starts all jobs of a line at once, and then writes one line of figures.
"""

import asyncio
import json
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from functools import partial
from typing import Any

import openai
import ratequeue
import ratequeue.aio
from launcher import ROOT

sys.path.append(str(ROOT / "sdk/python/examples"))

import provider

ACCOUNT = {
    # 300 requests a minute, with a burst of 20.
    "limits": {"requests": 20},
    "window_s": 4,
    "headers": False,
    "output": 100,
    "token_s": 0,
    "prices": {"gpt-4o": {"input": "2.50", "output": "10"}},
}
REQUEST: dict[str, Any] = {"model": "gpt-4o", "messages": [{"role": "user", "content": "word " * 800}]}


def send_blocking(pool: Any, jobs: int) -> None:
    with pool, ThreadPoolExecutor(jobs) as threads:
        list(threads.map(lambda _: pool.chat.completions.create(**REQUEST), range(jobs)))


async def send_async(pool: Any, jobs: int) -> None:
    async with pool:
        await asyncio.gather(*(pool.chat.completions.create(**REQUEST) for _ in range(jobs)))


def send_python(is_blocking: bool, client: Any, urls: dict[str, str], lane: str, jobs: int) -> float:
    sdk = openai.OpenAI if is_blocking else openai.AsyncOpenAI
    members = {name: sdk(base_url=url, api_key="mock", max_retries=0, timeout=120) for name, url in urls.items()}
    pool = ratequeue.wrap_pool(members, lane=lane, client=client)
    began = time.monotonic()
    if is_blocking:
        send_blocking(pool, jobs)
    else:
        asyncio.run(send_async(pool, jobs))
    return time.monotonic() - began


def send_typescript(urls: dict[str, str], lane: str, jobs: int) -> float:
    deployments = {name: {"baseURL": url} for name, url in urls.items()}
    backlog = json.dumps({"lane": lane, "jobs": jobs, "request": REQUEST, "deployments": deployments})
    return float(subprocess.check_output(["node", ROOT / "sdk/typescript/build/test/backlog-worker.js", backlog]))


def main(kind: str, mock: str) -> None:
    # A job in the outage mode would be missing from the bill.
    client = (ratequeue.Client if kind == "blocking" else ratequeue.aio.AsyncClient)(on_unavailable="allow")
    send = send_typescript if kind == "typescript" else partial(send_python, kind == "blocking", client)
    for backlog in map(json.loads, sys.stdin):
        accounts = {region: provider.Account(mock, **ACCOUNT) for region in backlog["regions"]}
        urls = {region + "/{model}": f"{account.url}/v1" for region, account in accounts.items()}
        seconds = round(send(urls, backlog["lane"], backlog["jobs"]), 1)
        counts = {region: account.counts() for region, account in accounts.items()}
        figures = {
            "seconds": seconds,
            "requests": {region: each["requests"] for region, each in counts.items()},
            "rejected": sum(each["rejected"] for each in counts.values()),
            "cost": int(sum(Decimal(row["cost"]) for each in counts.values() for row in each["bill"]) * 10**6),
        }
        print(json.dumps(figures), flush=True)


if __name__ == "__main__":
    with provider.serving() as url:
        main(sys.argv[1], url)
