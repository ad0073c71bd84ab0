"""Lanes, templates, calendar windows and pools, against a real node."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import celery
import httpx
import provider
import pytest
import requests
from cluster import nowhere
from waiting import eventually

import ratequeue
import ratequeue.aio as rq
from ratequeue.celery import RateQueueTask
from ratequeue.httpx_transport import RateQueueTransport
from ratequeue.langchain import RateQueueRateLimiter
from ratequeue.requests_adapter import RateQueueAdapter

SLOT = {"slots": {"kind": "concurrency", "quota": 1}}
HOURLY = {"calls": {"kind": "rate", "quota": 100, "window_ms": 3_600_000, "cost": "one"}}
MONTHLY = {"calls": {"kind": "rate", "quota": 2, "period": "month", "time_zone": "Asia/Tokyo", "cost": "one"}}


def test_a_new_lane_overtakes_a_backlog(ratequeue_node, client, make):
    name, order = make(), []

    async def job(own, lane):
        async with own.acquire(name, lane=lane) as lease:
            order.append(lease.lane)

    async def run():
        async with rq.AsyncClient(ratequeue_node.url) as own:
            async with own.acquire(name) as first:
                assert first.lane == "default"
                jobs = []
                for lane, count in (("busy", 8), ("quiet", 1)):
                    jobs += [asyncio.ensure_future(job(own, lane)) for _ in range(count)]
                    await asyncio.to_thread(eventually, "all wait", lambda: depth(client, name) == len(jobs))  # noqa: B023
                lanes = (await own.stats(name))["lanes"]
                assert (lanes["busy"]["queue_depth"], lanes["quiet"]["queue_depth"]) == (8, 1)
            await asyncio.gather(*jobs)

    asyncio.run(run())
    assert "quiet" in order[:2]


def depth(client, name):
    return client.stats(name)["queue_depth"]


@pytest.mark.simulated
def test_lane_settings(client, make):
    name = make(limits=HOURLY, lanes={"batch": {"max": {"calls": 1}}})
    with client.acquire(name, lane="batch"):
        assert [lease["lane"] for lease in client.leases(name)] == ["batch"]
    with pytest.raises(ratequeue.Rejected) as rejected:
        client.acquire(name, lane="batch", timeout=0).open()
    assert rejected.value.violated == ("lane:calls",)

    assert client.resources.patch(name, {"lanes": {"batch": None}})["lanes"] == {}
    with client.try_acquire(name, lane="batch") as lease:
        assert lease is not None
    with pytest.raises(ratequeue.ConfigurationError, match="tpm"):
        client.resources.patch(name, {"lanes": {"batch": {"max": {"tpm": 1}}}})


@pytest.mark.simulated
def test_every_integration_uses_its_lane(client, make, mock):
    name = make(limits=HOURLY, lanes={"*": {"max": {"calls": 1}}})
    url = provider.Account(mock).url

    class Limited(RateQueueTask, celery.Task):
        ratequeue_resource, ratequeue_client = [name], client
        ratequeue_lane = staticmethod(lambda tenant: tenant)

    def work(tenant):
        assert ratequeue.current_lease().lane == tenant

    app = celery.Celery("lanes", broker="memory://", backend="cache+memory://", set_as_current=False)
    app.task(base=Limited, shared=False)(work).apply(args=("celery",)).get()
    client.limited(name, lane=lambda tenant: tenant)(work)(tenant="decorator")
    RateQueueRateLimiter(name, client=client, lane="langchain").acquire()
    with httpx.Client(transport=RateQueueTransport(name, client=client, lane="transport")) as http:
        http.get(url)
    with requests.Session() as session:
        session.mount("http://", RateQueueAdapter(name, client=client, lane="adapter"))
        session.get(url)
    with ratequeue.wrap(httpx.Client(), name, client=client, lane=lambda request: request.headers["tenant"]) as http:
        http.get(url, headers={"tenant": "function"})
        with ratequeue.options(lane="context"):
            http.get(url)

    for lane in ("celery", "decorator", "langchain", "transport", "adapter", "function", "context", "unused"):
        with client.try_acquire(name, lane=lane) as lease:
            assert (lease is None) == (lane != "unused"), lane


@pytest.mark.parametrize("lane", ["", "\ud800", "x" * 129, 7.5])
def test_an_invalid_lane_is_rejected_before_it_is_sent(lane):
    with ratequeue.Client(nowhere(0)) as client:
        for use in (client.acquire("r", lane=lane).open, lambda: client.limited("r", lane=lane)):
            with pytest.raises(ratequeue.ConfigurationError, match="invalid lane"):
                use()


@pytest.mark.simulated
def test_templates(client):
    created = client.templates.put("users/a+b", {"limits": SLOT}, match="user+1:*", create_only=True)
    assert created["match"] == "user+1:*"
    client.resources.put("user+1:override", {"limits": HOURLY})
    for conflict in (
        lambda: client.templates.put("other", {"limits": SLOT, "match": "user+1:*"}),
        lambda: client.templates.patch("users/a+b", {}, if_version=created["version"] + 1),
    ):
        with pytest.raises(ratequeue.Conflict):
            conflict()

    with client.acquire("user+1:ann"), client.acquire("user+1:bob"):
        assert client.try_acquire("user+1:ann").open() is None
        assert client.templates.patch("users/a+b", {"limits": {"slots": {"quota": 2}}})["version"] > created["version"]
        client.try_acquire("user+1:ann").open().release()

        names = [[view["name"] for view in client.resources.list(**by)] for by in FILTERS]
        assert names == [["user+1:ann", "user+1:bob"], ["user+1:ann", "user+1:bob", "user+1:override"], ["user+1:bob"]]
        assert client.templates.get("users/a+b")["instances"] == 2
        assert "users/a+b" in [view["name"] for view in client.templates.list()]
        assert client.limits("users/a+b") is None, "a template was cached as a resource"
        with pytest.raises(ratequeue.Conflict, match="template-in-use"):
            client.templates.delete("users/a+b")
        client.templates.delete("users/a+b", force=True)
    with pytest.raises(ratequeue.NotFound):
        client.templates.get("users/a+b")


FILTERS = [{"template": "users/a+b"}, {"prefix": "user+1:"}, {"prefix": "user+1:b", "template": "users/a+b"}]


def test_a_calendar_limit(client, make):
    name = make(limits=MONTHLY)
    with client.acquire(name), client.acquire(name), pytest.raises(ratequeue.Rejected) as rejected:
        client.acquire(name, timeout=0).open()
    assert rejected.value.retry_after == pytest.approx(client.stats(name)["resets_in_ms"]["calls"] / 1000, abs=60)


@pytest.mark.simulated
def test_a_pool_is_granted_by_the_first_free_member(client, make):
    pool = a, b = make(), make()
    with client.acquire(pool) as first, client.acquire(list(pool)) as second, ThreadPoolExecutor() as threads:
        assert (first.resource, second.resource) == pool
        assert client.try_acquire(pool).open() is None
        waiter = threads.submit(client.acquire(pool).open)
        eventually("it waits in both queues", lambda: depth(client, a) == depth(client, b) == 1)
        second.release()
        third = waiter.result(30)
        assert (third.resource, depth(client, a)) == (b, 0)
        third.extend()
        third.throttled(60)
        third.release()
    assert client.limited([b, a])(lambda: ratequeue.current_lease().resource)() == a


@pytest.mark.simulated
def test_batched_and_cancelled_pool_acquires(ratequeue_node, client, make):
    pool = [make(), make()]

    async def run():
        async with rq.AsyncClient(ratequeue_node.url) as own:
            leases = await asyncio.gather(*(own.acquire(pool).open() for _ in pool))
            assert {lease.resource for lease in leases} == set(pool)
            waiter = asyncio.ensure_future(own.acquire(pool).open())
            await asyncio.to_thread(eventually, "it waits", lambda: depth(client, pool[1]) == 1)
            waiter.cancel()
            await asyncio.wait([waiter])
            await asyncio.to_thread(eventually, "it has left", lambda: not any(depth(client, each) for each in pool))
            await asyncio.gather(*(lease.release() for lease in leases))

    asyncio.run(run())


def test_an_invalid_pool_is_rejected(client, make):
    for pool in ([], ["a", "a"], [f"r{n}" for n in range(17)], ["a", "b c"], {"a", "b"}):
        with pytest.raises(ratequeue.ConfigurationError, match="invalid"):
            client.acquire(pool).open()
    with pytest.raises(ratequeue.NotFound, match="missing"):
        client.acquire([make(), "missing"]).open()


@pytest.mark.simulated
def test_the_fallback_covers_pools_lanes_and_calendar_limits():
    with ratequeue.Client(nowhere(0), retry_timeout=0.1, on_unavailable=ratequeue.local(0.5, MONTHLY)) as client:
        for expected in "ab":
            with client.acquire(["a", "b"], lane="tenant") as lease:
                assert (lease.resource, lease.lane, lease.degraded) == (expected, "tenant", True)
        with pytest.raises(ratequeue.Rejected) as rejected:
            client.acquire(["a", "b"], timeout=0).open()
        assert rejected.value.retry_after > 28 * 86_400
        with client.acquire(["b", "a"], on_unavailable="allow") as lease:
            assert lease.resource == "b"


@pytest.mark.simulated
def test_the_usage_of_a_lane_is_read_and_set(client, make):
    name = make(limits=HOURLY, lanes={"pro:*": {"max": {"calls": 2}}})
    with client.acquire(name, lane="pro:a+b"), client.acquire(name, lane="other"):
        assert [lease["lane"] for lease in client.leases(name, lane="pro:a+b")] == ["pro:a+b"]
    assert client.resources.usage(name, lane="pro:a+b")["lane"]["max"]["calls"]["remaining"] == 1

    assert client.resources.set_usage(name, {"calls": 2}, lane="pro:a+b")["lane"]["max"]["calls"]["remaining"] == 0
    with pytest.raises(ratequeue.WaitTimeout, match="lane has reached its max"):
        client.acquire(name, lane="pro:a+b", timeout=0.05).open()
    assert client.resources.set_usage(name, {"calls": 7})["limits"]["calls"]["quota_used"] == 7
    for used, message in (({"calls": -1}, "calls"), (3, "units by limit"), ({"tpm": 1}, "not a limit")):
        with pytest.raises(ratequeue.ConfigurationError, match=message):
            client.resources.set_usage(name, used)


@pytest.mark.simulated
def test_a_timeout_names_the_pause(client, make):
    name = make()
    client.resources.pause(name)
    with pytest.raises(ratequeue.WaitTimeout, match="is paused") as timeout:
        client.acquire(name, timeout=0.05).open()
    assert timeout.value.violated == ("pause:manual",)
    assert "longer timeout" not in str(timeout.value)
