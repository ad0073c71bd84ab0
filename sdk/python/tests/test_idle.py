"""Responses that the application leaves, or reads slowly. ``sdk/conformance`` has the cases that all clients share."""

import asyncio
import gc
import time

import httpx
import pytest
from test_wrap import CHAT, ONE_CALL, PATH, SDKS, chat
from waiting import eventually

from ratequeue._wrap import idle, prefetch

pytestmark = pytest.mark.simulated


@pytest.fixture(autouse=True)
def no_collector():
    gc.disable()
    yield
    gc.enable()


def released(s):
    eventually("the lease is released", lambda: s.stats()["held"] == 0)


@pytest.mark.parametrize("name", ["openai-async", "anthropic-async"])
def test_a_stream_that_is_left_ends_with_the_providers_work_and_stays_readable(name, setup, monkeypatch):
    monkeypatch.setattr(prefetch, "READ_AHEAD_AFTER", 0.01)
    s, sdk = setup(latency_s=0.4), SDKS[name]

    async def test(wrapped, original):
        stream = await sdk.call(wrapped, True)
        first = await stream.__anext__()
        await asyncio.to_thread(released, s)
        assert s.charged() == ONE_CALL
        assert [first, *[part async for part in stream]] == [part async for part in await sdk.call(original, True)]

    sdk.run(s, test)


def test_reads_alternate_with_the_read_ahead(setup, monkeypatch):
    monkeypatch.setattr(prefetch, "READ_AHEAD_AFTER", 0)
    s = setup(latency_s=0.2)

    async def test(wrapped, _):
        text = ""
        async for part in await chat(wrapped, True):
            text += part.choices[0].delta.content or ""
            await asyncio.sleep(0.01)
        assert (text, s.charged()) == ("abc " * 20, ONE_CALL)

    SDKS["openai-async"].run(s, test)


@pytest.mark.parametrize("end", ["hang", "cut"])
def test_the_read_ahead_ends_with_a_close_and_keeps_an_error(end, setup, monkeypatch):
    monkeypatch.setattr(prefetch, "READ_AHEAD_AFTER", 0)
    s = setup(script=[{"status": 200, "chunks": [{"text": "first"}], "end": end}])

    async def run():
        async with s.wrap(httpx.AsyncClient()) as http, http.stream("POST", s.url + PATH, json=CHAT) as response:
            await asyncio.sleep(0.05)
            if end == "cut":
                await asyncio.to_thread(released, s)
                chunks = response.aiter_raw()
                assert await chunks.__anext__() == b"first"
                with pytest.raises(httpx.RemoteProtocolError):
                    await chunks.__anext__()
        assert s.stats()["held"] == 0

    asyncio.run(run())


def test_a_blocking_stream_stays_readable_after_its_lease_has_ended(setup, monkeypatch):
    monkeypatch.setattr(idle, "IDLE_MAX", 0.2)
    s = setup(latency_s=0.1)
    with s.wrap(SDKS["openai"].make(s.url)) as client:
        began, stream = time.monotonic(), chat(client, True)
        released(s)
        assert time.monotonic() - began >= 0.2
        assert len(list(stream)) == 5
    assert s.charged() == {**ONE_CALL, "output": 100}


def test_a_download_keeps_its_lease_for_longer_between_reads(setup, monkeypatch):
    monkeypatch.setattr(idle, "IDLE_MAX", 0.2)
    monkeypatch.setattr(idle, "DOWNLOAD_IDLE_MAX", 1.0)
    s = setup(script=[{"status": 200, "chunks": [{"text": "first"}], "end": "hang"}])
    with s.wrap(httpx.Client()) as http, http.stream("POST", s.url + PATH, json=CHAT) as response:
        began, chunks = time.monotonic(), response.iter_raw()
        next(chunks)
        released(s)
        assert time.monotonic() - began >= 1.0
