"""Runs ``sdk/conformance/wire.json``: requests on real sockets, through each way of limiting them."""

import base64
import hashlib
import json
import logging
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import httpx
import httpx2
import pytest
import requests
from anyio.from_thread import start_blocking_portal
from cluster import nowhere
from proxies import proxy
from waiting import DEADLINE, eventually

import ratequeue
from ratequeue._core import log
from ratequeue._wrap import idle, prefetch

SUITE = json.loads((Path(__file__).parents[2] / "conformance" / "wire.json").read_text(encoding="utf-8"))
ERRORS = {
    "blocked": (ratequeue.Rejected, ratequeue.WaitTimeout),
    "unavailable": ratequeue.Unavailable,
    "not-found": ratequeue.NotFound,
    "failed": (httpx.TransportError, httpx2.TransportError, requests.RequestException),
}
PROXY_ERRORS = {429: "blocked", 500: "not-found", 502: "failed", 503: "unavailable"}
PROXY_IDLE_MAX = 120
"""Seconds after which the proxy closes a connection whose client reads nothing."""


def content(case):
    body = case["body"]
    return body and (base64.b64decode(body["base64"]) if "base64" in body else body["text"].encode())


@contextmanager
def wrapped(http, case, node_url, resource):
    outage = case.get("outage", "deny")
    fallback = outage if isinstance(outage, str) else ratequeue.local(outage)
    with ratequeue.Client(node_url, on_unavailable=fallback, retry_timeout=0.2 if "outage" in case else 20) as client:
        yield ratequeue.wrap(http, resource, client=client, provider=case.get("provider"), timeout=0), client


def send_httpx(http, case, base_url, abandoned):
    body = iter([content(case)]) if case.get("streamed") else content(case)
    request = http.build_request(case["method"], base_url + case["path"], headers=case["headers"], content=body)
    response = http.send(request, stream=True, follow_redirects=True)
    abandoned.callback(response.close)
    case["text"] = {"all": response.read, "close": response.close, "abandon": lambda: None}[case.get("read", "all")]()
    return response


@contextmanager
def with_httpx(case, node_url, resource, upstream):
    """An integration yields a function that sends the case's request, and one that prepares it for an outage.

    The first leaves the body of the response in the case's ``text``.
    """
    with wrapped(httpx.Client(), case, node_url, resource) as (http, client), http, ExitStack() as abandoned:
        yield lambda: send_httpx(http, case, upstream, abandoned).status_code, client.resources.get


@contextmanager
def with_requests(case, node_url, resource, upstream):
    with wrapped(requests.Session(), case, node_url, resource) as (http, client), http, ExitStack() as abandoned:

        def send():
            body = iter([content(case)]) if case.get("streamed") else content(case)
            response = http.request(
                case["method"], upstream + case["path"], headers=case["headers"], data=body, stream=True
            )
            abandoned.callback(response.close)
            case["text"] = {"all": lambda: response.content, "close": response.close, "abandon": lambda: None}[
                case.get("read", "all")
            ]()
            return response.status_code

        yield send, client.resources.get


@contextmanager
def with_asyncio(case, node_url, resource, upstream):
    responses = []

    async def chunks():
        yield content(case)

    async def send():
        body = chunks() if case.get("streamed") else content(case)
        request = http.build_request(case["method"], upstream + case["path"], headers=case["headers"], content=body)
        responses.append(response := await http.send(request, stream=True, follow_redirects=True))
        if case.get("read") != "abandon":
            case["text"] = await (response.aclose() if "read" in case else response.aread())
        return response.status_code

    async def close():
        for each in (*responses, http):
            await each.aclose()

    async def prepare(name):
        await client._as_async().resources.get(name)

    with wrapped(httpx2.AsyncClient(), case, node_url, resource) as (http, client), start_blocking_portal() as loop:
        try:
            yield lambda: loop.call(send), lambda name: loop.call(prepare, name)
        finally:
            loop.call(close)


@contextmanager
def with_proxy(case, node_url, resource, upstream):
    outage = case.get("outage", "deny")
    flags = {
        "url": node_url,
        "upstream": upstream,
        # The proxy reads the limits of a fixed resource at start-up, which prepares it for an outage.
        "resource": resource.format(model="m") if "outage" in case else resource,
        "provider": case.get("provider"),
        "wait": "0s",
        "on_unavailable": outage if isinstance(outage, str) else f"local={outage}",
    }
    with ExitStack() as stack:
        url, process = stack.enter_context(proxy(**flags))
        http = stack.enter_context(httpx.Client(timeout=60, trust_env=False))

        def send():
            response = send_httpx(http, case, url, stack)
            if "ratequeue-error" not in response.headers:
                return response.status_code
            return "needs-provider" if b"--provider" in case["text"] else PROXY_ERRORS[response.status_code]

        yield send, lambda name: None
        process.stop()
        for line in process.said().splitlines():
            # The proxy logs "request failed" where a package raises an error.
            if "WARN" in line and "request failed" not in line:
                log.log.warning("%s", line)


INTEGRATIONS = {
    "httpx": (with_httpx, ["blocking"]),
    "requests": (with_requests, ["requests", "blocking"]),
    "asyncio": (with_asyncio, []),
    "proxy": (with_proxy, []),
}
"""Each integration, with the keys of ``differs`` that apply to it."""


def result_of(send):
    try:
        return send()
    except Exception as error:
        for name, kinds in ERRORS.items():
            if isinstance(error, kinds):
                return name
        if isinstance(error, ratequeue.ConfigurationError) and "provider" in str(error):
            return "needs-provider"
        raise


def parameters():
    for name, (integration, traits) in INTEGRATIONS.items():
        for case in SUITE["cases"]:
            marks = [pytest.mark.simulated] * ("outage" in case or "read" in case)
            if name == "proxy" and case.get("read") == "abandon" and "warns" in case["expect"]:
                # The kernel ends this connection, after PROXY_IDLE_MAX on the real clock.
                marks = [pytest.mark.slow]
            yield pytest.param(integration, traits, case, id=f"{name}-{case['name']}", marks=marks)


@pytest.mark.parametrize(("integration", "traits", "case"), list(parameters()))
def test_wire(integration, traits, case, setup, request, monkeypatch, caplog):
    case = {**SUITE["defaults"], **case}
    expect = next((case["differs"][each] for each in traits if each in case.get("differs", {})), case)["expect"]
    if case.get("read") == "abandon":
        monkeypatch.setattr(prefetch, "READ_AHEAD_AFTER", 0)
        monkeypatch.setattr(idle, "IDLE_MAX", 0.5)
    s = setup(script=case.get("script", []))
    node = request.getfixturevalue("own_node" if "outage" in case else "ratequeue_node")
    with ratequeue.Client(node.url) as admin:
        settings = {name: case[name] for name in ("prices", "feedback") if name in case}
        admin.resources.put(s.name, {"limits": case.get("limits", SUITE["limits"]), **settings})

    upstream = nowhere(0) if case.get("refused") else s.url
    resource = s.name if case.get("fixed_name") else s.name.replace("/m", "/{model}")
    with integration(case, node.url, resource, upstream) as (send, prepare):
        if "outage" in case:
            prepare(s.name)
            node.kill()
        results = []
        for _ in range(case.get("times", 1)):
            if results and integration is with_proxy and not {"outage", "read"} & case.keys():
                # The proxy releases a stream's lease after its client has seen the end.
                eventually("the last lease is released", lambda: s.stats()["held"] == 0)
            results.append(result_of(send))
        assert results == expect["results"]
        if "charged" in expect:
            seconds = DEADLINE + (PROXY_IDLE_MAX * 1.5 if integration is with_proxy and "read" in case else 0)
            eventually("the leases are released", lambda: s.stats()["held"] == 0, seconds)
            assert s.charged() == expect["charged"]

    counts = s.account.counts()
    assert counts["requests"] == expect["sent"]
    assert "text" not in expect or case["text"].decode() == expect["text"]
    if "stream_options" in expect:
        changed = {**json.loads(content(case)), "stream_options": expect["stream_options"]}
        assert json.loads(counts["last"]["body"]) == changed
    elif expect["sent"]:
        assert counts["last"]["sha256"] == hashlib.sha256(content(case) or b"").hexdigest()
    warnings = [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]
    assert [expect.get("warns", "?") in each for each in warnings] == [True] * ("warns" in expect), warnings


@pytest.mark.parametrize("integration", [with_httpx, with_proxy])
@pytest.mark.parametrize("case", [each for each in SUITE["cases"] if "whose model has no resource" in each["name"]])
def test_a_model_outside_the_keys_scope_counts_as_one_without_a_resource(
    integration, case, setup, auth_node, monkeypatch
):
    s, case = setup(script=case.get("script", [])), {**SUITE["defaults"], **case}
    key = auth_node.worker_key("scoped", scopes=[{"action": "acquire", "resources": ["scoped/m"]}])
    monkeypatch.setenv("RATEQUEUE_API_KEY", key["key"])
    with integration(case, auth_node.url, "scoped/{model}", s.url) as (send, _), suppress(ratequeue.AuthError):
        send()
    assert s.account.counts()["requests"] == case["expect"]["sent"]
