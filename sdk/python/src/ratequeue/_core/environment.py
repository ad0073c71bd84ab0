"""Settings from environment variables and text files."""

from __future__ import annotations

import codecs
import os
from typing import Optional

from ..errors import ConfigurationError

BOM = "\ufeff"


def variable(name: str) -> Optional[str]:
    """Returns a variable without surrounding whitespace, or None if it is unset or blank."""
    return os.environ.get(name, "").strip() or None


def switch(name: str) -> bool:
    """Returns a variable that is off unless set. Raises :class:`ConfigurationError`."""
    text = variable(name) or "0"
    is_on = text.lower() in ("1", "true", "yes", "on")
    if not is_on and text.lower() not in ("0", "false", "no", "off"):
        raise ConfigurationError(f"{name} is {text!r}: expected 1 or 0")
    return is_on


def read_text(path: str, size_max: int) -> str:
    """Reads UTF-8, or UTF-16 with a byte order mark, and normalizes line ends. Raises OSError and ValueError."""
    with open(path, "rb") as file:
        data = file.read(size_max + 1)
    if len(data) > size_max:
        raise ValueError(f"it is larger than {size_max // 1024} KiB")
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    # Keys and certificates are ASCII, so a comment in another encoding does no harm. Joined files have a mark each.
    return data.decode("utf-16" if is_utf16 else "utf-8", "replace").replace(BOM, "").replace("\r\n", "\n")
