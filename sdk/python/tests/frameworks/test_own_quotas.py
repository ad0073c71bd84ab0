"""Tenants with their own quotas: an exhausted tenant does not slow the others, and a client's memory stays bounded."""

import contextlib
import json
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import plain_apis
import provider
import pytest
import recipes

from ratequeue.testing import find_binary

pytestmark = pytest.mark.own_node

HERE = Path(__file__).parent
PYTHON = [sys.executable, HERE / "tenant_worker.py"]
WORKERS = {
    "python": PYTHON,
    "typescript": ["node", "--expose-gc", HERE.parents[2] / "typescript/build/test/tenant-worker.js"],
    "proxy": PYTHON,
}
RECIPES = {"github": ("A GitHub App", "github/{lane}"), "openai": ("Tenants' own OpenAI keys", "own/{lane}/{model}")}
TENANTS = ["spent", "a", "b", "c"]
LATENCY_S = 1


def run(client, node, job):
    environment = {**os.environ, "RATEQUEUE_URL": node.url}
    command = [*WORKERS[client], json.dumps(job)]
    return json.loads(subprocess.run(command, env=environment, stdout=subprocess.PIPE, check=True, timeout=3600).stdout)


@contextlib.contextmanager
def serving(api):
    """Yields the origin of a new mock, and the path of each tenant's base URL."""
    if api == "github":
        with plain_apis.serving(plain_apis.Installations(), latency_s=LATENCY_S) as url:
            yield url, dict.fromkeys(TENANTS, "")
        return
    with provider.serving() as url:
        limits = {tenant: {"requests": 3 if tenant == "spent" else 5000, "tokens": 2_000_000} for tenant in TENANTS}
        settings = {"latency_s": LATENCY_S, "token_s": 0, "output": 20}
        accounts = {tenant: provider.Account(url, limits=limits[tenant], **settings) for tenant in TENANTS}
        yield url, {tenant: account.url.removeprefix(url) + "/v1" for tenant, account in accounts.items()}


@contextlib.contextmanager
def proxying(node, upstream, resource, api):
    flags = ["--listen", "127.0.0.1:0", "--upstream", upstream, "--resource", resource, "--provider", api]
    with subprocess.Popen(
        [find_binary(), "proxy", "--url", node.url, *flags], stdout=subprocess.PIPE, text=True
    ) as proxy:
        try:
            yield re.search(r"http://127\.0\.0\.1:\d+", proxy.stdout.readline())[0]
        finally:
            proxy.kill()


@pytest.mark.parametrize("api", RECIPES)
@pytest.mark.parametrize("kind", WORKERS)
def test_the_other_tenants_do_95_percent_of_their_work(kind, api, ratequeue_node, client):
    heading, resource = RECIPES[api]
    recipes.run_commands(heading, ratequeue_node)

    def seconds(is_limited):
        job = {"api": api, "callers": 4, "rounds": 20, "lane_header": kind == "proxy"}
        with contextlib.ExitStack() as stack:
            origin, paths = stack.enter_context(serving(api))
            if is_limited and kind == "proxy":
                origin = stack.enter_context(proxying(ratequeue_node, origin, resource, api))
            elif is_limited:
                job["install"] = {"resources": {origin: resource}, "provider": api}
            return run(kind, ratequeue_node, {**job, "urls": {tenant: origin + path for tenant, path in paths.items()}})

    # At the same time, so that other load on the machine slows both.
    with ThreadPoolExecutor() as pool:
        without, limited = pool.map(seconds, (False, True))
    print(f"{kind}, {api}: {without:.2f} s without RateQueue, {limited:.2f} s with it: {without / limited:.1%}")
    assert {each["name"] for each in client.resources.list()} == {
        resource.format(lane=t, model="gpt-4o") for t in TENANTS
    }
    assert without / limited >= 0.95


@pytest.mark.parametrize("kind", ["python", "typescript"])
def test_a_clients_memory_is_bounded_with_100_000_tenants(kind, ratequeue_node):
    heading, resource = RECIPES["openai"]
    recipes.run_commands(heading, ratequeue_node)
    install = {"resources": {"http://127.0.0.1:1": resource}, "provider": "openai"}
    early, late = run(kind, ratequeue_node, {"install": install, "tenants": 100_000})
    print(f"{kind}: {early / 2**20:.1f} MiB after 20,000 tenants, and {late / 2**20:.1f} MiB after 100,000")
    # Retaining only the name of each tenant's resource would take more.
    assert late - early < 80_000 * 50
