"""``RATEQUEUE_URL=off``, and the errors that an application's own tests construct."""

import asyncio
import inspect
import json
import pickle
import socket
from decimal import Decimal

import httpx
import httpx2
import openai
import pytest
from test_wrap import CHAT, PATH

import ratequeue
import ratequeue.aio

USAGE = {"choices": [], "usage": {"prompt_tokens": 10, "completion_tokens": 20}}
QUOTA = {"x-ratelimit-limit-requests": "60", "x-ratelimit-remaining-requests": "59"}


@pytest.fixture
def off(monkeypatch):
    def connect(*_):
        pytest.fail("a socket was connected")

    monkeypatch.setenv("RATEQUEUE_URL", "off")
    monkeypatch.setattr(socket.socket, "connect", connect)


def test_nothing_connects(off):
    async def job():
        async with ratequeue.aio.acquire("a/b", timeout=0) as lease:
            await lease.extend()

    async def jobs():
        await asyncio.gather(job(), job())

    asyncio.run(jobs())
    with ratequeue.acquire("a/b") as lease, ratequeue.try_acquire(["x", "y"]), ratequeue.Client() as client:
        lease.throttled(30)
        lease.extend(1)
        assert client.limits("r") == {}


def test_off_cannot_be_one_of_several_urls():
    with pytest.raises(ratequeue.ConfigurationError, match="either off or"):
        ratequeue.Client("off,127.0.0.1:1")


@pytest.mark.parametrize("background", ["0", "1"])
def test_a_request_is_unchanged_and_its_callbacks_run(off, background, monkeypatch, caplog):
    monkeypatch.setenv("RATEQUEUE_BACKGROUND_RELEASE", background)
    sent, released = [], []

    def provider(request):
        sent.append((dict(request.headers), request.content))
        if not json.loads(request.content)["stream"]:
            return httpx.Response(200, json=USAGE, headers=QUOTA)
        return httpx.Response(200, text=f"data: {json.dumps(USAGE)}\n\n", headers={"content-type": "text/event-stream"})

    def send():
        with httpx.Client(transport=httpx.MockTransport(provider)) as http:
            for stream in (False, True):
                http.post(f"http://api.test{PATH}", json={**CHAT, "stream": stream})

    send()
    callbacks = {"cost": lambda model, usage, details: usage["output"], "on_release": released.append}
    with ratequeue.install({"http://api.test": "openai/{model}"}, lane="acme", **callbacks):
        send()
    assert ratequeue.flush()
    assert sent[2:] == sent[:2]
    assert [(each.resource, each.lane, each.cost) for each in released] == [("openai/m", "acme", Decimal(20))] * 2
    assert len(caplog.messages) == 1


def test_a_request_without_a_lease_is_unchanged_too(off):
    http = httpx.Client(transport=httpx.MockTransport(lambda it: httpx.Response(200, json=dict(it.headers))))
    for client in (None, ratequeue.Client()):
        wrapped = ratequeue.wrap(http, "openai/{model}", client=client, lane="acme")
        assert wrapped.get("http://api.test/v1/models").json() == http.get("http://api.test/v1/models").json()


def test_a_pool_uses_its_first_member(off):
    http = httpx2.Client(transport=httpx2.MockTransport(lambda it: httpx2.Response(200, json={"id": it.url.host})))
    members = {host: openai.OpenAI(api_key="k", base_url=f"http://{host}", http_client=http) for host in ("a", "b")}
    assert ratequeue.wrap_pool(members).chat.completions.create(**CHAT).id == "a"


ERRORS = [kind for kind in vars(ratequeue).values() if inspect.isclass(kind) and issubclass(kind, Exception)]


@pytest.mark.parametrize("kind", ERRORS)
def test_every_attribute_of_an_error_is_a_keyword(kind):
    names = [name for name in (*vars(kind("over")), "limits") if name[0] != "_" and hasattr(kind("over"), name)]
    assert {"budget", "field", "code"} <= set(names)
    for name in names:
        error = pickle.loads(pickle.dumps(kind("over", **{name: ("x",)})))
        assert (type(error), str(error), tuple(getattr(error, name))) == (kind, "over", ("x",))
