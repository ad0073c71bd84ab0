"""The part of a limited HTTP request that does not depend on the HTTP library."""

from __future__ import annotations

import io
import re
from collections.abc import Mapping
from contextvars import copy_context
from typing import Any, NamedTuple, Optional
from urllib.parse import urlsplit

from .. import _limited
from .._core.log import warn_once
from .._core.names import example_of, has_model, needs_model, with_lane, with_model
from .._core.wire import check_load, check_name
from .._cost import Cost
from .._providers import bedrock, profiles
from .._providers.request import ProviderRequest
from .._release_info import OnRelease
from ..errors import ConfigurationError
from . import context, controls, layers, proxies
from .attempt import Attempt, Terms
from .outgoing import Outgoing

ERROR_BODY_MAX = 64 << 10
"""Bytes that are read of an error body that the application discards."""
_SDK_AGENT = re.compile("(?:Async)?(?:Azure)?(OpenAI|Anthropic)")


class Request(NamedTuple):
    """The argument of a function for ``load`` or ``lane``, for the libraries that have no request object."""

    method: str
    url: str
    headers: Mapping[str, Any]
    content: bytes


def content_of(body: Any) -> bytes:
    """Returns a request body that is in memory. A file or an iterator must not be consumed, and counts as empty."""
    if isinstance(body, io.BytesIO):
        return body.getvalue()[body.tell() :]
    if isinstance(body, str):
        return body.encode("utf-8", "surrogatepass")
    return bytes(body) if isinstance(body, (bytes, bytearray, memoryview)) else b""


def is_repeatable(body: Any) -> bool:
    """Returns True if a request body can be sent a second time."""
    return body is None or isinstance(body, (str, bytes, bytearray, memoryview))


class Policy:
    """The settings of one wrapped client, adapter or installed URL."""

    def __init__(
        self,
        caller: str,
        resource: str,
        load: Optional[_limited.LoadOf],
        provider: Optional[str],
        client: Any,
        options: Mapping[str, Any],
        cost: Optional[Cost],
        on_release: Optional[OnRelease],
    ) -> None:
        if isinstance(resource, (list, tuple)):
            raise ConfigurationError(f"{caller} takes one resource. For several deployments, use ratequeue.wrap_pool")
        check_name(example_of(resource))
        if load is not None and not callable(load):
            check_load("load", load)
        if provider is not None:
            profiles.named(provider)
        if client is not None and not (hasattr(client, "_as_async") or hasattr(client, "_as_sync")):
            raise ConfigurationError(f"client is a {type(client).__name__}: expected a RateQueue Client or AsyncClient")
        self._resource = resource
        self._load = load
        self._provider = provider
        _limited.check_callback("cost", cost)
        self._cost = cost
        checked = _limited.checked(caller, options, shared=client is None)
        self._address = (checked.pop("base_url", None), checked.pop("api_key", None))
        self._options = context.with_callback(checked, on_release)
        self._client = client
        self.sdk: Optional[str] = None
        """The provider of the wrapped SDK, if there is one."""
        self.pooled = False
        """True for a member of a pool, which may be handed the lease for a request."""
        self.installed = False
        """True for a URL of ``install``, where only a request's headers show which SDK sent it."""

    def client(self, kind: type[Any], shared: Any) -> Any:
        """Returns the RateQueue client of a kind, blocking or asyncio. ``shared`` returns that kind's shared client."""
        if self._client is None:
            return shared(*self._address)
        if isinstance(self._client, kind):
            return self._client
        return self._client._as_async() if hasattr(self._client, "_as_async") else self._client._as_sync()

    def provider(self, url: str, user_agent: str = "") -> str:
        if self._provider is not None:
            return self._provider
        detected = profiles.detect(url)
        # Any other request to Bedrock has had a load of 1, for which its resource may have been sized.
        if (
            detected == "http"
            and (self.installed or has_model(self._resource))
            and bedrock.model_in(urlsplit(url).path)
        ):
            return "bedrock"
        if self.installed and detected == "http" and (sdk := _SDK_AGENT.match(user_agent)):
            return sdk[1].lower()
        # The URL may refine an SDK's provider, as for Groq behind the OpenAI SDK.
        return detected if self.sdk is None or (self.sdk == "openai" and detected in ("azure", "groq")) else self.sdk

    def has_prompt(self, original: Any, method: str, url: str) -> bool:
        """Returns True if a request generates or embeds."""
        return ProviderRequest(self._profile(original, url), method, url, b"").has_prompt

    def _profile(self, original: Any, url: str) -> profiles.Profile:
        return profiles.named(self.provider(url, str(original.headers.get("user-agent", ""))))

    def plan(
        self,
        original: Any,
        method: str,
        url: str,
        body: bytes,
        form_model: Optional[str] = None,
        streamed: bool = False,
    ) -> Outgoing:
        """Plans a request. It has no attempt if the resource name needs a model, and the request has none."""
        encoding, length = (str(original.headers.get(name, "")) for name in ("content-encoding", "content-length"))
        parts = (method, url, body, form_model, encoding, streamed, length)
        request, found = ProviderRequest(self._profile(original, url), *parts), controls.find(original.headers)
        is_limited = not needs_model(self._resource) or request.model_or_stand_in is not None
        terms = self._terms(original, url, found, is_limited)
        resource = with_lane(self._resource, terms.options["lane"]) if is_limited else None
        if resource is None or (has_model(resource) and _has_invalid_optional_model(request, resource)):
            self._warn_without_model(request)
            return Outgoing(self, url, original.headers, found, terms, None)
        load = None if self._load is None else _limited.load_of(self._load, (original,), {})
        attempt = Attempt(request, resource, load, terms)
        is_plain = load is None and self._provider is None and not request.format
        if is_plain and (provider := profiles.detect(url, "detect_for_tokens")) != "http":
            attempt.for_tokens = ProviderRequest(profiles.named(provider), *parts)
        return Outgoing(self, url, original.headers, found, terms, attempt)

    def _terms(self, original: Any, url: str, found: Mapping[str, str], is_limited: bool) -> Terms:
        """Combines an outer layer's tenant, the policy's options, those of ``options`` and the request's headers."""
        block, outer = context.current.get(), layers.outer()
        options = context.merged(self._options, block)
        on_release = options.pop("on_release", ())
        # A function for the lane need not expect a request that takes no lease, such as a GET.
        options = _limited.options_of(options, (original,), {}) if is_limited else _without_function(options)
        # An outer layer has removed the application's headers. For the proxy, it has added its own.
        named = outer[-1].controls if outer and (not found or proxies.is_known(url)) else controls.parse(found)
        if named:
            controls.check_agreement(named, options["lane"], options.get("metadata"))
            options = context.merged(options, named)
        if outer:
            inherited = outer[-1].options
            options["lane"] = inherited["lane"] if options["lane"] is None else options["lane"]
            options["metadata"] = {**(inherited.get("metadata") or {}), **(options.get("metadata") or {})}
        return Terms(options, named, on_release, self._cost, copy_context() if on_release or self._cost else None)

    def _warn_without_model(self, request: ProviderRequest) -> None:
        if request.method == "POST":
            # Two warnings, so that a file upload does not suppress the one for a prompt.
            kind, resource = "prompt" if request.has_prompt else "request", self._resource
            warn_once((kind, resource), "a %s has no model for %r, so it is not limited", kind, resource)


def _without_function(options: Mapping[str, Any]) -> dict[str, Any]:
    return {**options, "lane": None if callable(options.get("lane")) else options.get("lane")}


def _has_invalid_optional_model(request: ProviderRequest, resource: str) -> bool:
    model = request.model
    if model is not None and model.optional:
        try:
            check_name(with_model(resource, model.name))
        except ConfigurationError:
            return True
    return False
