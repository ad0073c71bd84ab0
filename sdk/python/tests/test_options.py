"""``options`` and lane functions with decorators, tasks, threads, LangChain and Celery."""

import asyncio
import contextvars
import functools
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import celery
import httpx
import pytest
from budgets import LOAD, ONE_CALL, spent
from test_wrap import CHAT, PATH, SDKS, chat

import ratequeue
from ratequeue.aio import AsyncClient
from ratequeue.celery import RateQueueTask
from ratequeue.httpx_transport import RateQueueTransport
from ratequeue.langchain import RateQueueRateLimiter


@pytest.fixture
def by_lane(priced):
    return lambda **settings: priced(tenant="{lane}", **settings)


def test_the_decorator_obeys_the_options_of_each_call(client, make):
    name = make()

    @client.limited(name)
    def terms():
        [lease] = client.leases(name)
        return lease["lane"], lease["priority"], lease["metadata"]

    with ratequeue.options(lane="acme", priority=2, metadata={"user": "ann"}):
        assert terms() == ("acme", 2, {"user": "ann"})


def test_a_function_for_the_lane_applies_only_to_http_requests(by_lane, client):
    s = by_lane()
    with s.wrap(httpx.Client()) as http, ratequeue.options(lane=lambda request: request.method):
        http.post(s.url + PATH, json=CHAT)
        with pytest.raises(ratequeue.ConfigurationError, match="lane"):
            client.acquire(s.name, LOAD).open()
    assert spent(s, "POST") == ONE_CALL


def test_an_acquire_keeps_the_options_of_the_block_that_created_it(ratequeue_node, make):
    async def run():
        async with AsyncClient(ratequeue_node.url) as client:
            with ratequeue.options(lane="acme"):
                pending = client.acquire(make())
            with ratequeue.options(lane="globex"):
                async with pending as lease:
                    return lease.lane

    assert asyncio.run(run()) == "acme"


def test_the_limiter_of_langchain_merges_its_metadata(client, make):
    def cap(cost):
        return {"cap": {"kind": "rate", "quota": 9, "window_ms": 3_600_000, "cost": cost}}

    name = make(limits=cap("one"))
    client.templates.put(name, {"limits": cap("one")}, match=f"{name}:*")
    client.resources.patch(name, {"budgets": [name + ":{metadata.app}:{metadata.user}"]})
    limiter = RateQueueRateLimiter(name, client=client, metadata={"app": "chat"})
    with ratequeue.options(metadata={"user": "ann"}, on_release=print):
        assert limiter.acquire()
    assert client.resources.usage(f"{name}:chat:ann")["limits"]["cap"]["used"] == 1


def test_options_decorate_functions_and_coroutines(client, make):
    name, in_acme = make(slots=3), ratequeue.options(lane="acme")

    def lane():
        with client.acquire(name) as lease:
            return lease.lane

    async def later():
        await asyncio.sleep(0)
        return lane()

    async def run():
        hidden = functools.wraps(later)(lambda: later())
        return await asyncio.gather(in_acme(later)(), in_acme(hidden)(), later())

    assert [in_acme(lane)(), in_acme(lane)(), lane()] == ["acme", "acme", "default"]
    assert asyncio.run(run()) == ["acme", "acme", "default"]


def test_options_reject_a_generator_function():
    def parts():
        yield

    with pytest.raises(ratequeue.ConfigurationError, match="generator"):
        ratequeue.options(lane="acme")(parts)


def test_a_thread_pool_fails_with_the_remedy_unless_it_gets_the_context(by_lane):
    s = by_lane()
    with s.wrap(SDKS["openai"].make(s.url)) as sdk, ThreadPoolExecutor(1) as pool, ratequeue.options(lane="acme"):
        with pytest.raises(ratequeue.ConfigurationError, match="copy_context") as raised:
            pool.submit(chat, sdk, False).result()
        assert (raised.value.field, s.account.counts()["requests"]) == ("lane", 0)
        pool.submit(contextvars.copy_context().run, chat, sdk, False).result()
    assert (spent(s, "acme"), spent(s)) == (ONE_CALL, 0)


@pytest.fixture
def own(client):
    """Every name below ``lanes/`` has one slot."""
    client.templates.put("lanes", {"limits": {"slots": {"kind": "concurrency", "quota": 1}}}, match="lanes/*")


@pytest.mark.parametrize("way", ["install", "wrap", "transport"])
def test_a_function_for_the_lane_fills_a_name_unless_options_have_a_lane(way, own, client):
    name, url, leased = "lanes/{lane}", "http://127.0.0.1:1", []
    options = {"client": client, "lane": lambda request: request.url.path[1:], "on_release": leased.append}
    inner = httpx.MockTransport(lambda _: httpx.Response(200))
    http = httpx.Client(transport=RateQueueTransport(name, transport=inner, **options) if way == "transport" else inner)
    http = ratequeue.wrap(http, name, **options) if way == "wrap" else http
    with http, ratequeue.install({url: name}, **options) if way == "install" else nullcontext():
        http.get(f"{url}/a")
        http.get(f"{url}/b")
        with ratequeue.options(lane="c"):
            http.get(f"{url}/a")
    assert [info.resource for info in leased] == ["lanes/a", "lanes/b", "lanes/c"]


def test_an_invalid_lane_does_not_let_a_request_pass(own, client):
    http = httpx.Client(transport=httpx.MockTransport(lambda _: httpx.Response(200)))
    limited = ratequeue.wrap(http, "lanes/{lane}/{model}", client=client, lane=lambda _: "x" * 129)
    with limited, pytest.raises(ratequeue.ConfigurationError, match="invalid lane"):
        limited.post("http://127.0.0.1:1/v1", data={"model": "m"}, files={"file": b""})


@pytest.mark.parametrize(
    "resource", ["lanes/task/{lane=default}", ["lanes/task/{lane=default}", "lanes/task/default"]], ids=str
)
def test_a_celery_task_holds_the_resource_of_its_lane(resource, own, client):
    app, calls = celery.Celery("lanes", broker="memory://", set_as_current=False), []

    class Limited(RateQueueTask, celery.Task):
        ratequeue_resource, ratequeue_client = resource, client
        ratequeue_lane = staticmethod(lambda team: calls.append(team) or team)

    @app.task(base=Limited, shared=False)
    def task(team):
        return ratequeue.current_lease().resource

    teams = ["a|b", 0, None]
    assert [task(team) for team in teams] == ["lanes/task/a%7Cb", "lanes/task/0", "lanes/task/default"]
    assert calls == teams
    with ratequeue.options(lane="enclosing"):
        assert [task("own"), task(None)] == ["lanes/task/own", "lanes/task/enclosing"]

    Limited.ratequeue_resource = "lanes/task/{lane}"
    with pytest.raises(ratequeue.ConfigurationError, match="has no lane"):
        task(None)
