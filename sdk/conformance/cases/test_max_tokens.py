"""When a request's `max_tokens` is reserved, and when it stays charged.

A limit whose window is above a minute reserves the maximum for any provider, unless its quota is far larger.
"""

import pytest
from driver.chats import ANTHROPIC, AZURE, OPENAI, chat, open_stream, reply, usage
from driver.client import Client
from driver.meters import by_model, create_template, per_day, per_minute, usage_rows
from driver.worker import Failure, as_done
from ratequeue import presets
from waiting import eventually

pytestmark = pytest.mark.simulated

CHAT = chat(max_tokens=2000)
DAY = {"day": per_day(20_000)}
FROM_OPENAI = {"openai-processing-ms": "5"}
"""The header that distinguishes OpenAI from a compatible server."""


@pytest.mark.parametrize("is_instance", [False, True])
def test_concurrent_first_requests_reserve_their_maximum(via, node, account, is_instance):
    name = create_template(node, limits=DAY) if is_instance else node.create(limits=DAY)
    http = via.limit(node.url, by_model(name), account(script=[open_stream(usage(10, 40))] * 15).url)
    with via.worker.simultaneously():
        requests = [http.start_send(OPENAI, CHAT) for _ in range(15)]

    # Each request reserves 2,010 tokens, so nine fit.
    eventually("nine streams are open", lambda: sum(request.is_done() for request in requests) >= 9)
    node.await_stats(name, held=9, queue_depth=6)
    assert node.stats(name)["limits"]["day"]["used"] == 9 * 2010

    for request in as_done(requests):
        response = request.result()
        response.read(until="\n\n")
        response.close()
    assert node.charged(name) == {"day": 15 * 50}


@pytest.mark.parametrize("path", [OPENAI, ANTHROPIC])
def test_a_maximum_above_the_quota_reserves_a_tenth_of_it(via, node, account, path):
    name = node.create(limits={"output": per_day(30_000, "output")})
    http = via.limit(node.url, name, account(script=[open_stream(usage(10, 20))]).url)
    response = http.send(path, chat(max_tokens=64_000, stream=True))
    assert node.stats(name)["limits"]["output"]["used"] == 3000
    response.read(until="\n\n")
    response.close()
    assert node.charged(name) == {"output": 20}


@pytest.mark.parametrize("cap", ["ceiling", "budget"])
def test_a_maximum_above_a_ceiling_or_a_budget_is_not_reserved(via, node, account, cap):
    budget = node.create(limits={"day": per_day(400)})
    settings = {"lanes": {"*": {"max": {"day": 400}}}} if cap == "ceiling" else {"budgets": [budget]}
    name = node.create(limits=DAY, **settings)
    http = via.limit(node.url, name, account(script=[open_stream(usage(10, 40))]).url, timeout_ms=0)
    response = http.send(OPENAI, CHAT)
    assert node.stats(name)["limits"]["day"]["used"] == 210
    response.read(until="\n\n")
    response.close()
    assert node.charged(name) == {"day": 50}


def test_a_budget_that_has_too_little_left_for_the_maximum_rejects(via, node, account):
    budget = node.create(limits={"day": per_day(2100)})
    name = node.create(limits=DAY, budgets=[budget])
    with Client(via.worker, node.url).acquire(budget, load=1000), pytest.raises(Failure) as raised:
        via.limit(node.url, name, account().url, timeout_ms=0).send(OPENAI, CHAT)
    assert (raised.value["code"], raised.value["budget"]) == ("limit-exceeded", budget)
    assert node.charged(name) == {"day": 0}


def test_an_unknown_output_costs_its_estimate_also_in_the_local_fallback(via, own_node, own_process, account):
    name, provider = own_node.create(limits=DAY), account(script=[reply({})] * 3)
    options = {"on_unavailable": {"local": 0.025}, "timeout_ms": 0}
    nodes = own_node.url if via.name == "proxy" else Client(via.worker, own_node.url, retry_timeout_ms=200)
    http = via.limit(nodes, name, provider.url, **options)
    assert http.status(OPENAI, CHAT) == 200
    assert own_node.charged(name) == {"day": 210}

    # The local share is 500 tokens.
    own_process.kill()
    assert [http.status(OPENAI, CHAT) for _ in range(3)] == [200, 200, "Blocked"]


def test_only_the_limit_of_a_minute_keeps_the_charge_on_arrival(via, node, account):
    name = node.create(limits={**DAY, "minute": per_minute(20_000)}, feedback={"adaptive": True})
    http = via.limit(node.url, name, account(script=[reply(usage(10, 40), headers=FROM_OPENAI)]).url)
    assert http.status(OPENAI, CHAT) == 200
    assert node.charged(name) == {"day": 50, "minute": 2000}


@pytest.mark.parametrize(("headers", "charged"), [(FROM_OPENAI, 10), ({}, 32)], ids=["openai", "compatible"])
@pytest.mark.parametrize("quotas", [{"tpm": 90_000}, {}], ids=["given", "open"])
def test_openai_charges_the_prompt_and_a_compatible_server_the_usage(via, node, account, quotas, headers, charged):
    name = node.create(**presets.openai(**quotas))
    http = via.limit(node.url, name, account(script=[reply(usage(12, 20), headers=headers)]).url)
    assert http.status(OPENAI, CHAT) == 200
    assert node.charged(name)["tpm"] == charged


@pytest.mark.parametrize("grants", ["committed", "fast"])
def test_azures_limit_keeps_the_maximum_and_the_report_has_the_real_usage(via, node, account, grants):
    name, provider = node.create(**presets.azure(rpm=600, tpm=900_000), grants=grants), account(headers=False)
    http = via.limit(node.url, name, provider.url)
    assert [http.status(AZURE, CHAT) for _ in range(4)] == [200] * 4

    eventually("all leases are reported", lambda: [row["leases"] for row in usage_rows(node, name)] == [4])
    [row] = usage_rows(node, name)
    assert (row["dimensions"], row["used"], row["estimated"]) == ({"input": 40, "output": 80}, 120, 0)
    assert [charge["tokens"] for charge in provider.counts()["charges"]] == [2010] * 4
    # A block of fast grants has reserved more.
    charged = node.charged(name)["tpm"]
    assert charged >= 4 * 2010 if grants == "fast" else charged == 4 * 2010
