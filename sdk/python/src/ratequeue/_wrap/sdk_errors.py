"""RateQueue errors that pass through the retry loops of the OpenAI and Anthropic SDKs.

These SDKs retry any foreign exception from their HTTP client and report it as a connection error, but re-raise their own.
"""

from __future__ import annotations

import functools
import sys
from typing import Any

from ..errors import RateQueueError

_BASES = {"openai": "OpenAIError", "anthropic": "AnthropicError"}


def adopt(error: RateQueueError, package: str) -> None:
    """Makes ``error`` also an instance of the base error of an SDK, if that SDK is imported."""
    base = getattr(sys.modules.get(package), _BASES[package], None)
    if base is not None and not isinstance(error, base):
        error.__class__ = _combined(type(error), base)  # type: ignore[arg-type]


@functools.cache
def _combined(own: type[RateQueueError], base: type[Exception]) -> type[RateQueueError]:
    def reduce(error: RateQueueError) -> Any:
        # The combined class cannot be imported, so it is pickled as the RateQueue error.
        parts = own.__reduce__(error)
        return (own, *parts[1:]) if parts[0] is type(error) else parts

    return type(own.__name__, (own, base), {"__module__": own.__module__, "__reduce__": reduce})
