"""Lanes, templates and pools through the arguments and integrations that only Python has."""

import celery
import httpx
import provider
import pytest
import requests

import ratequeue
from ratequeue.celery import RateQueueTask
from ratequeue.httpx_transport import RateQueueTransport
from ratequeue.langchain import RateQueueRateLimiter
from ratequeue.requests_adapter import RateQueueAdapter

HOURLY = {"calls": {"kind": "rate", "quota": 100, "window_ms": 3_600_000, "cost": "one"}}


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
def test_the_decorator_rejects_an_invalid_lane_at_once(lane, client):
    with pytest.raises(ratequeue.ConfigurationError, match="invalid lane"):
        client.limited("r", lane=lane)


def test_the_pattern_of_a_template_may_be_an_argument(client):
    assert client.templates.put("users", {"limits": HOURLY}, match="user+1:*")["match"] == "user+1:*"


def test_a_pool_is_an_ordered_sequence(client, make):
    pool = make(), make()
    with client.acquire(pool) as lease:
        assert (lease.resource, client.limited(pool)(lambda: ratequeue.current_lease().resource)()) == pool
    with pytest.raises(ratequeue.ConfigurationError, match="invalid"):
        client.acquire(set(pool)).open()
