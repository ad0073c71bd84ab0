"""The model and the estimated load of a request."""

from __future__ import annotations

import functools
import math
import re
from collections.abc import Iterable, Mapping
from typing import Any, Optional
from urllib.parse import unquote

from .._core.log import warn_once
from .._core.wire import Load
from .profiles import COUNT_MAX, Profile, count, data, parse_object, select, tokens, utf8_length


class ProviderRequest:
    """A request as its provider sees it. The body is parsed only when it is needed."""

    def __init__(self, profile: Profile, method: str, path: str, body: bytes) -> None:
        self.profile = profile
        self.format: Mapping[str, Any] = data()["formats"].get(profile["format"], {})
        self._post = method == "POST"
        self._path = unquote(path)
        self._body = body
        self._generates = self._is("generate")
        self.has_usage = self._generates or self._is("embed")
        self.averaged = False
        """True if :meth:`load` used the running average, because the request has no maximum output."""

    def _is(self, kind: str) -> bool:
        return self._post and self._path.endswith(tuple(self.format.get(kind, ())))

    @functools.cached_property
    def _json(self) -> Optional[dict[str, Any]]:
        return parse_object(self._body)

    def model(self) -> Optional[str]:
        if not self._post:
            return None
        for prefix in data()["estimate"]["model_after"]:
            if found := re.search(re.escape(prefix) + "([^/:]+)", self._path):
                return found[1]
        return next((model for model in select(self._json, "model") if isinstance(model, str)), None)

    def load(self, average_output: float) -> Load:
        if not self.has_usage:
            return {} if self.format else 1

        if self._json is None:
            warn_once("request body", "cannot parse a request body as JSON, so its load is estimated from its length")
            size = len(self._body)
        else:
            size = _size(select(self._json, *self.format["input"]))

        output = 0
        if self._generates:
            maximum = count(self._json, *self.format["max_output"], minimum=1)
            self.averaged = maximum is None
            choices = count(self._json, *self.format["choices"], minimum=1) or 1
            output = math.ceil(average_output) if maximum is None else maximum * choices
        return {"input": tokens(size), "output": min(output, COUNT_MAX - tokens(size))}


def _size(values: Iterable[Any]) -> int:
    """Returns the bytes of prompt in JSON values. Encoded media is capped: it is not billed by its length."""
    rules = data()["estimate"]
    size = 0
    pending: list[tuple[Optional[str], Any]] = [("", value) for value in values]
    while pending:
        key, value = pending.pop()
        if isinstance(value, str):
            binary = key in rules["binary_keys"] or value.startswith("data:")
            size += min(utf8_length(value), rules["binary_bytes"]) if binary else utf8_length(value)
        elif isinstance(value, dict):
            pending.extend(item for item in value.items() if item[0] not in rules["skip_keys"])
        elif isinstance(value, list):
            pending.extend((None, element) for element in value)
        elif key is None and type(value) in (int, float):
            size += rules["bytes_per_token"]
    return size
