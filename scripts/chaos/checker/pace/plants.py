"""Violations on an adaptive resource. Each has a twin that differs only by the violation, and must pass."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from ..log_plants import _append, _group
from ..plants import Hand, plant
from ..simulate import Record, Run

_LIMITS = {
    "tpm": {"kind": "rate", "algorithm": "token_bucket", "quota": 100, "window_ms": 1_000},
    "tph": {"kind": "rate", "quota": 10_000, "window_ms": 3_600_000},
}
_RENEWAL = {"tph": {"remaining": 5, "reset_ms": 500}}
TWINS: dict[str, Callable[[Run], None]] = {}


class _Story:
    """The log of one resource, and its clients' calls. These are seconds apart, so only the log can fail."""

    def __init__(self, run: Run, is_adaptive: bool = True) -> None:
        self.hand = Hand(run, _LIMITS, feedback={"adaptive": is_adaptive, "headroom_percent": 10})
        last = [record for record in run.logs[1, 1] if _group(record) == "eu"][-1]
        self._index, self._time_us = last["index"], last["time_us"]
        self._leases = 0
        self.log: list[Record] = []
        self.entry(0, {"decision": "limits_changed", "version": 1})

    def entry(self, after_ms: int, *decisions: Record) -> None:
        self._index, self._time_us = self._index + 1, self._time_us + after_ms * 1_000
        place = {"index": self._index, "time_us": self._time_us, "resource": "by-hand"}
        self.log += [place | decision for decision in decisions]

    def _arrive(self, decision: str) -> Record:
        self._leases += 1
        return {"decision": decision, "lease": f"eu.hand-{self._leases}", "request": f"key-{self._leases}"}

    def grant(self, after_ms: int, load: int, ttl_ms: int = 60_000) -> None:
        self.entry(after_ms, self._arrive("granted") | {"load": load, "fencing_token": 10**6 + self._leases})
        at = self._leases * 2_000
        self.hand.held(at, at + 1, str(self._leases), 10**6 + self._leases, ttl_ms, load=load)

    def queue(self, after_ms: int) -> None:
        self.entry(after_ms, self._arrive("queued"))

    def release(self, after_ms: int, *then: Record, is_rejected: bool = False, **report: Any) -> None:
        """Releases the latest lease. `then` are the further decisions of that entry."""
        at, lease = self._leases * 2_000 + 10, {"lease": f"eu.hand-{self._leases}"}
        self.hand.release(at, at + 1, str(self._leases), resource="by-hand", **report)
        rejection = [{"decision": "reported", "outcome": "throttled"}] * is_rejected
        decisions = [*rejection, {"decision": "ended", "state": "released"}, *then]
        self.entry(after_ms, *(each if each["decision"] == "paced" else each | lease for each in decisions))

    def expire(self) -> None:
        """Grants the first lease, and lets it expire."""
        self.grant(0, 1, ttl_ms=100)
        self.entry(100, {"decision": "ended", "state": "expired", "lease": "eu.hand-1"})

    def call_expired(self, at: int, action: str, **body: Any) -> None:
        """Makes a request for the expired lease in the latest entry, which logs no decision for it."""
        response = {"status": 410, "code": "lease-expired", "state": "expired", "index": self._index}
        self.hand.of_lease(at, at + 1, action, "1", response, "refused", resource="by-hand", **body)

    def exhaust(self, **observation: int) -> None:
        """Reports that the provider has 5 units of the hourly limit left."""
        self.grant(0, 1)
        self.release(
            0, {"decision": "observed", "units": {"tph": 9_994}}, observed={"tph": {"remaining": 5} | observation}
        )

    def limit(self, reported: int, announced: int | None) -> None:
        """Reports a provider's limit, and leaves nothing in the window."""
        self.grant(0, 1)
        events = [] if announced is None else [_paced(announced, "provider_limit")]
        self.release(0, *events, used=0, observed={"tpm": {"remaining": reported, "limit": reported}})


def _paced(pace: int, cause: str = "throttled") -> Record:
    return {"decision": "paced", "limit": "tpm", "pace": pace, "cause": cause}


def _twins(check: str, what: str, is_adaptive: bool = True) -> Callable[[Callable[[_Story, bool], None]], None]:
    def register(tell: Callable[[_Story, bool], None]) -> None:
        def put(run: Run, bug: bool) -> None:
            story = _Story(run, is_adaptive)
            tell(story, bug)
            _append(run, *story.log)

        plant(check, what)(partial(put, bug=True))
        TWINS[f"the twin of {what}"] = partial(put, bug=False)

    return register


@_twins("pace-rate", "more than the quota in a window of a refilled bucket, by the clients' times")
def refilled_for_clients(story: _Story, bug: bool) -> None:
    story.hand.held(10, 20, "a", 1, load=80)
    story.hand.release(800, 810, "a", used=70)
    story.hand.held(900, 910, "b", 2, load=30 + bug)


@_twins("pace-max", "more than the quota in a window, with rejected requests")
def refilled(story: _Story, bug: bool) -> None:
    story.grant(0, 80)
    story.release(800, is_rejected=True, used=70)
    story.grant(100, 30 + bug)


@_twins("pace-max", "more than a provider's limit in a window")
def over_limit(story: _Story, bug: bool) -> None:
    story.limit(50, 50)
    story.grant(20, 20)
    story.grant(0, 30 + bug)


@_twins("pace-max", "more than an estimated pace and one step")
def over_estimate(story: _Story, bug: bool) -> None:
    story.grant(0, 30)
    story.release(0, _paced(50), is_rejected=True)
    story.grant(0, 20)
    story.grant(0, 33 + bug)


@_twins("pace-limit", "a provider's limit that is ignored")
def ignored_limit(story: _Story, bug: bool) -> None:
    story.limit(50, None if bug else 50)


@_twins("pace-debit", "a debit that ends before the provider's reset")
def early_end(story: _Story, bug: bool) -> None:
    story.exhaust(reset_ms=500)
    story.grant(500 - bug, 6)


@_twins("log-rate", "a debit that ends although nothing reported a reset", is_adaptive=False)
def end_without_reset(story: _Story, bug: bool) -> None:
    story.exhaust(**({} if bug else {"reset_ms": 500}))
    story.grant(500, 6)


@_twins("pace-cause", "a pace below the provider's limit")
def invented_limit(story: _Story, bug: bool) -> None:
    story.limit(50, 50 - bug)


@_twins("pace-cause", "a cut without a rejection")
def cut_by_success(story: _Story, bug: bool) -> None:
    story.grant(0, 1)
    story.release(0, _paced(50), is_rejected=not bug)


@_twins("pace-idle", "a waiter of a limit that is mostly free")
def stalled(story: _Story, bug: bool) -> None:
    story.grant(0, 9)
    story.queue(300 if bug else 100)


@_twins("pace-idle", "a debit that outlasts the provider's reset")
def late_end(story: _Story, bug: bool) -> None:
    story.exhaust(reset_ms=500)
    story.queue(510 if bug else 490)


@_twins("pace-idle", "a debit that outlasts the reset in the release of an expired lease")
def late_renewal(story: _Story, bug: bool) -> None:
    story.expire()
    story.exhaust(reset_ms=500)
    story.queue(100)
    # The feedback applies once, although the release is retried.
    story.hand.of_lease(9_000, 9_001, "release", "1", {}, "unknown", resource="by-hand", observed=_RENEWAL)
    story.call_expired(10_000, "release", observed=_RENEWAL)
    story.queue(510 if bug else 490)


@_twins("pace-idle", "a debit that is overdue before the release of an expired lease")
def overdue_renewal(story: _Story, bug: bool) -> None:
    story.expire()
    story.exhaust(reset_ms=500)
    story.queue(510 if bug else 490)
    story.call_expired(9_000, "extend", ttl_ms=100)
    story.queue(5)
    story.call_expired(10_000, "release", observed=_RENEWAL)
    story.queue(400)
