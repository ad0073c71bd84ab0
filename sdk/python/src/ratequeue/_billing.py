"""The usage that a provider bills, in parts that do not overlap.

This differs from the usage that counts against limits. For a prompt of 1,000 tokens with 800 from the cache, OpenAI's limits
count 1,000 and Anthropic's count 200, but both bill 200 of ``input`` and 800 of ``cache_read``.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Mapping
from typing import Any, Optional

from . import _usage
from ._core.log import warn_once
from ._core.wire import DIMENSIONS_MAX, LOAD_MAX, Load, total
from ._providers.profiles import contains, count, data, select, tokens

Billed = Mapping[str, int]
NOTHING: Billed = {"input": 0}
USAGE_HINT = 'An OpenAI chat stream needs stream_options={"include_usage": True}'
_LONG_WRITE = "cache_write_1h"
_CACHE = ("cache_read", "cache_write")


class Bill:
    """The billed tokens of one response, collected from its headers, its body or the events of its stream."""

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}
        self._text_bytes = 0
        self._is_partial = False
        self.unpriced: Optional[str] = None
        """A part of the response that prices cannot express, such as a search."""

    @property
    def is_estimate(self) -> bool:
        """True if the responses given to :meth:`add` do not determine the cost."""
        return self._is_partial or self.unpriced is not None

    def read_headers(self, headers: Mapping[str, str]) -> None:
        for name, header in data()["billing"]["headers"].items():
            if found := re.fullmatch("[0-9]{1,15}", headers.get(header, "")):
                self._counts[name] = int(found[0])

    def read(self, event: Any, generates: bool = True) -> bool:
        """Reads a body or an event. Returns True if it reports the output."""
        shapes = data()["usage"]
        for root in (*data()["billing"]["roots"], *shapes["roots"], *shapes["input_only_roots"]):
            for usage in select(event, root):
                if counts := _split(usage, generates):
                    if root in shapes["input_only_roots"]:
                        counts.pop("output", None)
                    self._is_partial = root in shapes["input_only_roots"]
                    self._counts.update(counts)
                    self.unpriced = self.unpriced or _unpriced_part(event, usage)
                    return "output" in counts
        return False

    def add(self, response: Any, load: Load) -> Optional[Billed]:
        """Reads an SDK's response, error or stream event, or an HTTP response. Returns the bill so far."""
        status = getattr(response, "status_code", None)
        if isinstance(status, int) and status >= 300:
            return self.billed(load, tokens(self._text_bytes)) if self._counts else NOTHING
        event = _usage.unwrap(response)
        size = _usage.text_size(event, _text_paths())
        has_output = self.read(event)
        self._text_bytes = 0 if has_output else self._text_bytes + size
        if size and not (has_output and _usage.is_last(event)):
            self._is_partial = True
        return self.billed(load, tokens(self._text_bytes))

    def assume(self, load: Mapping[str, int], maximum: int) -> None:
        """Bills the load's input and the most output, for a response whose usage never arrives."""
        self._counts.setdefault("input", load.get("input", load.get("input_tokens", 0)))
        self._counts["output"] = max(maximum, load.get("output", load.get("output_tokens", 0)))

    def billed(self, load: Load, text: int) -> Optional[Billed]:
        """Returns the complete bill, or None to have ``used`` priced. ``text`` is the output since the last report."""
        # A resource has prices for the parts of its loads, so another kind of load may come without a price for input.
        if "input" not in self._counts or isinstance(load, int) or (load and not has_input(load)):
            return None
        replaced = (*_usage.TOKEN_DIMENSIONS, *_CACHE, _LONG_WRITE)
        others = {name: units for name, units in load.items() if name not in replaced}
        parts = {**others, **self._counts, "output": self._counts.get("output", 0) + text}
        parts[_LONG_WRITE] = min(parts.get(_LONG_WRITE, 0), parts.get("cache_write", 0))
        parts["cache_write"] = parts.get("cache_write", 0) - parts[_LONG_WRITE]
        billed = {name: units for name, units in parts.items() if units or name == "input"}
        return billed if len(billed) <= DIMENSIONS_MAX and total(billed) <= LOAD_MAX else None


def has_input(load: Mapping[str, int]) -> bool:
    """Returns True if a load has the dimension that the price of input applies to."""
    return "input" in load or "input_tokens" in load


def is_served(response: Any) -> bool:
    """Returns True if a response or stream event shows that the provider has accepted the request."""
    event = _usage.unwrap(response)
    if isinstance(response, BaseException) or any(select(event, *data()["errors"]["roots"])):
        return False
    if isinstance(status := getattr(response, "status_code", None), int):
        return status < 300
    tally = _usage.Tally()
    tally.read(event, counts_cached=True, generates=False)
    return bool(tally.input or tally.output) or any(select(event, *_text_paths()))


def warn_if_input_is_free(resource: str, load: Load) -> None:
    """Warns about a priced prompt whose load has dimensions, but none for the input."""
    if isinstance(load, Mapping) and load and load.keys().isdisjoint(_usage.DIMENSIONS_WITH_INPUT):
        warn_once(("free input", resource), "input is not billed on %s: add 'input' to the load", resource)


def warn_if_unpriced(resource: str, bill: Optional[Bill]) -> None:
    if bill is not None and bill.unpriced:
        message = "a response for %s has %s, which its prices cannot express, so its spend is an estimate"
        warn_once(("unpriced", resource), message, resource, bill.unpriced)


def _unpriced_part(*roots: Any) -> Optional[str]:
    for rule in data()["billing"]["unpriced"]:
        paths, texts = rule["paths"], rule.get("contains")
        if any(contains(root, paths, texts) if texts else count(root, *paths, minimum=1) for root in roots):
            return str(rule["part"])
    return None


def _split(usage: Any, generates: bool) -> dict[str, int]:
    """Returns the known counts of a usage object."""
    rules, shapes = data()["billing"], data()["usage"]
    paths = {**{name: rules[name] for name in ("input", *_CACHE, _LONG_WRITE)}, "output": shapes["output"]}
    counts = {name: units for name in paths if (units := _usage.with_parts(usage, paths[name])) is not None}
    reported_total = _usage.first_sum(usage, shapes["total"])
    if not generates and reported_total is not None and not {"input", "output"} & set(counts):
        counts["input"] = reported_total
    if "input" not in counts:
        return counts

    if next(select(usage, *rules["includes_cache"]), None) is not None:
        for name in _CACHE:
            if name in counts:
                counts[name] = min(counts[name], counts["input"])
                counts["input"] -= counts[name]
    if reported_total is not None:
        prompt = sum(counts.get(name, 0) for name in ("input", *_CACHE))
        counts["output"] = max(counts.get("output", 0), reported_total - prompt)
    return counts


@functools.cache
def _text_paths() -> frozenset[str]:
    return frozenset(path for each in data()["formats"].values() for path in each["stream_text"])
