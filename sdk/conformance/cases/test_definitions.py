"""The management of resources, templates and plans."""

import uuid

import pytest
from driver.client import Client
from driver.scripted import Response
from driver.worker import Failure
from ratequeue import presets

from cluster import Cluster

pytestmark = pytest.mark.simulated


def slots(quota):
    return {"limits": {"slots": {"kind": "concurrency", "quota": quota}}}


def cap(quota, period="month"):
    return {"limits": {"cap": {"kind": "rate", "quota": quota, "period": period, "cost": "spend"}}}


def quota(view):
    return view["limits"]["cap"]["quota"]


def names(views):
    return [view["name"] for view in views]


def spent(client, tenant):
    return client.call("resources.usage", tenant)["limits"]["cap"]["used"]


@pytest.fixture
def name():
    return uuid.uuid4().hex[:8]


@pytest.fixture
def tenant(client, name):
    """An instance of the template `name`, which has spent 2.50 of 10.00."""
    client.call("templates.put", name, {**cap("10.00"), "match": f"{name}:*"})
    client.call("resources.set_usage", f"{name}:a", {"cap": "2.50"})
    return f"{name}:a"


def test_a_change_may_require_a_version(worker, own_node, name):
    client = Client(worker, own_node.url)
    version = client.call("resources.put", name, slots(3), create_only=True)["version"]
    assert client.call("resources.patch", name, slots(5), if_version=version)["version"] == version + 1
    for method, condition in (("put", {"create_only": True}), ("patch", {"if_version": version})):
        with pytest.raises(Failure, match="Conflict") as raised:
            client.call(f"resources.{method}", name, slots(6), **condition)
        assert raised.value["code"] == "version-conflict"
    [view] = client.call("resources.list")
    assert (view["version"], view["limits"]["slots"]["quota"]) == (version + 1, 5)


def test_every_method_encodes_the_name_of_its_resource(client, name):
    tails = ["a+b=c~[1]", "a/b:[c]", "azure/gpt-4.1-ptu", "models/gemini-1.5-pro", "user@example.com"]
    resources = [name + tail for tail in tails]
    for each in resources:
        assert client.call("resources.put", each, slots(1))["name"] == each
        assert client.call("resources.patch", each, {"limits": {"slots": {"quota": 2}}})["name"] == each
        view = client.call("resources.get", each)
        assert (view["name"], view["limits"]["slots"]["quota"]) == (each, 2)
        with client.acquire(each) as lease:
            assert (lease["resource"], client.call("resources.stats", each)["held"]) == (each, 1)
    assert names(client.call("resources.list", prefix=name)) == resources

    for each in resources:
        client.call("resources.delete", each)
        with pytest.raises(Failure, match="NotFound") as raised:
            client.call("resources.get", each)
        assert raised.value["code"] == "resource-not-found"


def test_an_invalid_name_fails_with_advice(worker, client):
    advice = {"python": "not percent-encoded", "typescript": "namePart"}[worker.language]
    for invalid in ("", ".", "..", "a b", "azure%2Fgpt-4.1", "é", "x" * 257):
        with pytest.raises(Failure, match=f"ConfigurationError: .*{advice}"):
            client.call("resources.get", invalid)


def test_a_read_waits_for_the_delay_of_a_busy_node(worker, scripted):
    busy = Response(429, {"code": "too-many-requests", "retry_after_ms": 400})
    Client(worker, scripted.node({"read": [busy, Response(200, {})]})).call("resources.stats", "r")
    first, second = scripted.requests
    assert second.at - first.at >= 0.4


def test_a_template_is_created_used_and_deleted(worker, client, name):
    # Both have characters that a URL must encode.
    template, prefix = f"{name}/a+b", f"{name}+1:"
    definition = {**slots(1), "match": f"{prefix}*"}
    created = client.call("templates.put", template, definition, create_only=True)
    assert created["match"] == f"{prefix}*"
    with pytest.raises(Failure, match="Conflict"):
        client.call("templates.put", f"{name}-other", definition)
    with pytest.raises(Failure, match="Conflict"):
        client.call("templates.patch", template, {}, if_version=created["version"] + 1)

    ann, bob, override = (prefix + each for each in ("ann", "bob", "override"))
    client.call("resources.put", override, slots(1))
    with client.acquire(ann), client.acquire(bob):
        assert client.try_acquire(ann) is None
        patched = client.call("templates.patch", template, slots(2), if_version=created["version"])
        assert patched["version"] > created["version"]
        client.try_acquire(ann).leave()

        assert names(client.call("resources.list", template=template)) == [ann, bob]
        assert names(client.call("resources.list", prefix=prefix)) == [ann, bob, override]
        assert names(client.call("resources.list", prefix=f"{prefix}b", template=template)) == [bob]
        assert client.call("templates.get", template)["instances"] == 2
        assert [each for each in names(client.call("templates.list")) if name in each] == [template]
        if worker.language == "python":  # Only Python exposes its cache.
            assert client.call("limits", template) is None, "a template was cached as a resource"

        with pytest.raises(Failure, match="Conflict") as raised:
            client.call("templates.delete", template)
        assert raised.value["code"] == "template-in-use"
        client.call("templates.delete", template, force=True)
    with pytest.raises(Failure, match="NotFound"):
        client.call("templates.get", template)


def test_a_tenant_follows_its_plan_and_keeps_its_usage(client, name, tenant):
    plan = f"{name}-pro"
    assert "match" not in client.call("templates.put", plan, cap("50.00"))
    joined = client.call("resources.put", tenant, {"plan": plan})
    assert (joined["plan"], joined["own"], quota(joined)) == (plan, [], 50_000_000)
    assert client.call("templates.patch", plan, {"limits": {"cap": {"quota": "60.00"}}})["instances"] == 1
    assert quota(client.call("resources.get", tenant)) == 60_000_000

    raised = client.call("resources.patch", tenant, {"limits": {"cap": {"quota": "80.00"}}})
    assert (raised["own"], quota(raised)) == (["limits.cap.quota"], 80_000_000)
    assert quota(client.call("resources.patch", tenant, {"follow": ["limits.cap.quota"]})) == 60_000_000
    left = client.call("resources.patch", tenant, {"plan": None})
    assert ("plan" in left, quota(left), spent(client, tenant)) == (False, 10_000_000, 2_500_000)


def test_a_put_keeps_what_it_omits_and_removes_what_is_empty(client, name, tenant):
    lanes = {"*": {"max": {"rpm": 2}}, "vip": {"max": {}}, "other": {"weight": 2}}
    billing = {"budgets": [tenant], "prices": {"one": "2.50"}, "lanes": lanes}
    client.call("resources.put", name, {**presets.openai(rpm=5), **billing})
    preset = presets.openai(rpm=6)
    kept = client.call("resources.put", name, preset)
    assert (kept["budgets"], kept["prices"]) == ([tenant], {"one": 2_500_000})
    assert (kept["lanes"]["vip"]["max"], kept["lanes"]["other"]["max"]) == ({}, {"rpm": 2})

    replaced = client.call("resources.put", name, preset, replace=True, dry_run=True)
    emptied = client.call("resources.put", name, {**preset, "budgets": [], "prices": {}, "lanes": {}})
    for view in (replaced, emptied):
        assert (view["budgets"], view["prices"], view["lanes"]) == ([], {}, {})


def test_a_definition_that_is_put_back_keeps_its_inheritance_and_its_edits(client, name):
    model = f"{name}/m"
    client.call("templates.put", name, {**presets.openai(rpm=5, tpm=1000), "match": f"{name}/*"})
    client.call("resources.patch", model, {"queue": {"max_waiting": 7}})
    read = client.call("resources.get", model)
    assert client.call("resources.put", model, read)["own"] == ["queue.max_waiting"]

    read["limits"]["rpm"]["quota"] = 9
    client.call("resources.put", model, read)
    template = client.call("templates.get", name)
    template["limits"]["tpm"]["quota"], template["prices"] = 2000, {"one": "2.50"}
    client.call("templates.put", name, template)
    view = client.call("resources.get", model)
    assert (view["limits"]["rpm"]["quota"], view["limits"]["tpm"]["quota"]) == (9, 2000)
    assert (view["follows"], view["prices"], view["uncapped_waits"]) == (name, {"one": 2_500_000}, True)


@pytest.mark.parametrize("kind", ["resources", "templates"])
@pytest.mark.parametrize("method", ["put", "patch", "delete"])
def test_usage_is_discarded_only_on_request(worker, client, name, tenant, kind, method):
    def change(**flags):
        match = {"match": f"{name}:*"} if (kind, method) == ("templates", "put") else {}
        body = [] if method == "delete" else [{**cap("10.00", "day"), **match}]
        client.call(f"{kind}.{method}", name if kind == "templates" else tenant, *body, **flags)

    def period():
        return client.call("resources.get", tenant)["limits"]["cap"]["period"]

    advice = {"python": "discard_usage", "typescript": "discardUsage: true"}[worker.language]
    for flags in ({}, {"dry_run": True}):
        with pytest.raises(Failure, match=rf"Conflict: .*2\.50.*{advice}") as raised:
            change(**flags)
        assert (raised.value["code"], raised.value["affected"]) == ("usage-would-be-lost", tenant)
    with pytest.raises(Failure, match=r"ConfigurationError: (discard_usage is|Invalid discardUsage) 'false'"):
        change(discard_usage="false")
    with pytest.raises(Failure, match=r"(keyword argument|Invalid option) 'dryrun'"):
        change(dryrun=True)
    change(discard_usage=True, dry_run=True)
    assert (period(), spent(client, tenant)) == ("month", 2_500_000)

    change(discard_usage=True)
    if method != "delete":
        assert period() == "day"
    elif kind == "resources":
        assert spent(client, tenant) == 0
    else:
        with pytest.raises(Failure, match="NotFound"):
            client.call("templates.get", name)


def test_the_server_judges_money(worker, client, name, tenant):
    for wrong in (10, "ten"):
        with pytest.raises(Failure, match=r"ConfigurationError: .*prices\.one") as raised:
            client.call("resources.put", name, {**slots(1), "prices": {"one": wrong}})
        assert raised.value["status"] in (400, 422)
    advice = {"python": r"currency such as '2\.50'", "typescript": r"Invalid used\.cap"}[worker.language]
    with pytest.raises(Failure, match=f"ConfigurationError: .*{advice}"):
        client.call("resources.set_usage", tenant, {"cap": 2.5})
    assert client.call("resources.set_usage", tenant, {"cap": 3_000_000})["limits"]["cap"]["used"] == 3_000_000


def test_a_cluster_at_the_previous_feature_level_serves_presets_and_plans(worker, tmp_path):
    with Cluster(tmp_path, {"eu": 1}) as cluster:
        cluster.environment["RATEQUEUE_FEATURE_LEVEL_MAX"] = "10"
        cluster.start()
        client = Client(worker, cluster.url)
        view = client.call("resources.put", "model", presets.openai(rpm=600, tpm=100_000))
        assert (view["feedback"]["adaptive"], view["limits"]["tpm"]["burst"]) == (True, 100_000)
        with client.acquire("model", load=100) as lease:
            lease.call("report", 40)
        assert [row["used"] for row in client.call("daily_usage")] == [40]
        client.call("templates.put", "pro", presets.openai(rpm=5))
        assert client.call("resources.put", "member", {"plan": "pro"})["limits"]["rpm"]["quota"] == 5
