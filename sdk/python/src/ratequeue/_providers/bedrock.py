"""The parts of Amazon Bedrock's protocol that a profile cannot describe: its paths, usage headers and binary streams."""

from __future__ import annotations

import base64
import re
import struct
from collections.abc import Iterator, Mapping
from typing import Any, Optional

from .profiles import data, parse

STREAM_TYPE = "application/vnd.amazon.eventstream"
_PRELUDE, _CHECKSUM = 12, 4
_EXCEPTION = re.compile(rb":exception-type\x07\x00(.)", re.DOTALL)


def model_in(path: str) -> Optional[str]:
    """Returns the model id or ARN in a decoded path, or None if that is no path of Bedrock."""
    rules = data()["bedrock"]
    model, _, endpoint = path.partition(rules["model_after"])[2].rpartition("/")
    return model if model and f"/{endpoint}" in rules["endpoints"] else None


def serves(host: Optional[str], path: str) -> bool:
    return (host or "").startswith(data()["bedrock"]["host_starts"]) or model_in(path) is not None


def output_weight(model: str) -> int:
    """Returns the number of times that the quotas count each output token of a model, which AWS calls its burndown rate."""
    rules = data()["bedrock"]["output_weights"]
    return next((int(rule["weight"]) for rule in rules if any(part in model for part in rule["contains"])), 1)


def usage_in(headers: Mapping[str, str]) -> tuple[Optional[int], Optional[int]]:
    """Returns the input and the output that headers report. The bodies of many models have none."""
    names = data()["bedrock"]["usage_headers"]
    prompt, output = (re.fullmatch("[0-9]{1,15}", headers.get(names[each], "")) for each in ("input", "output"))
    return (int(prompt[0]), int(output[0]) if output else 0) if prompt else (None, None)


def take_events(buffer: bytearray, frame_max: int) -> Iterator[Any]:
    """Removes the complete frames from a buffer, and yields their events. Raises ValueError for a corrupt stream.

    A frame has its length, the length of its headers, a checksum, the headers, the payload and another checksum. The
    application's SDK verifies the checksums.
    """
    while len(buffer) >= _PRELUDE:
        length, headers_length = struct.unpack(">II", buffer[:8])
        payload_at = _PRELUDE + headers_length
        if not payload_at + _CHECKSUM <= length <= frame_max:
            raise ValueError("invalid frame length")
        if len(buffer) < length:
            return
        headers, payload = bytes(buffer[_PRELUDE:payload_at]), parse(bytes(buffer[payload_at : length - _CHECKSUM]))
        del buffer[:length]
        if found := _EXCEPTION.search(headers):
            yield {"error": {"type": headers[found.end() : found.end() + found[1][0]].decode(errors="replace")}}
        elif isinstance(payload, dict) and isinstance(payload.get("bytes"), str):
            yield parse(base64.b64decode(payload["bytes"]))
        else:
            yield payload
