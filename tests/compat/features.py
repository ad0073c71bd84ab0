"""State that uses the features added since 0.2.0, and a way to read it back.

`populate` runs twice, so that one copy is in the checkpoint and one only in the log behind it. Log time stands still
while a node is down, so limits with a window of a day keep their usage in the archive.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import quote

from launcher import Client, Failed, LocalCluster, Node, eventually, run

DAY_MS = 86_400_000
USAGE_DAYS = 400
PLACES = ("checkpoint", "log")
REMOVED_REGIONS = {2: "in-the-checkpoint", 3: "in-the-log"}
"""The regions that `remove_regions` closes, by the id of their only node."""
PRESETS = {
    "openai": "--rpm 500 --tpm 90000 --rpd 50 --tpd 100",
    "azure": "--rpm 600 --tpm 100000",
    "anthropic": "--rpm 500 --itpm 60000 --otpm 30000",
    "gemini": "--rpm 15 --tpm 250000 --rpd 1000",
    "bedrock": "--rpm 100 --tpm 200000",
    "groq": "--rpm 30 --tpm 6000",
}
TIMES = {"queue": {"max_wait_ms": DAY_MS}, "lease": {"default_ttl_ms": DAY_MS, "max_ttl_ms": DAY_MS}}
WAIT = {"wait_ms": DAY_MS, "hold_ms": 0}
DAILY = {"kind": "rate", "quota": 1000, "window_ms": DAY_MS}
BUCKET = {"kind": "rate", "algorithm": "token_bucket", "quota": 100, "burst": 10, "window_ms": DAY_MS}
EXPIRING = {"load": {"input": 40}, "lane": "late", "ttl_ms": 1000}
EARMARKED = {"load": {"input": 10, "output": 1}, "earmark": {"output": 100}, "lane": "marks"}
PRICES = {"input": 1_000_000, "output": 10_000_000, "cache_read": 500_000}
SLOT = {"kind": "concurrency", "quota": 1}
_BILL_FIELDS = ("budgets", "over_budget", "spend")
_LEASE_FIELDS = ("id", "resource", "state", "load", "charged", "fencing_token", "lane", "any_of", "fast", *_BILL_FIELDS)


class Resources:
    """The resources of one copy, addressed without their prefix."""

    def __init__(self, node: Node, place: str) -> None:
        self.node, self.place = node, place

    def name(self, name: str) -> str:
        return f"{self.place}:{name}"

    def path(self, name: str) -> str:
        return f"/v1/resources/{quote(self.name(name))}"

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
    eventually("the condition holds", condition, every_s=0.02)


def withdraw(node: Client, path: str, body: dict[str, Any], key: str) -> int:
    """Cancels the acquire with this idempotency key, and returns the status."""
    headers = {"Content-Type": "application/json", "Idempotency-Key": key, "RateQueue-Cancel": "unused"}
    with closing(HTTPConnection(node.url.removeprefix("http://"), timeout=node.timeout_s)) as connection:
        connection.request("POST", path, json.dumps(body), headers)
        return connection.getresponse().status


def wait_for_highest_level(node: Client) -> None:
    highest = node.ok("GET", "/v1/cluster/nodes")["items"][0]["report"]["feature_level_max"]
    until(lambda: all(group["feature_level"] == highest for group in node.ok("GET", "/v1/cluster")["groups"].values()))


def populate(binary: Path, node: Node, place: str) -> None:
    resources = Resources(node, place)
    for preset, quotas in PRESETS.items():
        create = ("resource", "create", resources.name(preset), "--preset", preset, *quotas.split())
        run(binary, *create, "--url", node.url).check_returncode()
        resources.report(resources.acquire(preset, load={"input": 20, "output": 10}), "release", used={"output": 5})
    create = (
        "template",
        "create",
        resources.name("models"),
        "--match",
        resources.name("model:*"),
        "--preset",
        "openai",
    )
    run(binary, *create, "--url", node.url).check_returncode()
    for step in (_usage, _lanes, _templates, _calendars, _pools, _paces, _budgets, _tiers, _endings, _counted):
        step(resources)
    _regional_copies(resources)
    _deleted_usage(resources)
    for step in (_plans, _edits, _earmarks, _itemized, _conditions):
        step(resources)
    # Last, because these last only for seconds.
    _withdrawals(resources)
    _outage(resources)
    _pauses(resources)
    _fast_grants(resources)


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


def _paces(resources: Resources) -> None:
    observed = {"tpm": {"limit": 30_000, "remaining": 29_000, "reset_ms": 2000}}
    resources.report(resources.acquire("model:stated", load=1000), "release", observed=observed)

    resources.put("cut", {"rpm": {**DAILY, "window_ms": 60_000}}, feedback={"adaptive": True})
    leases = [resources.acquire("cut") for _ in range(15)]
    for number, lease in enumerate(leases):
        resources.report(lease, "release", outcome="ok" if number < 10 else "throttled")


def put_template(node: Client, name: str, template: dict[str, Any]) -> None:
    """Puts a template whose limits on spend may be tiny, and so must be spelled as currency."""
    limits = {
        key: {**limit, "quota": f"{limit['quota'] / 10**6:.6f}"} if limit.get("cost") == "spend" else limit
        for key, limit in template["limits"].items()
    }
    node.ok("PUT", f"/v1/templates/{name}", {**template, "limits": limits})


def _budgets(resources: Resources) -> None:
    caps = {"tenant": {"spend_per_day": {**DAILY, "cost": "spend"}}, "member": {"day": {**DAILY, "quota": 150}}}
    for name, limits in caps.items():
        template = {"match": resources.name(f"{name}:*"), "limits": limits}
        put_template(resources.node, resources.name(name), template)
    resources.put(
        "paid",
        {"day": DAILY},
        prices={"input": 2_000_000, "output": 10_000_000, "cache_read": 1_000_000},
        budgets=[resources.name("tenant:{lane}")],
        shadow_budgets=[resources.name("member:{metadata.user}")],
        usage_days=USAGE_DAYS,
    )
    request = {"load": {"input": 100, "output": 10}, "lane": "acme", "metadata": {"user": "ann"}}
    # The first lease spends 170. The second reserves 300, and is held while a price changes.
    used, billed = {"input": 100, "output": 5}, {"input": 20, "cache_read": 80, "output": 5}
    resources.report(resources.acquire("paid", **request), "release", used=used, billed=billed)
    resources.acquire("paid", **request)
    resources.node.ok("PATCH", resources.path("paid"), {"prices": {"input": 5_000_000}})
    assert not resources.admits("paid", **request)


def _tiers(resources: Resources) -> None:
    """Uses lanes by prefix, encoded names, corrected usage, early rejection and a nested template."""
    queue = {**TIMES["queue"], "fail_fast": True}
    resources.put("tiers", {"day": DAILY}, lanes={"pro:*": {"max": {"day": 200}}}, queue=queue)
    resources.acquire("tiers", lane="pro:auth0%7C1", load=50)
    resources.node.ok("POST", f"{resources.path('tiers')}/usage", {"lane": "pro:auth0%7C1", "used": {"day": 120}})
    resources.node.ok("POST", f"{resources.path('tiers')}/usage", {"used": {"day": 400}})

    path = f"/v1/templates/{resources.name('trials')}"
    resources.node.ok("PUT", path, {"match": resources.name("user:trial:*"), "limits": {"day": DAILY}, **TIMES})
    resources.acquire("user:trial:auth0%7C1", load=10)
    resources.node.ok("DELETE", path)


def _endings(resources: Resources) -> None:
    """Ends leases in each way that a bill distinguishes, on a resource that has only monthly rows."""
    prices = {"input": 1_000_000, "cache_write": 2_000_000, "cache_write_1h": 3_000_000}
    resources.put("endings", {"day": DAILY, "slot": SLOT}, prices=prices, budgets=[resources.name("tenant:{lane}")])
    request = {"load": {"input": 100}, "lane": "ends"}
    for report in (
        {"used": {"input": 10}, "billed": {"cache_write_1h": 10}},
        {"used": {"input": 20}, "estimated": True},
        {"unused": True},
    ):
        resources.report(resources.acquire("endings", **request), "release", **report)
    # The first lease expires and awaits its report. The second is granted from the queue, and is not claimed.
    resources.node.ok("POST", f"{resources.path('endings')}/acquire", EXPIRING, key=resources.name("expired"))
    queued = resources.acquire("endings", **request, **WAIT)
    until(lambda: [lease["id"] for lease in resources.leases("endings", "held")] == [queued["id"]])


def _counted(resources: Resources) -> None:
    """Uses a count that applies only to short windows, and a preset's bucket without its feedback."""
    resources.put("counted", {"day": DAILY, "week": {**DAILY, "window_ms": 7 * DAY_MS}})
    resources.report(resources.acquire("counted", load=500), "release", used=50, counted=400, counted_window_ms=DAY_MS)
    resources.put("edited", {"rpm": {**BUCKET, "window_ms": 60_000, "burst": 100, "preset_burst": 100}})


def _regional_copies(resources: Resources) -> None:
    """Charges a global budget through its regional copy, with one released lease and one held lease."""
    limits = {"month": {"kind": "rate", "quota": 1000, "period": "month"}}
    template = {"match": resources.name("world:*"), "limits": limits, "placement": "global", "regional_copies": True}
    resources.node.ok("PUT", f"/v1/templates/{resources.name('world')}", template)
    resources.put("copied", {"day": {**DAILY, "quota": 100_000}}, budgets=[resources.name("world:{lane}")])
    resources.report(resources.acquire("copied", lane="acme", load=300), "release", used=100)
    resources.acquire("copied", lane="acme", load=200)
    until(lambda: global_usage(resources) == 300)


def global_usage(resources: Resources) -> int:
    """Returns the usage that the region has reported to the budget of `_regional_copies`."""
    return int(resources.node.ok("GET", f"{resources.path('world:acme')}/usage")["limits"]["month"]["used"])


def _deleted_usage(resources: Resources) -> None:
    """Bills two lanes only a fee per request, and deletes the rows of one."""
    resources.put("fees", {"day": DAILY}, prices={"one": 15_000_000}, usage_days=USAGE_DAYS)
    for lane in ("kept", "erased"):
        resources.report(resources.acquire("fees", lane=lane), "release", used=1)
    resources.node.ok("DELETE", f"/v1/usage?placement=local&prefix={resources.name('fees')}&lane=erased")


def _plans(resources: Resources) -> None:
    """Moves an instance with usage to a plan."""
    resources.node.ok("PUT", f"/v1/templates/{resources.name('pro')}", {"limits": {"day": {**DAILY, "quota": 5000}}})
    resources.acquire("user:carl", load=10)
    resources.node.ok("PATCH", resources.path("user:carl"), {"plan": resources.name("pro")})


def _edits(resources: Resources) -> None:
    """Renames a limit, discards usage, sets spend above its cap, and deletes a resource with a held lease."""
    for name in ("renamed", "discarded"):
        resources.put(name, {"day": DAILY})
        resources.acquire(name, load=600)
    resources.put("renamed", {"daily": DAILY})
    resources.node.ok("PUT", f"{resources.path('discarded')}?discard_usage=true", {"limits": {"slot": SLOT}})
    resources.node.ok("POST", f"{resources.path('tenant:overspent')}/usage", {"used": {"spend_per_day": "0.005"}})

    resources.put("dropped", {"slot": SLOT}, prices=PRICES, usage_days=USAGE_DAYS)
    resources.acquire("dropped", load={"input": 70})
    resources.node.ok("DELETE", resources.path("dropped"))


def _earmarks(resources: Resources) -> None:
    """Earmarks all of a tenant's budget. The second budget has two placeholders, and a fallback."""
    budgets = [resources.name("tenant:{lane}"), resources.name("member:{lane}:{metadata.user=batch}")]
    resources.put("earmarked", {"day": DAILY}, prices=PRICES, budgets=budgets)
    resources.acquire("earmarked", **EARMARKED, priced_by=["output"])
    assert not resources.admits("earmarked", **EARMARKED)


def _itemized(resources: Resources) -> None:
    """Bills leases that are partly estimated, unpriced, stated and paid. One that another lease pays for is held."""
    budget = resources.name("tenant:{lane}")
    resources.put("itemized", {"day": DAILY}, prices=PRICES, budgets=[budget], usage_days=USAGE_DAYS)
    request, paid = ({"load": {"input": 10, "output": 10}, "lane": "items"}, [resources.name("tenant:items")])
    for report in (
        {"billed": {"input": 10, "output": 5}, "estimated_part": {"output": 4}},
        {"billed": {"input": 20, "searches": 1}},
        {"used": {"input": 10, "output": 1}, "spend": 7, "estimated_spend": 2},
        {"used": {"input": 10, "output": 1}, "paid": paid},
    ):
        resources.report(resources.acquire("itemized", **request), "release", **report)
    resources.acquire("itemized", **request, paid=paid)


def _conditions(resources: Resources) -> None:
    """Pauses a resource and cancels its waiter, each on a condition."""
    resources.put("conditional", {"day": DAILY})
    resources.node.ok("POST", f"{resources.path('conditional')}/pause", {"reason": "first", "if_pause": {}})
    resources.report(resources.acquire("conditional", **WAIT), "release", if_waiting=True)


def _withdrawals(resources: Resources) -> None:
    """Withdraws an acquire that has a lease, and one that has not arrived. Their keys are retained for a minute."""
    resources.put("withdrawn", {"day": DAILY})
    path = f"{resources.path('withdrawn')}/acquire"
    resources.node.ok("POST", path, {}, key=resources.name("arrived"))
    for key in ("arrived", "late"):
        assert withdraw(resources.node, path, {}, resources.name(key)) == 410


def _outage(resources: Resources) -> None:
    resources.put("outage", {"day": DAILY})
    for _ in range(8):
        resources.report(resources.acquire("outage"), "release", outcome="failed", overloaded=True)
    until(lambda: "outage_ms" in resources.stats("outage"))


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
    _open_block(resources)


def _open_block(resources: Resources) -> None:
    """Takes a fast grant, and waits until it is settled. Its node then keeps a block for a few seconds."""
    lease: dict[str, Any] = {}

    def is_granted_fast() -> bool:
        # Only a lease of at most 15 minutes can be fast.
        lease.update(resources.acquire("fast", ttl_ms=900_000))
        return "fast" in lease

    until(is_granted_fast)
    until(lambda: any(held["id"] == lease["id"] for held in resources.leases("fast", "held")))


def renew(resources: Resources) -> None:
    """Renews the pause and the block that last only for seconds, so that a recording ends with both."""
    _open_block(resources)
    [lease] = resources.leases("backoff", "held")
    resources.report(lease, "extend", outcome="throttled", retry_after_ms=5000)


def remove_regions(cluster: LocalCluster) -> None:
    """Bootstraps three regions, and closes two that have usage rows. Only node 1, in the region `local`, remains."""
    cluster.describe("local", 1)
    for number, region in REMOVED_REGIONS.items():
        cluster.describe(region, number)
    cluster.start(*cluster.regions)
    cluster.form()
    node = cluster.client(1)
    wait_for_highest_level(node)
    for number, region in REMOVED_REGIONS.items():
        if region == "in-the-log":
            # A clean stop writes a checkpoint. A backup might write it on another node.
            cluster.stop(1)
            cluster.start(1)
            cluster.wait_for("/readyz", cluster.running())
        path = f"/v1/resources/{region}"
        node.ok("PUT", path, {"placement": region, "limits": {"day": DAILY}, "usage_days": USAGE_DAYS})
        lease = node.ok("POST", f"{path}/acquire", {})
        node.ok("POST", f"/v1/leases/{lease['id']}/release")
        node.ok("DELETE", path)
        remove_node(cluster, number)


def remove_node(cluster: LocalCluster, number: int, *flags: str) -> None:
    code, output = cluster.command("remove-node", "--id", str(number), "--shrink", *flags).wait()
    if code:
        raise Failed(f"`remove-node` exited with {code}: {output}")
    cluster.forget(number)


def removal_warnings(node: Client) -> list[list[str]]:
    """Returns the day and the region of each removal that a usage report warns of."""
    warnings = node.ok("GET", "/v1/usage?from=2020-01-01")["warnings"]
    found = (re.search(r"(\d{4}-\d\d-\d\d).* region (\S+) was removed", warning) for warning in warnings)
    return [list(match.groups()) for match in found if match]


def read(node: Node) -> dict[str, Any]:
    """Returns the templates, and the definition, pause, paces, leases and lasting usage of each resource."""
    state: dict[str, Any] = {"templates": node.ok("GET", "/v1/templates")["items"]}
    for place in PLACES:
        for resource in node.ok("GET", f"/v1/resources?prefix={place}:&instances=true")["items"]:
            resources, name = Resources(node, place), resource["name"].partition(":")[2]
            resource.get("paused", {}).pop("remaining_ms", None)
            if name in ("backoff", "cut"):
                resource.pop("paused", None)
            usage = resources.stats(name)["limits"]
            # The usage of a fast resource grows when its blocks are written off.
            lasting = [key for key, limit in resource["limits"].items() if limit.get("window_ms") == DAY_MS]
            entry = {"resource": resource, "used": {key: usage[key]["used"] for key in lasting if name != "fast"}}
            entry["paces"] = {key: [it["pace"], it["pace_cause"]] for key, it in usage.items() if "pace" in it}
            for stage in ("held", "waiting"):
                leases = resources.leases(name, stage)
                entry[stage] = [{field: lease[field] for field in _LEASE_FIELDS if field in lease} for lease in leases]
            state[resource["name"]] = entry
    return state
