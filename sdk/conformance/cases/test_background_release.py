"""`background_release` with committed leases, and `flush`."""

import threading
import time

import pytest
from driver.client import Client
from driver.limited import LIBRARIES
from driver.worker import PACKAGES, Failure
from virtual_clock import bound
from waiting import eventually

pytestmark = [pytest.mark.simulated, pytest.mark.integrations(*LIBRARIES)]

PRICED = {"prices": {"input": 1_000_000}, "usage_days": 2}
TOKENS = {cost: {"kind": "rate", "quota": 9999, "window_ms": 3_600_001, "cost": cost} for cost in ("input", "output")}
LOAD = {"input": 50}
CHAT = {"model": "m", "messages": [{"role": "user", "content": "Hi"}], "max_tokens": 50}
PATH = "/v1/chat/completions"
SENDERS_MAX = 8
"""Python's concurrent releases for one Raft group. It has as many again for the other groups."""


def is_release(request):
    return request.kind.startswith("release")


def delay_releases(gateway):
    gateway.intercept = lambda request: time.sleep(0.5) if is_release(request) or request.kind == "extend" else None


def hold_releases(gateway):
    """Holds all releases at the gateway until the returned event is set."""

    def hold(request):
        if is_release(request):
            proceed.wait(60)

    proceed = threading.Event()
    gateway.intercept = hold
    return proceed


def finished(client, name, used):
    """Returns a lease whose block has ended."""
    with client.acquire(name, load=LOAD) as lease:
        lease.call("report", {"input": used})
    return lease


def spend(client, name):
    return sum(row["spend"] for row in client.call("daily_usage", prefix=name))


@pytest.fixture
def distant(worker, gateway):
    return Client(worker, gateway.url, background_release=True)


def test_callers_do_not_wait_and_close_settles_the_bill(worker, client, distant, node, gateway, scripted):
    name, amounts, proceed = node.create(slots=100, **PRICED), range(1, SENDERS_MAX + 4), hold_releases(gateway)
    leases = [distant.acquire(name, load=LOAD) for _ in amounts]
    began = time.monotonic()
    for lease, used in zip(leases, amounts, strict=True):
        lease.call("report", {"input": used})
        lease.leave()
    assert time.monotonic() - began < bound(0.1)
    assert (node.stats(name)["held"], leases[0].read()["spend"]) == (len(amounts), 50)
    eventually("slots do not wait for each other", lambda: len(scripted.received("release")) > 1)

    proceed.set()
    distant.close()
    assert [lease.read()["spend"] for lease in leases] == list(amounts)
    assert (spend(client, name), worker.warnings) == (sum(amounts), [])
    assert worker.language != "python" or scripted.received("release:batch")


def test_a_busy_group_does_not_make_the_callers_of_another_wait(distant, node, gateway):
    busy, other, proceed = node.create(slots=100), node.create(placement="global"), hold_releases(gateway)
    for lease in [distant.acquire(busy) for _ in range(2 * SENDERS_MAX)]:
        lease.leave()
    with distant.acquire(other):
        threading.Timer(1, proceed.set).start()
    assert node.stats(other)["held"] == 1
    proceed.set()
    distant.close()


@pytest.mark.parametrize("reason", ["default", "explicit"])
def test_the_caller_waits_by_default_and_in_an_explicit_release(worker, distant, node, gateway, reason):
    name = node.create()
    delay_releases(gateway)
    with (Client(worker, gateway.url) if reason == "default" else distant).acquire(name) as lease:
        if reason == "explicit":
            lease.call("release")
    assert (node.stats(name)["held"], node.stats(name).get("paused")) == (0, None)


def test_feedback_about_a_rejection_pauses_the_resource_before_the_block_ends(worker, distant, node, gateway):
    name = node.create()
    delay_releases(gateway)
    with distant.acquire(name) as lease:
        lease.call("feedback", outcome="throttled", retry_after_ms=30_000)
    assert "paused" in node.stats(name)
    # TypeScript's caller awaits the feedback, and Python's the release.
    assert worker.language == "typescript" or node.stats(name)["held"] == 0


@pytest.mark.parametrize("install", [False, True], ids=["wrapped", "installed"])
def test_a_response_ends_before_its_release(via, node, gateway, scripted, account, install):
    name, proceed = node.create(limits=TOKENS), hold_releases(gateway)
    via.worker.set_variables(RATEQUEUE_BACKGROUND_RELEASE="1")
    limited = via.limit(gateway.url, name, account().url, provider="openai", install=install)
    assert (limited.status(PATH, CHAT), node.stats(name)["held"]) == (200, 1)
    proceed.set()
    assert node.charged(name)["output"] == 20
    assert len(scripted.received("release")) == 1, "the caller has waited for a timeout"


def test_a_rejection_by_the_provider_pauses_the_resource_before_the_retry(via, node, gateway, account):
    provider = account(script=[{"status": 429, "headers": {"retry-after": "30"}, "body": {}}])
    delay_releases(gateway)
    client = Client(via.worker, gateway.url, background_release=True)
    limited = via.limit(client, node.create(limits=TOKENS), provider.url, provider="openai", timeout_ms=0)
    assert limited.status(PATH, CHAT) == 429
    with pytest.raises(Failure) as raised:
        limited.send(PATH, CHAT)
    assert raised.value["code"] == "paused"


def test_close_outlasts_an_outage_that_the_caller_would_have(client, distant, node, gateway):
    name = node.create(**PRICED)
    with distant.acquire(name, load=LOAD) as lease:
        lease.call("report", {"input": 7})
        until = time.monotonic() + 2.3
        gateway.intercept = lambda request: "503 no-quorum" if request.at < until else None
    distant.close()
    assert (lease.read()["spend"], spend(client, name)) == (7, 7)


def test_a_degraded_lease_sends_no_release(worker, scripted):
    url = scripted.node(lambda _: "503 no-quorum")
    client = Client(worker, url, on_unavailable="allow", retry_timeout_ms=100, background_release=True)
    with client.acquire("r") as lease:
        assert lease["degraded"]
    client.close()
    assert (scripted.items("release"), "released" in str(worker.warnings)) == ([], False)


@pytest.mark.fresh(RATEQUEUE_BACKGROUND_RELEASE="1")
@pytest.mark.parametrize("package", PACKAGES)
def test_the_end_of_the_process_settles_the_bill(package, lend_worker, node, gateway, capfd):
    # The worker starts here, so that its standard error is captured.
    worker, name = lend_worker(package), node.create(slots=100, **PRICED)
    delay_releases(gateway)
    client = Client(worker, gateway.url)
    for _ in range(20):
        finished(client, name, 1)
    assert (worker.exit(), capfd.readouterr().err) == (0, "")
    # The program has not closed its client.
    assert [each for each in worker.warnings if not each.startswith("ResourceWarning: unclosed")] == []
    [row] = node.request("GET", f"/usage?prefix={name}")["items"]
    assert (node.stats(name)["held"], row["spend"]) == (0, 20)


@pytest.mark.parametrize("fields", [{}, PRICED], ids=["unbilled", "billed"])
def test_flush_waits_for_earlier_releases_and_leaves_held_leases(worker, distant, node, gateway, fields):
    name, proceed = node.create(slots=2, **fields), hold_releases(gateway)
    with distant.acquire(name, load=LOAD) as kept:
        lease = finished(distant, name, 7)
        assert distant.call("flush", timeout_ms=0) is False
        [warning] = worker.warnings
        assert "releases are still pending" in warning

        proceed.set()
        assert (distant.call("flush", timeout_ms="1m"), node.stats(name)["held"]) == (True, 1)
        assert lease.read()["spend"] == (7 if fields else None)
        assert distant.call("flush", timeout_ms=0) is True
        kept.call("extend")
    distant.close()


@pytest.mark.parametrize("fields", [{}, PRICED], ids=["unbilled", "billed"])
def test_flush_waits_for_a_release_that_is_being_retried(worker, node, gateway, fields):
    name, client = node.create(**fields), Client(worker, gateway.url, retry_timeout_ms=200)
    with client.acquire(name, load=LOAD, retry_timeout_ms=20_000):
        gateway.intercept = lambda _: "503 no-quorum"
    assert client.call("flush", timeout_ms=0) is False
    gateway.intercept = lambda _: None
    assert (client.call("flush", timeout_ms="1m"), node.stats(name)["held"]) == (True, 0)


def test_flush_waits_for_the_lease_of_a_failed_acquire(worker, node, gateway):
    def lose_the_response(request):
        if request.kind == "acquire":
            request.forward(node.url)
        return "503 unknown-outcome"

    name, client = node.create(**PRICED), Client(worker, gateway.url, retry_timeout_ms=200)
    gateway.intercept = lose_the_response
    with pytest.raises(Failure, match="Unavailable"):
        client.acquire(name, load=LOAD)
    # First the cleanup is in flight, and then it has failed and waits for its retry.
    assert [client.call("flush", timeout_ms=ms) for ms in (0, 1000, 0)] == [False] * 3
    node.await_stats(name, held=1)
    gateway.intercept = lambda _: None
    assert (client.call("flush", timeout_ms="1m"), node.stats(name)["held"]) == (True, 0)


def test_flush_waits_for_the_lease_of_a_cancelled_acquire(worker, node, gateway):
    def hold_the_response(request):
        if request.kind == "acquire":
            request.forward(node.url)
        proceed.wait(60)

    name, client, proceed = node.create(**PRICED), Client(worker, gateway.url), threading.Event()
    gateway.intercept = hold_the_response
    acquire = client.start_acquire(name, load=LOAD, cancellable=True)
    node.await_stats(name, held=1)
    acquire.cancel()
    with pytest.raises(Failure, match="Cancelled"):
        acquire.result()
    assert client.call("flush", timeout_ms=0) is False
    proceed.set()
    assert (client.call("flush", timeout_ms="1m"), node.stats(name)["held"]) == (True, 0)


def test_flush_waits_for_a_release_that_needs_the_limits_of_its_resource(via, node, gateway, account):
    name = node.create(limits=TOKENS, **PRICED)
    provider = account(script=[{"status": 200, "body": {"usage": {"prompt_tokens": 7}}}])
    gateway.intercept = lambda request: time.sleep(0.5) if request.kind == "read" else None
    client = Client(via.worker, gateway.url, background_release=True)
    assert via.limit(client, name, provider.url).status("/v1/embeddings", {"model": "m", "input": "Hi"}) == 200
    assert (client.call("flush", timeout_ms="1m"), node.stats(name)["held"]) == (True, 0)
    assert node.charged(name)["input"] == 7


def test_later_releases_do_not_prolong_a_flush(distant, node, gateway, scripted):
    earlier, later = distant.acquire(node.create()), distant.acquire(node.create())
    first = hold_releases(gateway)
    earlier.leave()
    eventually("the release arrives", lambda: scripted.received("release"))
    flush = distant.start_call("flush", timeout_ms="20s")
    time.sleep(0.5)  # Nothing shows that a flush has begun.

    second = hold_releases(gateway)
    later.leave()
    first.set()
    assert (flush.result(), distant.call("flush", timeout_ms=0)) == (True, False)
    second.set()
    distant.close()


def test_an_invalid_timeout_of_flush_is_named(client):
    with pytest.raises(Failure, match=r"ConfigurationError: (timeout is|Invalid timeoutMs) -1"):
        client.call("flush", timeout_ms=-1000)
