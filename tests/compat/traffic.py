#!/usr/bin/env python3
"""Sends traffic whose decisions depend on their history: paces, the turns of lanes, blocks, budgets and outages.

    tests/compat/traffic.py URL SECONDS

Two versions that apply the resulting log must reach the same state. Most windows last only a few seconds, so that a
short run has many cuts, plateaus and probes. The recorded time series of a release come from this traffic too.
"""

from __future__ import annotations

import random
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/testnet"))

from features import put_template, withdraw
from launcher import Client

Json = dict[str, Any]
OPEN = 10**12
WINDOW_MS = 4000
LANES = ("paid", "free", "pro:a", "auth0%7C1")
"""Each resource has one worker in each lane."""


@dataclass
class Provider:
    """A token bucket of requests, which may also reject at random or be down."""

    quota: int
    window_ms: int = WINDOW_MS
    has_headers: bool = False
    stated_quota: int | None = None
    """A quota that the headers show as free, in place of the real one."""
    retry_after_ms: int | None = None
    noise: float = 0
    outage_s: tuple[float, float] = (0, 0)
    is_overloaded: bool = False
    """Its outage and its noise are responses with 529, and not with 429."""
    _used: float = 0
    _at: float = 0
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def respond(self, now: float, chance: random.Random) -> Json:
        """Returns the feedback for a request."""
        is_faulty = self.outage_s[0] <= now < self.outage_s[1] or chance.random() < self.noise
        with self._lock:
            used = max(0, self._used - max(0, now - self._at) * 1000 * self.quota / self.window_ms)
            is_accepted = not is_faulty and used + 1 <= self.quota
            used += is_accepted
            self._used, self._at = used, now
        feedback: Json = {} if is_accepted else {"outcome": "throttled"}
        if self.is_overloaded and is_faulty:
            feedback["overloaded"] = True
        if self.retry_after_ms and not is_accepted:
            feedback["retry_after_ms"] = self.retry_after_ms
        if self.has_headers:
            remaining, reset_ms = int(self.quota - used), int(used * self.window_ms / self.quota)
            feedback["observed"] = {"requests": {"limit": self.quota, "remaining": remaining, "reset_ms": reset_ms}}
        elif self.stated_quota:
            feedback["observed"] = {"requests": {"limit": self.stated_quota, "remaining": self.stated_quota - 1}}
        return feedback


def rate(quota: int, window_ms: int = WINDOW_MS, **settings: Any) -> Json:
    return {"kind": "rate", "algorithm": "token_bucket", "quota": quota, "window_ms": window_ms, **settings}


def adaptive(quota: int, window_ms: int = WINDOW_MS, **settings: Any) -> Json:
    """Returns a definition in the form of a preset."""
    tokens = rate(min(OPEN, 200 * quota), window_ms, overdraft=True)
    limits = {"requests": rate(quota, window_ms, cost="one"), "tokens": tokens}
    return {"limits": limits, "feedback": {"adaptive": True, "headroom_percent": 5}, **settings}


def scenarios() -> dict[str, tuple[Json, Provider | None]]:
    slot = {"slots": {"kind": "concurrency", "quota": 1}}
    weights = {"paid": {"weight": 5}, "pro:*": {"weight": 2}}
    shares = {"paid": {"reserve": {"requests": 6}}, "pro:*": {"max": {"tokens": 400}}}
    money = {
        "prices": {"input": 2_500_000, "output": 10_000_000, "cache_read": 250_000},
        "budgets": ["traffic:tenant:{lane}"],
        "shadow_budgets": ["traffic:tenant:user:{metadata.user}"],
        "usage_days": 35,
    }
    plain = {"requests": rate(8, cost="one"), "tokens": rate(1200, algorithm="sliding_window")}
    return {
        "correct-numbers": (adaptive(40, 60_000), Provider(40, 60_000, has_headers=True)),
        "headers": (adaptive(OPEN, 60_000), Provider(50, 60_000, has_headers=True)),
        "wrong-numbers": (adaptive(30, lanes=shares), Provider(8)),
        "no-numbers": (adaptive(OPEN), Provider(8)),
        "long-pauses": (adaptive(200, 60_000), Provider(30, 60_000, retry_after_ms=8000)),
        "noise": (adaptive(OPEN, 60_000), Provider(1000, noise=0.2)),
        "noise-with-headers": (adaptive(20), Provider(20, has_headers=True, noise=0.2, retry_after_ms=500)),
        "outage": (adaptive(12), Provider(8, outage_s=(5, 20))),
        "not-adaptive": ({"limits": plain, "lanes": shares}, Provider(6, has_headers=True, noise=0.1)),
        "slots": ({"limits": slot, "lanes": weights}, None),
        "slots-and-rates": ({"limits": slot | plain, "lanes": weights, "queue": {"fail_fast": True}}, None),
        "budgets": ({"limits": plain, **money}, None),
        "fast": (adaptive(2000, grants="fast"), Provider(2000, noise=0.1)),
        "copies": ({"limits": plain, **money, "budgets": ["traffic:world:{lane}"]}, None),
        "hidden-limit": (adaptive(OPEN, 60_000), Provider(3, 1000, stated_quota=1000)),
        "busy": (adaptive(OPEN, 60_000), Provider(1000, 60_000, has_headers=True, noise=0.3)),
        "overloaded": (adaptive(12), Provider(8, noise=0.05, outage_s=(2, 30), is_overloaded=True)),
        "planned": ({"plan": "traffic-plan"}, None),
    }


def reports(load: Json, used: Json) -> list[Json]:
    """Returns the ways in which a release can report its usage."""
    return [
        {},
        {"used": used},
        {"used": {f"{name}_tokens": units for name, units in used.items()}},
        {"used": used, "billed": {**used, "input": 10, "cache_read": load["input"] - 10}},
        {"used": used, "counted": load},
        {"used": {"output": 0}, "outcome": "failed"},
        {"used": used, "estimated": True},
        {"used": used, "counted": load, "counted_window_ms": WINDOW_MS},
        {"used": used, "billed": {**used, "input": 10, "cache_write_1h": load["input"] - 10}},
        {"used": used, "outcome": "ok"},
        {"used": used, "billed": used, "estimated_part": {"output": used["output"] // 2}},
        {"used": used, "billed": {**used, "searches": 1, "flex_input": 5}},
        {"used": used, "spend": 300, "estimated_spend": 100},
        {"used": used, "paid": ["traffic:tenant:paid"]},
    ]


def terms(resource: str, chance: random.Random) -> Json:
    """Returns the fields of an acquire for budgets and outages."""
    if resource == "traffic:overloaded":
        return {"try_in_outage": chance.random() < 0.7}
    if resource in ("traffic:budgets", "traffic:copies"):
        earmarked = {"earmark": {"output": chance.choice((100, 400))}}
        return chance.choice(({}, earmarked, earmarked, {"paid": ["traffic:tenant:paid"]}, {"priced_by": ["output"]}))
    return {}


def job(node: Client, resource: str, lane: str, provider: Provider | None, chance: random.Random, began: float) -> None:
    load = {"input": chance.randint(20, 200), "output": 50}
    wait_ms = chance.choice((0, 300, 5000, 5000, 5000))
    request: Json = {"load": load, "wait_ms": wait_ms, "ttl_ms": 2000, **terms(resource, chance)}
    if resource != "traffic:fast":
        request |= {"lane": lane, "priority": chance.choice((0, 5, 5, 5, 5)), "metadata": {"user": chance.choice("ab")}}
    # A few workers stop polling, and leave their grant unclaimed.
    if chance.random() < 0.03:
        request["hold_ms"] = 0
    path, key = f"/v1/resources/{resource}/acquire", str(uuid.uuid4())
    # A few workers give up, before or after their acquire has arrived.
    gives_up = chance.choices(("before", "after", None), (1, 2, 97))[0]
    if gives_up == "before":
        withdraw(node, path, request, key)
    status, lease = node.request("POST", path, request, key)
    if status not in (200, 202, 410, 429, 503):
        raise RuntimeError(f"an acquire of {resource} returned {status}: {lease}")
    if gives_up == "after":
        withdraw(node, path, request, key)
        return
    if status == 202 and chance.random() < 0.3:
        node.request("POST", f"/v1/leases/{lease['id']}/release", {"if_waiting": True})
    feedback = provider.respond(time.monotonic() - began, chance) if provider and status == 200 else {}
    time.sleep(0.05 if "outcome" in feedback else chance.uniform(0.1, 1))
    # A few leases are left to expire.
    if status != 200 or chance.random() < 0.02:
        return
    used = {"input": load["input"], "output": chance.randint(0, 100)}
    steps = [("extend", {"used": used})] if chance.random() < 0.1 else []
    release = chance.choice(reports(load, used)) | feedback
    if chance.random() < 0.03:
        release = {"unused": True}
    # A few reports arrive after the lease has expired.
    if chance.random() < 0.02:
        time.sleep(2)
    for action, body in (*steps, ("release", release)):
        status, result = node.request("POST", f"/v1/leases/{lease['id']}/{action}", body)
        if status not in (200, 410, 503):
            raise RuntimeError(f"{action} on {resource} returned {status}: {result}")


def send(node: Client, seconds: float) -> None:
    """Puts the resources, and keeps them busy. The last jobs can take eight seconds longer."""
    caps = {"spend_per_window": rate(2500, cost="spend", algorithm="sliding_window")}
    put_template(node, "traffic", {"match": "traffic:tenant:*", "limits": caps})
    caps = {"spend_per_minute": {"kind": "rate", "quota": 10_000, "period": "minute", "cost": "spend"}}
    world = {"match": "traffic:world:*", "limits": caps, "placement": "global", "regional_copies": True}
    put_template(node, "traffic-world", world)
    node.ok("PUT", "/v1/templates/traffic-plan", {"limits": {"requests": rate(8, cost="one")}})
    workers = []
    for name, (definition, provider) in scenarios().items():
        node.ok("PUT", f"/v1/resources/traffic:{name}", definition)
        workers += [(f"traffic:{name}", lane, provider) for lane in LANES]
    began = time.monotonic()

    def work(resource: str, lane: str, provider: Provider | None) -> None:
        chance = random.Random(f"{resource} {lane}")
        while time.monotonic() < began + seconds:
            job(node, resource, lane, provider, chance, began)

    def edit() -> None:
        chance = random.Random("edits")
        while time.monotonic() < began + seconds:
            change = {"limits": {"requests": {"quota": chance.randint(4, 16)}}}
            status, result = node.request("PATCH", "/v1/templates/traffic-plan", change)
            if status not in (200, 503):
                raise RuntimeError(f"a change of the plan returned {status}: {result}")
            time.sleep(1)

    with ThreadPoolExecutor(len(workers) + 1) as pool:
        for future in [pool.submit(edit), *(pool.submit(work, *worker) for worker in workers)]:
            future.result()


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    send(Client(sys.argv[1]), float(sys.argv[2]))
