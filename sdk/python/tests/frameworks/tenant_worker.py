"""A program with many tenants. ``sdk/typescript/test/tenant-worker.ts`` is the same in TypeScript.

The argument is a job in JSON. ``install`` has the arguments of ``ratequeue.install``, unless the program runs without it.

``urls``: the base URL of each tenant. Once the tenant ``spent`` has used its three requests, the others each send ``rounds``
requests from ``callers`` threads. Prints the seconds that they take.

``tenants``: sends one request for each of that many tenants to a stub, and prints the memory after a fifth and after all.
"""

import asyncio
import contextlib
import json
import re
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx

import ratequeue

CHAT = {"model": "gpt-4o", "messages": [{"role": "user", "content": "Hi"}], "max_tokens": 500}


def sender(job, tenant):
    url, headers = job["urls"][tenant], {"RateQueue-Lane": tenant} if job["lane_header"] else {}
    if job["api"] == "openai":
        from openai import OpenAI

        openai = OpenAI(base_url=url, api_key=tenant, default_headers=headers, max_retries=0)
        return lambda: openai.chat.completions.create(**CHAT)
    if job["lane_header"]:  # PyGithub cannot add a header.
        http = httpx.Client(headers={"authorization": f"token {tenant}", **headers}, timeout=60)
        return lambda: http.get(f"{url}/users/ann").raise_for_status()
    from github import Auth, Github

    github = Github(auth=Auth.Token(tenant), base_url=url, retry=None, seconds_between_requests=None)
    return lambda: github.get_user("ann")


def compete(job):
    def call(tenant, send, count):
        with ratequeue.options(lane=tenant):
            for _ in range(count):
                send()

    def keep_trying(send):
        while True:
            with contextlib.suppress(Exception):
                call("spent", send, 1)
            time.sleep(0.5)

    callers = [(tenant, sender(job, tenant)) for tenant in job["urls"] for _ in range(job["callers"])]
    others = [(tenant, send) for tenant, send in callers if tenant != "spent"]
    call("spent", sender(job, "spent"), 3)
    for tenant, send in callers:
        if tenant == "spent":
            threading.Thread(target=keep_trying, args=(send,), daemon=True).start()
    began = time.monotonic()
    with ThreadPoolExecutor(len(others)) as pool:
        list(pool.map(lambda each: call(*each, job["rounds"]), others))
    return time.monotonic() - began


def peak_memory():
    """Returns bytes. ``ru_maxrss`` would start at the size of the parent, which hides any growth below that."""
    return int(re.search(r"VmHWM:\s*(\d+) kB", Path("/proc/self/status").read_text())[1]) * 1024


async def visit(job):
    reply = {"usage": {"prompt_tokens": 1, "completion_tokens": 20}}
    http = httpx.AsyncClient(transport=httpx.MockTransport(lambda _: httpx.Response(200, json=reply)))

    async def call(tenants):
        for tenant in tenants:
            with ratequeue.options(lane=tenant):
                await http.post("http://127.0.0.1:1/v1/chat/completions", json=CHAT)

    sizes, fifth = [], job["tenants"] // 5
    for tenants in (iter(range(fifth)), iter(range(fifth, job["tenants"]))):
        await asyncio.gather(*(call(tenants) for _ in range(64)))
        sizes.append(peak_memory())
    return sizes


if __name__ == "__main__":
    job = json.loads(sys.argv[1])
    if install := job.get("install"):
        ratequeue.install(install["resources"], provider=install["provider"])
    print(json.dumps(asyncio.run(visit(job)) if "tenants" in job else compete(job)))
