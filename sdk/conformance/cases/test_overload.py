"""The outage rule, deadlines and cleanups: overload.json."""

import time

import pytest
from driver import table
from driver.client import Client
from driver.worker import CLIENTS, Failure
from virtual_clock import bound
from waiting import eventually

pytestmark = pytest.mark.simulated

CASES = table("overload")
DEADLINE = "ratequeue-deadline-ms"


def start_nodes(scripted, case):
    def script_of(node):
        first = {**node, "healthz": [node.get("healthz", "200 empty")]}
        return lambda request: scripted.choose(first if is_first_call(scripted, request) else {}, request)

    return ",".join(scripted.down() if node == "down" else scripted.node(script_of(node)) for node in case["nodes"])


def is_first_call(scripted, request):
    """Returns false for the requests of the `next` acquire, which the nodes grant."""
    return request.kind in ("healthz", "read") or scripted.lease_id(request) == "g.1"


def check(scripted, case, acquire, has_outage_mode=True):
    """`acquire` makes the call, releases any lease, and returns the outcome."""
    expect, began = dict(case["expect"]), time.monotonic()
    seen = {"outcome": acquire(case.get("key")), "ms": 1000 * (time.monotonic() - began)}
    if expect.get("next") == "held" or ("next" in expect and has_outage_mode):
        seen["next"] = acquire(None)
    else:
        expect.pop("next", None)

    def received(kind):
        return [request for request in scripted.received(kind) if is_first_call(scripted, request)]

    for kind in ("cleanup", "release"):
        eventually(f"each {kind} arrives", lambda kind=kind: len(received(kind)) >= expect.get(f"{kind}s", 0))
    scripted.await_quiet()
    attempts, cleanups = received("acquire"), received("cleanup")
    seen |= {"attempts": len(attempts), "cleanups": len(cleanups), "releases": len(received("release"))}
    seen["deadline_ms"] = int(attempts[0].headers[DEADLINE])

    for name, value in expect.items():
        if isinstance(value, list):
            assert value[0] <= seen[name] <= (1000 * bound(value[1] / 1000) if name == "ms" else value[1]), seen
        else:
            assert seen[name] == value, seen
    assert all(int(attempt.headers[DEADLINE]) > attempt.body["hold_ms"] for attempt in attempts)
    for cleanup in cleanups:
        assert cleanup.headers["ratequeue-cancel"] == ("shared" if "key" in case else "unused")
        assert (cleanup.identity, cleanup.body["hold_ms"]) == (attempts[0].identity, 0)
        assert DEADLINE not in cleanup.headers


@pytest.mark.clients(*CLIENTS)
@pytest.mark.parametrize("case", CASES, ids=lambda case: case["name"])
def test_client(worker, scripted, case):
    settings = {"on_unavailable": case.get("mode", "deny"), "retry_timeout_ms": case.get("retry_timeout_ms", 20_000)}
    options = {"timeout_ms": case["timeout_ms"]} if "timeout_ms" in case else {}
    rejection = "Rejected" if case.get("timeout_ms") == 0 else "WaitTimeout"
    if worker.name == "rust":
        # The Rust client has no outage mode. Its program builds one with `outage_after`.
        if settings.pop("on_unavailable") == "allow":
            options["outage_after_ms"] = min(3000, settings["retry_timeout_ms"])
    else:
        options["retry_timeout_ms"] = settings.pop("retry_timeout_ms")
    client = Client(worker, start_nodes(scripted, case), **settings)

    def acquire(key):
        try:
            with client.acquire("r", **options, **({"idempotency_key": key} if key else {})) as lease:
                return "degraded" if lease["degraded"] else "held"
        except Failure as failure:
            unavailable = "degraded" if "outage_after_ms" in options else "unavailable"
            return {rejection: "rejected", "Unavailable": unavailable}.get(failure.kind, failure)

    check(scripted, case, acquire, has_outage_mode=worker.name != "rust")


# The proxy has a fixed retry timeout, and generates all keys.
@pytest.mark.integrations("proxy")
@pytest.mark.parametrize(
    "case", [case for case in CASES if not {"retry_timeout_ms", "key"} & case.keys()], ids=lambda case: case["name"]
)
def test_proxy(via, scripted, account, case):
    options = {"timeout_ms": case.get("timeout_ms", 600_000), "on_unavailable": case.get("mode", "deny")}
    limited = via.limit(start_nodes(scripted, case), "r", account().url, **options)

    def acquire(_key):
        held = limited.forwarded("held")
        # The load of so short a request needs no read of the resource.
        status = limited.status("/v1/chat/completions", {"model": "m", "max_tokens": 1, "messages": []})
        if status == 200:
            return "held" if limited.forwarded("held") > held else "degraded"
        return {"Blocked": "rejected", "Unavailable": "unavailable"}[status]

    check(scripted, case, acquire)
