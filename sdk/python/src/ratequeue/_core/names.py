"""The encoding of ids, such as a tenant's, into lanes and parts of resource names."""

from __future__ import annotations

import numbers
import re
from typing import Optional, Union
from urllib.parse import quote, unquote
from uuid import UUID

from ..errors import ConfigurationError

Id = Union[str, int, UUID]
"""Any text, an integer or a UUID."""

_LANE, _MODEL = (re.compile(r"\{" + name + r"(?:=([^{}=]+))?\}") for name in ("lane", "model"))
"""The placeholders in the resource name of a limited request. Each may have a fallback, as in ``{lane=default}``."""
LANE_REMEDY = (
    "Pass lane=, or use `with ratequeue.options(lane=...)`. A thread pool and a blocking FastAPI dependency lose the options: "
    "submit contextvars.copy_context().run, or use an async dependency."
)

_PUNCTUATION = "._:@/+=~[]-"


def name_part(value: Id) -> str:
    """Returns an id in the form in which it can be part of a resource name. It is also the server's name of that lane.

        ratequeue.acquire(f"user:{ratequeue.name_part(user_id)}")    # "auth0|123" becomes "auth0%7C123"

    An integer or a UUID becomes its usual text. Characters other than ``A-Z a-z 0-9 . _ : @ / + = ~ - [ ]``, including ``%``,
    are percent-encoded as UTF-8, so different texts stay different. ``lane=`` takes the id itself, and encodes it.

    Raises :class:`ConfigurationError` for empty text, invalid Unicode, or another type.
    """
    return encode("id", value)


def encode(kind: str, value: Id) -> str:
    if isinstance(value, UUID):
        return str(value)
    try:
        if isinstance(value, numbers.Integral) and not isinstance(value, bool):
            return str(int(value))
        if isinstance(value, str) and value:
            return quote(value, safe=_PUNCTUATION)
    except ValueError as error:
        raise ConfigurationError(f"invalid {kind}: {error}") from None
    raise ConfigurationError(f"invalid {kind} {value!r}: expected text that is not empty, an integer or a UUID")


def is_encoded(name: str) -> bool:
    """Returns True if ``name`` is the encoding of some text. Each text has only one, so ``a%2Fb`` is not."""
    return name.isascii() and quote(unquote(name), safe=_PUNCTUATION) == name


def with_lane(template: str, lane: Optional[Id]) -> str:
    """Fills ``{lane}`` as the server does in a budget's name. Call it before :func:`with_model`, which may add braces.

    Raises :class:`ConfigurationError` if there is neither a lane nor a fallback.
    """

    def value(placeholder: re.Match[str]) -> str:
        if lane is not None:
            return encode("lane", lane)
        if placeholder[1] is not None:
            return placeholder[1]
        raise ConfigurationError(
            f"{template}: the request has no lane. {LANE_REMEDY} For work without a tenant, write {{lane=default}}.",
            field="lane",
        )

    return _LANE.sub(value, template)


def has_model(template: str) -> bool:
    return _MODEL.search(template) is not None


def needs_model(template: str) -> bool:
    """Returns True if a name has ``{model}`` without a fallback."""
    return "{model}" in template


def with_model(template: str, model: Optional[str]) -> str:
    return _MODEL.sub(lambda placeholder: model or placeholder[1] or placeholder[0], template)


def example_of(template: str) -> str:
    """Returns a name that a template can give, for validation. A value that is not text stays unchanged."""
    if not isinstance(template, str):
        return template
    return with_model(with_lane(template.replace("{lane}", "lane"), None).replace("{model}", "model"), None)
