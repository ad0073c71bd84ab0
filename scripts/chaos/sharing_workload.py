"""The workload of the `sharing` scenario: lanes, templates, a calendar window and a pool."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from workload import Resource

if TYPE_CHECKING:
    from stage import Stage

# A run spans the start of a minute, and lasts long enough for the first idle instances to be evicted.
SECONDS_MIN = 90.0
MEMBERS = ("east", "west", "north")
# The lanes that each resource's requests draw from. Those with a reserve are rare, so it is often unused.
LANES = {
    "fair": ("gold", "silver", "unlisted", "default"),
    "reserved": ("urgent", *("batch", "tenant-1", "tenant-2") * 2),
    "metered": ("urgent", *("batch", "tenant-1", "tenant-2") * 2),
}


def slots(quota: int, cost: str = "one") -> dict[str, dict[str, Any]]:
    return {"slots": {"kind": "concurrency", "quota": quota, "cost": cost}}


def _window(quota: int, window_ms: int) -> dict[str, dict[str, Any]]:
    return {"window": {"kind": "rate", "quota": quota, "window_ms": window_ms}}


def resources(placement: str) -> list[Resource]:
    """Returns the ordinary resources."""
    bucket = {"bucket": {"kind": "rate", "algorithm": "token_bucket", "quota": 12, "window_ms": 1_000, "burst": 24}}
    minute = {"kind": "rate", "algorithm": "fixed_window", "quota": 15, "period": "minute", "cost": "one"}
    weights = {"gold": {"weight": 4}, "silver": {"weight": 2}}
    reserved = {"urgent": {"reserve": {"slots": 1}}, "batch": {"max": {"slots": 1}}}
    metered = {
        "urgent": {"reserve": {"window": 6, "bucket": 3}},
        "batch": {"max": {"bucket": 6}},
        "*": {"max": {"window": 8}, "max_waiting": 5},
    }
    return [
        Resource("fair", placement, slots(6, "load"), load=(1, 4), lanes=weights),
        Resource("reserved", placement, slots(3), has_priorities=True, lanes=reserved),
        Resource("metered", placement, _window(20, 2_000) | bucket, load=(1, 5), is_corrected=True, lanes=metered),
        Resource("minute", placement, {"rpm": minute}, hold_ms=(5, 100)),
        *(Resource(name, placement, slots(6, "load"), load=(1, 3)) for name in MEMBERS),
    ]


def templates(placement: str) -> dict[str, Resource]:
    """Returns the templates by name. The name of each `Resource` is the template's `match`."""
    return {
        # A few busy instances, whose limits keep changing.
        "users": Resource("user:*", placement, slots(2) | _window(6, 2_000)),
        # Idle instances that still count a grant, and so must not be evicted.
        "guests": Resource("guest:*", placement, _window(1, 600_000), hold_ms=(5, 100)),
        # Idle instances that must be evicted.
        "visitors": Resource("visitor:*", placement, slots(1), hold_ms=(5, 100)),
    }


def prepare(stage: Stage) -> None:
    """Creates the templates and selects the clients. Call it before they start."""
    stage.client_script = "sharing_clients.py"
    for name, template in templates(stage.group).items():
        spec = template.spec() | {"match": template.name}
        is_created = stage.change("put", f"/v1/templates/{name}", template.name, f"put-{name}", spec)
        stage.require(is_created, f"the template {name} was rejected")


def notes(stage: Stage) -> dict[str, Any]:
    """Returns the facts that the checker needs beyond histories and logs. Call it after the clients end."""
    _, page = stage.ask("GET", "/v1/resources?template=visitors&limit=1000")
    return {
        "wall_offset_ns": time.time_ns() - time.monotonic_ns(),
        "instances": {"visitor:*": [item["name"] for item in page["items"]]},
    }
