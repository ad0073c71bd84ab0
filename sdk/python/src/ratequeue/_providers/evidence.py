"""Reads from a response's rate-limit headers whether the provider counts ``max_tokens``.

A request has a prompt of 800 tokens and a maximum of 16,000. If its success leaves 800 tokens of the quota in use, the maximum
was not counted. If it is rejected while 9,000 are left, it was. Most responses show neither, because other requests use the
quota too.
"""

from __future__ import annotations

from collections.abc import Sequence

from .profiles import data
from .quotas import Quota
from .request import ProviderRequest

PROMPT_PARTS = 8
"""A reservation below the prompt divided by this is lost in the error of the prompt's size."""
MATCH_PARTS = 50
"""The tokens in use match a charge if they differ from it by at most the charge divided by this."""


def refutes(request: ProviderRequest, quotas: Sequence[Quota], prompt: int) -> bool:
    """Returns True if a success has used less than the midpoint of ``prompt`` and of its charge with a reservation."""
    charge = _distinct_charge(request, prompt)
    return any(2 * spent < prompt + charge for spent in _spent(quotas) if charge)


def suggests(request: ProviderRequest, quotas: Sequence[Quota]) -> bool:
    """Returns True if a success has used just its charge with a reservation, which may also be a coincidence."""
    charge = _distinct_charge(request, request.prompt.measured)
    return any(MATCH_PARTS * abs(spent - charge) <= charge for spent in _spent(quotas) if charge)


def confirms(request: ProviderRequest, quotas: Sequence[Quota]) -> bool:
    """Returns True if a 429 has left space for the prompt, but not for a reservation."""
    if lacks_tokens(request, quotas) or any(quota.remaining == 0 for quota in quotas):
        return False
    charge = _distinct_charge(request, request.prompt.measured)
    return any(quota.remaining < charge for quota in quotas if quota.unit == "tokens")


def lacks_tokens(request: ProviderRequest, quotas: Sequence[Quota]) -> bool:
    """Returns True if a 429 has left at most the prompt and a quarter more, which allows for the error of its size."""
    return any(4 * quota.remaining <= 5 * request.prompt.measured for quota in quotas if quota.unit == "tokens")


def _distinct_charge(request: ProviderRequest, prompt: int) -> int:
    """Returns the charge with a reservation, or 0 if headers cannot tell it from ``prompt``."""
    reserved = request.reserved_output(prompt)
    return prompt + reserved if reserved > max(data()["estimate"]["initial_output"], prompt // PROMPT_PARTS) else 0


def _spent(quotas: Sequence[Quota]) -> list[int]:
    return [quota.limit - quota.remaining for quota in quotas if quota.unit == "tokens" and quota.limit]
