"""The model of a request, and the size of its prompt."""

from __future__ import annotations

import copy
import functools
import re
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple, Optional
from urllib.parse import unquote, urlsplit

from . import bedrock
from .compression import decompress
from .profiles import COUNT_MAX, Profile, count, data, parse, select, tokens, utf8_length

_FORM_MODEL = re.compile(rb'form-data; ?name=(?:"model"|model)\r\n(?:[^\r\n]+\r\n){0,4}\r\n([^\r\n]{1,256})\r\n')


class Prompt(NamedTuple):
    """The properties of a request that its estimate depends on."""

    measured: int
    """The tokens in the request's text."""
    maximum: Optional[int]
    """The most output tokens, over all choices."""
    cached: bool
    hidden_input: bool
    background: bool = False
    """True if the provider continues to generate after the response has ended."""


class ProviderRequest:
    """A request as its provider sees it. The body is parsed only when it is needed.

    ``form_model`` is the model of a multipart form whose ``body`` is not available. ``encoding`` is the body's
    ``Content-Encoding``, and ``length`` its ``Content-Length``.
    """

    def __init__(
        self,
        profile: Profile,
        method: str,
        url: str,
        body: bytes,
        form_model: Optional[str] = None,
        encoding: str = "",
        length: str = "",
    ) -> None:
        parts = urlsplit(url)
        self.profile = profile
        self.format: Mapping[str, Any] = data()["formats"].get(profile["format"], {})
        self.host = parts.hostname
        self.method = method
        self._post = method == "POST"
        self._path = unquote(parts.path)
        self.raw = body
        self._length = length
        self.encoding = encoding.strip().lower()
        self._form_model = form_model
        may_prompt = self._post and not self.is_post_to(data()["estimate"]["not_prompts"])
        endpoints, any_last_segment = tuple(self.format.get("generate", ())), self._path.rpartition("/")[0] + "/*"
        self.generates = may_prompt and (self._path.endswith(endpoints) or any_last_segment.endswith(endpoints))
        self.has_prompt = self.generates or (may_prompt and self.is_post_to(self.format.get("embed", ())))
        self.may_have_usage = self._post and bool(self.format) and not self.is_post_to(data()["usage"]["not_after"])

    def at(self, profile: Profile, url: str, own_model: bool = False) -> ProviderRequest:
        """Returns this request, which :attr:`has_prompt`, for another deployment of the same API."""
        prompt = self.prompt  # Measured once for all deployments.
        other = copy.copy(self)
        other.profile, other.host, other.prompt = profile, urlsplit(url).hostname, prompt
        if own_model:
            other.model = self._model_at(unquote(urlsplit(url).path)) or self.model
        return other

    def is_post_to(self, suffixes: Iterable[str]) -> bool:
        return self._post and self._path.endswith(tuple(suffixes))

    @property
    def is_free(self) -> bool:
        """True if the provider bills no tokens for the request."""
        if not self.format or self.has_prompt:
            return False
        return not self._post or self.is_post_to(data()["billing"]["free_after"])

    @property
    def is_limited_separately(self) -> bool:
        """True if the request does not count against its model's quotas."""
        return self.is_post_to(self.profile.get("limited_separately", ()))

    @property
    def reservation(self) -> Optional[Mapping[str, Any]]:
        """The profile's rule for reserving the maximum output at this endpoint."""
        rules: Iterable[Mapping[str, Any]] = self.profile.get("reserves", ()) if self._post else ()
        for rule in rules:
            if self._path.endswith(rule["path"]):
                return rule
        return None

    @property
    def size(self) -> Optional[int]:
        """The bytes of the body, if they are known."""
        return len(self.raw) or (int(self._length) if re.fullmatch("[0-9]{1,15}", self._length) else None)

    @functools.cached_property
    def work(self) -> Optional[Mapping[str, Any]]:
        """The rule for a paid request whose load does not show its cost, such as speech or a batch."""
        for rule in data()["billing"]["work"]:
            if self.is_post_to(rule["paths"]) and rule.get("model", "") in (self.model or ""):
                return dict(rule)
        if self.is_post_to(self.format.get("outlasts", ())):
            # Only a stream lasts until the work has ended, and reports its usage.
            return None if (self.json or {}).get("stream") is True else {"priced_by": ["one"]}
        is_endless = self.generates and self.json is not None and self.prompt.background and not self.prompt.maximum
        return {"priced_by": []} if is_endless else None

    @property
    def model_or_unknown(self) -> Optional[str]:
        """The model that the request names. If it names none but makes a model work, the stand-in for that."""
        if self.model is None and (self.has_prompt or self.is_post_to(self.format.get("starts", ())) or self.work):
            return str(data()["billing"]["unknown_model"])
        return self.model

    @property
    def output_weight(self) -> int:
        """The number of times that the provider's quotas count each output token."""
        return bedrock.output_weight(self.model or "") if self.format and bedrock.serves(self.host, self._path) else 1

    def reserved_output(self, prompt: int) -> int:
        """Returns the output that :attr:`reservation` charges beside a prompt of this many tokens."""
        if self.reservation is None:
            return 0
        maximum = self.prompt.maximum or 0
        return maximum if self.reservation["rule"] == "sum" else max(0, maximum - prompt)

    @functools.cached_property
    def _body(self) -> bytes:
        return (self.encoding and decompress(self.raw, self.encoding)) or self.raw

    @functools.cached_property
    def json(self) -> Optional[dict[str, Any]]:
        parsed = parse(self._body)
        return parsed if isinstance(parsed, dict) else None

    @functools.cached_property
    def model(self) -> Optional[str]:
        return self._model_at(self._path) if self._post else None

    def _model_at(self, path: str) -> Optional[str]:
        rules = data()["estimate"]
        for prefix in self.profile.get("model_after", rules["model_after"]):
            found = prefix in path and re.search(re.escape(prefix) + "([^/:]+)", path)
            if found and (prefix != "/models/" or found[1] not in rules["not_models"]):
                return found[1]
        if self._body.startswith(b"--") and (field := _FORM_MODEL.search(self._body)):
            return field[1].decode(errors="replace")
        name = self._form_model or (self.json or {}).get("model")
        return name if name and isinstance(name, str) else bedrock.model_in(path)

    @functools.cached_property
    def prompt(self) -> Prompt:
        """Measures a request that :attr:`has_prompt`."""
        body = self.json
        if body is None:
            return Prompt(tokens(len(self._body)), None, cached=False, hidden_input=False)

        text, text_marked = _measure(select(body, *self.format["input"]), schema=False)
        schemas, schemas_marked = _measure(select(body, *self.format["schemas"]), schema=True)
        marked = text_marked or schemas_marked or body.get(data()["estimate"]["cache_key"]) is not None
        maximum = count(body, *self.format["max_output"], minimum=1)
        choices = count(body, *self.format["choices"], minimum=1) or 1
        return Prompt(
            tokens(text + schemas),
            None if maximum is None else min(maximum * choices, COUNT_MAX),
            cached=marked and not self.profile["counts_cached"],
            hidden_input=next(select(body, *self.format["hidden_input"]), None) is not None,
            background=body.get(data()["billing"]["background_key"]) is True,
        )


def _measure(values: Iterable[Any], schema: bool) -> tuple[int, bool]:
    """Returns the bytes of prompt in JSON values, and whether they have a cache marker.

    Encoded media is capped, because it is not billed by its length. The model sees all of a schema, including its keys.
    """
    rules = data()["estimate"]
    cap, cache_key = rules["binary_bytes"], rules["cache_key"]
    skip_keys, binary_keys = ((), ()) if schema else (set(rules["skip_keys"]), set(rules["binary_keys"]))
    size, marked, pending = 0, False, list(values)
    # The list grows while it is read.
    for value in pending:
        if type(value) is str:
            length = utf8_length(value)
            size += cap if length > cap and not schema and value.startswith("data:") else length
        elif type(value) is dict:
            marked = marked or value.get(cache_key) is not None
            size += utf8_length("".join(value)) if schema else 0
            for key, member in value.items():
                if key in binary_keys and type(member) is str and value.get("type") != "text":
                    size += min(utf8_length(member), cap)
                elif key not in skip_keys:
                    pending.append(member)
        elif type(value) is list:
            # Token ids are counted without a step for each.
            kinds = list(map(type, value))
            numbers = kinds.count(int)
            if numbers < len(value):
                numbers += kinds.count(float)
                pending += value
            size += rules["bytes_per_token"] * numbers
    return size, marked
