"""The tenants' requests, and what each can have cost."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Any

Record = dict[str, Any]
Units = dict[str, int]


@dataclass(frozen=True)
class Ending:
    """The final charge of a request under its cap, and its addition to daily usage."""

    cost: int
    row: Counter[str]


_FREE = Ending(0, Counter())


class Request:
    """The attempts of one acquire and of its release. Each record has a call and its outcome."""

    def __init__(self, acquires: list[Record], releases: list[Record], prices: dict[str, Units]) -> None:
        first, self.response = acquires[0], acquires[-1]
        self.resource: str = first["resource"]
        self.lane: str = first["sent"]["lane"]
        self.load: Units = first["sent"]["load"]
        self.prices = prices.get(self.resource)
        # The resource whose cap it counts under.
        self.account = f"tenant:{self.lane}" if self.prices else self.resource
        self.estimate = self.cost(self.load)
        self.began: float = first["at"]
        self.answered: float = self.response["until"]
        self.is_granted: bool = self.response.get("state") == "held"
        self.code: str = self.response.get("code", "")
        # A rejection on arrival is not retained, so an earlier attempt can still be granted after it.
        is_certain = all(call["outcome"] != "unknown" for call in acquires)
        self.is_rejected = self.code == "wait-timeout" or (self.code in ("limit-exceeded", "paused") and is_certain)

        self.report: Record = releases[0]["sent"] if releases else {}
        self.receipts = [call for call in releases if call["outcome"] == "ok" or call.get("code") == "lease-expired"]
        self.release_sent: float = releases[0]["at"] if releases else math.inf
        self.release_known: float = self.receipts[0]["until"] if self.receipts else math.inf
        self.held_until: float = min(self.release_sent, self.began + first["sent"]["ttl_ms"] * 1e6)

    def __str__(self) -> str:
        return str(self.response)

    def cost(self, usage: Units) -> int:
        """Returns the spend, rounded up, or the load if there are no prices."""
        if self.prices is None:
            return sum(usage.values())
        return -(-sum(self.prices[name] * units for name, units in usage.items()) // 1_000_000)

    def _ending(self, usage: Units, billed: Units, is_estimated: bool) -> Ending:
        cost = self.cost(billed)
        sums = {"leases": 1, "estimated": int(is_estimated), "used": sum(usage.values())}
        return Ending(cost, Counter(usage | sums | {"spend": cost if self.prices else 0}))

    @cached_property
    def endings(self) -> list[Ending]:
        """The ways in which it can have ended."""
        expired = self._ending(self.load, self.load, is_estimated=True)
        if not self.is_granted:
            return [_FREE] if self.is_rejected else [_FREE, expired]
        used: Units = self.report.get("used", self.load)
        released = self._ending(used, self.report.get("billed", used), is_estimated="used" not in self.report)
        if self.report.get("outcome") == "throttled":
            released = _FREE
        # A late report sets budgets and rows, but refunds nothing to the resource's own limit.
        late = released if self.prices else Ending(max(expired.cost, released.cost), released.row)
        if self.receipts:
            return [released if self.receipts[0]["outcome"] == "ok" else late]
        return [expired] if self.release_sent == math.inf else [expired, released, late]

    def charges_during(self, other: Request) -> list[int]:
        """Returns the charges that it can have had when another request was decided."""
        are_ordered = self.is_granted and other.is_granted
        is_later = self.response["token"] > other.response["token"] if are_ordered else self.began > other.answered
        if self is other or self.is_rejected or is_later:
            return [0]
        charges = [] if are_ordered or (self.is_granted and self.answered < other.began) else [0]
        if self.release_known > other.began:
            charges.append(self.estimate)
        if self.release_sent < other.answered:
            charges += [ending.cost for ending in self.endings]
        return charges


def read(records: Iterable[Record], prices: dict[str, Units]) -> list[Request]:
    """Groups the records of a history by request."""
    calls: dict[int, Record] = defaultdict(lambda: {"outcome": "unknown", "until": math.inf})
    for record in records:
        calls[record["n"]] |= record
    acquires: dict[str, list[Record]] = defaultdict(list)
    releases: dict[str, list[Record]] = defaultdict(list)
    for call in calls.values():
        (acquires[call["key"]] if call["do"] == "acquire" else releases[call["of"]]).append(call)
    return [Request(attempts, releases[key], prices) for key, attempts in acquires.items()]
