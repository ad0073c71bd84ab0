"""A provider's rate-limit headers, and the pace of an adaptive resource, which follows them."""

import time

import pytest
from driver.chats import ANTHROPIC, CHAT, OPENAI, chat, message_start, open_stream, reply, text, usage
from driver.client import Client
from driver.meters import await_remaining, by_model, create_template, idle_stats, of_limits, per_day, per_minute
from driver.worker import PYTHON, Failure
from ratequeue import presets

pytestmark = pytest.mark.simulated

USAGE = usage(12, 30)
OPEN_TOKENS = {**presets.azure(), "limits": {"tpm": presets.azure()["limits"]["tpm"]}}
"""A resource whose only quota is open, and which has no pace until a header states one."""


def openai_headers(**values):
    """Returns headers such as `x-ratelimit-remaining-tokens` for `remaining_tokens`."""
    return {f"x-ratelimit-{name.replace('_', '-')}": value for name, value in values.items()}


def stats_after_request(http, node, name, status=200):
    assert http.status(OPENAI, CHAT) == status
    return idle_stats(node, name)


@pytest.mark.parametrize(
    ("path", "event", "headers", "remaining"),
    [
        pytest.param(OPENAI, text(1), openai_headers(remaining_requests=7), {"rpm": 7}, id="openai"),
        pytest.param(
            ANTHROPIC,
            message_start(10),
            {"anthropic-ratelimit-input-tokens-remaining": 5000, "anthropic-ratelimit-output-tokens-remaining": 2000},
            {"itpm": 5000, "otpm": 2000},
            id="anthropic",
        ),
    ],
)
def test_headers_are_reported_while_an_unread_stream_is_open(via, node, account, path, event, headers, remaining):
    costs = {"rpm": "one", "itpm": "input_tokens", "otpm": "output_tokens"}
    name = node.create(limits={limit: per_minute(9000, costs[limit]) for limit in remaining})
    via.limit(node.url, name, account(script=[open_stream(event, headers=headers)]).url).send(path, CHAT)
    await_remaining(node, name, **remaining)
    assert node.stats(name)["held"] == 1


def test_headers_apply_after_the_usage_and_only_within_their_window(via, node, account):
    name = node.create(limits={"rpm": per_minute(100, "one"), "rpd": per_day(5000, "one"), "tpm": per_minute(9000)})
    minute = openai_headers(remaining_requests=70, remaining_tokens=4000)
    day = openai_headers(limit_requests=5000, remaining_requests=2500, reset_requests="12h0m0s")
    invalid = openai_headers(remaining_requests="1e3", limit_tokens=0, remaining_tokens=99_999, reset_tokens="9999999h")
    http = via.limit(node.url, name, account(script=[reply(USAGE, headers=it) for it in (minute, day, invalid)]).url)

    # A limit that no header sets only counts the request and its 42 tokens.
    assert [of_limits(stats_after_request(http, node, name), "remaining") for _ in range(3)] == [
        {"rpm": 70, "rpd": 4999, "tpm": 4000},
        {"rpm": 69, "rpd": 2500, "tpm": 3958},
        {"rpm": 68, "rpd": 2499, "tpm": 3916},
    ]
    # Only Python logs an invalid header. Any other warning would show that the node has rejected a report.
    warnings = ["x-ratelimit-remaining-requests" in each for each in http.settled_warnings()]
    assert warnings == [True] * ("httpx" in via.name)


@pytest.mark.integrations("httpx", "async-httpx", "requests")
def test_python_logs_an_invalid_header_once(via, node, account):
    provider = account(script=[reply(USAGE, headers=openai_headers(remaining_tokens="many"))] * 3)
    http = via.limit(node.url, node.create(limits={"tpm": per_minute(9000)}), provider.url)
    assert [http.status(OPENAI, CHAT) for _ in range(3)] == [200] * 3
    assert ["x-ratelimit-remaining-tokens" in warning for warning in http.settled_warnings()] == [True]


def test_absurd_headers_neither_fail_a_request_nor_close_the_resource(via, node, account):
    names = [f"{part}_{unit}" for part in ("remaining", "limit", "reset") for unit in ("requests", "tokens")]
    script = [
        reply({"usage": {"total_tokens": it}}, headers=openai_headers(**dict.fromkeys(names, it)) | {"retry-after": 60})
        for it in ("", "NaN", "1e9", "0x10", "9" * 400, "1, 2", "-1", "1.5")
    ]
    name = node.create(**presets.openai(rpm=6000, tpm=900_000))
    http = via.limit(node.url, name, account(script=script).url, timeout_ms=0)
    assert [http.status(OPENAI, CHAT) for _ in script] == [200] * len(script)
    assert idle_stats(node, name)["limits"]["tpm"]["remaining"] > 30_000


def test_a_github_search_lowers_only_a_resource_for_searches(via, node, account):
    core = node.create(limits={"calls": {**per_minute(5000), "window_ms": 3_600_000}})
    searches = node.put(core.replace("/m", "/search"), limits={"calls": per_minute(100)})
    provider = account(github=True)
    for name, remaining in ((core, 4999), (searches, 28)):
        assert via.limit(node.url, name, provider.url, provider="github").status("/search/issues") == 200
        assert of_limits(idle_stats(node, name), "remaining") == {"calls": remaining}

    provider.reset(script=[reply({}, headers=openai_headers(resource="core", remaining=29))])
    assert via.limit(node.url, core, provider.url, provider="github").status("/user") == 200
    assert of_limits(idle_stats(node, core), "remaining") == {"calls": 29}


def test_an_exhausted_quota_blocks_only_until_its_reset(via, node, account):
    # The date is 1,700,000,000 in Unix time.
    headers = {"date": "Tue, 14 Nov 2023 22:13:20 GMT", **openai_headers(reset=1_700_000_002, remaining=0)}
    name = node.create(limits={"calls": {**per_minute(5000), "window_ms": 3_600_000}})
    provider = account(script=[reply({}, headers=headers)])
    http = via.limit(node.url, name, provider.url, provider="github", timeout_ms=20_000)
    start = time.monotonic()
    assert http.status("/user") == 200
    node.await_stats(name, held=0)
    assert http.status("/user") == 200
    assert time.monotonic() - start >= 2


@pytest.mark.parametrize(
    ("preset", "path", "quotas", "paces"),
    [
        (presets.openai, OPENAI, {"tokens": 70_000}, {"tpm": 70_000}),
        (presets.anthropic, ANTHROPIC, {"input": 70_000, "output": 30_000}, {"itpm": 70_000, "otpm": 30_000}),
    ],
    ids=["openai", "anthropic"],
)
@pytest.mark.parametrize("is_stream", [False, True])
def test_a_template_without_numbers_learns_the_quotas(via, node, account, preset, path, quotas, paces, is_stream):
    name = create_template(node, **preset())
    http = via.limit(node.url, by_model(name), account(limits={"requests": 700, **quotas}).url)
    assert http.status(path, chat(max_tokens=64_000, stream=is_stream)) == 200
    assert of_limits(idle_stats(node, name), "pace") == {"rpm": 700, **paces}
    assert http.settled_warnings() == []


def test_the_pace_follows_the_limit_in_a_success_and_in_a_rejection(via, node, account):
    steps = [(200, 90_000), (200, 180_000), (429, 45_000)]
    script = [reply(USAGE, status, openai_headers(limit_tokens=it, remaining_tokens=40_000)) for status, it in steps]
    name = node.create(**presets.openai())
    http = via.limit(node.url, name, account(script=script).url)
    for status, limit in steps:
        tpm = stats_after_request(http, node, name, status)["limits"]["tpm"]
        assert tpm["provider_limit"] == limit
        # A 429 may also cut the pace.
        assert status == 429 or tpm["pace"] == limit


def test_a_success_without_usage_or_headers_raises_an_open_quota(via, node, account):
    name = node.create(**presets.openai())
    http = via.limit(node.url, name, account(script=[reply("")] * 6).url, provider="http")
    paces = [stats_after_request(http, node, name)["limits"]["rpm"]["pace"] for _ in range(6)]
    assert paces[-1] > paces[0]


def test_a_burst_against_a_quota_that_is_too_high_is_held_back_once_the_headers_are_known(via, node, account):
    name, provider = node.create(**presets.openai(rpm=200)), account(limits={"requests": 20})
    http = via.limit(node.url, name, provider.url, timeout_ms=0)
    stats_after_request(http, node, name)

    results = []
    with via.worker.simultaneously():
        requests = [http.start_send(OPENAI, CHAT) for _ in range(40)]
    for request in requests:
        try:
            results.append(request.result().status)
        except Failure as failure:
            results.append(failure["code"])
    assert set(results) == {200, "limit-exceeded"}
    assert results.count(200) >= 15


@pytest.mark.integrations("proxy")
def test_the_proxys_local_fallback_enforces_a_share_of_the_quota_in_the_headers(via, own_node, own_process, account):
    name = own_node.create(**presets.openai())
    script = [reply(USAGE, headers=openai_headers(limit_requests=4, remaining_requests=3)), reply(USAGE), reply(USAGE)]
    provider = account(script=script)
    http = via.limit(own_node.url, name, provider.url, on_unavailable={"local": 0.5}, timeout_ms=0)
    stats_after_request(http, own_node, name)
    own_process.kill()
    assert [http.status(OPENAI, CHAT) for _ in range(3)] == [200, 200, "Blocked"]


def test_the_local_fallback_rejects_while_every_quota_is_open(via, own_node, own_process, account):
    # The proxy takes quotas only from headers. A package would also use the first pace of a limit on requests.
    name = own_node.create(**(presets.openai() if via.name == "proxy" else OPEN_TOKENS))
    http = via.limit(own_node.url, name, account(headers=False).url, on_unavailable={"local": 0.5})
    stats_after_request(http, own_node, name)
    own_process.kill()
    with pytest.raises(Failure, match="Unavailable") as raised:
        http.send(OPENAI, CHAT)
    # Python's error names only the outage.
    assert "httpx" in via.name or "no limits are known" in raised.value["message"]


def test_a_lease_reports_a_limit_that_the_pace_follows_until_a_resume(client, node):
    name = node.create(**presets.openai(rpm=1000))
    with client.acquire(name) as lease:
        lease.release_with(observed={"rpm": {"remaining": 99, "limit": 100}})
    rpm = client.call("resources.stats", name)["limits"]["rpm"]
    assert (rpm["pace"], rpm["pace_cause"], rpm["provider_limit"]) == (100, "provider_limit", 100)
    client.call("resources.resume", name)
    assert "pace" not in node.stats(name)["limits"]["rpm"]
    assert client.worker.warnings == []


def test_a_lease_reports_a_remainder_that_ends_at_its_reset(client, node):
    name = node.create(limits={"tokens": {**per_minute(10_000), "window_ms": 600_000}})
    start = time.monotonic()
    with client.acquire(name, load=0) as lease:
        lease.release_with(observed={"tokens": {"remaining": 0, "reset_ms": 2000}})
    client.acquire(name, load=10_000, timeout_ms=20_000).leave()
    assert time.monotonic() - start >= 2


@pytest.mark.clients(*PYTHON)
@pytest.mark.parametrize(
    "seen",
    [{}, {"limit": 5}, {"remaining": 1, "reset": 5}, {"remaining": 1, "limit": 0}, {"remaining": 1, "reset_ms": -1}],
    ids=str,
)
def test_python_rejects_an_invalid_observation(client, node, seen):
    with client.acquire(node.create()) as lease, pytest.raises(Failure, match=r"ConfigurationError: .*observed"):
        lease.call("feedback", observed={"tpm": seen})


@pytest.mark.clients("typescript")
@pytest.mark.parametrize("reset_ms", [-1, 0.5, "soon"])
def test_typescript_drops_an_invalid_limit_or_reset_with_a_warning(client, node, reset_ms):
    name = node.create(limits={"rpm": per_minute(400, "one")})
    client.acquire(name).release_with(observed={"rpm": {"remaining": 3, "limit": 0, "reset_ms": reset_ms}})
    assert of_limits(node.stats(name), "remaining") == {"rpm": 3}
    [limit, reset] = client.worker.warnings
    assert ("observed.rpm.limit" in limit, "observed.rpm.reset_ms" in reset) == (True, True)


def test_a_clients_local_fallback_shares_the_learned_pace_and_never_an_open_quota(worker, own_node, own_process):
    learned, unknown, unread = (own_node.create(**each) for each in (presets.openai(), OPEN_TOKENS, presets.openai()))
    with Client(worker, own_node.url).acquire(learned) as lease:
        lease.release_with(observed={"rpm": {"remaining": 9, "limit": 10}})
    client = Client(worker, own_node.url, on_unavailable={"local": 0.5}, retry_timeout_ms=2000)
    for name in (learned, unknown):
        client.acquire(name).leave()
    client.call("resources.get", unread)
    # After an acquire, the client reads the definition and the stats in the background.
    time.sleep(2)
    own_process.kill()

    def grants(name, **options):
        leases = (client.try_acquire(name, **options) for _ in range(6))
        return [lease["degraded"] for lease in leases if lease]

    assert grants(learned) == [True] * 5
    for name in (unknown, unread):
        with pytest.raises(Failure, match="Unavailable") as raised:
            client.acquire(name)
        assert worker.name in PYTHON or "no limits are known" in raised.value["message"]
    assert grants(unknown, on_unavailable={"local": 0.5, "limits": {"rpm": per_minute(6, "one")}}) == [True] * 3
