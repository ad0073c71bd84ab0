"""The part of a limited HTTP request that does not depend on the HTTP library."""

from __future__ import annotations

import inspect
import io
from collections.abc import Mapping
from contextvars import copy_context
from typing import Any, Callable, NamedTuple, Optional, Union
from urllib.parse import urlsplit

from .. import _limited
from .._core.names import example_of, has_model, needs_model, with_lane
from .._core.settings import names_off
from .._core.wire import check_load, check_name
from .._cost import Cost
from .._providers import bedrock, profiles
from .._providers.request import ProviderRequest
from .._release_info import OnRelease
from ..errors import ConfigurationError
from . import context, controls, layers, proxies
from .attempt import Attempt, Terms
from .outgoing import Outgoing
from .patches import shallow_copy

ERROR_BODY_MAX = 64 << 10
"""Bytes that are read of an error body that the application discards."""

ResourceOf = Union[str, Callable[[Any, Optional[str]], Optional[str]]]
"""A resource name, or a function of an HTTP request and its model that returns a name, or None for no lease."""


class Request(NamedTuple):
    """The argument of a function for the resource, ``load`` or ``lane``, for the libraries that have no request object."""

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
        resource: ResourceOf,
        load: Optional[_limited.LoadOf],
        provider: Optional[str],
        client: Any,
        options: Mapping[str, Any],
        cost: Optional[Cost],
        on_release: Optional[OnRelease],
    ) -> None:
        if isinstance(resource, (list, tuple)):
            raise ConfigurationError(f"{caller} takes one resource. For several deployments, use ratequeue.wrap_pool")
        if callable(resource):
            _limited.check_callback("resource", resource)
        else:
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
        """True for a URL of ``install``."""
        self.key = object()
        """Identifies the policy, and the copies that :meth:`standing_for` makes."""
        self._global_url: Optional[str] = None

    def standing_for(self, global_url: str) -> Policy:
        """Returns the policy for one request to another address of a provider."""
        policy: Policy = shallow_copy(self)
        policy._global_url = global_url
        return policy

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
        if self._global_url is not None and detected in ("http", "openai"):
            at_global_host = profiles.detect(self._global_url)
            if detected == "http" or profiles.named(at_global_host)["format"] == "openai":
                detected = at_global_host
        if detected == "http":
            # Any other request to Bedrock has had a load of 1, for which its resource may have been sized.
            is_by_model = self.installed or callable(self._resource) or has_model(self._resource)
            if is_by_model and bedrock.model_in(urlsplit(url).path):
                return "bedrock"
            return self.sdk or profiles.detect_by_agent(user_agent)
        # The URL may refine an SDK's provider, as for Groq behind the OpenAI SDK.
        return detected if self.sdk is None or (self.sdk == "openai" and detected in ("azure", "groq")) else self.sdk

    def has_prompt(self, original: Any, method: str, url: str) -> bool:
        """Returns True if a request generates or embeds."""
        return ProviderRequest(self._profile(controls.as_dict(original.headers), url), method, url, b"").has_prompt

    def _profile(self, headers: Mapping[str, str], url: str) -> profiles.Profile:
        return profiles.named(self.provider(url, headers.get("user-agent", "")))

    def plan(self, original: Any, method: str, url: str, body: bytes, form_model: Optional[str] = None) -> Outgoing:
        """Plans a request. It has no attempt if it has no resource, or lacks the model that the resource name needs."""
        # Some libraries scan all headers for each lookup.
        headers = controls.as_dict(original.headers)
        parts = (method, url, body, form_model, headers.get("content-encoding", ""), headers.get("content-length", ""))
        request, found = ProviderRequest(self._profile(headers, url), *parts), controls.find(headers)
        is_undetected = self._provider is None and request.profile is profiles.named("http")
        provider = self._provider_for_tokens(url) if is_undetected else "http"
        for_tokens = None if provider == "http" else ProviderRequest(profiles.named(provider), *parts)

        template = self._template(original, for_tokens or request)
        terms = self._terms(original, url, found, is_limited=template is not None)
        if template is None:
            is_off = names_off(self._address[0]) if self._client is None else self._client._core.settings.is_off
            return Outgoing(self.key, url, headers, found, terms, None, is_off)
        load = None if self._load is None else _limited.load_of(self._load, (original,), {})
        attempt = Attempt(request, with_lane(template, terms.options["lane"]), load, terms, for_tokens=for_tokens)
        attempt.is_undetected = is_undetected and load is None
        attempt.is_derived = self._global_url is not None
        return Outgoing(self.key, url, headers, found, terms, attempt)

    def _provider_for_tokens(self, url: str) -> str:
        own = profiles.detect(url, "detect_for_tokens")
        return profiles.detect(self._global_url, "detect_for_tokens") if own == "http" and self._global_url else own

    def _template(self, original: Any, request: ProviderRequest) -> Optional[str]:
        """Returns the resource name with its placeholders, or None if the request takes no lease."""
        resource = self._resource
        name = _checked_choice(resource(original, request.model_or_unknown)) if callable(resource) else resource
        return None if name is None or (needs_model(name) and request.model_or_unknown is None) else name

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


def _without_function(options: Mapping[str, Any]) -> dict[str, Any]:
    return {**options, "lane": None if callable(options.get("lane")) else options.get("lane")}


def _checked_choice(name: object) -> Optional[str]:
    """Validates the result of a function for the resource. Only None means no lease, so that a mistake lifts no limit."""
    if name is None:
        return None
    if isinstance(name, str) and name:
        check_name(example_of(name))
        return name
    if inspect.iscoroutine(name):
        name.close()
    raise ConfigurationError(f"the function for the resource returned {name!r}: expected a name, or None for no lease")
