"""Usage and provider feedback, as sent with a release or an extend."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Literal, Optional, TypedDict, Union, cast

from ..errors import ConfigurationError
from . import wire
from .wire import Load

Outcome = Literal["ok", "failed", "throttled"]
_BY_SEVERITY: tuple[Outcome, ...] = ("ok", "failed", "throttled")
Ending = Literal["eof", "closed", "broken", "unsent", "unused"]
"""The end of an HTTP request: its body was read, the application stopped, the transport failed, the transport failed before it
sent anything, or the request was abandoned before that."""


class _Remaining(TypedDict):
    remaining: int
    """The units that the provider has left."""


class Observation(_Remaining, total=False):
    """A provider's report about one of its quotas."""

    limit: int
    """The provider's own quota, for the same window as the limit. An adaptive resource follows it."""
    reset_ms: int
    """Milliseconds until the provider's quota is restored, which ends the debit."""


Observed = Mapping[str, Union[int, Observation]]


@dataclass(frozen=True)
class Feedback:
    """A validated report about the work done under a lease. An empty report is falsy."""

    used: Optional[Load] = None
    outcome: Outcome = "ok"
    retry_after_ms: Optional[int] = None
    observed: Mapping[str, Observation] = field(default_factory=dict)
    billed: Optional[Mapping[str, int]] = None
    """Only for the release of a lease that has a spend, or a function for its cost."""
    states_ok: bool = False
    """Only for a release: the outcome ``ok`` is known, and is sent. It raises an open quota, and bills a throttled lease."""
    counted: Optional[Mapping[str, int]] = None
    """Only for a release: the provider's own charge, which replaces ``used`` for the limits of the resource."""
    counted_window_ms: Optional[int] = None
    """The longest window to which ``counted`` applies."""
    estimated: bool = False
    """Only for a release: the whole usage is a guess, and so is any fee."""
    unused: bool = False
    """Only for a release: the work never started. The usage and the outcome are then not sent."""
    extended: bool = False
    """With ``unused``: this client may have extended the lease."""
    estimated_part: Optional[Mapping[str, int]] = None
    """The units of ``billed`` that are a guess."""
    spend: Optional[int] = None
    """Only for a release: the cost in millionths, in place of the price of ``billed``."""
    estimated_spend: Optional[int] = None
    paid: Optional[Sequence[str]] = None
    """Only for a release: another lease has paid for the request, and has charged these budgets."""
    overloaded: bool = False
    """The outcome is that of a provider's 503 or 529."""

    def __bool__(self) -> bool:
        return (
            self.used is not None
            or self.outcome != "ok"
            or self.retry_after_ms is not None
            or self.spend is not None
            or self.paid is not None
            or bool(self.observed or self.billed or self.states_ok or self.counted or self.estimated or self.unused)
        )

    def fields(self) -> dict[str, Any]:
        """Returns the fields of the request body. Defaults are omitted."""
        if self is NO_FEEDBACK or not self:
            return {}
        if self.unused:
            return {"unused": True, "extended": True} if self.extended else {"unused": True}
        fields = {
            "used": self.used,
            "outcome": None if self.outcome == "ok" and not self.states_ok else self.outcome,
            "overloaded": self.overloaded or None,
            "retry_after_ms": self.retry_after_ms,
            "observed": dict(self.observed) or None,
            "billed": self.billed,
            "counted": self.counted,
            "counted_window_ms": self.counted_window_ms,
            "estimated": self.estimated or None,
            "estimated_part": self.estimated_part or None,
            "spend": self.spend,
            "estimated_spend": self.estimated_spend,
            "paid": self.paid,
        }
        return {name: value for name, value in fields.items() if value is not None}

    def merged(self, newer: Feedback) -> Feedback:
        """Combines two reports: the newer numbers, the more severe outcome and the longer delay win."""
        if not (self and newer):
            return self or newer
        used = self.used if newer.used is None else newer.used
        if isinstance(self.used, Mapping) and isinstance(newer.used, Mapping):
            used = {**self.used, **newer.used}
        delays = [ms for ms in (self.retry_after_ms, newer.retry_after_ms) if ms is not None]
        outcome = max(self.outcome, newer.outcome, key=_BY_SEVERITY.index)
        observed = {**self.observed, **newer.observed}
        charge = newer if newer.counted else self
        bill = newer if newer.billed or newer.spend is not None else self
        return Feedback(
            used,
            outcome,
            max(delays, default=None),
            observed,
            bill.billed,
            states_ok=self.states_ok or newer.states_ok,
            counted=charge.counted,
            counted_window_ms=charge.counted_window_ms,
            estimated=self.estimated or newer.estimated,
            unused=newer.unused,
            extended=newer.extended,
            estimated_part=bill.estimated_part,
            spend=bill.spend,
            estimated_spend=bill.estimated_spend,
            paid=self.paid if newer.paid is None else newer.paid,
            overloaded=self.overloaded or newer.overloaded,
        )

    def reduced(self, rejected: Optional[str]) -> Feedback:
        """Drops the field that a server rejected. If it named none: ``observed``, then the outcome, the usage and the bill."""
        if self.unused:
            return Feedback()
        if rejected in ("billed", "estimated_part") and self.billed is not None:
            return replace(
                self, billed=None, estimated_part=None, estimated=self.estimated or bool(self.estimated_part)
            )
        if rejected in ("spend", "estimated_spend") and self.spend is not None:
            return replace(self, spend=None, estimated_spend=None, estimated=True)
        if rejected == "paid" and self.paid is not None:
            return replace(self, paid=None)
        if self.observed:
            return replace(self, observed={})
        if self.outcome != "ok":
            return replace(self, outcome="ok", retry_after_ms=None, states_ok=False, overloaded=False)
        if self.used is None:
            return Feedback()
        return replace(self, used=None, retry_after_ms=None, counted=None, counted_window_ms=None)

    def without_refund(self, load: Load) -> Feedback:
        """Raises a running total to at least ``load``, so that a release that carries it only debits."""
        used = self.used
        if used is None:
            return self
        if isinstance(used, Mapping) and isinstance(load, Mapping):
            return replace(self, used={name: max(amount, load.get(name, 0)) for name, amount in used.items()})
        return self if wire.total(used) > wire.total(load) else replace(self, used=None)


NO_FEEDBACK = Feedback()


def unused(request: wire.AcquireRequest, was_extended: bool, outcome: Outcome = "ok") -> Feedback:
    """Returns the report for work that never started.

    It is only a usage of zero if the caller chose the key: a duplicate may then be using the lease.
    """
    return Feedback(request.nothing_used, outcome, unused=not request.has_given_key, extended=was_extended)


def checked(
    used: Optional[Load],
    outcome: Optional[Outcome],
    retry_after: Optional[float],
    observed: Optional[Observed],
) -> Feedback:
    """Validates the arguments of :meth:`ratequeue.Lease.feedback`. Raises :class:`ConfigurationError`."""
    if outcome is not None and outcome not in _BY_SEVERITY:
        raise ConfigurationError(f"outcome is {outcome!r}: expected 'ok', 'failed' or 'throttled'")
    if retry_after is not None and outcome != "throttled":
        raise ConfigurationError("retry_after requires outcome='throttled'")
    if observed is not None and not (isinstance(observed, Mapping) and all(isinstance(name, str) for name in observed)):
        raise ConfigurationError("observed: expected a dict from limit names to remaining units")
    return Feedback(
        None if used is None else wire.check_load("used", used),
        outcome or "ok",
        None if retry_after is None else wire.milliseconds("retry_after", retry_after, 0),
        {name: _observation(f"observed[{name!r}]", seen) for name, seen in (observed or {}).items()},
    )


def check_billed(billed: Mapping[str, int]) -> Mapping[str, int]:
    """Validates and copies a bill. Raises :class:`ConfigurationError`."""
    if not (isinstance(billed, Mapping) and billed):
        raise ConfigurationError(f"billed is {billed!r}: expected units by dimension, such as {{'input': 0}}")
    return cast(Mapping[str, int], wire.check_load("billed", billed))


def _observation(where: str, seen: Any) -> Observation:
    if not isinstance(seen, Mapping):
        return {"remaining": wire.check_amount(where, seen)}
    if "remaining" not in seen or not seen.keys() <= {"remaining", "limit", "reset_ms"}:
        raise ConfigurationError(f"{where} is {seen!r}: expected remaining, and optionally limit and reset_ms")
    observation: Observation = {"remaining": wire.check_amount(f"{where}['remaining']", seen["remaining"])}
    if (limit := seen.get("limit")) is not None:
        if not wire.is_integer(limit, 1, wire.LOAD_MAX):
            raise ConfigurationError(f"{where}['limit'] is {limit!r}: expected an integer from 1 to 2**53")
        observation["limit"] = int(limit)
    if (reset_ms := seen.get("reset_ms")) is not None:
        if not wire.is_integer(reset_ms, 0, wire.DURATION_MS_MAX):
            raise ConfigurationError(f"{where}['reset_ms'] is {reset_ms!r}: expected an integer from 0 to 31 days")
        observation["reset_ms"] = int(reset_ms)
    return observation
