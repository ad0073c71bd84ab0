"""The prompt of a request, and the prompt caches of Anthropic and OpenAI."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from .settings import Json

PROMPT_KEYS = ("system", "instructions", "messages", "input", "contents", "content", "parts", "text")
CACHE_TTL_S = 300
MIN_CACHED_TOKENS = 1024
CACHE_STEP_TOKENS = 128


@dataclass
class Usage:
    input: int
    """Prompt tokens that were neither read from the cache nor written to it."""
    cache_write: int = 0
    cache_read: int = 0
    output: int = 0

    @property
    def counted_input(self) -> int:
        return self.input + self.cache_write


def pieces(value: Any) -> Iterator[str | None]:
    """Yield the texts of a prompt in order, and None after each block that has cache_control."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, list):
        for item in value:
            yield from pieces(item)
    elif isinstance(value, dict):
        for key in PROMPT_KEYS:
            yield from pieces(value.get(key))
        if value.get("cache_control"):
            yield None


class Prompt:
    def __init__(self, body: Json, bytes_per_token: float) -> None:
        self.text = ""
        self.prefixes: dict[int, int] = {}
        """The tokens of each prefix that may be cached, by its hash."""
        size = 0
        for piece in pieces(body):
            if piece is not None:
                self.text += piece
                size += len(piece.encode(errors="replace"))
            elif size >= MIN_CACHED_TOKENS * bytes_per_token:
                self.prefixes[hash(self.text)] = math.ceil(size / bytes_per_token)
        self.tokens = math.ceil(size / bytes_per_token)

    def mark_all_prefixes(self, bytes_per_token: float) -> None:
        """Make the prompt cacheable without cache_control, in OpenAI's steps."""
        for tokens in range(MIN_CACHED_TOKENS, self.tokens, CACHE_STEP_TOKENS):
            self.prefixes[hash(self.text[: int(tokens * bytes_per_token)])] = tokens


class Cache:
    """Retains each prefix that may be cached until five minutes after its last use."""

    def __init__(self) -> None:
        self._expiries: dict[int, float] = {}

    def usage(self, prompt: Prompt, now: float) -> Usage:
        hits = [tokens for key, tokens in prompt.prefixes.items() if self._expiries.get(key, 0) > now]
        read, cached = max(hits, default=0), max(prompt.prefixes.values(), default=0)
        return Usage(input=prompt.tokens - cached, cache_write=cached - read, cache_read=read)

    def store(self, prompt: Prompt, now: float) -> None:
        self._expiries = {key: expiry for key, expiry in self._expiries.items() if expiry > now}
        self._expiries.update(dict.fromkeys(prompt.prefixes, now + CACHE_TTL_S))
