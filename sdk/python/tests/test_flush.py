"""``flush`` waits for the pending releases of the process."""

import asyncio
import contextlib
import os
import re
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import httpx
import provider
import pytest
from relay import Relay
from test_fastapi import MANUAL
from waiting import eventually

import ratequeue
import ratequeue.aio

PRICED = {"prices": {"input": 1_000_000, "output": 1_000_000, "cache_read": 1_000_000}, "usage_days": 2}
FLUSHES = {"blocking": ratequeue.flush, "asyncio": lambda *timeout: asyncio.run(ratequeue.aio.flush(*timeout))}


@pytest.mark.simulated
@pytest.mark.parametrize("fields", [{}, PRICED], ids=["unbilled", "billed"])
@pytest.mark.parametrize("kind", FLUSHES)
def test_it_waits_for_all_clients_and_leaves_held_leases(
    kind, fields, ratequeue_node, client, make, scripted, monkeypatch, caplog
):
    gate, proceed = scripted.gateway(ratequeue_node.url), threading.Event()
    gate.intercept = lambda request: request.kind.startswith("release") and proceed.wait(30) and None
    monkeypatch.setenv("RATEQUEUE_BACKGROUND_RELEASE", "1")
    name, flush, load = make(9, **fields), FLUSHES[kind], {"input": 1, "output": 0}
    http = httpx.Client(transport=httpx.MockTransport(lambda _: httpx.Response(200)))
    installed = ratequeue.install({"http://127.0.0.1:1": name}, base_url=gate.url, load=load)
    with installed, http, ratequeue.Client(gate.url) as own, client.acquire(name, load):
        http.get("http://127.0.0.1:1")
        with own.acquire(name, load):
            pass
        own.acquire(name, load).open().release_soon()

        assert flush(0) is False
        assert "flush: 3 releases are still pending" in caplog.text
        proceed.set()
        assert (flush(60), client.stats(name)["held"]) == (True, 1)
        assert flush(0) is True


@pytest.mark.simulated
def test_it_sends_the_releases_of_an_event_loop_that_is_not_running(client, make, ratequeue_node):
    name, distant = make(), ratequeue.aio.AsyncClient(ratequeue_node.url)
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        lease = loop.run_until_complete(distant.acquire(name).open())
        lease.release_soon()
        assert (ratequeue.flush(60), client.stats(name)["held"]) == (True, 0)
        loop.run_until_complete(distant.aclose())


@pytest.mark.simulated
def test_it_waits_for_a_cleanup_whose_task_has_not_started(scripted):
    url = scripted.node({"acquire": ["503 unknown-outcome"]})

    async def run():
        async with ratequeue.aio.AsyncClient(url, retry_timeout=0.2) as distant:
            with pytest.raises(ratequeue.Unavailable):
                await distant.acquire("r").open()
            assert [await ratequeue.aio.flush(seconds) for seconds in (0, 60)] == [False, True]

    asyncio.run(run())


def serve_and_stop(directory, environment, callers=40, requests=160):
    """Stops uvicorn with two workers under load. Returns the number of complete responses."""
    served = []

    def call(http):
        with contextlib.suppress(httpx.TransportError):
            while True:
                served.append(http.get("/answer?question=Hi").raise_for_status())

    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = [sys.executable, "-m", "uvicorn", "app:app", "--workers", "2", "--port", str(port), "--no-access-log"]
    # On a busy machine, a worker that imports the SDK misses the default health check.
    command += ["--timeout-worker-healthcheck", "60"]
    log = directory / "log"
    settings = {"headers": {"x-tenant": "acme"}, "timeout": 60, "trust_env": False}
    with (
        log.open("w") as output,
        httpx.Client(base_url=f"http://127.0.0.1:{port}", **settings) as http,
        ThreadPoolExecutor(callers) as pool,
        subprocess.Popen(command, cwd=directory, env=environment, stderr=output) as server,
    ):
        try:
            eventually("both workers start", lambda: log.read_text().count("startup complete") == 2, 120)
            calls = [pool.submit(call, http) for _ in range(callers)]
            eventually("the workers are busy", lambda: len(served) >= requests, 120)
        finally:
            server.terminate()
    for each in calls:
        each.result()
    return len(served)


@pytest.mark.nightly
@pytest.mark.own_node
def test_graceful_stops_of_the_fastapi_recipe_lose_no_release(client, make, mock, ratequeue_node, tmp_path):
    name, account = (
        make(1000, **PRICED),
        provider.Account(mock, output=20, latency_s=0, token_s=0, limits={"requests": 10**6}),
    )
    code = re.search(r"## Tenants under FastAPI.*?```python\n(.*?)```", MANUAL.read_text(), re.DOTALL)[1]
    (tmp_path / "app.py").write_text(
        code.replace("https://api.openai.com", account.url).replace("openai/{model}", name)
    )

    with Relay(ratequeue_node.url, delay=0.15) as relay:
        environment = {**os.environ, "OPENAI_BASE_URL": f"{account.url}/v1", "OPENAI_API_KEY": "mock"}
        environment.update(RATEQUEUE_URL=relay.url, RATEQUEUE_BACKGROUND_RELEASE="1")
        served = 0
        for _ in range(20):
            served += serve_and_stop(tmp_path, environment)
            assert client.stats(name)["held"] == 0
    [row] = client.daily_usage(prefix=name)
    print(f"20 stops, {served} responses: {row}")
    assert (row["leases"], row["estimated"], row["dimensions"]["output"]) == (served, 0, 20 * served)
