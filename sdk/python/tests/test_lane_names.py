"""``{lane}`` in a resource name gives each tenant its own resource."""

import json
from pathlib import Path

import celery
import httpx
import openai
import provider
import pytest

import ratequeue
from ratequeue.celery import RateQueueTask
from ratequeue.httpx_transport import RateQueueTransport

CASES = json.loads((Path(__file__).parents[2] / "conformance" / "names.json").read_text())["placeholders"]
ONE_SLOT = {"limits": {"slots": {"kind": "concurrency", "quota": 1}}}
API = "http://127.0.0.1:1/v1"


@pytest.fixture
def own(client):
    """Every name below ``lanes/`` has one slot."""
    client.templates.put("lanes", ONE_SLOT, match="lanes/*")


@pytest.mark.parametrize("case", CASES, ids=str)
def test_placeholders(case, client):
    name = case["name"]
    transport = httpx.MockTransport(lambda _: httpx.Response(200, json=client.stats(name)["held"]))

    def post():
        limited = ratequeue.wrap(
            httpx.Client(transport=transport), case["template"], client=client, lane=case.get("lane")
        )
        with limited as http:
            return http.post(API, json={"model": case.get("model")}).json()

    if name is None:
        with pytest.raises(ratequeue.ConfigurationError, match=r"invalid resource name|has no lane"):
            post()
    else:
        client.resources.put(name, ONE_SLOT)
        assert post() == 1


def test_a_request_without_a_model_needs_no_lane(client):
    http = httpx.Client(transport=httpx.MockTransport(lambda _: httpx.Response(200)))
    with ratequeue.wrap(http, "lanes/{lane}/{model}", client=client) as limited:
        assert limited.get(API).status_code == 200


@pytest.mark.parametrize("way", ["install", "wrap", "transport"])
def test_a_429_pauses_only_its_tenant(way, own, client):
    name, options = (
        f"lanes/{way}/{{lane}}",
        {"client": client, "timeout": 0, "lane": lambda request: request.url.path[1:]},
    )
    inner = httpx.MockTransport(lambda _: httpx.Response(429, headers={"retry-after": "60"}))
    http = httpx.Client(transport=RateQueueTransport(name, transport=inner, **options) if way == "transport" else inner)
    http = ratequeue.wrap(http, name, **options) if way == "wrap" else http
    with http, ratequeue.install({"http://127.0.0.1:1" if way == "install" else "http://127.0.0.1:2": name}, **options):
        for tenant in ("a", "b"):
            assert http.get(f"http://127.0.0.1:1/{tenant}").status_code == 429
            with pytest.raises(ratequeue.Paused):
                http.get(f"http://127.0.0.1:1/{tenant}")
        with ratequeue.options(lane="c"):
            assert http.get("http://127.0.0.1:1/a").status_code == 429


def test_an_invalid_lane_does_not_let_a_request_pass(own, client):
    http = httpx.Client(transport=httpx.MockTransport(lambda _: httpx.Response(200)))
    limited = ratequeue.wrap(http, "lanes/{lane}/{model}", client=client, lane=lambda _: "x" * 129)
    with limited, pytest.raises(ratequeue.ConfigurationError, match="invalid lane"):
        limited.post(API, data={"model": "m"}, files={"file": b""})


def test_each_tenant_overflows_on_its_own_in_a_pool(own, client, mock):
    accounts = [provider.Account(mock, latency_s=0, token_s=0) for _ in range(2)]
    sdks = [openai.OpenAI(base_url=f"{each.url}/v1", api_key="mock") for each in accounts]
    pool = ratequeue.wrap_pool(dict(zip(["lanes/a/{lane}/{model}", "lanes/b/{lane}"], sdks)), client=client, timeout=0)
    with pool, client.acquire("lanes/a/busy/m"):
        for lane, expected in [("busy", [0, 1]), ("idle", [1, 1])]:
            with ratequeue.options(lane=lane):
                pool.chat.completions.create(model="m", messages=[{"role": "user", "content": "Hi"}])
            assert [each.counts()["requests"] for each in accounts] == expected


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
