"""The usage, the outcome and the remaining quota that a provider's response reports."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import timezone
from email.utils import parsedate_to_datetime
from typing import Any, Optional

from .._core.feedback import Outcome
from .._core.log import warn_once
from .._core.resource import window_ms
from .._usage import Tally
from .profiles import COUNT_MAX, parse_object, select, tokens, utf8_length
from .request import ProviderRequest

Limits = Mapping[str, Mapping[str, Any]]
BUFFER_MAX = 16 << 20
"""Maximum size in bytes of a body, or of one line of a stream, that is parsed."""
DELAY_MAX = 86_400.0
_NUMBER = re.compile(r"[0-9]+(\.[0-9]+)?")


class ProviderResponse:
    """Reads a response while it passes through. ``headers`` must find lowercase names."""

    def __init__(self, request: ProviderRequest, status: int, headers: Mapping[str, str]) -> None:
        self._profile = request.profile
        self._text_paths = request.format.get("stream_text", ())
        self._status = status
        self._headers = headers
        self._rules = [rule for rule in self._profile["rejections"] if status in rule["status"]]
        self._has_usage = request.has_usage and 200 <= status < 300
        self._is_stream = self._has_usage and "text/event-stream" in headers.get("content-type", "").lower()
        self.needs_error_body = status >= 400 and any("path" in rule for rule in self._rules)
        self.reading = self._has_usage or self.needs_error_body
        """False if the rest of the body is of no interest."""
        self.usage = Tally()
        self.outcome: Outcome = "ok"
        self._buffer = bytearray()
        self._text_bytes = 0
        self._ended = False
        self._error: Optional[dict[str, Any]] = None
        self._rule: Mapping[str, Any] = {}
        self.remaining = self._read_remaining()

    def _read_remaining(self) -> list[tuple[Mapping[str, Any], int]]:
        found = []
        for header in self._profile["headers"]:
            text = self._headers.get(header["name"])
            if text is None or text == "-1":  # Azure sends -1 for a limit that it does not track.
                continue
            if re.fullmatch("[0-9]{1,16}", text) and int(text) <= COUNT_MAX:
                found.append((header, int(text)))
            else:
                warn_once(header["name"], "ignoring the malformed header %s: %.40r", header["name"], text)
        return found

    def observed(self, limits: Limits) -> dict[str, int]:
        """Returns the remaining units that the headers report, by limit name."""
        return {
            name: remaining
            for header, remaining in self.remaining
            for name, window in _windows(limits, header["costs"]).items()
            if window <= header["window_ms"]
        }

    def exhausted(self, limits: Limits) -> dict[str, int]:
        """Returns 0 for each limit that the error in the body reports as used up."""
        rule = self._rule.get("exhausts")
        if rule is None:
            return {}
        return {name: 0 for name, window in _windows(limits, rule["costs"]).items() if window >= rule["window_ms"]}

    def feed(self, chunk: bytes) -> None:
        """Takes the next part of the decoded body."""
        if not self.reading:
            return
        self._buffer += chunk
        if self._is_stream and b"\n" in chunk:
            *lines, self._buffer = self._buffer.split(b"\n")
            for line in lines:
                self._read_line(line)
        if len(self._buffer) > BUFFER_MAX:
            self.give_up(f"it is larger than {BUFFER_MAX} bytes")

    def give_up(self, reason: str) -> None:
        warn_once(("response body", reason), "cannot read a response body, so its load stays charged: %s", reason)
        self.reading = False
        self._buffer.clear()

    def finish(self, eof: bool) -> None:
        """Sets :attr:`outcome` and :attr:`usage`. ``eof`` is False if the body was not read to its end."""
        if self._is_stream:
            self._read_line(self._buffer)
        elif self._status >= 400:
            self._classify(parse_object(bytes(self._buffer)))
        elif self.reading:
            self.usage.read(parse_object(bytes(self._buffer)), self._profile["counts_cached"])
        self._buffer.clear()

        if self.reading and self.outcome == "ok" and (eof or self._ended) and self.usage.output is None:
            if self._text_bytes:
                self.usage.output = tokens(self._text_bytes)
            else:
                warn_once("no usage", "a response has no usage in a known format, so its load stays charged")

    def _read_line(self, line: bytearray) -> None:
        if not line.startswith(b"data:"):
            return
        payload = bytes(line[5:]).strip()
        self._ended = self._ended or payload == b"[DONE]"
        event = parse_object(payload)
        if event is None:
            return
        if isinstance(event.get("error"), dict):
            self._classify(event)
        self.usage.read(event, self._profile["counts_cached"])
        self._text_bytes += sum(utf8_length(text) for text in select(event, *self._text_paths) if isinstance(text, str))

    def _classify(self, error: Optional[dict[str, Any]]) -> None:
        self._error = error
        self._rule = next((rule for rule in self._rules if self._matches(rule)), {})
        self.outcome = self._rule.get("outcome", "failed")

    def _matches(self, rule: Mapping[str, Any]) -> bool:
        if "header" in rule:
            value = self._headers.get(rule["header"])
            if value is None or value != rule.get("equals", value):
                return False
        if "path" not in rule:
            return True
        texts = [text for text in select(self._error, rule["path"]) if isinstance(text, str)]
        return any(part in text for part in rule["contains"] for text in texts)

    def retry_after(self, now: float) -> Optional[float]:
        """Returns the seconds that a throttled response asks to wait. ``now`` is the Unix time."""
        if self.outcome != "throttled":
            return None
        delay = self._delay(now)
        return None if delay is None else min(max(delay, 0.0), DELAY_MAX)

    def _delay(self, now: float) -> Optional[float]:
        if (milliseconds := _number(self._headers.get("retry-after-ms"))) is not None:
            return milliseconds / 1000
        if (text := self._headers.get("retry-after")) is not None:
            if (seconds := _number(text)) is not None:
                return seconds
            try:
                date = parsedate_to_datetime(text)
                return date.replace(tzinfo=date.tzinfo or timezone.utc).timestamp() - now
            except (TypeError, ValueError, OverflowError):
                warn_once("retry-after", "ignoring the malformed header retry-after: %.40r", text)
        if path := self._profile.get("retry_delay_path"):
            for value in select(self._error, path):
                if isinstance(value, str) and (seconds := _number(value.removesuffix("s"))) is not None:
                    return seconds
        reset = _number(self._headers.get(self._profile.get("reset_header", "")))
        return None if reset is None else reset - now


def _number(text: Optional[str]) -> Optional[float]:
    return float(text) if text is not None and _NUMBER.fullmatch(text) else None


def _windows(limits: Limits, costs: list[str]) -> dict[str, int]:
    """Returns the window of each rate limit that has one of the costs."""
    return {
        name: window
        for name, limit in limits.items()
        if limit.get("kind") == "rate" and limit.get("cost") in costs and (window := window_ms(limit)) is not None
    }
