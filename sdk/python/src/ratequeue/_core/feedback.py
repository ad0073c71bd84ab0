"""Usage and provider feedback, as sent with a release or an extend."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Literal, Optional

from ..errors import ConfigurationError
from . import wire
from .wire import Load

Outcome = Literal["ok", "failed", "throttled"]
_BY_SEVERITY: tuple[Outcome, ...] = ("ok", "failed", "throttled")


@dataclass(frozen=True)
class Feedback:
    """A validated report about the work done under a lease. An empty report is falsy."""

    used: Optional[Load] = None
    outcome: Outcome = "ok"
    retry_after_ms: Optional[int] = None
    observed: Mapping[str, int] = field(default_factory=dict)

    def __bool__(self) -> bool:
        return bool(self.fields())

    def fields(self) -> dict[str, Any]:
        """Returns the fields of the request body. Defaults are omitted, because older servers reject unknown fields."""
        fields = {
            "used": self.used,
            "outcome": None if self.outcome == "ok" else self.outcome,
            "retry_after_ms": self.retry_after_ms,
            "observed": {name: {"remaining": left} for name, left in self.observed.items()} or None,
        }
        return {name: value for name, value in fields.items() if value is not None}

    def merged(self, newer: Feedback) -> Feedback:
        """Combines two reports: the newer numbers, the more severe outcome and the longer delay win."""
        used = self.used if newer.used is None else newer.used
        if isinstance(self.used, Mapping) and isinstance(newer.used, Mapping):
            used = {**self.used, **newer.used}
        delays = [ms for ms in (self.retry_after_ms, newer.retry_after_ms) if ms is not None]
        outcome = max(self.outcome, newer.outcome, key=_BY_SEVERITY.index)
        return Feedback(used, outcome, max(delays, default=None), {**self.observed, **newer.observed})

    def reduced(self) -> Feedback:
        """Drops the part that a server most likely rejected: ``observed``, then the outcome, then the usage."""
        if self.observed:
            return replace(self, observed={})
        return Feedback(self.used) if self.outcome != "ok" else Feedback()

    def without_refund(self, load: Load) -> Feedback:
        """Raises a running total to at least ``load``, so that a release that carries it only debits."""
        used = self.used
        if isinstance(used, Mapping) and isinstance(load, Mapping):
            return replace(self, used={name: max(amount, load.get(name, 0)) for name, amount in used.items()})
        return self if used is None or wire.total(used) > wire.total(load) else replace(self, used=None)


def checked(
    used: Optional[Load],
    outcome: Optional[Outcome],
    retry_after: Optional[float],
    observed: Optional[Mapping[str, int]],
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
        {name: wire.check_amount(f"observed[{name!r}]", left) for name, left in (observed or {}).items()},
    )
