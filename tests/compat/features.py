"""State that uses the features added in 0.2.0, and a way to read it back.

`populate` runs twice, so that one copy is in the checkpoint and one only in the log behind it. Log time stands still
while a node is down, so limits with a window of a day keep their usage in the archive.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from node import TIMEOUT_S, Node, run

DAY_MS = 86_400_000
PLACES = ("checkpoint", "log")
PRESETS = {
    "openai": "--rpm 500 --tpm 90000 --rpd 50 --tpd 100",
    "azure": "--rpm 600 --tpm 100000",
    "anthropic": "--rpm 500 --itpm 60000 --otpm 30000",
    "gemini": "--rpm 15 --tpm 250000 --rpd 1000",
    "groq": "--rpm 30 --tpm 6000",
}
TIMES = {"queue": {"max_wait_ms": DAY_MS}, "lease": {"default_ttl_ms": DAY_MS, "max_ttl_ms": DAY_MS}}
WAIT = {"wait_ms": DAY_MS, "hold_ms": 0}
DAILY = {"kind": "rate", "quota": 1000, "window_ms": DAY_MS}
BUCKET = {"kind": "rate", "algorithm": "token_bucket", "quota": 100, "burst": 10, "window_ms": DAY_MS}
SLOT = {"kind": "concurrency", "quota": 1}
_LEASE_FIELDS = ("id", "resource", "state", "load", "charged", "fencing_token", "lane", "any_of", "fast")


class Resources:
    """The resources of one copy, addressed without their prefix."""

    def __init__(self, node: Node, place: str) -> None:
        self.node, self.place = node, place

    def name(self, name: str) -> str:
        return f"{self.place}:{name}"

    def path(self, name: str) -> str:
        return f"/v1/resources/{self.name(name)}"

    def put(self, name: str, limits: dict[str, Any], **settings: Any) -> None:
        self.node.ok("PUT", self.path(name), {"limits": limits, **TIMES, **settings})

    def acquire(self, name: str, **body: Any) -> Any:
        return self.node.ok("POST", f"{self.path(name)}/acquire", body)

    def admits(self, name: str, **body: Any) -> bool:
        status, result = self.node.request("POST", f"{self.path(name)}/acquire", body)
        assert status in (200, 429), result
        return status == 200

    def report(self, lease: Any, action: str, **body: Any) -> Any:
        return self.node.ok("POST", f"/v1/leases/{lease['id']}/{action}", body)

    def leases(self, name: str, state: str) -> Any:
        return self.node.ok("GET", f"{self.path(name)}/leases?state={state}")["items"]

    def stats(self, name: str) -> Any:
        return self.node.ok("GET", f"{self.path(name)}/stats")


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError("the condition did not become true")
        time.sleep(0.02)


def populate(binary: Path, node: Node, place: str) -> None:
    resources = Resources(node, place)
    for preset, quotas in PRESETS.items():
        create = ("resource", "create", resources.name(preset), "--preset", preset, *quotas.split())
        run(binary, *create, "--url", node.url).check_returncode()
        resources.report(resources.acquire(preset, load={"input": 20, "output": 10}), "release", used={"output": 5})
    for step in (_usage, _lanes, _templates, _calendars, _pools, _pauses, _fast_grants):
        step(resources)


def _usage(resources: Resources) -> None:
    resources.put("overdraft", {"bucket": {**BUCKET, "overdraft": True}})
    resources.acquire("overdraft", load=60)

    resources.put("usage", {"input": {**DAILY, "cost": "input"}, "output": {**DAILY, "cost": "output"}})
    load = {"input": 100, "output": 100}
    resources.report(resources.acquire("usage", load=load), "release", used={"input": 30}, outcome="failed")
    resources.report(resources.acquire("usage", load=load), "extend", used={"input": 150, "output": 20})

    resources.put("observed", {"window": DAILY, "bucket": BUCKET}, feedback={"headroom_percent": 2})
    observed = {"window": {"remaining": 300}, "bucket": {"remaining": 5}}
    resources.report(resources.acquire("observed"), "release", observed=observed)


def _lanes(resources: Resources) -> None:
    lanes = {"chat": {"weight": 4, "reserve": {"day": 300}}, "batch": {"max": {"day": 200}}, "*": {"max_waiting": 5}}
    resources.put("lanes", {"day": DAILY}, lanes=lanes)
    for lane, load in (("chat", 100), ("batch", 150), ("tenant", 400)):
        resources.acquire("lanes", lane=lane, load=load)

    resources.put("fair", {"slot": SLOT}, lanes={"heavy": {"weight": 3}})
    for lane in ("light", "light", "light", "heavy", "heavy", "heavy"):
        resources.acquire("fair", lane=lane, **WAIT)


def _templates(resources: Resources) -> None:
    path = f"/v1/templates/{resources.name('users')}"
    resources.node.ok("PUT", path, {"match": resources.name("user:*"), "limits": {"day": DAILY}, **TIMES})
    for user in ("user:ann", "user:bob"):
        resources.acquire(user, load=10)
    resources.node.ok("PATCH", resources.path("user:bob"), {"limits": {"day": {"quota": 50}}})
    resources.node.ok("PATCH", path, {"limits": {"day": {"quota": 2000}}})


def _calendars(resources: Resources) -> None:
    month = {"kind": "rate", "quota": 1000, "period": "month", "time_zone": "Europe/Berlin"}
    resources.put("calendar", {"month": month}, placement="global")
    resources.acquire("calendar", load=70)


def _pools(resources: Resources) -> None:
    for name in ("east", "west"):
        resources.put(name, {"slot": SLOT})
    for _ in range(3):
        resources.node.ok("POST", "/v1/acquire", {"any_of": [resources.name("east"), resources.name("west")], **WAIT})


def _pauses(resources: Resources) -> None:
    for name in ("manual", "timed", "throttled", "backoff"):
        resources.put(name, {"day": DAILY}, feedback={"max_pause_ms": DAY_MS})
    resources.node.ok("POST", f"{resources.path('manual')}/pause", {"reason": "maintenance"})
    resources.acquire("manual", **WAIT)
    resources.node.ok("POST", f"{resources.path('timed')}/pause", {"for_ms": DAY_MS})
    resources.report(resources.acquire("throttled"), "release", outcome="throttled", retry_after_ms=DAY_MS)

    # The first report sets the backoff to 1 s. The second keeps it from being reset during the recording.
    lease = resources.acquire("backoff")
    resources.report(lease, "extend", outcome="throttled")
    resources.report(lease, "extend", outcome="throttled", retry_after_ms=8000)


def _fast_grants(resources: Resources) -> None:
    limits = {"day": {**DAILY, "quota": 100_000}, "slots": {**SLOT, "quota": 10_000}}
    resources.put("fast", limits, grants="fast")
    # Only a lease of at most 15 minutes can be fast.
    until(lambda: resources.acquire("fast", ttl_ms=900_000).get("fast"))
    until(lambda: any(lease.get("fast") for lease in resources.leases("fast", "held")))
    assert resources.stats("fast")["blocks"] > 0


def read(node: Node) -> dict[str, Any]:
    """Returns the templates, and the definition, pause, leases and lasting usage of each resource."""
    state: dict[str, Any] = {"templates": node.ok("GET", "/v1/templates")["items"]}
    for place in PLACES:
        for resource in node.ok("GET", f"/v1/resources?prefix={place}:&instances=true")["items"]:
            resources, name = Resources(node, place), resource["name"].partition(":")[2]
            resource.get("paused", {}).pop("remaining_ms", None)
            if name == "backoff":
                resource.pop("paused", None)
            usage = resources.stats(name)["limits"]
            # The usage of a fast resource grows when its blocks are written off.
            lasting = [key for key, limit in resource["limits"].items() if limit.get("window_ms") == DAY_MS]
            entry = {"resource": resource, "used": {key: usage[key]["used"] for key in lasting if name != "fast"}}
            for stage in ("held", "waiting"):
                leases = resources.leases(name, stage)
                entry[stage] = [{field: lease[field] for field in _LEASE_FIELDS if field in lease} for lease in leases]
            state[resource["name"]] = entry
    return state
