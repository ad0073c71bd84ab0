"""Token usage in the responses of language models, as parsed JSON or as an SDK's objects."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Optional

from ._core.wire import Load
from ._providers.profiles import COUNT_MAX, count, data, named, select, utf8_length

# Dimension names that stand for input tokens, output tokens and their sum.
_INPUT = ("input_tokens", "prompt_tokens", "input", "prompt")
_OUTPUT = ("output_tokens", "completion_tokens", "output", "completion")
_TOTAL = ("total_tokens", "tokens", "total")
TOKEN_DIMENSIONS = (*_INPUT, *_OUTPUT, *_TOTAL)
DIMENSIONS_WITH_INPUT = (*_INPUT, *_TOTAL)
_LANGCHAIN_COUNTS_CACHED = ("openai", "azure_openai", "google_genai", "google_vertexai")


class Tally:
    """The usage of one response, collected from its body or from the events of its stream. None means unknown."""

    def __init__(self, input: Optional[int] = None, output: Optional[int] = None) -> None:
        self.input = input
        self.output = output
        self.output_reports = 0
        self._total: Optional[int] = None

    def add(self, response: Any, provider: Optional[str] = None) -> bool:
        """Reads an SDK's response or stream event, or an HTTP response. Returns True if it has usage."""
        response = unwrap(response)
        return self.read(response, _counts_cached(response) if provider is None else named(provider)["counts_cached"])

    def read(self, body: Any, counts_cached: bool, generates: bool = True) -> bool:
        """Reads a body or an event. Returns True if it has usage."""
        shapes = data()["usage"]
        for roots in ("roots", "input_only_roots"):
            for usage in select(body, *shapes[roots]):
                prompt, output, total = _counts(usage, generates)
                if (prompt, output, total) == (None, None, None):
                    continue
                free = 0 if counts_cached else first_sum(usage, shapes["cached"]) or 0
                if prompt is not None:
                    self.input = max(0, prompt - free)
                if output is not None and roots == "roots":
                    self.output = output
                    self.output_reports += 1
                if total is not None:
                    self._total = max(0, total - free)
                return True
        return False

    def used(self, load: Load) -> Optional[Load]:
        """Returns the usage in the form of ``load``, or None if nothing is known. Unknown parts keep their load."""
        if (self.input, self.output, self._total) == (None, None, None):
            return None
        known = min((self.input or 0) + (self.output or 0), COUNT_MAX)
        total = self._total if self._total is not None else None if None in (self.input, self.output) else known
        if isinstance(load, int):
            return max(load, known) if total is None else total

        amounts = {**dict.fromkeys(_INPUT, self.input), **dict.fromkeys(_OUTPUT, self.output)}
        amounts.update((name, max(load.get(name, 0), known) if total is None else total) for name in _TOTAL)
        return {name: charged if (amount := amounts.get(name)) is None else amount for name, charged in load.items()}


def used(response: Any, load: Load, provider: Optional[str] = None) -> Optional[Load]:
    """Returns the usage of one response in the form of ``load``, or None if it has none."""
    tally = Tally()
    tally.add(response, provider)
    return tally.used(load)


def text_size(event: Any, paths: Iterable[str]) -> int:
    """Returns the bytes of text in an event."""
    return sum(utf8_length(text) for text in select(event, *paths) if isinstance(text, str))


def is_last(event: Any) -> bool:
    """Returns True if an event states that the generation has ended."""
    return next(select(event, *data()["usage"]["final"]), None) is not None


def _counts(usage: Any, generates: bool) -> tuple[Optional[int], Optional[int], Optional[int]]:
    """Returns the input, the output and the total of a usage object."""
    shapes = data()["usage"]
    prompt, output = with_parts(usage, shapes["input"]), with_parts(usage, shapes["output"])
    total = first_sum(usage, shapes["total"])
    if not generates and prompt is None and output is None:
        prompt = total
    if prompt is not None and total is not None and total >= prompt:
        # Some providers count reasoning or audio only in the total.
        output = max(output or 0, total - prompt)
    return prompt, output, total


def with_parts(usage: Any, alternatives: list[list[str]]) -> Optional[int]:
    """Returns a count of a usage object, or its sum over the object's iterations if that is larger."""
    own, summed = first_sum(usage, alternatives), 0
    for part in select(usage, data()["usage"]["parts"] + ".*"):
        summed += first_sum(part, alternatives) or 0
    return min(summed, COUNT_MAX) if summed > (own or 0) else own


def first_sum(usage: Any, alternatives: list[list[str]]) -> Optional[int]:
    """Adds up the first alternative whose first path has a count."""
    for paths in alternatives:
        if (amount := count(usage, paths[0])) is not None:
            for path in paths[1:]:
                amount += count(usage, path) or 0
            return min(amount, COUNT_MAX)
    return None


def unwrap(response: Any) -> Any:
    """Returns the body in an HTTP response, an SDK's raw response or an event of OpenAI's ``stream`` helper.

    Returns anything else unchanged.
    """
    if getattr(response, "type", None) == "chunk":
        return getattr(response, "chunk", response)
    if next(select(response, *data()["usage"]["roots"]), None) is not None:
        return response
    http = getattr(response, "http_response", response)
    if not (hasattr(http, "status_code") and callable(getattr(http, "json", None))):
        return response
    try:
        return http.json()
    except Exception:  # Each HTTP library has its own errors for an unread or invalid body.
        return None


def _counts_cached(response: Any) -> bool:
    """Infers from a response whether its provider counts cached tokens against its limits."""
    if next(select(response, "usage_metadata.input_token_details"), None) is not None:
        return next(select(response, "response_metadata.model_provider"), None) in _LANGCHAIN_COUNTS_CACHED
    # These fields mark Groq, and Anthropic behind LiteLLM.
    return next(select(response, "x_groq", "usage.cache_read_input_tokens"), None) is None
