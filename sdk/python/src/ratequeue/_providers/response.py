"""Reads the usage, the text and the error in a provider's response while it passes through."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any, Optional

from .._billing import Bill
from .._core.log import warn_once
from .._usage import Tally, is_last
from . import bedrock, rejections, totals
from .profiles import data, gather, parse, tokens, tree, utf8_length
from .request import ProviderRequest

BUFFER_MAX = 16 << 20
"""Maximum size in bytes of a body, or of one line of a stream, that is parsed."""
TAIL = 64 << 10
"""Bytes at the end of a larger one that are searched for its usage."""
BATCH_BYTES = 32 << 10
"""Bytes of a stream that are parsed together, which is several times as fast. Only the first event is needed at once."""
VECTOR_BYTES_MIN = 256
"""Size from which an array of numbers is left out of a response of embeddings before that is parsed."""
_DONE = (b"[DONE]\n", b"[DONE]\n\n", b"[DONE]\r\n", b"[DONE]\r\n\r\n")
_USAGE = re.compile(r'"(usage|usageMetadata)"\s*:\s*(?={)')


class ProviderResponse:
    """One response. ``headers`` must find lowercase names. Without ``wants_usage``, a successful body is not read."""

    def __init__(
        self, request: ProviderRequest, status: int, headers: Mapping[str, str], wants_usage: bool, priced: bool = False
    ) -> None:
        self._request = request
        self.status = status
        self.headers = headers
        content_type = headers.get("content-type", "").lower()
        self._is_framed = bedrock.STREAM_TYPE in content_type
        has_lines = any(kind in content_type for kind in data()["usage"]["json_lines"])
        self._event_prefix = b"" if has_lines else b"data:"
        events = self.has_events = self._is_framed or has_lines or "text/event-stream" in content_type
        readable = request.has_prompt or (request.may_have_usage and (events or "json" in content_type))
        has_usage = wants_usage and readable and 200 <= status < 300
        self.is_stream = has_usage and events
        self.needs_error_body = any("paths" in rule for rule in rejections.rules(request.profile, status))
        self.reading = has_usage or self.needs_error_body
        """False if the rest of the body is of no interest."""
        self.usage = Tally(*bedrock.usage_in(headers)) if has_usage else Tally()
        self.bill = Bill() if priced and has_usage else None
        if self.bill is not None:
            self.bill.read_headers(headers)
        self.error: Optional[Mapping[str, Any]] = None
        self.started = False
        """True after the first event."""
        self.finished = False
        """True after ``[DONE]``, or the end of the body."""
        self._buffer = bytearray()
        self._is_clipped = False
        self._text_bytes = 0
        self._is_output_final = False
        self._last_total: Optional[dict[str, Any]] = None
        """The latest event, if it reports the output."""
        self._is_total_unread = False
        self._roots = tree(*totals.report_paths())
        self._texts = tree(*request.format["stream_text"]) if self.is_stream else {}

    @property
    def text(self) -> int:
        """The tokens of text that have passed since the stream last reported its output."""
        return tokens(self._text_bytes)

    @property
    def has_counts(self) -> bool:
        """True if the provider has reported input or output."""
        return (self.usage.input, self.usage.output) != (None, None)

    @property
    def has_final_usage(self) -> bool:
        """True if the provider has reported all the usage of a prompt, and not only a running total."""
        if self.usage.input is None or not self._request.generates:
            return self.usage.input is not None
        has_ended = not self.is_stream or self._is_output_final or (self.finished and self.error is None)
        return self.usage.output is not None and has_ended

    @property
    def lacks_usage(self) -> bool:
        """True if the response to a prompt has finished without an error, and without the provider's count."""
        reported = self.usage.output if self._request.generates else self.usage.input
        return self._request.has_prompt and self.finished and self.error is None and reported is None

    def feed(self, chunk: bytes) -> None:
        """Takes the next part of the decoded body."""
        if not self.reading:
            return
        self._buffer += chunk
        if self.started and len(self._buffer) < BATCH_BYTES and not self._buffer.endswith(_DONE):
            return
        if self._is_framed or b"\n" in chunk or len(self._buffer) > BUFFER_MAX:
            self._read_events()
        if len(self._buffer) > BUFFER_MAX:
            del self._buffer[: -min(TAIL, BUFFER_MAX)]
            self._is_clipped = True

    def _read_events(self) -> None:
        """Takes the complete events of a stream out of the buffer."""
        if self.is_stream and self._is_framed:
            self._read_frames()
        elif self.is_stream:
            *lines, self._buffer = self._buffer.split(b"\n")
            for line in lines:
                if line or self._is_clipped:
                    self._read_line(line)
        self._read_last_total()

    def _read_frames(self) -> None:
        try:
            for event in bedrock.take_events(self._buffer, BUFFER_MAX):
                self._read_event(event)
        except ValueError:
            self._buffer.clear()
            self.give_up("its event stream is corrupt")

    def give_up(self, reason: str) -> None:
        self._read_events()
        warn_once(("response body", reason), "cannot read a response body, so its load stays charged: %s", reason)
        self.reading = False
        self._buffer.clear()

    def finish(self, eof: bool) -> None:
        """Reads what is buffered. ``eof`` is False if the body was not read to its end."""
        if self.is_stream:
            self._read_events()
            self._read_line(self._buffer)
            self._read_last_total()
        elif self._is_clipped:
            self._read_tail(self._buffer)
        elif self.reading:
            embeds = self._request.has_prompt and not self._request.generates and self.status < 300
            body = parse(_without_vectors(self._buffer) if embeds else bytes(self._buffer))
            for event in body if isinstance(body, list) else [body]:
                self._read_event(event)
        self._buffer.clear()
        self.finished = self.reading and (self.finished or eof)
        self.reading = False

    def _read_tail(self, tail: bytearray) -> None:
        """Reads the last usage object of a body or a line whose start was dropped."""
        self._is_clipped = False
        text = tail[-TAIL:].decode(errors="replace")
        try:
            found = list(_USAGE.finditer(text))[-1]
            self._read_event({found[1]: json.JSONDecoder().raw_decode(text, found.end())[0]})
        except (IndexError, ValueError, RecursionError):
            if not self.is_stream:
                self.give_up(f"it is larger than {BUFFER_MAX} bytes, and does not end with its usage")

    def _read_line(self, line: bytearray) -> None:
        if self._is_clipped:
            self._read_tail(line)
        elif line.startswith(self._event_prefix):
            payload = bytes(line[len(self._event_prefix) :]).strip()
            self.finished = self.finished or payload == b"[DONE]"
            self._read_event(parse(payload))

    def _read_event(self, event: Any) -> None:
        if not isinstance(event, dict):
            return
        if self._last_total is not None:
            if totals.supersedes(event, self._last_total):
                self._last_total, self._is_total_unread = event, True
                return
            self._read_last_total()
        self._count(event)

    def _read_last_total(self) -> None:
        if self._is_total_unread and self._last_total is not None:
            self._is_total_unread = False
            self._count(self._last_total)

    def _count(self, event: dict[str, Any]) -> None:
        self.started, self._last_total = True, None
        size = 0
        for text in gather(event, self._texts, []):
            size += utf8_length(text) if type(text) is str else 0
        has_only_text = self.is_stream and not gather(event, self._roots, []) and event.get("type") != "error"
        if not has_only_text and self._read_report(event):
            self._last_total = event if self.is_stream else None
            self._text_bytes = 0
            self._is_output_final = is_last(event) or bool(self.usage.output and not size)
        elif size:
            self._text_bytes += size
            self._is_output_final = False

    def _read_report(self, event: dict[str, Any]) -> bool:
        """Reads the error and the usage of an event. Returns True if it reports the output."""
        if self.error is None:
            self.error = rejections.error_in(event, self.status)
        if self.status >= 400:
            return False
        request, reports = self._request, self.usage.output_reports
        self.usage.read(event, request.profile["counts_cached"], request.generates)
        if self.bill is not None:
            self.bill.read(event, request.generates, is_body=not self.is_stream)
        return self.usage.output_reports > reports


def _without_vectors(body: bytearray) -> bytes:
    """Empties the long arrays of numbers in JSON text, which would take as long to parse as the SDK's whole call."""
    parts, kept, searched = [], 0, 0
    while (end := body.find(b"]", searched)) >= 0:
        start = body.rfind(b"[", searched, end) + 1
        # Text without a quote has no members, and does not leave the string that it may be in.
        if start and end - start >= VECTOR_BYTES_MIN and body.find(b'"', start, end) < 0:
            parts.append(body[kept:start])
            kept = end
        searched = end + 1
    return b"".join([*parts, body[kept:] if kept else body])
