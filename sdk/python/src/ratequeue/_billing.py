"""The usage that a provider bills, in parts that do not overlap.

This differs from the usage that counts against limits. For a prompt of 1,000 tokens with 800 from the cache, OpenAI's limits
count 1,000 and Anthropic's count 200, but both bill 200 of ``input`` and 800 of ``cache_read``.
"""

from __future__ import annotations

import functools
import math
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Optional

from . import _usage
from ._core.feedback import Feedback
from ._core.log import warn_once
from ._core.wire import DIMENSION_LENGTH_MAX, DIMENSIONS_MAX, LOAD_MAX, Load, total
from ._providers.profiles import COUNT_MAX, data, members, select, tokens

Billed = Mapping[str, int]
NOTHING: Billed = {"input": 0}
USAGE_HINT = 'An OpenAI chat stream needs stream_options={"include_usage": True}'
COUNTS = ("input", "output", "cache_read", "cache_write")
_CACHE = ("cache_read", "cache_write")
_MODEL = ("model", "response.model", "message.model", "interaction.model", "modelVersion")


@dataclass(frozen=True)
class Items:
    """A complete bill, by dimension: the units that the provider has reported, and those that are a guess."""

    known: Billed
    guessed: Billed = field(default_factory=dict)
    prefix: str = ""
    """The qualifiers of the tokens, such as ``priority_``."""

    @property
    def units(self) -> Billed:
        names = {**self.known, **self.guessed}
        return _positive({name: self.known.get(name, 0) + self.guessed.get(name, 0) for name in names})

    def added_to(self, feedback: Feedback, has_response: bool = True) -> Feedback:
        """Adds the bill to a release. If that is ``estimated``, only the guessed part stays so."""
        billed = {**NOTHING, **self._qualified(self.units)}
        if len(billed) > DIMENSIONS_MAX or max(map(len, billed)) > DIMENSION_LENGTH_MAX or total(billed) > LOAD_MAX:
            return replace(feedback, estimated=True)
        if not has_response:
            return replace(feedback, billed=billed)
        part = self._qualified(self.guessed) or (NOTHING if feedback.estimated else None)
        return replace(feedback, billed=billed, estimated_part=part, estimated=False)

    def _qualified(self, units: Billed) -> Billed:
        return {self.prefix + name if name in _token_names() else name: units[name] for name in units if units[name]}


class Bill:
    """The billed units of one response, collected from its headers, its body or the events of its stream."""

    def __init__(self) -> None:
        self.counts: dict[str, int] = {}
        """The reported tokens, by the names in ``COUNTS``."""
        self.seconds: Optional[int] = None
        """The length of the audio."""
        self.usage: Any = None
        """The provider's last usage object."""
        self.model: Optional[str] = None
        self._amounts: dict[str, int] = {}
        self._qualifiers: list[Optional[str]] = [None] * len(data()["billing"]["qualifiers"])
        self._text_bytes = 0
        self._is_partial = False

    @property
    def service_tier(self) -> Optional[str]:
        return self._qualifiers[0]

    @property
    def region(self) -> Optional[str]:
        return self._qualifiers[1]

    def read_headers(self, headers: Mapping[str, str]) -> None:
        for name, header in data()["billing"]["headers"].items():
            if header in headers and (found := re.fullmatch("[0-9]{1,15}", headers[header])):
                self.counts[name] = int(found[0])
        for index, rule in enumerate(data()["billing"]["qualifiers"]):
            self._qualify(index, (headers.get(header) for header in rule["headers"]))

    def read(self, event: Any, generates: bool = True, is_body: bool = False) -> bool:
        """Reads an event, or a body that is no stream. Returns True if it reports the output."""
        shapes = data()["usage"]
        for root in (*data()["billing"]["roots"], *shapes["roots"], *shapes["input_only_roots"]):
            for usage in select(event, root):
                if counts := _split(usage, generates):
                    if root in shapes["input_only_roots"]:
                        counts.pop("output", None)
                    self._is_partial = root in shapes["input_only_roots"]
                    self.counts.update(counts)
                    self._read_details(event, usage)
                    return "output" in counts
        if is_body:
            self._read_details(event, next(select(event, "usage"), None))
        return False

    def _read_details(self, event: Any, usage: Any) -> None:
        rules, roots = data()["billing"], (event,) if usage is None else (event, usage)
        self.usage = usage or self.usage
        self.model = next((name for name in select(event, *_MODEL) if isinstance(name, str)), self.model)
        self.seconds = seconds_in(event)
        counters = _counters_by_member()
        for root in roots:
            for member in members(root, counters):
                for name, counter in counters[member]:
                    if (amount := _amount(counter, root)) > self._amounts.get(name, 0):
                        self._amounts[name] = amount
        for index, rule in enumerate(rules["qualifiers"]):
            self._qualify(index, (text for root in roots for text in select(root, *rule["paths"])))

    def _qualify(self, index: int, candidates: Iterable[Any]) -> None:
        names = data()["billing"]["qualifiers"][index]["names"]
        for text in candidates:
            if self._qualifiers[index] is None and isinstance(text, str):
                words = text.lower().split("_")
                self._qualifiers[index] = next((name for name in names if name in words), None)

    def items(self, load: Load, guessed: Billed, work: Optional[Billed] = None) -> Items:
        """Returns the complete bill. ``work`` has known units that are no tokens, such as the characters of speech."""
        known = {**self.counts, **(work or {})}
        for dimension in data()["billing"]["dimensions"]:
            if amount := self._amounts.get(dimension["name"]):
                amount = max(0, amount - known.get(dimension.get("less"), 0))
                if source := dimension.get("from"):
                    amount = min(amount, known.get(source, 0))
                    known[source] = known.get(source, 0) - amount
                known[dimension["name"]] = amount
        for name, units in load.items() if isinstance(load, Mapping) else ():
            if not (is_token(name) or known.get(name) or guessed.get(name)):
                known[name] = units
        return Items(_positive(known), _positive(guessed), "".join(f"{name}_" for name in self._qualifiers if name))

    def add(self, response: Any, load: Load) -> Feedback:
        """Reads an SDK's response, error or stream event, or an HTTP response. Returns the bill so far."""
        status = getattr(response, "status_code", None)
        if not isinstance(status, int) or status < 300:
            event = _usage.unwrap(response)
            size = _usage.text_size(event, _text_paths())
            has_output = self.read(event)
            self._text_bytes = 0 if has_output else self._text_bytes + size
            if size and not (has_output and _usage.is_last(event)):
                self._is_partial = True
        elif not self.counts:
            return Feedback(billed=NOTHING)
        feedback = Feedback(estimated=self._is_partial)
        if "input" not in self.counts or not is_billed_by_tokens(load):
            return feedback
        return self.items(load, {"output": tokens(self._text_bytes)}).added_to(feedback)


def is_billed_by_tokens(load: Load) -> bool:
    """Returns False for a load of another kind. Its resource has prices for that load, and maybe none for input."""
    return isinstance(load, Mapping) and (not load or has_tokens(load))


def is_token(dimension: str) -> bool:
    return dimension in _usage.TOKEN_DIMENSIONS or dimension in _token_names()


def seconds_in(body: Any) -> Optional[int]:
    """Returns the length of the audio that a transcription reports."""
    values = select(body, *data()["billing"]["seconds"]["paths"])
    valid = (
        value for value in values if type(value) in (int, float) and 0 <= value <= data()["estimate"]["sample_max"]
    )
    return next(map(math.ceil, valid), None)


def has_tokens(load: Mapping[str, int]) -> bool:
    """Returns True if a load has a dimension that the price of input or of output applies to."""
    return not load.keys().isdisjoint(("input", "input_tokens", "output", "output_tokens"))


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
    """Warns about a priced prompt whose load has its own prices, and no dimension for the input."""
    if (
        isinstance(load, Mapping)
        and not is_billed_by_tokens(load)
        and load.keys().isdisjoint(_usage.DIMENSIONS_WITH_INPUT)
    ):
        warn_once(("free input", resource), "input is not billed on %s: add 'input' to the load", resource)


def detail_paths() -> Iterator[str]:
    """Yields the paths of the values that a bill takes from an event, besides its usage."""
    rules = data()["billing"]
    yield from (*_MODEL, *rules["seconds"]["paths"])
    for rule in rules["qualifiers"]:
        yield from rule["paths"]
    for dimension in rules["dimensions"]:
        for counter in dimension["counters"]:
            parts = [*counter.get("where", ()), *counter.get("unless", ())]
            parts += [counter["field"]] if "field" in counter else []
            is_whole = not parts or not (counter.get("each") or "field" in counter)
            yield from [counter["path"]] if is_whole else (f"{counter['path']}.{part}" for part in parts)


def _positive(units: Billed) -> Billed:
    return {name: amount for name, amount in units.items() if amount > 0}


def _amount(counter: Mapping[str, Any], root: Any) -> int:
    """Returns the amount of one counter of ``billing.dimensions``."""
    amount = 0
    for value in select(root, counter["path"]):
        if ("where" not in counter or _matches(value, counter["where"])) and not _matches(
            value, counter.get("unless", {})
        ):
            counts = [1] if counter.get("each") else select(value, counter["field"]) if "field" in counter else [value]
            amount += sum(units for units in counts if type(units) is int and 0 <= units <= COUNT_MAX)
    return amount


def _matches(value: Any, condition: Mapping[str, list[str]]) -> bool:
    return any(text in texts for path, texts in condition.items() for text in select(value, path))


def _split(usage: Any, generates: bool) -> dict[str, int]:
    """Returns the known counts of a usage object."""
    rules, shapes = data()["billing"], data()["usage"]
    paths = {**{name: rules[name] for name in ("input", *_CACHE)}, "output": shapes["output"]}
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
def _counters_by_member() -> dict[str, list[tuple[str, Mapping[str, Any]]]]:
    """Returns the counters with their dimensions, by the first member of their paths. A response has few of those members."""
    counters: dict[str, list[tuple[str, Mapping[str, Any]]]] = {}
    for dimension in data()["billing"]["dimensions"]:
        for counter in dimension["counters"]:
            counters.setdefault(counter["path"].partition(".")[0], []).append((dimension["name"], counter))
    return counters


@functools.cache
def _text_paths() -> frozenset[str]:
    # The objects of other SDKs repeat their whole text at these paths of Cohere's and Mistral's events.
    repeated = {"text", "content", "content.text", "arguments"}
    return frozenset(path for each in data()["formats"].values() for path in each["stream_text"]) - repeated


@functools.cache
def _token_names() -> frozenset[str]:
    """Returns the dimensions that take qualifiers."""
    return frozenset((*COUNTS, *(each["name"] for each in data()["billing"]["dimensions"] if "from" in each)))
