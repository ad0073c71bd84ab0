"""Request bodies, endings and outages, through each integration: wire.json."""

import base64
import hashlib
import json

import pytest
from driver import table
from driver.chats import CLOSED_PORT
from driver.client import Client
from driver.limited import INTEGRATIONS, kind_of
from driver.worker import Failure

SUITE = table("wire")
CASES = [{**SUITE["defaults"], **case} for case in SUITE["cases"]]
RESULTS = {"Blocked": "blocked", "Unavailable": "unavailable", "NotFound": "not-found", "TransportError": "failed"}
IDLE_MAX_S = 120
"""The time after which the proxy closes a connection whose client reads nothing. The packages wait for less."""


def traits_of(via):
    """Returns the keys of `differs` that apply to an integration."""
    if via.worker.name == "typescript":
        return ["fetch", *via.worker.run("traits")]
    return [via.name, via.worker.name]


def body_of(case):
    body = case["body"]
    return body and (base64.b64decode(body["base64"]) if "base64" in body else body["text"])


def send(limited, case):
    """Returns the result of the case's request, and the body that the program has read."""
    request = {"method": case["method"], "headers": case["headers"], "streamed": case.get("streamed", False)}
    try:
        response = limited.send(case["path"], body_of(case), **request)
        read = response.read if "text" in case["expect"] else response.skip
        endings = {"all": read, "close": response.close, "abandon": lambda: None}
        return response.status, endings[case.get("read", "all")]()
    except Failure as failure:
        if failure.kind not in RESULTS and "provider" in failure["message"]:
            return "needs-provider", None
        return RESULTS[kind_of(failure)], None


def limit_before_an_outage(via, node, name, resource, upstream, case):
    outage = case["outage"]
    options = {"timeout_ms": 0, "on_unavailable": outage if isinstance(outage, str) else {"local": outage}}
    if via.name == "proxy":
        # The proxy reads the limits of a fixed resource at its start.
        return via.limit(node.url, name, upstream, **options)
    client = Client(via.worker, node.url, retry_timeout_ms=200, on_unavailable=options.pop("on_unavailable"))
    client.call("resources.get", name)
    return via.limit(client, resource, upstream, **options)


def parameters():
    for name in INTEGRATIONS:
        for case in CASES:
            # The kernel ends this connection, so it needs the real clock.
            is_slow = name == "proxy" and case.get("read") == "abandon" and "warns" in case["expect"]
            mark = pytest.mark.slow if is_slow else pytest.mark.simulated
            yield pytest.param(name, case, id=f"{name}-{case['name']}", marks=mark)


@pytest.mark.parametrize(("via", "case"), list(parameters()), indirect=["via"])
def test_wire(via, case, account, request):
    expect = next((case["differs"][each] for each in traits_of(via) if each in case.get("differs", {})), case)["expect"]
    node = request.getfixturevalue("own_node" if "outage" in case else "node")
    settings = {field: case[field] for field in ("prices", "feedback") if field in case}
    name = node.create(limits=case.get("limits", SUITE["limits"]), **settings)
    resource = name if case.get("fixed_name") else name.replace("/m", "/{model}")
    provider = account(script=case.get("script", []))
    upstream = CLOSED_PORT if case.get("refused") else provider.url

    if "outage" in case:
        limited = limit_before_an_outage(via, node, name, resource, upstream, case)
        request.getfixturevalue("own_process").kill()
    else:
        options = {"provider": case["provider"]} if "provider" in case else {}
        limited = via.limit(node.url, resource, upstream, timeout_ms=0, **options)

    results = []
    for _ in range(case.get("times", 1)):
        if results and via.name == "proxy" and not {"outage", "read"} & case.keys():
            # The proxy releases a stream's lease after its client has seen the end.
            node.await_stats(name, held=0)
        result, text = send(limited, case)
        results.append(result)
    assert results == expect["results"]
    if "charged" in expect:
        if case.get("read") == "abandon":
            node.await_stats(name, seconds=1.5 * IDLE_MAX_S, held=0)
        assert node.charged(name) == expect["charged"]

    counts, sent = provider.counts(), body_of(case) or b""
    assert counts["requests"] == expect["sent"]
    assert "text" not in expect or text.decode() == expect["text"]
    if "stream_options" in expect:
        assert json.loads(counts["last"]["body"]) == {**json.loads(sent), "stream_options": expect["stream_options"]}
    elif expect["sent"]:
        assert counts["last"]["sha256"] == hashlib.sha256(sent.encode() if isinstance(sent, str) else sent).hexdigest()
    warnings = limited.settled_warnings()
    assert [expect.get("warns", "?") in each for each in warnings] == [True] * ("warns" in expect), warnings


@pytest.mark.simulated
@pytest.mark.parametrize("case", [case for case in CASES if "whose model has no resource" in case["name"]])
@pytest.mark.parametrize("is_valid", [True, False], ids=["scoped key", "unknown key"])
def test_a_model_that_the_key_may_not_acquire_fails_too(via, case, is_valid, account, auth_node):
    scopes = [{"action": "acquire", "resources": ["scoped/m"]}]
    key = auth_node.worker_key("scoped", scopes=scopes)["key"] if is_valid else "rq_wrong"
    provider = account(script=case.get("script", []))
    if via.name == "proxy":
        limited = via.limit(auth_node.url, "scoped/{model}", provider.url, api_key=key)
    else:
        limited = via.limit(Client(via.worker, auth_node.url, api_key=key), "scoped/{model}", provider.url)
    with pytest.raises(Failure) as raised:
        limited.send(case["path"], body_of(case), method=case["method"], headers=case["headers"]).read()
    assert provider.counts()["requests"] == 0
    if "httpx" in via.name:
        assert raised.value.kind == "AuthError"
    else:
        # As a response, the error must not look like the provider's rejection of its own key.
        assert raised.value["status"] == 500
