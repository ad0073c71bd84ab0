"""Resource definitions for common providers, with pacing, feedback and a maximum wait that suit saturation.

    client.resources.put("openai/gpt-4o", ratequeue.presets.openai(rpm=500, tpm=90_000))

Pass the provider's own numbers, at least one. Each argument becomes the limit of the same name: ``rpm`` and ``rpd`` are
requests per minute and day, ``tpm`` and ``tpd`` tokens, ``itpm`` and ``otpm`` input and output tokens per minute.
"""

from __future__ import annotations

import copy
from typing import Optional, cast

from ._core.resource import ResourceSettings
from ._core.wire import LOAD_MAX, is_integer
from ._providers.profiles import data
from .errors import ConfigurationError

__all__ = ["anthropic", "azure", "gemini", "groq", "openai"]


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
    limits = {}
    for limit, quota in quotas.items():
        if quota is None:
            continue
        if not is_integer(quota, 1, LOAD_MAX):
            raise ConfigurationError(f"{limit} is {quota!r}: expected an integer from 1 to 2**53")
        settings = limits[limit] = {**preset["limits"][limit], "quota": int(quota)}
        if "burst_ms" in settings:
            settings["burst"] = max(1, settings["quota"] * settings.pop("burst_ms") // settings["window_ms"])
    if not limits:
        raise ConfigurationError(f"the preset {name} needs at least one of {', '.join(quotas)}")
    return cast(ResourceSettings, {"limits": limits, **preset["settings"]})
