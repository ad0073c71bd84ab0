"""Provider profiles, their detection, and the paths that they use to select values."""

from __future__ import annotations

import functools
import json
import pkgutil
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Optional
from urllib.parse import urlsplit

from ..errors import ConfigurationError

Profile = Mapping[str, Any]
COUNT_MAX = 2**53 - 1
URLS_MAX = 128
"""The number of URLs whose provider is cached."""
_decode = json.JSONDecoder().raw_decode


@functools.cache
def data(name: str = "providers.json") -> Mapping[str, Any]:
    parsed: Mapping[str, Any] = json.loads(pkgutil.get_data(__name__, name) or b"")
    return parsed


def named(provider: str) -> Profile:
    """Returns a provider's profile. Raises :class:`ConfigurationError` for an unknown name."""
    profiles: Mapping[str, Profile] = data()["providers"]
    if not isinstance(provider, str) or provider not in profiles:
        raise ConfigurationError(f"provider is {provider!r}: expected one of {', '.join(profiles)}")
    return profiles[provider]


@functools.lru_cache(maxsize=URLS_MAX)
def detect(url: str, table: str = "detect") -> str:
    """Returns the name of the provider that serves a URL."""
    parts = urlsplit(url)
    host, path = parts.hostname, parts.path
    for rule in data()[table]:
        has_path = rule.get("path", "") in path and path.endswith(rule.get("ends", ""))
        if has_path and ("host" not in rule or is_within(host, rule["host"])):
            return str(rule["provider"])
    return "http"


def detect_by_agent(user_agent: str) -> str:
    """Returns the name of the provider whose SDK has this ``User-Agent``."""
    for rule in data()["detect_by_agent"]:
        if user_agent.startswith(tuple(rule["starts"])) or any(part in user_agent for part in rule["contains"]):
            return str(rule["provider"])
    return "http"


def is_within(host: Optional[str], domain: str) -> bool:
    return f".{host}".endswith(f".{domain}")


def select(root: Any, *paths: str) -> Iterator[Any]:
    """Yields the values at dotted paths, in parsed JSON or in the attributes of an SDK's response object."""
    for path in paths:
        keys = _keys(path)
        if type(root) is not dict or keys[0] in root:
            yield from _descend(root, keys)


def members(root: Any, names: Collection[str]) -> Iterable[str]:
    """Returns the names at which :func:`select` may find a value."""
    return [name for name in root if name in names] if type(root) is dict else names


@functools.cache
def _keys(path: str) -> list[str]:
    return path.split(".")


@functools.cache
def tree(*paths: str) -> dict[str, Any]:
    """Merges paths for :func:`gather`. The empty key marks the end of a path."""
    root: dict[str, Any] = {}
    for path in paths:
        node = root
        for key in (*path.split("."), ""):
            node = node.setdefault(key, {})
    return root


def gather(value: Any, paths: dict[str, Any], found: list[Any]) -> list[Any]:
    """Appends the values at a tree of paths in parsed JSON. It visits only members that exist, unlike :func:`select`."""
    if "" in paths and value is not None:
        found.append(value)
    if type(value) is dict:
        for key in value:
            if key in paths:
                gather(value[key], paths[key], found)
    elif type(value) is list and "*" in paths:
        for element in value:
            gather(element, paths["*"], found)
    return found


def _descend(value: Any, keys: list[str]) -> Iterable[Any]:
    for index, key in enumerate(keys):
        if key == "*":
            elements = value if isinstance(value, list) else ()
            return [found for each in elements if each is not None for found in _descend(each, keys[index + 1 :])]
        if isinstance(value, (dict, Mapping)):
            value = value.get(key)
        else:
            value = None if isinstance(value, (str, list, int, float)) else getattr(value, key, None)
        if value is None:
            return ()
    return (value,)


def count(root: Any, *paths: str, minimum: int = 0) -> Optional[int]:
    """Returns the first valid count at the paths."""
    for value in select(root, *paths):
        if type(value) is int and minimum <= value <= COUNT_MAX:
            return value
    return None


def contains(root: Any, paths: Iterable[str], parts: Iterable[str]) -> bool:
    """Returns True if a string at one of the paths contains one of the parts."""
    return any(part in text for text in select(root, *paths) if isinstance(text, str) for part in parts)


def parse(text: bytes) -> Any:
    """Returns the JSON value in ``text``, or None if it is invalid."""
    try:
        # Most texts are an object in UTF-8, which needs none of the detection that ``json.loads`` does.
        if text[:2] == b'{"':
            decoded = text.decode("utf-8", "surrogatepass")
            value, end = _decode(decoded)
            return None if decoded[end:].strip(" \t\r\n") else value
        return json.loads(text)
    except (ValueError, RecursionError):
        return None


def utf8_length(text: str) -> int:
    return len(text) if text.isascii() else len(text.encode("utf-8", "surrogatepass"))


def tokens(size: int) -> int:
    """Estimates the tokens in ``size`` bytes of text."""
    return -(-size // int(data()["estimate"]["bytes_per_token"]))
