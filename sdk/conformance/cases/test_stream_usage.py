"""A billed chat stream asks for its usage. wire.json has the basic cases, and provider_cases.json the rules."""

import json

import pytest
from driver.chats import OPENAI, chat, encoded, open_stream, reply, stream, text, usage
from driver.meters import COUNTERS, ONE_CHAT, Bill, bill_of, create_priced, per_minute

pytestmark = pytest.mark.simulated

PLAIN = chat(stream=True)
ASKING = {**PLAIN, "stream_options": {"include_usage": True}}
DECLINING = {**PLAIN, "stream_options": {"include_usage": False}}
USAGE = {"choices": [], **usage(10, 20)}


def received(provider):
    return json.loads(provider.counts()["last"]["body"])


@pytest.mark.parametrize(
    ("body", "sent", "sees_usage", "bill"),
    [
        pytest.param(PLAIN, ASKING, False, Bill(ONE_CHAT), id="undecided"),
        pytest.param(ASKING, ASKING, True, Bill(ONE_CHAT), id="asking"),
        pytest.param(DECLINING, DECLINING, False, Bill(estimated=ONE_CHAT), id="declining"),
    ],
)
def test_a_stream_asks_for_its_usage_unless_the_program_has_decided(via, node, account, body, sent, sees_usage, bill):
    name, provider = create_priced(node), account()
    http = via.limit(node.url, name, provider.url)
    content = http.send(OPENAI, body, headers={"authorization": "Bearer mock"}).read()
    assert (content.count(b"abc"), b'"usage"' in content) == (20, sees_usage)
    assert (received(provider), provider.counts()["last"]["headers"]["authorization"]) == (sent, "Bearer mock")
    assert bill_of(node, name) == bill
    assert ["has no usage" in warning for warning in http.settled_warnings()] == [True] * (body is DECLINING)


@pytest.mark.parametrize(
    ("body", "headers"), [(PLAIN, {"content-digest": "sha-256=:AA==:"}), (DECLINING, {})], ids=["signed", "declining"]
)
def test_a_signed_or_declining_request_is_unchanged_and_billed_any_usage(via, node, account, body, headers):
    name, provider = create_priced(node), account(script=[stream(text(1), USAGE)])
    response = via.limit(node.url, name, provider.url).send(OPENAI, body, headers=headers)
    assert (response.read().decode(), received(provider)) == (encoded(text(1), USAGE), body)
    assert bill_of(node, name) == Bill(ONE_CHAT)


def test_text_is_not_held_back_by_the_search_for_the_usage(via, node, account):
    http = via.limit(node.url, create_priced(node), account(script=[open_stream(text(1))]).url)
    assert http.send(OPENAI, PLAIN).read(until="\n\n").decode() == encoded(text(1))


def test_a_last_line_without_its_end_reaches_the_program(via, node, account):
    name, head = create_priced(node), stream(text(1))
    parts = [encoded(USAGE)[:9], encoded(USAGE)[9:], "data: [DONE]"]
    provider = account(script=[{**head, "chunks": head["chunks"] + [{"text": part} for part in parts]}])
    response = via.limit(node.url, name, provider.url).send(OPENAI, PLAIN)
    assert response.read().decode() == encoded(text(1)) + "data: [DONE]"
    assert bill_of(node, name) == Bill(ONE_CHAT)


def test_an_error_beyond_the_part_that_is_searched_arrives_intact(via, node, account):
    name, error = create_priced(node), "x" * 200_000
    provider = account(script=[reply(error, 400)])
    response = via.limit(node.url, name, provider.url).send(OPENAI, PLAIN)
    assert (response.status, response.read().decode(), provider.counts()["requests"]) == (400, error, 1)
    assert bill_of(node, name) == Bill()


def test_an_error_that_also_rejects_the_original_request_does_not_turn_the_usage_off(via, node, account):
    error = {"error": {"message": "Unknown parameter: 'stream_options'."}}
    name, provider = create_priced(node), account(script=[reply(error, 400)] * 2)
    http = via.limit(node.url, name, provider.url)
    response = http.send(OPENAI, PLAIN)
    assert (response.status, json.loads(response.read()), received(provider)) == (400, error, PLAIN)
    assert (http.status(OPENAI, PLAIN), received(provider)) == (200, ASKING)
    assert (bill_of(node, name), provider.counts()["requests"]) == (Bill(ONE_CHAT), 3)


@pytest.mark.parametrize("budgets", ["budgets", "shadow_budgets"])
def test_a_stream_without_usage_warns_once_if_a_budget_counts_its_tokens(via, node, account, budgets):
    name = node.create(limits=COUNTERS, **{budgets: [node.create(limits={"tokens": per_minute(100_000)})]})
    http = via.limit(node.url, name, account().url)
    assert [http.status(OPENAI, DECLINING) for _ in range(2)] == [200, 200]
    node.await_stats(name, held=0)
    [warning] = http.settled_warnings()
    assert "has no usage" in warning
    assert "its charge to budgets is an estimate" in warning


@pytest.mark.integrations("proxy")
@pytest.mark.parametrize("body", [PLAIN, DECLINING], ids=["undecided", "declining"])
def test_the_proxys_flag_asks_without_a_bill_and_overrides_the_request(via, node, account, body):
    name, provider = node.create(limits=COUNTERS), account(script=[stream(text(1), USAGE)])
    response = via.limit(node.url, name, provider.url, stream_usage=True).send(OPENAI, body)
    assert (response.read().decode(), received(provider)) == (encoded(text(1)), ASKING)
    assert node.charged(name) == {"leases": 1, "input": 10, "output": 20}
