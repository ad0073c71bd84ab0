"""Pools of deployments: failover, the circuit breaker, credentials, and deployments in two placements."""

import json
import time
from urllib.parse import quote, unquote

import pytest
from driver.client import Client
from driver.deployments import Deployment, Pool
from driver.limited import kind_of
from driver.meters import COUNTERS, by_model
from driver.scripted import problem
from driver.worker import PYTHON, Failure
from virtual_clock import bound
from waiting import eventually

pytestmark = pytest.mark.simulated

BROKEN, REVOKED, HUNG = {"status": 500}, {"status": 401}, {"end": "hang"}
ONE_CALL = {"leases": 1, "input": 10, "output": 20}
FIRST_PROBE_S = 5


def throttled(code="rate_limit_exceeded"):
    return {"status": 429, "headers": {"retry-after": "50"}, "body": {"error": {"code": code}}}


@pytest.fixture
def deployment(node, account):
    """Creates a deployment and its resource. The other settings are those of its account."""

    def create(*script, slots=None, placement="local", **settings):
        concurrency = {"slots": {"kind": "concurrency", "quota": slots}} if slots else {}
        provider = account(script=script, **settings)
        return Deployment(
            node.create(limits=COUNTERS | concurrency, placement=placement), provider, f"{provider.url}/v1"
        )

    return create


@pytest.mark.parametrize("fault", [HUNG, BROKEN, REVOKED], ids=["hung", "500", "401"])
def test_no_request_fails_with_one_broken_deployment_of_three(client, deployment, fault):
    broken, *healthy = deployment(*[fault] * 50), deployment(slots=1), deployment(slots=1)
    pool = Pool(client, [broken, *healthy], sdk="anthropic" if client.worker.name == "asyncio" else "openai")

    def tried_after(count):
        """Returns the broken deployment's requests. Concurrent requests keep the healthy ones busy."""
        assert pool.chat_concurrently(count, timeout_ms=1000 * bound(3)) == [200] * count
        return broken.requests()

    # In TypeScript, the SDK's timeout ends the whole attempt, and its retry starts with the first deployment again.
    assert tried_after(1) == (2 if fault == HUNG and client.worker.name == "typescript" else 1)
    assert [tried_after(1), tried_after(8)] == [2, 2]
    time.sleep(FIRST_PROBE_S)
    assert tried_after(8) == 3, "one probe"
    time.sleep(FIRST_PROBE_S + 1)
    assert tried_after(8) == 3, "the interval has doubled"

    broken.account.reset(output=20, latency_s=0, token_s=0)
    time.sleep(FIRST_PROBE_S - 1)
    assert [tried_after(1) for _ in range(3)] == [1, 2, 3]
    assert sum(each.requests() for each in healthy) == 26
    assert sum(f"{broken.name} keeps failing" in each for each in client.worker.warnings) == 1


def test_no_request_fails_when_one_deployment_of_three_starts_to_reject(client, node, deployment):
    rejecting, *healthy = deployments = [deployment(slots=2, latency_s=0.2) for _ in range(3)]
    pool = Pool(client, deployments)
    assert (pool.chat(), pool.requests()) == (200, [1, 0, 0])

    rejecting.account.reset(reject_after_s=0)
    assert pool.chat_concurrently(12, max_retries=0) == [200] * 12
    assert rejecting.requests() == rejecting.account.counts()["rejected"] > 0
    served = [each.requests() for each in healthy]
    assert sum(served) == 12 and all(served)
    for each, count in zip(healthy, served, strict=True):
        assert node.charged(each.name) == {"slots": 0, **{limit: count * units for limit, units in ONE_CALL.items()}}


def test_a_backlog_skips_a_deployment_that_went_down_while_it_waited(client, node, deployment):
    broken, healthy = deployment(*[BROKEN] * 20, slots=1), deployment(slots=1)
    for each in (broken, healthy):
        client.call("resources.pause", each.name)
    pool = Pool(client, [broken, healthy])
    backlog = [pool.start_chat() for _ in range(10)]
    node.await_stats(broken.name, queue_depth=10)
    client.call("resources.resume", broken.name)
    node.await_stats(broken.name, queue_depth=0)
    client.call("resources.resume", healthy.name)

    assert [each.result() for each in backlog] == [200] * 10
    # A slot is freed just before its failure is recorded, so a third request may get through.
    assert pool.requests() in ([2, 10], [3, 10])
    assert node.charged(broken.name)["output"] == 0


def test_a_429_pauses_its_deployment_and_the_request_moves_on(client, node, deployment):
    east, west = deployment(throttled()), deployment()
    pool = Pool(client, [east, west])
    assert pool.chat(max_retries=0) == 200
    assert node.charged(west.name) == ONE_CALL
    assert node.stats(east.name)["paused"]["cause"] == "throttled"
    assert (pool.chat(), pool.requests()) == (200, [1, 2])

    client.call("resources.pause", west.name)
    with pytest.raises(Failure) as raised:
        pool.chat(enclosing={"timeout_ms": 0})
    assert kind_of(raised.value) == "Blocked"


@pytest.mark.parametrize(("status", "moves"), [(400, 0), (401, 1), (402, 1), (403, 1), (404, 1), (413, 0), (422, 0)])
def test_only_an_error_of_the_deployment_moves_a_request_on(client, deployment, status, moves):
    pool = Pool(client, [deployment({"status": status}), deployment({"status": 400})])
    assert (pool.chat(), pool.requests()) == (400 if moves else status, [1, moves])


def test_an_unreachable_deployment_is_skipped(client, node, scripted, deployment):
    down, up = deployment(), deployment()
    down.url = scripted.down()
    assert Pool(client, [down, up]).chat(max_retries=0) == 200
    node.await_stats(down.name, held=0)
    assert node.charged(up.name) == ONE_CALL


@pytest.mark.parametrize("retries", [0, 2])
def test_each_attempt_of_the_sdk_tries_each_deployment_once(client, deployment, retries):
    pool = Pool(client, [deployment(*[BROKEN] * 3), deployment(*[BROKEN] * 3)])
    assert (pool.chat(max_retries=retries), pool.requests()) == (500, [retries + 1] * 2)


def test_a_request_that_generates_nothing_stays_with_the_first_deployment(client, deployment):
    pool = Pool(client, [deployment(BROKEN), deployment()])
    assert (pool.list_models(), pool.requests()) == (200, [2, 0])


def test_a_retry_returns_to_a_failed_deployment_if_the_others_are_paused(client, deployment):
    flaky, paused = deployment(BROKEN), deployment()
    client.call("resources.pause", paused.name)
    pool = Pool(client, [flaky, paused], timeout_ms=50)
    assert (pool.chat(max_retries=1), pool.requests()) == (200, [2, 0])


def test_a_revoked_key_does_not_hide_a_retryable_error(client, deployment):
    pool = Pool(client, [deployment(BROKEN), deployment(REVOKED)])
    assert (pool.chat(), pool.requests()) == (200, [2, 1])


@pytest.mark.parametrize("timeout_ms", [0, 200])
def test_a_deployment_that_is_down_is_the_last_resort(client, deployment, timeout_ms):
    down, up = deployment(BROKEN, BROKEN), deployment()
    pool = Pool(client, [down, up], timeout_ms=timeout_ms)
    assert [pool.chat(), pool.chat()] == [200, 200]
    up.account.reset(script=[throttled()])
    assert (pool.chat(max_retries=0), pool.requests()) == (429, [2, 1]), "a 429 is waited out"
    assert (pool.chat(), pool.requests()) == (200, [3, 1])


@pytest.mark.parametrize(("code", "tried"), [("rate_limit_exceeded", 4), ("insufficient_quota", 2)])
def test_a_429_counts_as_a_failure_only_if_it_does_not_pause(client, node, deployment, code, tried):
    first = deployment(*[throttled(code)] * 4)
    pool = Pool(client, [first, deployment()])
    for _ in range(4):
        assert pool.chat() == 200
        node.await_stats(first.name, held=0)
        client.call("resources.resume", first.name)
    assert first.requests() == tried


@pytest.mark.clients("typescript")  # Python's pool makes the retries itself.
def test_the_retry_of_an_sdk_is_never_the_probe(client, deployment):
    pool = Pool(client, [deployment(BROKEN, BROKEN), deployment()])
    assert [pool.chat(), pool.chat()] == [200, 200]
    time.sleep(FIRST_PROBE_S)
    assert (pool.chat(headers={"x-stainless-retry-count": "2"}), pool.requests()) == (200, [2, 3])
    assert (pool.chat(), pool.requests()) == (200, [3, 3])


def cancel_hung_requests(pool, hung, count):
    arrived = hung.requests() + count
    requests = [pool.start_chat(cancellable=True) for _ in range(count)]
    eventually("the requests hang", lambda: hung.requests() == arrived)
    for each in requests:
        each.cancel()
    for each in requests:
        with pytest.raises(Failure, match="Cancelled"):
            each.result()


def test_the_applications_own_deadline_counts_as_a_failure(client, deployment):
    hung = deployment(*[HUNG] * 3)
    pool = Pool(client, [hung, deployment()])
    for _ in range(2):
        cancel_hung_requests(pool, hung, 1)
    assert (pool.chat(), pool.requests()) == (200, [2, 1])


@pytest.mark.clients("asyncio", "typescript")  # Ctrl-C cancels only one blocking call.
@pytest.mark.parametrize("rounds", [1, 2])
def test_concurrent_cancellations_count_as_one_failure(client, deployment, rounds):
    # Python's pool also waits for the body.
    fault = {"status": 200, **HUNG} if client.worker.name in PYTHON else HUNG
    hung, healthy = deployment(*[fault] * 3 * rounds), deployment()
    pool = Pool(client, [hung, healthy])
    for _ in range(rounds):
        cancel_hung_requests(pool, hung, 3)
    assert (pool.chat(), healthy.requests()) == (200, rounds - 1)


def test_each_deployment_gets_the_request_with_its_own_url_and_credentials(client, deployment):
    east, west = deployment(BROKEN), deployment()
    west.headers, west.query = {"api-key": "second"}, {"api-version": "1"}
    assert Pool(client, [east, west]).chat() == 200

    first, second = east.last_request(), west.last_request()
    assert west.account.url.rpartition("/")[2] + "/v1/chat/completions?api-version=1" == second["target"][1:]
    assert (second["headers"]["api-key"], second["body"]) == ("second", first["body"])
    assert first["headers"]["authorization"] == "Bearer key-0"
    assert second["headers"].get("authorization") == ("Bearer key-1" if client.worker.name in PYTHON else None)


@pytest.mark.parametrize("options", [{}, {"isolate": True}, {"isolate": False}], ids=str)
@pytest.mark.parametrize("host", ["localhost", "127.0.0.1"])
def test_credentials_stay_with_their_origin(client, deployment, host, options):
    first, second = deployment(BROKEN), deployment()
    second.url, second.headers = second.url.replace("127.0.0.1", host), {"api-key": "second"}
    status = Pool(client, [first, second], **options).chat(
        api_key="given",
        default_headers={"Helicone-Auth": "secret-1"},
        default_query={"subscription-key": "secret-2"},
        headers={"Ocp-Apim-Subscription-Key": "secret-3", "X-Tenant": "secret-4", "traceparent": "00-1"},
        query={"sig": "secret-5"},
    )
    assert status == 200

    own, other = first.last_request(), second.last_request()
    is_isolated = host == "localhost" and options.get("isolate", True)
    assert [json.dumps(each).count("secret-") for each in (own, other)] == [5, 0 if is_isolated else 5]
    passed = {"traceparent": "00-1", "api-key": "second", "content-type": "application/json"}
    assert passed.items() <= other["headers"].items()
    # Python's `with_options` changes the key of each client that is not isolated. TypeScript never passes a key on.
    key = None if client.worker.name == "typescript" else "Bearer key-1" if is_isolated else "Bearer given"
    assert [each["headers"].get("authorization") for each in (own, other)] == ["Bearer given", key]
    assert not any(word in each for each in client.worker.warnings for word in ("secret-", "given", "isolate"))


@pytest.mark.parametrize("charged_model", ["m", "chat"])
def test_a_deployment_has_its_own_model_unless_the_first_ones_has_a_resource(client, node, deployment, charged_model):
    azure, plain = deployment(BROKEN, BROKEN), deployment()
    azure.url = f"{azure.account.url}/openai/deployments/chat"
    azure.name, plain.name = (by_model(each.name) for each in (azure, plain))
    node.put(azure.name.format(model="chat"), limits=COUNTERS)
    charged = node.put(plain.name.format(model=charged_model), limits=COUNTERS)

    pool = Pool(client, [azure, plain])
    assert [pool.chat(), pool.chat()] == [200, 200]
    assert node.charged(charged)["leases"] == 2


def test_each_tenant_overflows_on_its_own(client, node, deployment):
    first, second = deployment(), deployment()
    first.name, second.name = "overflow/a/{lane}/{model}", "overflow/b/{lane}"
    slot = {"slots": {"kind": "concurrency", "quota": 1}}
    node.request("PUT", "/templates/overflow", {"match": "overflow/*", "limits": slot})
    pool = Pool(client, [first, second], timeout_ms=0)
    with client.acquire("overflow/a/busy/m"):
        assert (pool.chat(enclosing={"lane": "busy"}), pool.requests()) == (200, [0, 1])
        assert (pool.chat(enclosing={"lane": "idle"}), pool.requests()) == (200, [1, 1])


@pytest.fixture
def far(deployment):
    return deployment(placement="global")


@pytest.fixture(params=["no-quorum", "unknown-outcome"])
def lose_far(request, node, far):
    """An interceptor that fails the requests for the far placement, either before or after they take effect."""

    def intercept(sent):
        if sent.resource != far.name and not sent.path.startswith("/v1/leases/global."):
            return None
        if request.param == "unknown-outcome":
            sent.forward(node.url)
        return problem(503, request.param)

    return intercept


def test_deployments_overflow_into_another_placement_with_one_lease_each(
    worker, node, scripted, gateway, deployment, far
):
    near, client = deployment(), Client(worker, gateway.url)
    pool = Pool(client, [near, far])
    assert pool.chat() == 200
    scripted.requests.clear()
    assert pool.chat() == 200
    sent = [f"{unquote(each.path)} {each.body}" for each in scripted.requests]
    assert not [each for each in sent if far.name in each or "global" in each]

    client.call("resources.pause", near.name)
    assert (pool.chat(), pool.requests()) == (200, [2, 1])
    assert node.charged(near.name) == {limit: 2 * units for limit, units in ONE_CALL.items()}
    assert node.charged(far.name) == ONE_CALL


@pytest.mark.parametrize(("retries", "status"), [(0, 500), (1, 200)])
def test_a_request_does_not_fail_over_into_the_outage_mode(worker, gateway, deployment, far, lose_far, retries, status):
    gateway.intercept = lose_far
    client = Client(worker, gateway.url, retry_timeout_ms=1000)
    pool = Pool(client, [deployment(BROKEN), far], on_unavailable="allow")
    assert (pool.chat(max_retries=retries), pool.requests()) == (status, [1 + retries, 0])


def test_a_request_that_has_only_a_lost_placement_left_times_out(worker, gateway, deployment, far, lose_far):
    gateway.intercept = lose_far
    pool = Pool(Client(worker, gateway.url, retry_timeout_ms=1000), [deployment(REVOKED), far], timeout_ms=20_000)
    with pytest.raises(Failure) as raised:
        # `rq.fetch` throws its error to this SDK, instead of returning a response.
        pool.chat(headers={"user-agent": "ai-sdk/openai/4"}, max_retries=0)
    assert (raised.value.kind, raised.value["code"]) == ("WaitTimeout", "placement-down")


def test_a_request_waits_for_a_failing_deployment_if_the_other_is_unreachable(
    worker, node, gateway, deployment, far, lose_far
):
    near, client = deployment(BROKEN, BROKEN), Client(worker, gateway.url, retry_timeout_ms=1000)
    pool = Pool(client, [near, far])
    assert [pool.chat(max_retries=0) for _ in range(2)] == [200, 200]
    node.request("POST", f"/resources/{quote(near.name, safe='')}/pause", {"for_ms": 2500})
    gateway.intercept = lose_far
    assert (pool.chat(max_retries=0), pool.requests()) == (200, [3, 2])


def test_a_request_that_waits_for_a_failing_deployment_moves_to_a_placement_that_returns(
    worker, gateway, deployment, far, lose_far
):
    near, client = deployment(BROKEN, BROKEN), Client(worker, gateway.url, retry_timeout_ms=1000)
    pool = Pool(client, [near, far], timeout_ms=20_000)
    assert [pool.chat(max_retries=0) for _ in range(2)] == [200, 200]
    client.call("resources.pause", near.name)

    def lose_far_until_near_is_asked(request):
        if (request.kind, request.resource) == ("acquire", near.name):
            gateway.intercept = lambda _: None
        return lose_far(request)

    gateway.intercept = lose_far_until_near_is_asked
    assert (pool.chat(max_retries=0), pool.requests()) == (200, [2, 3])


@pytest.mark.parametrize("far_is", ["unreachable", "paused"])
def test_a_deployment_that_went_down_during_the_acquire_replaces_only_an_unreachable_one(
    worker, gateway, deployment, far, lose_far, far_is
):
    near, client = deployment(BROKEN, BROKEN), Client(worker, gateway.url, retry_timeout_ms=2000)
    pool = Pool(client, [near, far], timeout_ms=3000)
    assert pool.chat(max_retries=0) == 200

    def take_near_down(request):
        if request.kind == "acquire":
            gateway.intercept = lambda _: None
            pool.chat(max_retries=0)
            client.call("resources.pause", far.name)
            if far_is == "unreachable":
                gateway.intercept = lose_far

    gateway.intercept = take_near_down
    if far_is == "unreachable":
        assert (pool.chat(max_retries=0), pool.requests()) == (200, [3, 2])
    else:
        with pytest.raises(Failure) as raised:
            pool.chat(max_retries=0)
        assert (raised.value["code"], pool.requests()) == ("wait-timeout", [2, 2])
