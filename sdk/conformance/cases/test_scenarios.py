"""Longer exchanges, request by request: scenarios.json."""

import threading
import time

import pytest
from driver import table
from driver.client import Client
from driver.scripted import Response
from driver.worker import CLIENTS, PYTHON, Callback, Failure
from virtual_clock import bound

pytestmark = pytest.mark.simulated

HOLD_MS_MAX = 20_000
"""Common load balancers end a request after 29 or 30 s."""
OUTCOMES = {
    "Rejected": "rejected",
    "WaitTimeout": "wait-timeout",
    "QueueFull": "queue-full",
    "LoadTooLarge": "load-too-large",
    "LeaseLost": "lease-lost",
    "Unavailable": "unavailable",
    "AuthError": "auth",
    "ConfigurationError": "configuration",
    "NotFound": "configuration",
    "Conflict": "configuration",
    "Cancelled": "cancelled",
}
OPTIONS = ("load", "timeout_ms", "priority", "lane", "ttl_ms", "metadata")


class Steps:
    """The script of all nodes: each request must repeat the last step, or take the next one."""

    def __init__(self, scenario, scripted):
        self.remaining, self.mismatches = list(scenario["steps"]), []
        self._last, self._scripted, self._lock = None, scripted, threading.Lock()
        down = scenario.get("down", ())
        self.urls = {name: scripted.down() if name in down else scripted.node(self, name) for name in scenario["nodes"]}

    def __call__(self, request):
        with self._lock:
            if not (self._last and self._last.get("repeat") and matches(self._last, request)):
                if not (self.remaining and matches(self.remaining[0], request)):
                    self.mismatches.append(f"{request} matches no step")
                    return Response(400, "No client retries this.")
                self._last = self.remaining.pop(0)
                if self._last.get("new_key") and sum(each.key == request.key for each in self._scripted.requests) > 1:
                    self.mismatches.append(f"{request} repeats its key")
            step = self._last

        self._scripted.pause(step.get("delay_ms", 0))
        if step.get("drop"):
            return "cut"
        answer = step["answer"]
        headers = answer.get("headers", {})
        headers = {name: it if isinstance(it, str) else self.urls[it["url"]] for name, it in headers.items()}
        return Response(answer["status"], answer["body"], headers)


def matches(step, request):
    expected = step["request"]
    # A client need not send the server's default.
    body = {"priority": 5, **request.body} if request.path.endswith("/acquire") else request.body
    return (
        step.get("at", request.node) == request.node
        and (expected["method"], expected["path"]) == (request.method, request.path)
        and all(body.get(name) == value for name, value in expected.get("body", {}).items())
        and all(request.headers.get(name.lower()) == value for name, value in expected.get("headers", {}).items())
        and all(0 < (body.get(name) or 0) <= most for name, most in expected.get("at_most", {}).items())
    )


def play(client, calls, outer=None):
    """Makes each call inside the block of the one before it, and returns what the program sees of each."""
    if not calls:
        return []
    call, on_wait = calls[0], Callback()
    options = {name: call[name] for name in OPTIONS if name in call}
    options |= {"idempotency_key": call["key"]} if "key" in call else {}
    cancellable = "cancel_after_ms" in call
    pending = client.start_acquire(call["resource"], on_wait=on_wait, cancellable=cancellable, inside=outer, **options)
    if cancellable:
        time.sleep(call["cancel_after_ms"] / 1000)
        pending.cancel()

    try:
        with pending.result() as lease:
            if "used" in call:
                lease.call("report", call["used"])
            time.sleep(call.get("hold_ms", 0) / 1000)
            inner = play(client, calls[1:], lease)
            seen = {**lease.granted, "outcome": "lost" if is_lost(lease) else "granted"}
    except Failure as failure:
        if client.worker.name in PYTHON and failure.kind != "Cancelled":
            assert len(failure["message"]) > 20, "Python adds advice to the node's short detail"
        inner, seen = [], {**failure.fields, "outcome": OUTCOMES.get(failure.kind, failure.kind), "degraded": False}
    return [{**seen, "positions": [status["position"] for (status,) in on_wait.calls]}, *inner]


def is_lost(lease):
    try:
        lease.call("check")
    except Failure as failure:
        assert (failure.kind, lease.read()["lost"]) == ("LeaseLost", True)
        return True
    return False


def parameters():
    for scenario in table("scenarios"):
        for name in CLIENTS:
            reason = scenario.get("except", {}).get(name)
            marks = [pytest.mark.xfail(reason=reason, raises=AssertionError, strict=True)] if reason else []
            yield pytest.param(name, scenario, id=f"{name}-{scenario['name']}", marks=marks)


@pytest.mark.parametrize(("worker", "scenario"), list(parameters()), indirect=["worker"])
def test_scenario(worker, scripted, scenario):
    steps, settings = Steps(scenario, scripted), dict(scenario.get("client", {}))
    client = Client(worker, ",".join(steps.urls.values()), **{"retry_timeout_ms": 10_000, **settings})
    began = time.monotonic()
    all_seen = play(client, scenario.get("calls") or [scenario["call"]])
    client.close()
    took = time.monotonic() - began

    assert steps.mismatches == []
    expect = {"outcome": "granted", "degraded": False, "positions": [], **scenario["expect"]}
    assert took <= bound(expect.pop("within_ms", 30_000) / 1000)
    for seen in all_seen:
        assert {name: seen.get(name) for name in expect} == expect
    assert steps.remaining == []

    attempts = scripted.received("acquire") + scripted.received("cleanup")
    assert all(request.body["hold_ms"] <= HOLD_MS_MAX for request in attempts)
    identities = {request.identity for request in attempts}
    assert len(dict(identities)) == len(identities), "each key has one body"
    assert len(identities) <= len(all_seen) + sum("new_key" in step for step in scenario["steps"])
