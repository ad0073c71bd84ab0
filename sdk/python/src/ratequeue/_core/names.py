"""The encoding of ids, such as a tenant's, into lanes and parts of resource names."""

from __future__ import annotations

import numbers
from typing import Optional, Union
from urllib.parse import quote, unquote
from uuid import UUID

from ..errors import ConfigurationError

Id = Union[str, int, UUID]
"""Any text, an integer or a UUID."""

MODEL, LANE = "{model}", "{lane}"
"""The placeholders in the resource name of a limited request."""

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
    """Fills ``{lane}`` as the server does in a budget's name. Call it before ``{model}`` is filled, which may add braces."""
    return template.replace(LANE, "default" if lane is None else encode("lane", lane)) if LANE in template else template


def example_of(template: str) -> str:
    """Returns a name that a template can give, for validation. A value that is not text stays unchanged."""
    return with_lane(template, "lane").replace(MODEL, "model") if isinstance(template, str) else template
