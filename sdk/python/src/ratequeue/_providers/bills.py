"""The bill of one HTTP attempt: the units that its provider has reported, and the guesses for the rest."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Optional

from .._billing import Bill, Billed, Items, is_billed_by_tokens, is_token
from .._core.wire import Load
from . import work
from .request import ProviderRequest
from .response import ProviderResponse


def of_exchange(
    request: ProviderRequest, response: Optional[ProviderResponse], load: Load, estimated: bool, guess: Optional[Billed]
) -> Optional[Items]:
    """Returns the complete bill of a request that may have been served, or None if the server prices its load."""
    if not is_billed_by_tokens(load):
        return None
    if not request.has_prompt:
        has_usage = response is not None and (response.usage.input or response.usage.output)
        keeps_load = response is None or bool(load and not has_usage)
    elif estimated or _runs_in_background(request, response):
        keeps_load = False
    else:
        # The text omits hidden reasoning, so it must not lower a load that the user gave as an upper bound.
        keeps_load = response is None or "input" not in _bill(response).counts or bool(load and response.lacks_usage)
    return None if keeps_load else complete(request, response, load, guess)


def complete(
    request: ProviderRequest, response: Optional[ProviderResponse], load: Load, guess: Optional[Billed]
) -> Items:
    """Returns the bill in the provider's own units, whatever the kind of load. ``guess`` replaces an unknown usage."""
    bill, text = _bill(response), 0 if response is None else response.text
    if work.unit(request) and not any(bill.counts.values()):
        known, guessed = work.units(request, bill.seconds)
        return bill.items(load, guessed, known)
    if _runs_in_background(request, response):
        charged = _by_count(load)
        prompt = 0 if "input" in bill.counts else charged.get("input", request.prompt.measured)
        return bill.items(
            load, {"input": prompt, "output": max(request.prompt.maximum or 0, text, charged.get("output", 0))}
        )
    if guess is not None and "input" not in bill.counts:
        return bill.items(load, {**guess, "output": max(0, guess["output"] - bill.counts.get("output", 0))})
    return bill.items(load, {"output": text})


def of_load(load: Load, used: Optional[Load]) -> Items:
    """Returns the units that the server prices if a release has no bill."""
    return Items({**_by_count(load), **_by_count(used or {})})


def repeated_load(request: ProviderRequest, response: ProviderResponse, load: Load, estimated: bool) -> Optional[Load]:
    """Returns the usage of a success that costs just its load. The server would take silence for an estimate."""
    if load == {}:
        return None
    if not request.format or load == 1:
        return load
    if estimated or request.has_prompt or not isinstance(load, Mapping) or any(map(is_token, load)):
        return None
    seconds = _bill(response).seconds if "seconds" in load and work.unit(request) == "seconds" else None
    return load if seconds is None else {**load, "seconds": seconds}


def _runs_in_background(request: ProviderRequest, response: Optional[ProviderResponse]) -> bool:
    """Returns True if the provider may go on to generate the request's maximum, and will never report it."""
    is_pending = response is None or (response.error is None and response.usage.output is None)
    return is_pending and request.has_prompt and request.prompt.background and bool(request.prompt.maximum)


def _bill(response: Optional[ProviderResponse]) -> Bill:
    return (response and response.bill) or Bill()


def _by_count(load: Load) -> dict[str, int]:
    """Returns the dimensions of a load, with the bill's names for input and output."""
    names = {"input_tokens": "input", "output_tokens": "output"}
    return {names.get(name, name): units for name, units in load.items()} if isinstance(load, Mapping) else {}
