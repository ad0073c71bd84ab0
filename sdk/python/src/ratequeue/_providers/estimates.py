"""Estimates of what a provider will count, which learn from the responses of one resource.

Requests are grouped into classes by size, caching and hidden input, so that a workload of one kind does not distort the
estimates of another. The estimates err low: usage and headers correct an underestimate, but an overestimate keeps other
requests waiting for as long as its own runs.
"""

from __future__ import annotations

import bisect
from collections import OrderedDict
from collections.abc import Mapping, Sequence
from typing import Optional

from .._core.limits import FRESH_FOR, View
from .._core.resource import is_adaptive, window_ms
from . import caps, evidence
from .caps import Caps, Tokens
from .maximum import small_cap
from .profiles import data, is_within
from .quotas import DAY_MS, Quota
from .request import ProviderRequest

_Class = tuple[bool, bool, bool, int]


class _Series:
    """The latest samples of one quantity. Not locked: a race loses one sample."""

    def __init__(self, first: int) -> None:
        self._values: tuple[int, ...] = (first,)

    def add(self, value: int) -> None:
        self._values = (*self._values, value)[-data()["estimate"]["samples"] :]

    def level(self) -> int:
        """Returns the mean without the largest sample, so that a single outlier has no effect."""
        values = self._values
        return values[0] if len(values) == 1 else (sum(values) - max(values)) // (len(values) - 1)


class Estimates:
    """The knowledge that responses have given about one resource."""

    def __init__(self) -> None:
        self._classes: dict[_Class, tuple[_Series, _Series]] = {}
        self._lanes: OrderedDict[tuple[str, _Class], tuple[_Series, _Series]] = OrderedDict()
        """The series of each lane, which keep one tenant's long conversations out of another's bill."""
        self.rejects_stream_options = False
        """True once the provider has served a stream only without the request for its usage."""
        self._identified = False
        self._counts_maximum: Optional[bool] = None
        """None until the provider's headers have shown it."""
        self._has_run_out = False
        """True after a 429 for tokens. To count only the prompt may have been too little, so the estimates are cautious."""
        self._rejected: tuple[float, Caps] = (float("-inf"), {})

    def _series(self, request: ProviderRequest) -> tuple[_Series, _Series]:
        """Returns the counted input per thousand measured tokens, and the output, of the request's class."""
        key = _class_of(request)
        if key not in self._classes:
            self._classes[key] = _first_series(request)
        return self._classes[key]

    def _series_in(self, lane: Optional[str], request: ProviderRequest) -> tuple[_Series, _Series]:
        """Returns the series of a lane. ``lane`` is None for a lease without a bill, which has those of the class."""
        if lane is None:
            return self._series(request)
        return self._lanes.get((lane, _class_of(request))) or _first_series(request)

    def load(self, request: ProviderRequest, view: Optional[View]) -> Tokens:
        """Returns the uncapped load of a request with a prompt. ``view`` is the resource, if it is known."""
        if not is_billed(view) and (charge := self.arrival_charge(request, view)) is not None:
            return charge
        prompt = request.prompt
        permille, output = (series.level() for series in self._series(request))
        expected = min(output, prompt.maximum or output) if request.generates else 0
        return {"input": -(-prompt.measured * permille // 1000), "output": max(expected, self._reserved(request, view))}

    def guess_input(self, request: ProviderRequest, lane: Optional[str]) -> int:
        """Returns the input to report for a response that has none."""
        return -(-request.prompt.measured * self._series_in(lane, request)[0].level() // 1000)

    def usual_output(self, request: ProviderRequest, lane: Optional[str]) -> int:
        return self._series_in(lane, request)[1].level()

    def guess_output(self, request: ProviderRequest, lane: Optional[str], text: int) -> int:
        """Returns the output to bill for an unfinished response, of which ``text`` tokens have passed."""
        output = max(text, self.usual_output(request, lane))
        return min(output, request.prompt.maximum or output)

    def learn(
        self, request: ProviderRequest, counted: Optional[int], output: Optional[int], lane: Optional[str] = None
    ) -> None:
        sample_max, measured = data()["estimate"]["sample_max"], request.prompt.measured
        series = [self._series(request)]
        if lane is not None and (counted, output) != (None, None):
            key = (lane, _class_of(request))
            own = self._lanes.pop(key, None) or _first_series(request)
            self._lanes[key] = own
            series.append(own)
            if len(self._lanes) > data()["estimate"]["lane_series_max"]:
                self._lanes.popitem(last=False)
        for inputs, outputs in series:
            if counted is not None and measured:
                inputs.add(1000 * min(counted, sample_max) // measured)
            if output is not None:
                outputs.add(min(output, sample_max))

    def identify(self, request: ProviderRequest, headers: Mapping[str, str]) -> bool:
        """Returns True if the server is the profile's own provider, and not merely compatible with it."""
        identity = request.profile.get("identity")
        if identity is None or is_within(request.host, identity["host"]):
            return True
        if identity["header"] in headers:
            self._identified = True
        return self._identified

    def check_reservation(
        self, request: ProviderRequest, status: int, quotas: Sequence[Quota], prompt: int = 0
    ) -> None:
        """Learns whether the provider counts the maximum. ``prompt`` is the least input that it can have counted."""
        if status == 429 and evidence.lacks_tokens(request, quotas):
            self._has_run_out = True
        elif status == 429 and evidence.confirms(request, quotas):
            self._counts_maximum = True
        elif 200 <= status < 300 and evidence.refutes(request, quotas, prompt):
            self._counts_maximum = False
        elif 200 <= status < 300 and self._counts_maximum is None and evidence.suggests(request, quotas):
            self._counts_maximum = True

    def _reserved(self, request: ProviderRequest, view: Optional[View]) -> int:
        reserves = self._counts_maximum
        if reserves is None and request.reservation and self.identify(request, {}):
            is_assumed = self._has_run_out or not request.reservation.get("doubtful")
            reserves = is_assumed or view is None or small_cap(view, request.prompt.maximum or 0) is not None
        return request.reserved_output(request.prompt.measured) if reserves else 0

    def charges_on_arrival(self, request: ProviderRequest) -> bool:
        if self._has_run_out and self._counts_maximum is False:
            return False
        is_on_arrival = bool(request.reservation and request.reservation["on_arrival"])
        return is_on_arrival and self.identify(request, {}) and request.output_weight == 1

    def arrival_charge(self, request: ProviderRequest, view: Optional[View]) -> Optional[Tokens]:
        """Returns what the provider charges on arrival and never corrects, unless the limits need the real usage."""
        if view is None or not self.charges_on_arrival(request) or not mirrors_provider(view):
            return None
        return {"input": request.prompt.measured, "output": self._reserved(request, view)}

    def capped(self, load: Tokens, view: Optional[View], now: float) -> Tokens:
        return caps.apply(self._rejected_caps(now) if view is None else caps.of_limits(view["limits"]), load)

    def note_rejection(self, cost: Optional[int], capacity: Optional[int], load: Tokens, now: float) -> None:
        """Keeps the capacity that a rejection names, for use while the resource cannot be read."""
        self._rejected = (now + FRESH_FOR, {**self._rejected_caps(now), **caps.of_rejection(cost, capacity, load)})

    def _rejected_caps(self, now: float) -> Caps:
        until, known = self._rejected
        return known if now < until else {}


def _class_of(request: ProviderRequest) -> _Class:
    prompt = request.prompt
    size = bisect.bisect_right(data()["estimate"]["size_classes"], prompt.measured)
    return request.generates, prompt.cached, prompt.hidden_input, size


def _first_series(request: ProviderRequest) -> tuple[_Series, _Series]:
    rules = data()["estimate"]
    permille = rules["initial_cached_permille" if request.prompt.cached else "initial_permille"]
    return _Series(permille), _Series(rules["initial_output"])


def is_billed(view: Optional[View]) -> bool:
    """Returns True for a resource whose budgets or prices need the real tokens."""
    return view is not None and any(view.get(setting) for setting in ("budgets", "shadow_budgets", "prices"))


def needs_usage(view: Optional[View]) -> bool:
    """Returns True for a resource that bills or records the real usage, whatever the provider's quota counts."""
    return is_billed(view) or bool(view and view.get("usage_days"))


def has_only_provider_quotas(view: Optional[View]) -> bool:
    """Returns True for an adaptive resource without budgets, prices or limits beyond a preset's."""
    if view is None or not is_adaptive(view) or is_billed(view):
        return False
    return all(
        it.get("kind") == "rate" and name in ("rpm", "tpm", "itpm", "otpm") for name, it in view["limits"].items()
    )


def mirrors_provider(view: View) -> bool:
    """Returns False for a resource whose limits need the real tokens."""
    rates = [limit for limit in view["limits"].values() if limit.get("kind") == "rate"]
    return is_adaptive(view) and all(
        limit.get("cost") in ("one", "load") and (window_ms(limit) or 0) <= DAY_MS for limit in rates
    )
