"""The cost of a request beyond its load: the output that it may generate, and paid work that is not counted in tokens."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Optional

from .._billing import Billed
from .._core.wire import Load
from .estimates import Estimates
from .profiles import data
from .request import ProviderRequest


def acquire_fields(
    request: ProviderRequest, load: Load, estimated: bool, estimates: Estimates, lane: str
) -> dict[str, Any]:
    """Returns the ``earmark`` and the ``priced_by`` of an acquire, where it has them."""
    fields: dict[str, Any] = {}
    if earmark := _earmark(request, load, estimated, estimates, lane):
        fields["earmark"] = {name: min(units, data()["estimate"]["sample_max"]) for name, units in earmark.items()}
    if estimated and request.format and request.work:
        fields["priced_by"] = request.work["priced_by"]
    return fields


def _earmark(request: ProviderRequest, load: Load, estimated: bool, estimates: Estimates, lane: str) -> Billed:
    if not request.generates:
        characters = _characters(request) if estimated and unit(request) == "characters" else 0
        return {"characters": characters} if characters else {}
    name = next((name for name in ("output", "output_tokens") if isinstance(load, Mapping) and name in load), None)
    if name is None or not isinstance(load, Mapping):
        return {}
    prompt = request.prompt
    earmark = {name: prompt.maximum or max(data()["estimate"]["earmark_output"], estimates.usual_output(request, lane))}
    # A prompt that is expected in the cache may miss it.
    return {"input": prompt.measured, **earmark} if estimated and prompt.measured > 2 * load["input"] else earmark


def unit(request: ProviderRequest) -> Optional[str]:
    """Returns the dimension in which the request's work is billed, unless its response reports tokens."""
    return request.work.get("unit") if request.format and request.work else None


def units(request: ProviderRequest, seconds: Optional[int]) -> tuple[Billed, Billed]:
    """Returns the known and the guessed units of work that has a :func:`unit`. ``seconds`` is from its response."""
    if unit(request) == "characters":
        return {"characters": _characters(request)}, {}
    if seconds is not None:
        return {"seconds": seconds}, {}
    rules = data()["billing"]["seconds"]
    return {}, {"seconds": rules["default"] if request.size is None else -(-request.size // rules["bytes_per_second"])}


def _characters(request: ProviderRequest) -> int:
    text = (request.json or {}).get(data()["billing"]["characters"])
    return len(text) if isinstance(text, str) else 0
