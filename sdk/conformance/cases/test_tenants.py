"""The tenant of a request, from options or headers. The right tenant pays, or the request fails with the cause."""

import re

import pytest
from driver import table
from driver.chats import CHAT, FORM_TYPE, OPENAI, form, open_stream, reply, text
from driver.client import Client
from driver.limited import LIBRARIES, kind_of
from driver.meters import COUNTERS, ESTIMATE, ONE_CHAT, create_template
from driver.tenants import Tenants, own_headers
from driver.worker import Failure

pytestmark = pytest.mark.simulated

LOAD = {"input": 100, "output": 0}
LEASES = {"leases": COUNTERS["leases"]}
ONE_REQUEST_A_LANE = {"limits": LEASES, "lanes": {"*": {"max": {"leases": 1}}}}


@pytest.fixture
def tenants(node):
    return Tenants(node)


def in_lane(lane):
    return {"RateQueue-Lane": lane}


def terms(node, name):
    """Returns the lane, the priority and the metadata of the only held lease."""
    [lease] = node.request("GET", f"/resources/{name.replace('/', '%2F')}/leases?state=held")["items"]
    return {field: lease.get(field) for field in ("lane", "priority", "metadata")}


def failure_of(limited, path=OPENAI, body=CHAT, **request):
    with pytest.raises(Failure) as raised:
        limited.send(path, body, **request)
    return raised.value


def assert_lacks(via, failure, field, remedy_at_proxy):
    assert failure.kind == "ConfigurationError"
    assert field.removeprefix("metadata.") in failure["message"]
    if via.name == "proxy":
        assert (failure["headers"]["ratequeue-missing"], failure["headers"]["ratequeue-proxy"]) == (field, "1")
        assert remedy_at_proxy in failure["message"]


def test_an_acquire_obeys_the_enclosing_options_and_its_own_win(client, node):
    name, enclosing = node.create(), {"lane": "acme", "priority": 2, "metadata": {"user": "ann", "job": "1"}}
    for acquire in (client.acquire, client.try_acquire):
        with acquire(name, enclosing=enclosing) as lease:
            assert (terms(node, name), lease["lane"]) == (enclosing, "acme")
        # Neither the default priority nor 0 counts as missing.
        for priority in (5, 0):
            own = {"lane": "own", "priority": priority, "metadata": {"job": "2"}}
            with acquire(name, enclosing=enclosing, **own):
                assert terms(node, name) == {**own, "metadata": {"user": "ann", "job": "2"}}


@pytest.mark.parametrize("outage", ["deny", "allow"])
def test_an_acquire_must_name_the_lane_of_a_budget_even_if_that_is_default(client, tenants, outage):
    name = tenants.create_resource("{lane}")
    for acquire in (client.acquire, client.try_acquire):
        with pytest.raises(Failure, match=r"ConfigurationError: .*lane") as raised:
            acquire(name, load=LOAD, on_unavailable=outage)
        assert raised.value["field"] == "lane"
    with client.acquire(name, load=LOAD, lane="default") as lease:
        assert list(lease["budgets"]) == [tenants.prefix + "default"]
    assert tenants.spent("default") == 100


def test_a_budget_with_two_placeholders_needs_both_and_a_shadow_budget_neither(client, node, tenants):
    name, in_acme = tenants.create_resource("{lane}:{metadata.user}"), {"enclosing": {"lane": "acme"}}
    with pytest.raises(Failure) as raised:
        client.acquire(name, load=LOAD, **in_acme)
    assert raised.value["field"] == "metadata.user"
    with client.acquire(name, load=LOAD, metadata={"user": "ann"}, **in_acme) as lease:
        assert list(lease["budgets"]) == [tenants.prefix + "acme:ann"]

    node.patch(name, budgets=[], shadow_budgets=[tenants.prefix + "{lane}:{metadata.user}"])
    assert client.acquire(name, load=LOAD)["budgets"] == {}


def test_a_request_needs_the_lane_and_the_metadata_of_its_budget(via, node, account, tenants):
    provider = account()
    limited = via.limit(
        node.url, tenants.create_resource("{lane}:{metadata.user}"), provider.url, on_unavailable="allow"
    )
    assert_lacks(via, failure_of(limited), "lane", "RateQueue-Lane")
    assert_lacks(via, failure_of(limited, headers=in_lane("default")), "metadata.user", "RateQueue-Metadata")
    assert provider.counts()["requests"] == 0

    assert limited.status(OPENAI, CHAT, headers={**in_lane("default"), "RateQueue-Metadata": "user=ann"}) == 200
    assert tenants.spent("default:ann") == ONE_CHAT
    if via.name != "proxy":
        assert limited.status(OPENAI, CHAT, enclosing={"lane": "default", "metadata": {"user": "bob"}}) == 200
        assert tenants.spent("default:bob") == ONE_CHAT


@pytest.mark.integrations(*LIBRARIES)
def test_nested_options_merge_their_metadata(via, node, account, tenants):
    name, client = tenants.create_resource("{lane}:{metadata.user}"), Client(via.worker, node.url)
    limited = via.limit(client, name, account(script=[open_stream(text(1))]).url, metadata={"app": "chat"})
    outer = {"lane": "acme", "metadata": {"user": "ann", "job": "1"}}
    # The block of this lease is inside the outer options.
    with client.acquire(node.create(), enclosing=outer) as block:
        response = limited.send(OPENAI, CHAT, inside=block, enclosing={"metadata": {"job": "2"}})
    merged = {"app": "chat", "user": "ann", "job": "2"}
    assert terms(node, name) == {"lane": "acme", "priority": 5, "metadata": merged}
    response.close()
    assert tenants.spent("acme:ann") == ESTIMATE


def test_headers_name_the_tenant_and_do_not_reach_the_provider(via, node, account, tenants):
    name, provider = tenants.create_resource("{lane}:{metadata.user}"), account(script=[open_stream(text(1))])
    headers = {**in_lane("a%20b"), "ratequeue-priority": "2", "RateQueue-Metadata": "user=ann", "RateQueue-New": "1"}
    response = via.limit(node.url, name, provider.url).send(OPENAI, CHAT, headers=headers)
    assert terms(node, name) == {"lane": "a%20b", "priority": 2, "metadata": {"user": "ann"}}
    assert own_headers(provider.counts()["last"]) == []
    response.close()
    assert tenants.spent("a%20b:ann") == ESTIMATE


def test_the_header_names_the_same_lane_in_any_percent_encoding(via, node, account):
    name, url = node.create(**ONE_REQUEST_A_LANE), account().url
    for lane, spellings in (
        ("auth0|1", ["auth0%7C1", "auth0%7c1", "auth0|1", "%61uth0%7C1"]),
        ("a@b%", ["a@b%", "a%40b%25"]),
    ):
        limited = via.limit(node.url, name, url, lane=lane, timeout_ms=0)
        assert limited.status("/") == 200
        # An empty header leaves the configured lane.
        for same in (*spellings, ""):
            assert failure_of(limited, "/", None, headers=in_lane(same))["code"] == "limit-exceeded", same


def test_each_lane_of_the_header_has_its_own_ceiling(via, node, account):
    limited = via.limit(node.url, node.create(**ONE_REQUEST_A_LANE), account().url, timeout_ms=0)
    # The header is decoded only once, so the last two are different lanes.
    for lane in ("tenant:a", "auth0%7C1", "auth0%257C1"):
        assert [limited.status("/", headers=in_lane(lane)) for _ in range(2)] == [200, "Blocked"], lane


def test_an_invalid_header_fails_the_request(via, node, account):
    provider = account()
    limited = via.limit(node.url, node.create(), provider.url)
    lanes = [in_lane("a, b"), in_lane("%FF"), {"RateQueue-Lane": "a", "ratequeue-lane": "b"}]
    if via.name != "proxy":  # The proxy encodes a space.
        lanes.append(in_lane("a b"))
    for headers, header, remedy in (
        *((each, "RateQueue-Lane", "percent-encoded") for each in lanes),
        (in_lane("a" * 129), "RateQueue-Lane" if via.name == "proxy" else "lane", "128"),
        ({"RateQueue-Priority": "10"}, "RateQueue-Priority", "0 .*to 9"),
        ({"RateQueue-Metadata": "user"}, "RateQueue-Metadata", "KEY=VALUE"),
    ):
        failure = failure_of(limited, headers=headers)
        assert failure.kind == "ConfigurationError"
        assert header in failure["message"] and re.search(remedy, failure["message"]), failure
    assert provider.counts()["requests"] == 0


@pytest.mark.integrations(*LIBRARIES)
@pytest.mark.parametrize("given_to", ["options", "wrap", "install"])
def test_a_header_must_agree_with_the_options(via, node, account, tenants, given_to):
    name, provider = tenants.create_resource("{lane}"), account()
    options = {"lane": "a|1", "metadata": {"user": "ann", "team": "a"}}
    arguments = {} if given_to == "options" else {**options, "install": given_to == "install"}
    limited = via.limit(node.url, name, provider.url, **arguments)
    request = {"enclosing": options if given_to == "options" else None}

    lanes = "only one of them" if via.worker.language == "python" else "different lanes"
    for headers, cause in (
        (in_lane("other"), lanes),
        ({"RateQueue-Metadata": "user=bob"}, "different values for '?user"),
    ):
        with pytest.raises(Failure, match=f"ConfigurationError: .*{cause}"):
            limited.send(OPENAI, CHAT, headers=headers, **request)
    assert provider.counts()["requests"] == 0

    # A program cannot declare its own request paid.
    paid = {"RateQueue-Paid": f'["{tenants.prefix}a%7C1"]'}
    agreeing = {**in_lane("a%7c1"), "RateQueue-Metadata": "user=ann,job=1", **paid}
    assert limited.status(OPENAI, CHAT, headers=agreeing, **request) == 200
    assert (tenants.spent("a%7C1"), own_headers(provider.counts()["last"])) == (ONE_CHAT, [])


@pytest.mark.integrations(*LIBRARIES)
def test_an_integer_lane_agrees_with_its_digits(via, node, account):
    assert via.limit(node.url, node.create(), account().url, lane=7).status("/", headers=in_lane("7")) == 200


@pytest.mark.integrations("proxy")  # In a package, the two conflict.
def test_the_header_overrides_the_lane_of_the_proxy(via, node, account):
    limited = via.limit(node.url, node.create(**ONE_REQUEST_A_LANE), account().url, lane="flag", timeout_ms=0)
    assert [limited.status("/"), limited.status("/", headers=in_lane("other"))] == [200, 200]
    assert [limited.status("/", headers=in_lane(lane)) for lane in ("flag", "other")] == ["Blocked"] * 2


@pytest.mark.integrations("fetch", "proxy")  # Python has no such option.
def test_ignored_headers_leave_the_configured_lane_and_priority(via, node, account):
    name, provider = node.create(), account(script=[open_stream(text(1))])
    limited = via.limit(node.url, name, provider.url, lane="own", priority=7, ignore_headers=True)
    enclosing = {"lane": "own"} if via.name == "fetch" else None
    response = limited.send(OPENAI, CHAT, headers={**in_lane("other"), "RateQueue-Priority": "0"}, enclosing=enclosing)
    assert (response.status, terms(node, name)) == (200, {"lane": "own", "priority": 7, "metadata": {}})
    assert own_headers(provider.counts()["last"]) == []


@pytest.mark.integrations(*LIBRARIES)  # The proxy's unit tests play this table.
@pytest.mark.parametrize("row", table("names")["placeholders"], ids=lambda row: " ".join(map(str, row.values())))
def test_placeholders(via, node, account, row):
    def post():
        limited = via.limit(
            node.url, row["template"], account().url, **({"lane": row["lane"]} if "lane" in row else {})
        )
        return limited.send("/v1", {"model": row.get("model")}).read()

    if row["name"] is None:
        with pytest.raises(Failure, match=r"(?i)ConfigurationError: .*(invalid|has no lane|needs a lane)"):
            post()
    else:
        before = node.charged(node.put(row["name"], limits=LEASES))["leases"]
        post()
        assert node.charged(row["name"]) == {"leases": before + 1}


def test_a_name_needs_the_lane_only_of_a_request_that_takes_a_lease(via, node, account):
    name = node.create(limits=LEASES)
    limited = via.limit(node.url, "{lane}/{model}", account().url)
    assert_lacks(via, failure := failure_of(limited), "lane", "{lane=default}")
    assert "{lane=default}" in failure["message"]
    assert limited.status(OPENAI, CHAT, headers=in_lane(name.removesuffix("/m"))) == 200

    response = limited.send("/v1/models")
    assert (response.status, "ratequeue-proxy" in response.headers) == (200, via.name == "proxy")
    assert node.charged(name) == {"leases": 1}


def test_a_fallback_fills_the_name_but_does_not_become_the_lane(via, node, account, tenants):
    def by_fallbacks(name):
        return via.limit(node.url, f"{{lane={name.removesuffix('/m')}}}/{{model=m}}", account().url)

    assert_lacks(via, failure_of(by_fallbacks(tenants.create_resource("{lane}"))), "lane", "RateQueue-Lane")

    name = node.create(limits=LEASES)
    limited = by_fallbacks(name)
    assert [limited.status(OPENAI, CHAT), limited.status("/v1/models")] == [200, 200]
    assert node.charged(name) == {"leases": 2}


@pytest.mark.parametrize(
    ("template", "lane"), [("{lane}", ".."), ("form/{lane}/{model}", "x" * 129)], ids=["..", "long"]
)
def test_a_lane_that_forms_no_name_fails_a_form_too(via, node, account, template, lane):
    provider = account()
    limited = via.limit(node.url, template, provider.url)
    failure = failure_of(limited, "/v1/images/edits", form(), headers={**FORM_TYPE, **in_lane(lane)})
    assert (failure.kind, provider.counts()["requests"]) == ("ConfigurationError", 0)
    assert ("resource name" if lane == ".." and via.name != "proxy" else "lane") in failure["message"].lower()


@pytest.mark.parametrize("suffix", ["", ":{model}"])
def test_a_429_pauses_only_the_resource_of_its_tenant(via, node, account, suffix):
    prefix = create_template(node, limits=LEASES).removesuffix("m")
    provider = account(script=[reply({}, 429, {"retry-after": "60"})] * 3)
    limited = via.limit(node.url, prefix + "{lane=none}" + suffix, provider.url, timeout_ms=0)
    # Each tenant's request passes, although the tenants before it are paused.
    for lane, in_name in (("a", "a"), ("auth0|1", "auth0%7C1"), ("", "none")):
        assert limited.status(OPENAI, CHAT, headers=in_lane(lane)) == 429
        assert node.charged(prefix + in_name + suffix.format(model="m")) == {"leases": 1}
        assert failure_of(limited, headers=in_lane(lane))["code"] == "paused"

    if via.name != "proxy":
        failure = failure_of(limited, enclosing={"lane": "auth0|1"})
        assert (kind_of(failure), failure["code"]) == ("Blocked", "paused")
        assert limited.status(OPENAI, CHAT, enclosing={"lane": "other"}) == 200
