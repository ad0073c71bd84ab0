"""The measured and the estimated part of a request's bill, and paid work that is not counted in tokens."""

import socket
import time

import certifi
import pytest
from driver.chats import (
    ANTHROPIC,
    AZURE,
    CHAT,
    CLOSED_PORT,
    FORM_TYPE,
    OPENAI,
    chat,
    encoded,
    form,
    message_start,
    open_stream,
    reply,
    text,
    usage,
)
from driver.client import Client
from driver.limited import LIBRARIES
from driver.meters import ESTIMATE, ONE_CHAT, PRICES, Bill, bill_of, by_model, create_priced, per_day, usage_rows
from driver.worker import Failure
from waiting import DEADLINE, eventually

pytestmark = pytest.mark.simulated

FEE = 1000
WITH_FEE = {**PRICES, "one": FEE * 10**6}


@pytest.mark.parametrize(
    ("via", "ending"),
    [
        *((name, "close") for name in (*LIBRARIES, "proxy")),
        # Only an aborted `fetch` and a cancelled task end a response that the program does not close.
        *((name, "cancel") for name in ("async-httpx", "fetch")),
        ("fetch", "abort between reads"),
        # In Python, a closed client leaves its held leases to their owners.
        ("fetch", "close the client"),
    ],
    indirect=["via"],
)
@pytest.mark.parametrize(
    ("events", "bill", "output"),
    [
        pytest.param([text(20)], Bill(FEE, ESTIMATE), 5000, id="short"),
        pytest.param([text(500)], Bill(FEE, 5010), 5000, id="long"),
        pytest.param([text(20), usage(12, 30)], Bill(FEE + 312), 30, id="with usage"),
        pytest.param([{**usage(12, 30), "service_tier": "priority"}], Bill(FEE, 312), 30, id="unpriced tier"),
    ],
)
def test_a_stopped_stream_is_billed_from_what_was_read(via, node, account, ending, events, bill, output):
    name = create_priced(node, prices=WITH_FEE)
    client = node.url if via.name == "proxy" else Client(via.worker, node.url)
    http = via.limit(client, name, account(script=[open_stream(*events)]).url)
    request = http.start_send(AZURE, chat(max_tokens=5000))
    response = request.result()
    response.read(until=encoded(events[-1]))
    assert node.stats(name)["held"] == 1
    if ending == "cancel":
        read = response.start_read(cancellable=True)
        time.sleep(0.1)
        read.cancel()
        with pytest.raises(Failure, match="Cancelled"):
            read.result()
    elif ending == "abort between reads":
        request.cancel()
    else:
        (response if ending == "close" else client).close()
    assert bill_of(node, name) == bill
    # Azure counts the maximum on arrival, so without usage the limit keeps it.
    assert node.charged(name)["output"] == output
    assert http.settled_warnings() == []


def test_only_the_unreported_output_of_a_stopped_message_stream_is_an_estimate(via, node, account):
    name = create_priced(node, prices={**PRICES, "searches": 7_000_000})
    start = message_start(900, output_tokens=0, server_tool_use={"web_search_requests": 2})
    delta = {"type": "content_block_delta", "delta": {"text": "abcd" * 50}}
    response = via.limit(node.url, name, account(script=[open_stream(start, delta)]).url).send(ANTHROPIC, CHAT)
    response.read(until=encoded(delta))
    response.close()
    assert bill_of(node, name) == Bill(measured=900 + 2 * 7, estimated=500)
    assert usage_rows(node, name)[0]["billed"] == {"input": 900, "searches": 2}


SEARCH = {"usage": {"input_tokens": 10, "output_tokens": 20, "server_tool_use": {"web_search_requests": 2}}}
PRIORITY = {**usage(10, 20), "service_tier": "priority"}
PRIORITY_PRICES = {"priority_input": 2_000_000, "priority_output": 20_000_000}


@pytest.mark.parametrize(
    ("body", "prices", "bill", "unpriced"),
    [
        pytest.param(SEARCH, {}, Bill(ONE_CHAT), ["searches"], id="search"),
        pytest.param(SEARCH, {"searches": 10**9}, Bill(ONE_CHAT + 2000), None, id="priced search"),
        pytest.param(PRIORITY, {}, Bill(estimated=ONE_CHAT), list(PRIORITY_PRICES), id="tier"),
        pytest.param(PRIORITY, PRIORITY_PRICES, Bill(2 * ONE_CHAT), None, id="priced tier"),
    ],
)
def test_only_a_tier_without_a_price_makes_the_tokens_an_estimate(via, node, account, body, prices, bill, unpriced):
    name = create_priced(node, prices=PRICES | prices)
    assert via.limit(node.url, name, account(script=[reply(body)]).url).status(OPENAI, CHAT) == 200
    assert bill_of(node, name) == bill
    assert usage_rows(node, name)[0].get("unpriced") == unpriced


def test_the_fee_of_a_plain_request_is_measured_unless_it_was_never_sent(via, node, account):
    name = create_priced(node, prices={"one": FEE * 10**6}, limits={"units": per_day(100)})
    http = via.limit(node.url, name, account(script=[{"status": 200}, {"status": 404}]).url)
    assert [http.status("/geocode") for _ in range(2)] == [200, 404]
    assert node.charged(name) == {"units": 2}
    assert via.limit(node.url, name, CLOSED_PORT).status("/geocode") == "TransportError"
    assert bill_of(node, name) == Bill(2 * FEE)


@pytest.mark.parametrize(
    "via",
    [
        pytest.param("httpx", marks=pytest.mark.xfail(strict=True, reason="After Ctrl-C, Python bills an estimate.")),
        *("async-httpx", "fetch", "proxy"),
    ],
    indirect=True,
)
def test_a_request_that_is_cancelled_while_it_connects_is_free(via, node):
    name = create_priced(node, prices=WITH_FEE)
    options = {"upstream_ca": certifi.where()} if via.name == "proxy" else {}
    # This server never responds to the TLS handshake.
    with socket.create_server(("127.0.0.1", 0)) as silent:
        http = via.limit(node.url, name, f"https://127.0.0.1:{silent.getsockname()[1]}", **options)
        request = http.start_send(OPENAI, CHAT, cancellable=True)
        silent.settimeout(DEADLINE)
        with silent.accept()[0] as connection:
            assert connection.recv(1)
            request.cancel()
            with pytest.raises(Failure, match="Cancelled"):
                request.result()
            assert bill_of(node, name) == Bill()
    assert node.charged(name) == {"leases": 0, "input": 0, "output": 0}


def test_a_request_that_is_cancelled_at_the_provider_is_billed_an_estimate(via, node, account):
    name, provider = create_priced(node), account(script=[{"end": "hang"}])
    request = via.limit(node.url, name, provider.url).start_send(OPENAI, CHAT, cancellable=True)
    eventually("the request arrives", lambda: provider.counts()["requests"] == 1)
    request.cancel()
    with pytest.raises(Failure, match="Cancelled"):
        request.result()
    assert bill_of(node, name) == Bill(estimated=ESTIMATE)
    assert node.charged(name) == {"leases": 1, "input": 10, "output": 200}


SPEECH = {"path": "/v1/audio/speech", "body": {"model": "m", "input": "Grüße, 🌍"}}
TRANSCRIPTION = {"path": "/v1/audio/transcriptions", "body": form(size=69_000), "headers": FORM_TYPE}
BATCH = {"path": "/v1/batches", "body": {"model": "m"}}


@pytest.mark.parametrize(
    ("work", "body", "price", "bill"),
    [
        pytest.param(SPEECH, "ID3", "characters", Bill(8 * 10), id="speech"),
        pytest.param(TRANSCRIPTION, {"usage": {"type": "duration", "seconds": 60.5}}, "seconds", Bill(610), id="usage"),
        pytest.param(TRANSCRIPTION, {"duration": 8.47}, "seconds", Bill(90), id="duration"),
        # Without a duration, the size of the request is taken for 3 seconds.
        pytest.param(TRANSCRIPTION, "Hello", "seconds", Bill(estimated=30), id="text"),
        pytest.param(BATCH, {}, "one", Bill(10), id="batch"),
    ],
)
def test_paid_work_fails_until_it_has_a_price_which_may_be_zero(via, node, account, work, body, price, bill):
    name, provider = create_priced(node), account(script=[reply(body)] * 2)
    http = via.limit(node.url, name, provider.url, provider="openai")
    with pytest.raises(Failure, match=rf"ConfigurationError: .*prices\.{price}"):
        http.send(**work)
    assert provider.counts()["requests"] == 0

    for amount, expected in ((0, Bill()), ("10.00", bill)):
        node.patch(name, prices={price: amount})
        assert http.status(**work) == 200
        assert bill_of(node, name) == expected
    assert [row["leases"] for row in usage_rows(node, name)] == [2]


def test_a_batch_has_the_model_unknown_so_that_a_paused_tenant_cannot_start_one(via, node, account):
    name, provider = node.create(), account()
    http = via.limit(node.url, by_model(name), provider.url)
    with pytest.raises(Failure, match=r"NotFound: .*/unknown"):
        http.send("/v1/batches", {})

    budget = node.create(limits={"cap": per_day(1000, "spend")})
    slot = {"slots": {"kind": "concurrency", "quota": 1}}
    unknown = node.put(name.replace("/m", "/unknown"), limits=slot, budgets=[budget], prices=PRICES)
    with pytest.raises(Failure, match=r"ConfigurationError: .*prices\.one"):
        http.send("/v1/batches", {})

    node.patch(unknown, prices={"one": 0})
    assert http.status("/v1/batches", {}) == 200
    assert bill_of(node, unknown) == Bill()

    Client(via.worker, node.url).call("resources.pause", budget)
    with pytest.raises(Failure) as raised:
        http.send("/v1/batches", {})
    assert (raised.value["code"], provider.counts()["requests"]) == ("paused", 1)


def test_a_background_response_under_a_budget_needs_a_maximum_which_is_billed_as_an_estimate(via, node, account):
    name, provider = create_priced(node), account(script=[reply({"status": "queued"})] * 2)
    http = via.limit(node.url, name, provider.url)
    with pytest.raises(Failure, match=r"ConfigurationError: .*set max_output_tokens"):
        http.send("/v1/responses", chat(background=True))
    assert http.status("/v1/responses", chat(background=True, max_output_tokens=700)) == 200
    assert (bill_of(node, name), provider.counts()["requests"]) == (Bill(estimated=7010), 1)

    without_budget = create_priced(node, budgets=[])
    assert via.limit(node.url, without_budget, provider.url).status("/v1/responses", chat(background=True)) == 200
    assert node.charged(without_budget)["output"] == 200
