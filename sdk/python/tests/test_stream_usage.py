"""A billed chat stream asks for its usage, in every HTTP library. ``sdk/conformance`` has the shared cases."""

import base64
import gzip
import json

import httpx
import pytest
import requests
import urllib3
from budgets import ONE_CALL, spent
from test_install import POSTS, each_post, settled
from test_wrap import BUSY, CHAT, PATH, SDKS, chat, done, drain
from waiting import eventually

from ratequeue._wrap import idle

STREAM = {**CHAT, "stream": True}
ASKS = {"include_usage": True}
UNKNOWN_FIELD = {"status": 400, "body": {"error": {"message": "Unknown parameter: 'stream_options'"}}}
TEXT = b'data: {"choices": [{"delta": {"content": "42"}}]}\n\n'
USAGE = b'data: {"choices": [], "usage": {"prompt_tokens": 10, "completion_tokens": 20}}\n\n'
DONE = b"data: [DONE]\n\n"


def last_body(s):
    return json.loads(s.account.counts()["last"]["body"])


def invoice(s):
    """Returns the measured and the estimated spend."""
    settled(s)
    [row] = s.client.daily_usage(prefix=s.name)
    return row["spend"] - row["estimated_spend"], row["estimated_spend"]


def streamed(body, size, **headers):
    parts = [{"base64": base64.b64encode(body[start : start + size]).decode()} for start in range(0, len(body), size)]
    return {"status": 200, "headers": {"content-type": "text/event-stream", **headers}, "chunks": parts}


@each_post
@pytest.mark.parametrize("latency", [0, 0.04])
def test_the_usage_is_billed_and_the_program_reads_the_same_stream(post, latency, priced):
    s = priced(latency_s=latency)
    unlimited = post(s.url + PATH, STREAM)
    with s.install():
        assert post(s.url + PATH, STREAM) == unlimited
    assert last_body(s) == {**STREAM, "stream_options": ASKS}
    assert s.account.counts()["last"]["headers"]["accept-encoding"] == "identity"
    assert invoice(s) == (ONE_CALL, 0)


# With these arguments, urllib3 does not decompress a chunked body.
@pytest.mark.parametrize("name", [name for name in POSTS if name != "urllib3-stream"])
def test_the_chunk_is_hidden_if_the_server_compresses_anyway(name, priced):
    s = priced(script=[streamed(gzip.compress(TEXT + USAGE + DONE), 9, **{"content-encoding": "gzip"})])
    with s.install():
        assert POSTS[name](s.url + PATH, STREAM) == (200, TEXT + DONE)
    assert invoice(s) == (ONE_CALL, 0)


@each_post
def test_a_stream_without_an_end_marker_keeps_its_last_bytes(post, priced):
    s = priced(script=[streamed(TEXT + USAGE + b": bye", 30)])
    with s.install():
        assert post(s.url + PATH, STREAM) == (200, TEXT + b": bye")
    assert invoice(s) == (ONE_CALL, 0)


@pytest.mark.parametrize("name", ["openai", "openai-async", "azure"])
def test_every_chunk_of_an_sdk_has_a_choice(name, priced):
    s = priced()

    async def test(wrapped, _):
        chunks = await drain(await done(chat(wrapped, True)))
        assert "".join(chunk.choices[0].delta.content or "" for chunk in chunks) == "abc " * 20

    SDKS[name].run(s, test)
    assert invoice(s) == (ONE_CALL, 0)


def test_a_streamed_response_of_requests_hides_the_chunk(priced):
    s = priced(script=[streamed(TEXT + USAGE + DONE, 30)])
    with s.wrap(requests.Session()) as http, http.post(s.url + PATH, json=STREAM, stream=True) as response:
        assert b"".join(response.iter_content(5)) == TEXT + DONE
        assert json.loads(response.request.body) == STREAM
    assert invoice(s) == (ONE_CALL, 0)


@each_post
def test_a_server_that_rejects_the_field_gets_the_original_from_then_on(post, priced):
    s = priced(script=[UNKNOWN_FIELD], gzip=True)
    with s.install():
        for sent in (2, 3):
            status, body = post(s.url + PATH, STREAM)
            assert (status, body.count(b"abc")) == (200, 20)
            assert (s.account.counts()["requests"], last_body(s)) == (sent, STREAM)
    assert settled(s)["requests"] == 2


@each_post
def test_another_error_reaches_the_program_intact(post, priced):
    error = {"error": {"message": "no such tool " * 10_000}}
    s = priced(script=[{"status": 400, "body": error}])
    with s.install():
        status, body = post(s.url + PATH, STREAM)
    assert (status, json.loads(body), s.account.counts()["requests"]) == (400, error, 1)
    assert invoice(s) == (0, 0)


def test_a_retry_of_urllib3_keeps_its_tenant_and_hides_the_chunk(priced):
    s, retries = priced(script=[BUSY]), urllib3.Retry(1, status_forcelist=[503], allowed_methods=None)
    with s.install(), urllib3.PoolManager(headers={"RateQueue-Metadata": "user=ann"}) as pool:
        body = pool.request("POST", s.url + PATH, json=STREAM, retries=retries).data
    assert (body.count(b"abc"), b'"usage"' in body) == (20, False)
    assert (settled(s)["requests"], spent(s, "ann"), spent(s)) == (2, ONE_CALL, 0)


def test_a_retry_of_requests_hides_the_chunk(priced):
    s, session = priced(script=[BUSY]), requests.Session()
    retries = urllib3.Retry(1, status_forcelist=[503], allowed_methods=None)
    session.mount("http://", requests.adapters.HTTPAdapter(max_retries=retries))
    with s.wrap(session) as http:
        body = http.post(s.url + PATH, json=STREAM).content
    assert (body.count(b"abc"), b'"usage"' in body) == (20, False)
    assert (settled(s)["requests"], invoice(s)) == (2, (ONE_CALL, 0))


@pytest.mark.simulated
def test_a_stream_that_is_read_after_a_long_pause_frees_its_slot_and_bills_its_usage(priced, monkeypatch):
    monkeypatch.setattr(idle, "IDLE_MAX", 0.1)
    s = priced(latency_s=0.02)
    with s.wrap(SDKS["openai"].make(s.url)) as sdk:
        stream = chat(sdk, True)
        settled(s)
        assert len(list(stream)) == 5
    eventually("the late release counts", lambda: invoice(s) == (ONE_CALL, 0))
    assert spent(s) == ONE_CALL


@pytest.mark.parametrize("name", ["httpx", "urllib3"])
def test_the_end_marker_releases_a_response_that_stays_open(name, priced):
    s = priced(script=[{**streamed(TEXT + USAGE + DONE, 999), "end": "hang"}])
    with s.install(), httpx.Client() as http, urllib3.PoolManager() as pool:
        if name == "httpx":
            response = http.send(http.build_request("POST", s.url + PATH, json=STREAM), stream=True)
            chunks = response.iter_bytes()
        else:
            response = pool.request("POST", s.url + PATH, json=STREAM, preload_content=False)
            chunks = response.stream()
        assert next(chunks) == TEXT + DONE
        assert invoice(s) == (ONE_CALL, 0)
        response.close()
