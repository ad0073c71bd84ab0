"""The bill of a lease that Python's runtime ends: by garbage collection, cancellation, or the end of a loop or a process."""

import asyncio
import gc
import json
import subprocess
import sys
import threading
import time

import aiohttp
import httpx
import httpx2
import pytest
import requests
from waiting import eventually

import ratequeue
from ratequeue._core import outbox
from ratequeue._runtime import collector, loops, resender
from ratequeue.aio import AsyncClient

PRICES = {"input": 10**6, "output": 10**7, "cache_read": 10**6, "one": 10**9}
FEE = 1000
LOAD, USED = {"input": 500, "output": 500}, {"input": 7, "output": 9}
PATH = "/v1/chat/completions"
CHAT = {"model": "m", "messages": "abcd" * 10, "max_tokens": 5000}
TEXT, USAGE = {"choices": [{"delta": {"content": "abcd"}}]}, {"usage": {"prompt_tokens": 7, "completion_tokens": 9}}
MEASURED, GUESSED = (FEE + 97, 0), (FEE + 2010, 1)
"""The spend and the estimated leases, for that usage and for the prompt with the usual output."""


@pytest.fixture
def priced(setup, client):
    def priced(event=USAGE):
        chunks = [{"text": f"data: {json.dumps(event)}\n\n"}]
        reply = {"status": 200, "headers": {"content-type": "text/event-stream"}, "chunks": chunks, "end": "hang"}
        s = setup(script=[reply])
        client.resources.patch(s.name, {"prices": PRICES, "usage_days": 2})
        return s

    return priced


@pytest.fixture
def gate(scripted, ratequeue_node):
    return scripted.gateway(ratequeue_node.url)


def bill(s):
    eventually("the leases are released", lambda: s.stats()["held"] == 0)
    rows = list(s.client.daily_usage(prefix=s.name))
    return sum(row["spend"] for row in rows), sum(row["estimated"] for row in rows)


def open_stream(http, s):
    response = http.send(http.build_request("POST", s.url + PATH, json=CHAT), stream=True)
    chunks = response.iter_raw()
    next(chunks)
    return response, chunks


def dropped(s):
    with s.wrap(requests.Session(), provider="azure") as http:
        assert http.post(s.url + PATH, json=CHAT, stream=True).raw.read1()


def collected_under_the_locks(s):
    def like_an_sdk(response, chunks):
        try:
            yield
        finally:
            response.close()

    def collect():
        with runner._lock, runner._timers._lock:
            cycles.clear()
            gc.collect()

    with s.wrap(httpx.Client(), provider="azure") as http:
        runner, cycles = s.client._runners.current(), [[like_an_sdk(*open_stream(http, s))]]
        next(cycles[0][0])
        cycles[0].append(cycles[0])
        thread = threading.Thread(target=collect, daemon=True)
        thread.start()
        thread.join(20)
        assert not thread.is_alive()


def left_to_the_end_of_the_loop(s):
    async def run():
        async with s.wrap(httpx.AsyncClient(), provider="azure") as http:
            response = await http.send(http.build_request("POST", s.url + PATH, json=CHAT), stream=True)
            await response.aiter_raw().__anext__()
            return response

    asyncio.run(run())


def run_program(s, url, code):
    start = f"import httpx, ratequeue\nname, client = {s.name!r}, ratequeue.Client({url!r}, retry_timeout=1)\n"
    return subprocess.run([sys.executable, "-c", start + code], check=True, capture_output=True, text=True).stderr


def left_to_the_exit(s):
    code = f"""
http = ratequeue.wrap(httpx.Client(), name, client=client, provider="azure")
chunks = http.send(http.build_request("POST", {s.url + PATH!r}, json={CHAT}), stream=True).iter_raw()
next(chunks)
"""
    assert run_program(s, s.client._core.settings.urls, code) == ""


@pytest.mark.simulated
@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize(("event", "expected"), [(USAGE, MEASURED), (TEXT, GUESSED)], ids=["usage", "text"])
@pytest.mark.parametrize("end", [dropped, collected_under_the_locks, left_to_the_end_of_the_loop, left_to_the_exit])
def test_every_ending_reports_what_was_read(end, event, expected, priced):
    s = priced(event)
    end(s)
    assert bill(s) == expected
    assert s.charged()["output"] == (9 if event is USAGE else 5000)


def test_only_the_collecting_thread_is_in_a_collection():
    seen = []

    class Cycle:
        def __del__(self):
            seen.append(collector.is_collecting())
            other = threading.Thread(target=lambda: seen.append(collector.is_collecting()))
            other.start()
            other.join()

    cycle = Cycle()
    cycle.cycle = cycle
    del cycle
    gc.collect()
    assert [*seen, collector.is_collecting()] == [True, False, False]


@pytest.mark.simulated
def test_a_cancelled_backlog_costs_only_what_started(priced, ratequeue_node):
    s = priced()
    s.client.resources.patch(s.name, {"limits": {"slots": {"kind": "concurrency", "quota": 2}}})

    async def job(client):
        async with client.acquire(s.name, {}):
            await asyncio.sleep(60)

    async def run():
        async with AsyncClient(ratequeue_node.url) as client:
            jobs = asyncio.gather(*(job(client) for _ in range(30)), return_exceptions=True)
            await asyncio.to_thread(eventually, "the jobs wait", lambda: s.stats()["queue_depth"] == 28)
            await asyncio.sleep(0.2)
            jobs.cancel()
            await asyncio.gather(jobs, return_exceptions=True)

    asyncio.run(run())
    assert (bill(s)[0], s.charged()["requests"]) == (2 * FEE, 2)


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("library", [httpx, httpx2])
def test_a_cancelled_request_is_billed_only_if_the_provider_has_it(library, priced):
    s, steps = priced(), 24
    s.account.reset(latency_s=60)

    async def cancel(http, after):
        """Cancels a request this many iterations of the loop after its grant."""
        task = asyncio.create_task(http.post(s.url + PATH, json={**CHAT, "max_tokens": 1}))
        runner = await s.client._as_async()._runners.current()
        while not task.done():
            after -= bool(runner.young)
            if after < 0:
                task.cancel()
                await asyncio.wait([task], timeout=0.1)
            await asyncio.sleep(0)

    async def run():
        async with s.wrap(library.AsyncClient()) as http:
            for after in range(steps):
                await cancel(http, after)

    asyncio.run(run())
    spend, leases = bill(s)
    assert 0 < leases == s.account.counts()["requests"] < steps
    assert spend == leases * (FEE + 20)


@pytest.mark.simulated
def test_aiohttp_bills_no_request_that_was_waiting_for_a_connection(priced):
    s = priced()
    s.account.reset(latency_s=60)

    async def run():
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=1)) as http:
            jobs = asyncio.gather(*(http.post(s.url + PATH, json=CHAT) for _ in range(4)), return_exceptions=True)
            await asyncio.to_thread(eventually, "one is sent", lambda: s.account.counts()["requests"])
            with pytest.raises(asyncio.TimeoutError):
                await http.post(s.url + PATH, json=CHAT, timeout=aiohttp.ClientTimeout(0.05))
            jobs.cancel()
            await asyncio.gather(jobs, return_exceptions=True)

    with s.install():
        asyncio.run(run())
    # The timeout is a failed connection, which costs no fee either.
    assert bill(s) == GUESSED


def test_a_grant_that_the_exit_has_abandoned_is_not_entered(priced, gate):
    s = priced()
    with ratequeue.Client(gate.url) as client:

        def exit_meanwhile(body):
            gate.rewrite = lambda body: body
            client._runners.current().clean_up(time.monotonic() + 20)
            return body

        gate.rewrite = exit_meanwhile
        with pytest.raises(ratequeue.LeaseLost):
            client.acquire(s.name, LOAD).open()
    assert bill(s) == (0, 0)


def fail_releases(request):
    return "503 no-quorum" if request.kind.startswith("release") else None


@pytest.mark.simulated
@pytest.mark.parametrize("bound", [pytest.param(None, marks=pytest.mark.own_node), "DUE_MAX"])
def test_a_report_outlives_an_outage_and_its_event_loop_or_is_logged(
    bound, priced, gate, scripted, monkeypatch, caplog
):
    monkeypatch.setattr(resender, "INTERVAL", 0.05)
    if bound:
        monkeypatch.setattr(outbox, bound, 0)
    s, gate.intercept = priced(), fail_releases

    async def run():
        async with (
            AsyncClient(gate.url, retry_timeout=0.2) as client,
            client.acquire(s.name, LOAD, lane="acme", retry_timeout=20) as lease,
        ):
            lease.report(USED)
            lease.feedback(observed={"requests": 0}, defer=True)

    asyncio.run(run())
    gate.intercept = lambda _: None
    if bound:
        eventually("the loss is logged", lambda: f"lane acme, spend 6500, report {{'used': {USED}" in caplog.text)
    else:
        assert (bill(s), caplog.text) == (MEASURED, "")
        assert scripted.bodies("release")[-1] == {"used": USED}


@pytest.mark.simulated
def test_a_waiter_that_is_cancelled_in_an_outage_is_released_after_its_event_loop(priced, gate, monkeypatch):
    monkeypatch.setattr(loops, "CLEANUP_TIMEOUT", 0.05)
    s, gate.intercept = priced(), fail_releases
    s.client.resources.pause(s.name)

    async def run():
        async with AsyncClient(gate.url) as client:
            await client.acquire(s.name, LOAD, on_wait=lambda *_: asyncio.current_task().cancel()).open()

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(run())
    s.client.resources.resume(s.name)
    gate.intercept = lambda _: None
    assert bill(s) == (0, 0)


@pytest.mark.simulated
def test_an_exit_has_time_for_all_its_leases_and_waiters(priced, gate):
    s, count = priced(), 8
    s.client.resources.patch(s.name, {"limits": {"slots": {"kind": "concurrency", "quota": count}}})
    gate.intercept = lambda request: time.sleep(0.4) if request.kind == "release" else None
    code = f"""
import threading, time
held = [client.acquire(name, {LOAD}, retry_timeout=20).open() for _ in range({count})]
for lease in held:
    lease.report({USED})
    waits = threading.Event()
    acquire = client.acquire(name, {LOAD}, retry_timeout=20, on_wait=lambda *_: waits.set() or time.sleep(60))
    threading.Thread(target=acquire.open, daemon=True).start()
    waits.wait()
"""
    assert run_program(s, gate.url, code) == ""
    assert bill(s) == (count * MEASURED[0], 0)


@pytest.mark.simulated
def test_an_exit_during_an_outage_logs_every_report(priced, gate):
    s, gate.intercept = priced(), fail_releases
    code = "held = [client.acquire(name, {}, lane='acme', retry_timeout=20).open() for _ in range(5)]"
    assert run_program(s, gate.url, code).count("lane acme") == 5


def test_one_hour_cache_writes_have_their_price(priced):
    s = priced()
    s.client.resources.patch(s.name, {"prices": {"cache_write": 10**6, "cache_write_1h": 2 * 10**6}})
    writes = {"cache_creation_input_tokens": 50, "cache_creation": {"ephemeral_1h_input_tokens": 30}}
    with s.client.acquire(s.name, LOAD) as lease:
        lease.report_from({"usage": {"input_tokens": 0, "output_tokens": 0, **writes}})
    assert bill(s) == (FEE + 80, 0)


@pytest.mark.parametrize(
    ("events", "estimated"),
    [
        ([TEXT, USAGE], 0),
        ([{**USAGE, "service_tier": "flex"}] * 2, 1),
        ([{"message": {"usage": {"input_tokens": 7}}}, {"delta": {"text": "abcd" * 9}}], 1),
    ],
)
def test_report_from_marks_an_estimate(events, estimated, priced):
    s = priced()
    with s.client.acquire(s.name, LOAD) as lease:
        for event in events:
            lease.report_from(event)
    assert bill(s) == (FEE + 97, estimated)
    [row] = s.client.daily_usage(prefix=s.name)
    assert row.get("unpriced") == (["flex_input", "flex_output"] if "service_tier" in events[0] else None)
