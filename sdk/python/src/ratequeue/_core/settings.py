"""Client settings, from arguments and the environment."""

from __future__ import annotations

import functools
import ipaddress
import os
import posixpath
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Callable, Literal, Optional, Union
from urllib.parse import unquote, urlsplit

from .._version import __version__
from ..errors import ConfigurationError
from .credentials import ApiKey, Trust
from .durations import Duration
from .environment import switch, variable
from .local import Local
from .log import warn_once
from .wire import check_retry_timeout

DEFAULT_ADDRESS = "127.0.0.1:7600"
OFF = "off"
"""The URL with which a client grants everything itself."""
URLS_MAX = 64
RETRY_TIMEOUT = 20.0
"""Default seconds for which a request is retried. Well within the 60 s for which the server retains an idempotency key."""
TRY_RETRY_TIMEOUT = 1.0
"""Default ``retry_timeout`` of ``try_acquire``."""

_HOST_NAME = re.compile(r"[a-z0-9._~-]+")
_ADDRESS = re.compile(r"(\[.*\]|[0-9]+(\.[0-9]+){3})(:.*)?")
_PORTS = {"http": 80, "https": 443}
_BASE_PATH = re.compile(r"(/(?!v\d+(/|\Z))[\w.~-]+)*\Z", re.ASCII)

Urls = Union[str, Sequence[str], None]
CaFile = Union[str, "os.PathLike[str]", None]
OnUnavailable = Union[Literal["deny", "allow"], Local]
OnWait = Callable[[int, float], Any]


@dataclass(frozen=True)
class Settings:
    """Validated settings. They hold no process state, so they can be pickled and shared between clients."""

    urls: tuple[str, ...]
    api_key: ApiKey = field(repr=False)
    retry_timeout: float
    on_unavailable: OnUnavailable
    trust: Trust
    tracer: Any
    proxy: Optional[str] = field(default=None, repr=False)
    background_release: bool = False

    @functools.cached_property
    def uses_tls(self) -> bool:
        return any(url.startswith("https:") for url in self.urls)

    @functools.cached_property
    def is_off(self) -> bool:
        return self.urls == (OFF,)

    @property
    def headers(self) -> dict[str, str]:
        headers = {"content-type": "application/json", "user-agent": f"ratequeue-python/{__version__}"}
        if self.api_key.value:
            headers["authorization"] = f"Bearer {self.api_key.value}"
        return headers

    def __deepcopy__(self, memo: object) -> Settings:
        return self

    def __getstate__(self) -> dict[str, Any]:
        # A tracer belongs to its process. The copy uses the global tracer provider of the process that loads it.
        return vars(self) if type(self.tracer).__name__ == "NoOpTracer" else {**vars(self), "tracer": None}


def settings(
    base_url: Urls,
    api_key: Optional[str],
    retry_timeout: Duration,
    on_unavailable: OnUnavailable,
    verify: Any,
    tracer: Any,
    proxy: Optional[str] = None,
    ca: CaFile = None,
    background_release: Optional[bool] = None,
) -> Settings:
    """Validates the arguments of a client. Raises :class:`ConfigurationError`."""
    retry_timeout = check_retry_timeout(retry_timeout)
    ca = ca or variable("RATEQUEUE_CA")
    has_ca = ca is not None or not isinstance(verify, bool)
    found = urls(base_url, "https" if has_ca else "http")
    for url in found:
        if has_ca and url.startswith("http:"):
            warn_once(
                ("plain", url), "a CA is configured, but %s does not use TLS: requests are sent in plain text", url
            )

    if not any(url.startswith("https:") for url in found):
        trust = Trust(None, False)
    elif ca is not None and verify is True:
        trust = Trust(ca, True)
        # Report an unreadable file now, not at the first request.
        trust.context()
    else:
        trust = Trust(None, verify)

    if found == (OFF,):
        api_key = None  # The machine that runs a program's tests need not have the key's file.
    elif api_key is None:
        api_key = variable("RATEQUEUE_API_KEY")
    if proxy is not None:
        import httpx

        try:
            httpx.Proxy(proxy)
        except (ValueError, TypeError, AttributeError, httpx.InvalidURL):
            raise ConfigurationError("proxy: expected a URL such as http://proxy.example:3128") from None
    if background_release is None:
        background_release = switch("RATEQUEUE_BACKGROUND_RELEASE")
    if not isinstance(background_release, bool):
        raise ConfigurationError(f"background_release is {background_release!r}: expected True or False")
    on_unavailable = check_on_unavailable(on_unavailable)
    return Settings(found, ApiKey(api_key), retry_timeout, on_unavailable, trust, tracer, proxy, background_release)


def names_off(base_url: Urls) -> bool:
    """Returns True if a client with this argument is switched off."""
    return [part.lower() for part in split_urls(base_url or variable("RATEQUEUE_URL") or "")] == [OFF]


def split_urls(base_url: Union[str, Sequence[str]]) -> tuple[str, ...]:
    """Splits ``base_url`` into its parts without interpreting them."""
    try:
        return tuple(part.strip() for part in (base_url.split(",") if isinstance(base_url, str) else base_url))
    except (TypeError, AttributeError):
        raise ConfigurationError(f"base_url: expected 1 to {URLS_MAX} URLs, as a list or comma-separated") from None


def urls(base_url: Urls, default_scheme: str = "http") -> tuple[str, ...]:
    """Returns the normalized node URLs from the argument, from ``RATEQUEUE_URL``, or the default."""
    if base_url is None:
        base_url = variable("RATEQUEUE_URL") or DEFAULT_ADDRESS
    found = tuple(dict.fromkeys(_url(part, default_scheme) for part in split_urls(base_url) if part))
    if not 1 <= len(found) <= URLS_MAX:
        raise ConfigurationError(f"base_url: expected 1 to {URLS_MAX} URLs")
    if OFF in found and len(found) > 1:
        raise ConfigurationError("base_url: expected either off or the URLs of nodes")
    return found


def _url(text: str, default_scheme: str) -> str:
    if text.lower() == OFF:
        return OFF
    # Checked first, so that no later message shows a password.
    if "@" in text:
        raise ConfigurationError("base_url must not contain a user or a password: pass api_key instead")

    try:
        address, path = _origin_and_path(text if "://" in text else f"{default_scheme}://{text}")
    except ValueError:
        raise ConfigurationError(
            f"invalid node URL {text!r}: expected http://127.0.0.1:7600 or 127.0.0.1:7600, several separated by commas"
        ) from None

    # The client appends /v1/..., so a trailing /v1 is dropped. What precedes it is a reverse proxy's path prefix.
    base = path.rstrip("/").removesuffix("/v1")
    for part, given in (("query", "?" in text), ("fragment", "#" in text), ("path", not _BASE_PATH.match(base))):
        if given:
            raise ConfigurationError(f"base_url has an unsupported {part}: use {address}, the client adds the rest")
    return address + base


def _origin_and_path(text: str) -> tuple[str, str]:
    """Returns the origin as nodes advertise it, in lower case and without a default port. Raises ValueError."""
    url = urlsplit(text)
    host = (url.hostname or "").lower()
    if not host.isascii():
        # The standard library has only the older IDNA, which maps some names to other hosts.
        import idna

        host = idna.encode(host).decode()
    is_address = _ADDRESS.fullmatch(url.netloc)
    if is_address and ipaddress.ip_address(host).version == 6:
        host = f"[{host}]"
    if (
        url.scheme not in _PORTS
        or url.port == 0
        or not text.isprintable()
        or not (is_address or _HOST_NAME.fullmatch(host))
    ):
        raise ValueError(text)
    port = "" if url.port in (None, _PORTS[url.scheme]) else f":{url.port}"
    return f"{url.scheme}://{host}{port}", unquote(posixpath.normpath(url.path or "/"))


def check_on_unavailable(choice: OnUnavailable) -> OnUnavailable:
    if isinstance(choice, Local) or (isinstance(choice, str) and choice in ("deny", "allow")):
        return choice
    raise ConfigurationError(f"on_unavailable is {choice!r}: expected 'deny', 'allow' or ratequeue.local(fraction)")
