"""The resource and the profile of a request: from its route and model, or from a function."""

import json

import pytest
from driver.chats import CHAT, FORM_TYPE, OPENAI, chat, form, reply, usage
from driver.limited import LIBRARIES
from driver.meters import COUNTERS, by_model, create_template, per_day, per_minute, usage_rows
from driver.worker import Callback, Failure
from waiting import eventually

pytestmark = pytest.mark.simulated

USAGE = reply(usage(12, 30))
TOKEN_LIMITS = {"leases": COUNTERS["leases"], "tpm": per_day(100_000)}
"""Limits like those of a preset, whose `tpm` accepts a load of 1."""
INTERACTIONS = "/v1/interactions"
"""A route that has a profile only if its resource counts tokens."""
UNKNOWN_ROUTE = "/api/generate"


def test_a_model_without_a_resource_fails_wherever_the_request_names_it(via, node, account):
    name = node.create()
    limited = via.limit(node.url, by_model(name), account().url)
    for path, body, headers in (
        ("/v1/images/edits", form("other"), FORM_TYPE),
        ("/model/other/converse", {}, None),
        ("/models/chat/completions", chat(model="other"), None),
    ):
        with pytest.raises(Failure, match=f"NotFound: .*{name.replace('/m', '/other')}"):
            limited.send(path, body, headers=headers)
    assert limited.status("/v1/images/edits", form("a b"), headers=FORM_TYPE) == "ConfigurationError"


def test_a_request_that_generates_without_a_model_has_the_model_unknown(via, node, account):
    name, provider = node.create(), account(script=[USAGE] * 5)
    unknown = name.replace("/m", "/unknown")
    limited = via.limit(node.url, by_model(name), provider.url)
    request = {"body": {"prompt": {"id": "stored"}}, "headers": {"user-agent": "OpenAI/JS 7"}}
    generating = [OPENAI, "/v1/responses", "/v1/threads/t/runs"]
    for path in generating:
        with pytest.raises(Failure, match=f"NotFound: .*{unknown}"):
            limited.send(path, **request)

    node.put(unknown, limits=TOKEN_LIMITS)
    # The last two only store something, so they take no lease.
    for path in (*generating, "/v1/threads/t/messages", "/v1/files"):
        assert limited.status(path, **request) == 200
    assert (node.charged(unknown), provider.counts()["requests"]) == ({"leases": 3, "tpm": 3 * 42}, 5)
    assert limited.settled_warnings() == []


def test_claude_counts_tokens_on_vertex_and_through_any_class_of_its_sdk(via, node, account, gateway, scripted):
    name = node.create(limits={"tokens": per_day(100_000)})
    limited = via.limit(gateway.url, by_model(name), account(script=[USAGE] * 2).url)
    assert limited.status("/v1/projects/p/locations/l/publishers/anthropic/models/m:rawPredict", CHAT) == 200
    assert limited.status("/gateway/messages", CHAT, headers={"user-agent": "AsyncAnthropicFoundry/Python 2"}) == 200
    assert [body["load"]["input"] for body in scripted.bodies("acquire")] == [10, 10]
    assert node.charged(name) == {"tokens": 2 * 42}


def test_a_limit_that_may_be_sized_for_requests_selects_no_profile(via, node, account):
    # `tokens` is not the name of a preset's token limit.
    name = node.create(limits={"tokens": per_day(100_000)})
    assert via.limit(node.url, by_model(name), account(script=[USAGE]).url).status(INTERACTIONS, CHAT) == 200
    assert node.charged(name) == {"tokens": 1}


@pytest.mark.parametrize("exists", [True, False], ids=["resource", "template"])
def test_a_token_limit_selects_the_profile_from_the_first_request(via, node, account, exists):
    limits = {**TOKEN_LIMITS, "slots": {"kind": "concurrency", "quota": 1}}
    name, on_release = node.create(limits=limits) if exists else create_template(node, limits=limits), Callback()
    options = {} if via.name == "proxy" else {"on_release": on_release}
    limited = via.limit(node.url, by_model(name), account(script=[USAGE] * 2).url, timeout_ms=0, **options)
    for sent in (1, 2):
        assert limited.status(INTERACTIONS, CHAT) == 200
        assert node.charged(name) == {"leases": sent, "tpm": sent * 42, "slots": 0}
    if options:
        eventually("each request is reported", lambda: len(on_release.calls) >= 2)
        assert len(on_release.calls) == 2


def test_an_unknown_route_under_a_token_limit_needs_a_provider(via, node, account):
    new = create_template(node, limits=TOKEN_LIMITS)
    stored = node.put(new.replace("/m", "/stored"), limits=TOKEN_LIMITS)
    node.put(new.replace("/m", "/split"), limits={"itpm": per_day(100_000, "input")})
    provider, on_release = account(), Callback()
    limited = via.limit(
        node.url, by_model(new), provider.url, **({} if via.name == "proxy" else {"on_release": on_release})
    )
    remedy = {"proxy": "--provider", "fetch": "option provider"}.get(via.name, "provider=")
    for model in ("stored", "m", "m", "split"):
        with pytest.raises(Failure, match=f"ConfigurationError: .*{remedy}"):
            limited.send(UNKNOWN_ROUTE, chat(model=model))

    assert (provider.counts()["requests"], on_release.calls) == (0, [])
    assert node.charged(stored) == {"leases": 0, "tpm": 0}
    # A package learns the limits of a template from a lease, which it refunds. The proxy creates no instance.
    if via.name == "proxy":
        assert node.request("GET", f"/resources?prefix={new}")["items"] == []
    else:
        assert node.charged(new) == {"leases": 0, "tpm": 0}


@pytest.mark.integrations(*LIBRARIES)
def test_a_resource_that_rejects_the_load_of_an_unknown_route_names_the_option(via, node, account):
    limited = via.limit(node.url, node.create(limits=COUNTERS), account().url)
    with pytest.raises(Failure, match=r"ConfigurationError: .*(option provider|provider=)"):
        limited.send(UNKNOWN_ROUTE, CHAT)


def test_an_unknown_route_has_a_load_of_one_with_the_plain_profile_or_a_fixed_name(via, node, account):
    name, url = node.create(limits=TOKEN_LIMITS), account(script=[USAGE] * 2).url
    for limited in (via.limit(node.url, by_model(name), url, provider="http"), via.limit(node.url, name, url)):
        assert limited.status(UNKNOWN_ROUTE, CHAT) == 200
    assert node.charged(name) == {"leases": 2, "tpm": 2}


def test_bedrocks_quota_weighs_the_output_of_claude_and_the_usage_report_does_not(via, node, account):
    # The weight applies only to a resource whose limits all mirror the provider's.
    limits = {"rpm": per_minute(100, "one"), "tpm": per_minute(10_000)}
    name = create_template(node, limits=limits, feedback={"adaptive": True}, usage_days=1)
    provider = account(script=[reply({"usage": {"inputTokens": 1000, "outputTokens": 100}})] * 2)
    limited = via.limit(node.url, by_model(name), provider.url)
    for model, counted in (("anthropic.claude-sonnet-4-6", 1500), ("amazon.nova-pro", 1100)):
        resource = by_model(name).format(model=model)
        assert limited.status(f"/model/{model}/converse", {}) == 200
        assert node.charged(resource) == {"rpm": 1, "tpm": counted}
        assert [row["used"] for row in usage_rows(node, resource)] == [1100]


@pytest.mark.integrations(*LIBRARIES)
@pytest.mark.parametrize("install", [False, True])
def test_a_function_gets_the_request_and_its_model_and_returns_a_name(via, node, account, install):
    prefix, provider = create_template(node, limits={"leases": COUNTERS["leases"]}).removesuffix("m"), account()
    choose = Callback(prefix + "{lane}/{model}")
    limited = via.limit(node.url, choose, provider.url, install=install)
    with pytest.raises(Failure, match=r"ConfigurationError: .*(no|needs a) lane"):
        limited.send(OPENAI, CHAT)
    for body in (CHAT, chat(model=None), None):
        assert limited.status(OPENAI, body, enclosing={"lane": "acme"}) == 200

    assert [model for _, model in choose.calls] == ["m", "m", "unknown", None]
    assert all(provider.url + OPENAI in json.dumps(request) for request, _ in choose.calls)
    assert [node.charged(f"{prefix}acme/{model}") for model in ("m", "unknown")] == [{"leases": 1}] * 2


@pytest.mark.integrations(*LIBRARIES)
def test_a_function_that_returns_nothing_exempts_the_request(via, scripted, account):
    assert via.limit(scripted.node({}), Callback(None), account().url).status(OPENAI, CHAT) == 200
    assert scripted.requests == []


@pytest.mark.integrations(*LIBRARIES)
def test_any_other_result_or_an_exception_of_a_function_fails_the_request_unsent(via, node, account):
    provider = account()
    for result in ("", False, "a b", [node.create()]):
        with pytest.raises(Failure, match=r"ConfigurationError: .*expected"):
            via.limit(node.url, Callback(result), provider.url).send("/")
    with pytest.raises(Failure, match=r"^(Runtime)?Error: .*the callback has failed"):
        via.limit(node.url, Callback(raises=True), provider.url).send("/")
    assert provider.counts()["requests"] == 0
