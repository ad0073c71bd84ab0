"""The load that an integration estimates for a request. provider_cases.json has the rules in detail."""

import pytest
from driver.chats import ANTHROPIC, AZURE, CHAT, OPENAI, chat, open_stream, reply, text, usage
from driver.client import Client
from driver.deployments import Deployment, Pool
from driver.limited import LIBRARIES
from driver.meters import COUNTERS, by_model, create_template, per_day, per_minute, usage_rows
from driver.worker import Failure
from ratequeue import presets
from waiting import eventually

pytestmark = pytest.mark.simulated

PER_MINUTE = {"input": per_minute(100_000, "input"), "output": per_minute(100_000, "output")}
"""Limits under which only the provider's own rule reserves `max_tokens`."""
TOO_LARGE = "^(LoadTooLarge|ConfigurationError):"
"""Python's error, or a response with the status 400."""


def loads(scripted):
    """Returns the input and the output of each acquire."""
    return [(body["load"]["input"], body["load"]["output"]) for body in scripted.bodies("acquire")]


def complete(http, node, name, path, body):
    """Sends a request, and waits for its release."""
    assert http.status(path, body) == 200
    node.await_stats(name, held=0)


@pytest.mark.parametrize(("path", "reserved"), [(ANTHROPIC, 200), (OPENAI, 200), (AZURE, 8000)])
def test_the_maximum_is_reserved_only_where_the_provider_does(via, node, account, gateway, scripted, path, reserved):
    name = node.create(limits=PER_MINUTE)
    http = via.limit(gateway.url, name, account(headers=False).url)
    assert http.status(path, chat(max_tokens=8000)) == 200
    assert loads(scripted) == [(10, reserved)]
    assert node.charged(name) == {"input": 10, "output": 20}


def test_the_maximum_is_reserved_once_the_headers_show_that_it_counts(via, node, account, gateway, scripted):
    name = node.create(limits={"tokens": per_minute(10_000)})
    counted_500 = {"x-ratelimit-limit-tokens": "90000", "x-ratelimit-remaining-tokens": "89500"}
    http = via.limit(gateway.url, name, account(script=[reply(usage(12, 30), headers=counted_500)] * 2).url)
    for _ in range(2):
        complete(http, node, name, OPENAI, CHAT)
    # The second request reserves 500 tokens in all.
    assert loads(scripted) == [(10, 200), (10, 490)]
    assert node.charged(name) == {"tokens": 2 * 42}


def test_requests_with_a_huge_maximum_run_at_once(via, node, account):
    name = node.create(**presets.anthropic(rpm=1000, itpm=60_000, otpm=30_000))
    http = via.limit(node.url, name, account(script=[open_stream(text(1))] * 20).url, timeout_ms=0)
    with via.worker.simultaneously():
        requests = [http.start_send(ANTHROPIC, chat(max_tokens=128_000, stream=True)) for _ in range(20)]
    assert [request.result().status for request in requests] == [200] * 20
    assert node.stats(name)["held"] == 20


def test_each_resource_learns_from_its_own_responses(via, node, account, gateway, scripted):
    name = node.create(limits=PER_MINUTE)
    node.put(name.replace("/m", "/other"), limits=PER_MINUTE)
    http = via.limit(gateway.url, by_model(name), account(script=[reply(usage(25, 20))] * 3).url)
    for model in ("m", "m", "other"):
        complete(http, node, name, ANTHROPIC, chat(100, model=model, max_tokens=128_000))
    assert loads(scripted) == [(100, 200), (25, 20), (100, 200)]
    assert node.charged(name) == {"input": 50, "output": 40}


def test_the_input_of_a_cached_prompt_follows_the_cache_hits(via, node, account, gateway, scripted):
    name = node.create(limits=PER_MINUTE)
    http = via.limit(gateway.url, name, account(limits={"input": 1_000_000}).url)
    system = [{"type": "text", "text": "abcd" * 50_000, "cache_control": {"type": "ephemeral"}}]
    for _ in range(3):
        complete(http, node, name, ANTHROPIC, {**CHAT, "system": system})
    # The first request writes the cache, which is one high sample. The second request reads the cache.
    assert loads(scripted) == [(5001, 200), (5001, 20), (2501, 20)]


@pytest.mark.parametrize("is_stream", [False, True])
def test_the_output_without_a_maximum_follows_earlier_responses(via, node, account, gateway, scripted, is_stream):
    name = node.create(limits=COUNTERS)
    http = via.limit(gateway.url, name, account().url)
    for _ in range(2):
        complete(http, node, name, OPENAI, chat(stream=is_stream))
    assert loads(scripted) == [(10, 200), (10, 20)]


@pytest.mark.integrations(*LIBRARIES)
def test_the_wrappers_of_one_client_share_what_they_learn(via, node, account, gateway, scripted):
    learned, other = node.create(limits=PER_MINUTE), node.create(limits=PER_MINUTE)
    client, provider = Client(via.worker, gateway.url), account()
    for name in (learned, learned, other):
        complete(via.limit(client, name, provider.url), node, name, OPENAI, chat(max_tokens=100))
    assert loads(scripted) == [(10, 100), (10, 20), (10, 100)]


@pytest.mark.parametrize("resource", ["unread", "read", "shrunk", "instance", "unreadable"])
def test_an_estimate_is_capped_at_the_quotas(via, node, account, gateway, scripted, resource):
    if resource == "unreadable":
        gateway.intercept = lambda request: "403 forbidden" if request.kind == "read" else None
    limits = {"in": per_minute(3000, "input"), "out": per_minute(50, "output"), "all": per_minute(3020)}
    if resource == "instance":
        name = create_template(node, limits=limits)
    else:
        name = node.create(limits=PER_MINUTE if resource == "shrunk" else limits)
    provider = account(script=[reply(usage(0, 0))] * 3)
    http = via.limit(gateway.url, by_model(name), provider.url, timeout_ms=0)
    if resource in ("read", "shrunk"):
        complete(http, node, name, ANTHROPIC, CHAT)
        node.put(name, limits=limits)

    complete(http, node, name, ANTHROPIC, chat(5000, max_tokens=100))
    assert loads(scripted)[-1] == (3000, 20)

    # Nothing has been learned about prompts of this size, but the quotas are known now.
    scripted.await_quiet()
    scripted.requests.clear()
    complete(http, node, name, ANTHROPIC, chat(20_000, max_tokens=100))
    kinds = [request.kind for request in scripted.requests]
    # The proxy repeats a read that has failed.
    if (via.name, resource) == ("proxy", "unreadable"):
        kinds = [kind for kind in kinds if kind != "read"]
    assert kinds == ["acquire", "release"]


@pytest.mark.integrations(*LIBRARIES)
def test_a_given_load_is_not_capped(via, node, account):
    name, provider = node.create(limits={"input": per_day(1000, "input")}), account()
    with pytest.raises(Failure, match=TOO_LARGE) as raised:
        via.limit(node.url, name, provider.url, load={"input": 1001}).send(OPENAI, CHAT)
    assert (raised.value["code"], provider.counts()["requests"]) == ("load-exceeds-capacity", 0)


@pytest.mark.parametrize("limit", ["input", "output"])
def test_an_estimate_is_not_capped_at_the_ceiling_of_a_lane(via, node, account, limit):
    name, provider = node.create(limits=COUNTERS, lanes={"small": {"max": {limit: 100}}}), account()
    with pytest.raises(Failure, match=TOO_LARGE) as raised:
        via.limit(node.url, name, provider.url, lane="small").send(ANTHROPIC, chat(5000, max_tokens=500))
    assert (raised.value["code"], provider.counts()["requests"]) == ("load-exceeds-capacity", 0)


def test_a_pool_caps_an_estimate_at_its_largest_quota(client, node, account):
    small, large = (node.create(limits={"input": per_day(quota, "input")}) for quota in (100, 9999))
    provider = account()
    pool = Pool(client, [Deployment(name, provider, f"{provider.url}/{name}") for name in (small, large)])
    assert pool.chat(body=chat(15_000)) == 200
    assert (node.charged(small), node.charged(large)) == ({"input": 0}, {"input": 15_000})


def test_a_pool_asks_for_its_largest_load_and_after_a_failure_for_the_next_members(
    worker, node, account, gateway, scripted
):
    names, providers = [node.create(limits=PER_MINUTE) for _ in range(2)], [account(script=[reply({}, 429)]), account()]
    azure = Deployment(names[0], providers[0], f"{providers[0].url}/openai/deployments/m")
    other = Deployment(names[1], providers[1], f"{providers[1].url}/v1")
    assert Pool(Client(worker, gateway.url), [azure, other]).chat() == 200
    assert loads(scripted) == [(10, 500), (10, 200)]
    assert node.charged(azure.name) == {"input": 0, "output": 0}


@pytest.mark.parametrize(("addition", "leases"), [("nothing", []), ("a budget", [4]), ("a limit", [4])])
def test_first_token_counts_take_leases_only_if_a_preset_has_an_addition(via, node, account, addition, leases):
    budget, template = node.create(limits=COUNTERS), presets.anthropic(rpm=100)
    if addition == "a budget":
        template["budgets"] = [budget]
    if addition == "a limit":
        template["limits"]["daily"] = per_day(100, "one")
    name = create_template(node, **template)
    http = via.limit(node.url, by_model(name), account(script=[reply({"input_tokens": 10})] * 4).url)

    with via.worker.simultaneously():
        requests = [http.start_send(f"{ANTHROPIC}/count_tokens", chat()) for _ in range(4)]
    for request in requests:
        request.result().skip()
    eventually("the leases end", lambda: [row["leases"] for row in usage_rows(node, name)] == leases)
    assert node.charged(budget)["leases"] == (4 if addition == "a budget" else 0)
