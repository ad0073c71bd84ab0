"""Changes of definitions against a real node: inheritance, plans, currency, dry runs and discarded usage."""

from __future__ import annotations

import asyncio
import uuid

import pytest
from gateway import gateway

import ratequeue
from ratequeue import presets
from ratequeue.aio import AsyncClient

SLOT = {"slots": {"kind": "concurrency", "quota": 1}}
NO_TIMEOUT_MS = 2_678_400_000


def cap(quota, period="month"):
    return {"limits": {"cap": {"kind": "rate", "quota": quota, "period": period, "cost": "spend"}}}


def quota(view):
    return view["limits"]["cap"]["quota"]


@pytest.fixture
def name():
    return uuid.uuid4().hex[:8]


@pytest.fixture
def tenant(client, name):
    """An instance of the template ``name``, which has spent 2.50 of 10.00."""
    client.templates.put(name, cap("10.00"), match=f"{name}:*")
    client.resources.set_usage(f"{name}:a", {"cap": "2.50"})
    return f"{name}:a"


def spent(client, tenant):
    return client.resources.usage(tenant)["limits"]["cap"]["used"]


def test_a_tenant_follows_its_plan_and_keeps_its_usage(client, name, tenant):
    plan = f"{name}-pro"
    assert "match" not in client.templates.put(plan, cap("50.00"))
    joined = client.resources.put(tenant, {"plan": plan})
    assert (joined["plan"], joined["own"], quota(joined)) == (plan, [], 50_000_000)
    assert client.templates.patch(plan, {"limits": {"cap": {"quota": "60.00"}}})["instances"] == 1
    assert quota(client.resources.get(tenant)) == 60_000_000

    raised = client.resources.patch(tenant, {"limits": {"cap": {"quota": "80.00"}}})
    assert (raised["own"], quota(raised)) == (["limits.cap.quota"], 80_000_000)
    assert quota(client.resources.patch(tenant, {"follow": ["limits.cap.quota"]})) == 60_000_000
    left = client.resources.patch(tenant, {"plan": None})
    assert (left.get("plan"), quota(left), spent(client, tenant)) == (None, 10_000_000, 2_500_000)


def test_a_put_keeps_what_it_omits_and_removes_what_is_empty(client, name, tenant):
    lanes = {"*": {"max": {"rpm": 2}}, "vip": {"max": {}}, "other": {"weight": 2}}
    billing = {"budgets": [tenant], "prices": {"one": "2.50"}, "lanes": lanes}
    client.resources.put(name, {**presets.openai(rpm=5), **billing})
    kept = client.resources.put(name, presets.openai(rpm=6))
    assert (kept["budgets"], kept["prices"]) == ([tenant], {"one": 2_500_000})
    assert (kept["lanes"]["vip"]["max"], kept["lanes"]["other"]["max"]) == ({}, {"rpm": 2})

    replaced = client.resources.put(name, presets.openai(rpm=6), replace=True, dry_run=True)
    emptied = client.resources.put(name, {**presets.openai(rpm=6), "budgets": [], "prices": {}, "lanes": {}})
    for view in (replaced, emptied):
        assert (view["budgets"], view["prices"], view["lanes"]) == ([], {}, {})


def test_a_definition_that_is_put_back_keeps_its_inheritance_and_its_edits(client, name):
    model = f"{name}/m"
    client.templates.put(name, presets.openai(rpm=5, tpm=1000), match=f"{name}/*")
    client.resources.patch(model, {"queue": {"max_waiting": 7}})
    read = client.resources.get(model)
    assert client.resources.put(model, read)["own"] == ["queue.max_waiting"]

    read["limits"]["rpm"]["quota"] = 9
    client.resources.put(model, read)
    template = client.templates.get(name)
    template["limits"]["tpm"]["quota"], template["prices"] = 2000, {"one": "2.50"}
    client.templates.put(name, template)
    view = client.resources.get(model)
    assert (view["limits"]["rpm"]["quota"], view["limits"]["tpm"]["quota"]) == (9, 2000)
    assert (view["follows"], view["prices"], view["uncapped_waits"]) == (name, {"one": 2_500_000}, True)


@pytest.mark.parametrize("kind", ["resources", "templates"])
@pytest.mark.parametrize("method", ["put", "patch", "delete"])
def test_usage_is_discarded_only_on_request(client, name, tenant, kind, method):
    def change(**flags):
        body = () if method == "delete" else ({**cap("10.00", "day"), **match},)
        return getattr(getattr(client, kind), method)(name if kind == "templates" else tenant, *body, **flags)

    match = {"match": f"{name}:*"} if (kind, method) == ("templates", "put") else {}
    for flags in ({}, {"dry_run": True}):
        with pytest.raises(ratequeue.Conflict, match=r"2\.50.*discard_usage") as caught:
            change(**flags)
        assert (caught.value.code, caught.value.affected) == ("usage-would-be-lost", tenant)
    with pytest.raises(ratequeue.ConfigurationError, match="discard_usage is 'false'"):
        change(discard_usage="false")
    change(discard_usage=True, dry_run=True)
    assert client.resources.get(tenant)["limits"]["cap"]["period"] == "month"
    assert spent(client, tenant) == 2_500_000

    change(discard_usage=True)
    if method != "delete":
        assert client.resources.get(tenant)["limits"]["cap"]["period"] == "day"
    elif kind == "resources":
        assert spent(client, tenant) == 0
    else:
        with pytest.raises(ratequeue.NotFound):
            client.templates.get(name)


def test_a_dry_run_does_not_change_the_cached_limits(ratequeue_node, name):
    async def run():
        async with AsyncClient(ratequeue_node.url) as client:
            await client.resources.put(name, {"limits": SLOT})
            wider = {"limits": {"slots": {"kind": "concurrency", "quota": 9}}}
            for change in (client.resources.put, client.resources.patch):
                assert (await change(name, wider, dry_run=True))["limits"]["slots"]["quota"] == 9
                assert (await client.limits(name))["slots"]["quota"] == 1

    asyncio.run(run())


def test_the_server_judges_money(client, name, tenant):
    for wrong in (10, "ten"):
        with pytest.raises(ratequeue.ConfigurationError) as caught:
            client.resources.put(name, {"limits": SLOT, "prices": {"one": wrong}})
        assert caught.value.status in (400, 422)
    with pytest.raises(ratequeue.ConfigurationError, match=r"currency such as '2\.50'"):
        client.resources.set_usage(tenant, {"cap": 2.5})
    assert client.resources.set_usage(tenant, {"cap": 3_000_000})["limits"]["cap"]["used"] == 3_000_000


@pytest.mark.parametrize("timeout", [None, 1200])
def test_a_pool_with_two_placements_sends_no_timeout_as_the_largest_wait(ratequeue_node, client, make, timeout):
    pool = [make(placement="local"), make(placement="global")]
    held = [client.acquire(member).open() for member in pool]

    def release(*_):
        for lease in held:
            lease.release()

    with gateway(ratequeue_node.url) as gate, ratequeue.Client(gate.url) as other:
        other.acquire(pool, timeout=timeout, on_wait=release).open().release()
        wait_ms = gate.bodies("acquire")[-1]["wait_ms"]
    assert wait_ms == NO_TIMEOUT_MS if timeout is None else 1_190_000 < wait_ms < 1_200_000
