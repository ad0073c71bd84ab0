"""A small state that exercises every kind of record, and a way to read it back."""

from __future__ import annotations

from typing import Any

from launcher import Client

DAY_MS = 86_400_000
RESOURCES = {"regional": "local", "everywhere": "global"}
LIMITS = {
    "slots": {"kind": "concurrency", "quota": 2},
    "window": {"kind": "rate", "quota": 1000, "window_ms": DAY_MS, "cost": "input"},
    "bucket": {"kind": "rate", "algorithm": "token_bucket", "quota": 1, "burst": 5000, "window_ms": DAY_MS},
}
ACQUIRE = {"load": {"input": 100, "output": 10}, "ttl_ms": DAY_MS, "wait_ms": DAY_MS, "hold_ms": 0}
_LEASE_FIELDS = ("id", "resource", "state", "priority", "load", "charged", "fencing_token", "position", "metadata")


def populate(node: Client, names: dict[str, str] = RESOURCES) -> None:
    """Gives each resource one released lease, two held ones and three waiters."""
    for name, placement in names.items():
        path = f"/v1/resources/{name}"
        times = {"queue": {"max_wait_ms": DAY_MS}, "lease": {"max_ttl_ms": DAY_MS}}
        node.ok("PUT", path, {"placement": placement, "limits": LIMITS, **times})
        node.ok("PATCH", path, {"limits": {"window": {"quota": 2000}}})
        released = node.ok("POST", f"{path}/acquire", ACQUIRE)
        node.ok("POST", f"/v1/leases/{released['id']}/release", {"used": {"input": 40, "output": 30}})
        node.ok("POST", f"{path}/acquire", ACQUIRE, key=f"{name}-holder")
        for number, priority in enumerate((5, 7, 2, 7)):
            body = {**ACQUIRE, "priority": priority, "metadata": {"job": str(number)}}
            node.ok("POST", f"{path}/acquire", body, key=f"{name}-{number}")


def read(node: Client, with_keys: bool) -> dict[str, Any]:
    """Everything that a restart must preserve, without the values that depend on time."""
    state: dict[str, Any] = {}
    for resource in node.ok("GET", "/v1/resources?limit=1000")["items"]:
        if ":" in resource["name"]:
            continue  # features.py reads it.
        path = f"/v1/resources/{resource['name']}"
        usage = node.ok("GET", f"{path}/stats")["limits"]
        state[resource["name"]] = {
            "resource": {field: resource[field] for field in ("placement", "version", "limits", "queue", "lease")},
            "used": {limit: usage[limit]["used"] for limit in usage},
        }
        for stage in ("held", "waiting"):
            leases = node.ok("GET", f"{path}/leases?state={stage}")["items"]
            state[resource["name"]][stage] = [{f: lease[f] for f in _LEASE_FIELDS if f in lease} for lease in leases]
    if with_keys:
        keys = node.ok("GET", "/v1/keys")["items"]
        state["keys"] = [{field: key[field] for field in ("id", "name", "scopes")} for key in keys]
    return state
