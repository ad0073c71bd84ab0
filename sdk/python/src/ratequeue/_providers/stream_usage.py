"""Asks an OpenAI-format chat stream for its usage, and hides the added chunk from the application.

That chunk has no choices, so it would break a program that reads ``choices[0]`` of every chunk.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any, Optional
from urllib.parse import urlsplit

from .profiles import data, is_within, parse
from .request import ProviderRequest

EVENT_MAX = 64 << 10
"""Bytes of an incomplete event that are held back."""
_USAGE = re.compile(rb'"usage"\s*:\s*\{')
_AFTER_EVENT = re.compile(rb"(?<=\n\n)|(?<=\n\r\n)")


def options_for(request: ProviderRequest, url: str, headers: Mapping[str, Any]) -> Optional[dict[str, Any]]:
    """Returns the ``stream_options`` that ask for the usage, or None if the request must stay as it is."""
    rules = data()["stream_usage"]
    if request.profile["format"] != rules["format"] or not request.is_post_to([rules["path"]]):
        return None
    body = request.json or {}
    options = {} if body.get("stream_options") is None else body["stream_options"]
    if body.get("stream") is not True or not isinstance(options, dict) or options.get("include_usage") is not None:
        return None
    if any(is_within(request.host, host) for host in rules["except_hosts"]):
        return None
    is_fixed = request.encoding not in ("", "identity") or _is_signed(url, headers)
    return None if is_fixed else {**options, "include_usage": True}


def _is_signed(url: str, headers: Mapping[str, Any]) -> bool:
    rules = data()["stream_usage"]
    texts = (urlsplit(url).query, str(headers.get("authorization", "")))
    has_header = any(part in str(name).lower() for name in headers for part in rules["signed_headers"])
    return has_header or any(rules["signed_text"] in text.lower() for text in texts)


def body_with(request: ProviderRequest, options: Mapping[str, Any]) -> bytes:
    """Returns the request's body with these ``stream_options``."""
    body, raw = request.json or {}, request.raw.strip()
    # A long prompt is not encoded again, if that can be avoided.
    if "stream_options" not in body and raw.startswith(b"{") and raw.endswith(b"}"):
        return b'%s,"stream_options":%s}' % (raw[:-1], json.dumps(options).encode())
    return json.dumps({**body, "stream_options": options}).encode()


def error_bytes(status: int) -> int:
    """Returns how many bytes of a response's body :func:`is_rejection` needs."""
    rules = data()["stream_usage"]
    return int(rules["error_bytes"]) if status in rules["statuses"] else 0


def is_rejection(status: int, body: bytes) -> bool:
    """Returns True if a response blames the request for the usage."""
    return any(text.encode() in body[: error_bytes(status)] for text in data()["stream_usage"]["contains"])


class UsageFilter:
    """Removes the usage chunk from server-sent events. Every other event passes as soon as it is complete."""

    def __init__(self) -> None:
        self._held = b""

    def push(self, chunk: bytes) -> bytes:
        """Takes the next part of the decoded body, and returns the bytes to pass on."""
        text = self._held + chunk
        end = max(
            (found + len(blank) for blank in (b"\n\n", b"\n\r\n") if (found := text.rfind(blank)) >= 0), default=0
        )
        if len(text) - end > EVENT_MAX:
            # The last bytes may be the start of the empty line.
            end = len(text) - 2
        self._held = text[end:]
        return _without_usage(text[:end])

    def flush(self) -> bytes:
        """Returns what is left at the end of the body."""
        held, self._held = self._held, b""
        return _without_usage(held)


def _without_usage(events: bytes) -> bytes:
    if not _USAGE.search(events):
        return events
    return b"".join(event for event in _AFTER_EVENT.split(events) if not any(map(_is_usage, event.split(b"\n"))))


def _is_usage(line: bytes) -> bool:
    chunk = parse(line[5:].strip()) if line.startswith(b"data:") and _USAGE.search(line) else None
    if not isinstance(chunk, dict):
        return False
    return isinstance(chunk.get("usage"), dict) and chunk.get("error") is None and chunk.get("choices") in (None, [])
