"""Resource definitions for common providers, with pacing and feedback that suit saturation.

    client.resources.put("openai/gpt-4o", ratequeue.presets.openai(rpm=500, tpm=90_000))

Each argument becomes the limit of the same name: ``rpm`` and ``rpd`` are requests per minute and day, ``tpm`` and ``tpd``
tokens, ``itpm`` and ``otpm`` input and output tokens per minute. A number is a ceiling, below which the resource follows the
provider. Without any, the resource has all the limits and finds their quotas:

    client.templates.put("openai", ratequeue.presets.openai(), match="openai/*")
"""

from __future__ import annotations

import copy
from collections.abc import Mapping
from typing import Any, Optional, cast

from ._core.resource import OPEN_QUOTA, ResourceSettings
from ._core.wire import LOAD_MAX, is_integer
from ._providers.profiles import data
from .errors import ConfigurationError

__all__ = ["anthropic", "azure", "bedrock", "gemini", "groq", "openai"]

_MINUTE_MS = 60_000


def openai(
    *, rpm: Optional[int] = None, tpm: Optional[int] = None, rpd: Optional[int] = None, tpd: Optional[int] = None
) -> ResourceSettings:
    """Returns a resource for a model of OpenAI or of a compatible server."""
    return _expand("openai", rpm=rpm, tpm=tpm, rpd=rpd, tpd=tpd)


def azure(*, rpm: Optional[int] = None, tpm: Optional[int] = None) -> ResourceSettings:
    """Returns a resource for a deployment of Azure OpenAI."""
    return _expand("azure", rpm=rpm, tpm=tpm)


def anthropic(*, rpm: Optional[int] = None, itpm: Optional[int] = None, otpm: Optional[int] = None) -> ResourceSettings:
    """Returns a resource for a model of Anthropic."""
    return _expand("anthropic", rpm=rpm, itpm=itpm, otpm=otpm)


def bedrock(*, rpm: Optional[int] = None, tpm: Optional[int] = None) -> ResourceSettings:
    """Returns a resource for a model of Amazon Bedrock, which sends no quotas in its headers."""
    return _expand("bedrock", rpm=rpm, tpm=tpm)


def gemini(*, rpm: Optional[int] = None, tpm: Optional[int] = None, rpd: Optional[int] = None) -> ResourceSettings:
    """Returns a resource for a Gemini model. ``tpm`` counts only input tokens, and ``rpd`` resets at midnight Pacific time."""
    return _expand("gemini", rpm=rpm, tpm=tpm, rpd=rpd)


def groq(
    *, rpm: Optional[int] = None, tpm: Optional[int] = None, rpd: Optional[int] = None, tpd: Optional[int] = None
) -> ResourceSettings:
    """Returns a resource for a model of Groq."""
    return _expand("groq", rpm=rpm, tpm=tpm, rpd=rpd, tpd=tpd)


def _expand(name: str, **quotas: Optional[int]) -> ResourceSettings:
    preset = copy.deepcopy(data("presets.json")["presets"][name])
    given = {limit: quota for limit, quota in quotas.items() if quota is not None}
    limits = {}
    for limit, quota in (given or dict.fromkeys(preset["limits"], OPEN_QUOTA)).items():
        if not is_integer(quota, 1, LOAD_MAX):
            raise ConfigurationError(f"{limit} is {quota!r}: expected an integer from 1 to 2**53")
        limits[limit] = _limit(preset["limits"][limit], int(quota))
    return cast(ResourceSettings, {"limits": limits, **preset["settings"]})


def _limit(entry: Mapping[str, Any], quota: int) -> dict[str, Any]:
    """Returns a limit of a preset with its quota."""
    limit = {**entry, "quota": quota}
    if "burst_ms" in limit:
        limit["burst"] = max(1, quota * limit.pop("burst_ms") // limit["window_ms"])
    if limit.get("window_ms") == _MINUTE_MS:
        limit["preset_burst"] = limit["burst"]
    return limit
