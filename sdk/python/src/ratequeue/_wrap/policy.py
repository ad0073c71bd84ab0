"""The part of a limited HTTP request that does not depend on the HTTP library."""

from __future__ import annotations

import copy
import time
from collections.abc import Mapping
from typing import Any, Optional
from urllib.parse import urlsplit

from .. import _limited
from .._core.log import warn_once
from .._core.wire import Load, check_load, check_name
from .._lease import BaseLease
from .._providers import profiles
from .._providers.request import ProviderRequest
from .._providers.response import Limits, ProviderResponse
from ..errors import ConfigurationError
from . import context

MODEL = "{model}"
ERROR_BODY_MAX = 64 << 10
"""Bytes that are read of an error body that the application discards."""


class Policy:
    """The settings of one wrapped client or adapter, and its running average of output tokens."""

    def __init__(
        self,
        caller: str,
        resource: str,
        load: Optional[_limited.LoadOf],
        provider: Optional[str],
        client: Any,
        options: Mapping[str, Any],
    ) -> None:
        if isinstance(resource, (list, tuple)):
            raise ConfigurationError(f"{caller} takes one resource. For several deployments, use ratequeue.wrap_pool")
        check_name(resource.replace(MODEL, "model") if isinstance(resource, str) else resource)
        if load is not None and not callable(load):
            check_load("load", load)
        if provider is not None:
            profiles.named(provider)
        if client is not None and not (hasattr(client, "_as_async") or hasattr(client, "_as_sync")):
            raise ConfigurationError(f"client is a {type(client).__name__}: expected a RateQueue Client or AsyncClient")
        self._resource = resource
        self._load = load
        self._provider = provider
        self._options = _limited.checked(caller, options, shared=client is None)
        self._address = (self._options.pop("base_url", None), self._options.pop("api_key", None))
        self._client = client
        self._average_output = float(profiles.data()["estimate"]["initial_output"])
        self.sdk: Optional[str] = None
        """The provider of the wrapped SDK, if there is one."""
        self.pooled = False
        """True for a member of a pool, which may be handed the lease for a request."""

    def client(self, kind: type[Any], shared: Any) -> Any:
        """Returns the RateQueue client of a kind, blocking or asyncio. ``shared`` returns that kind's shared client."""
        if self._client is None:
            return shared(*self._address)
        if isinstance(self._client, kind):
            return self._client
        return self._client._as_async() if hasattr(self._client, "_as_async") else self._client._as_sync()

    def provider(self, url: str) -> str:
        if self._provider is not None:
            return self._provider
        detected = profiles.detect(url)
        # The URL may refine an SDK's provider, as for Groq behind the OpenAI SDK.
        return detected if self.sdk is None or (self.sdk == "openai" and detected in ("azure", "groq")) else self.sdk

    def attempt(self, original: Any, method: str, url: str, body: bytes) -> Optional[Attempt]:
        """Plans one HTTP attempt. Returns None if the resource name needs a model and the request has none."""
        request = ProviderRequest(profiles.named(self.provider(url)), method, urlsplit(url).path, body)
        resource = self._resource
        if MODEL in resource and not request.model():
            if method == "POST":
                warn_once(("no model", resource), "a request has no model for %r, so it is not limited", resource)
            return None
        given = self._load
        load = request.load(self._average_output) if given is None else _limited.load_of(given, (original,), {})
        options = _limited.options_of({**self._options, **context.current.get()}, (original,), {})
        return Attempt(self, request, resource, load, options)

    def record_output(self, tokens: int) -> None:
        # Not locked: a lost update only delays the average by one sample.
        self._average_output += (tokens - self._average_output) * profiles.data()["estimate"]["average_weight"]


class Attempt:
    """One HTTP attempt: its resource and load, and the feedback that its response gives to its lease."""

    def __init__(
        self, policy: Policy, request: ProviderRequest, resource: str, load: Load, options: dict[str, Any]
    ) -> None:
        self._policy = policy
        self._request = request
        self.resource = self.fill(resource)
        self.load = load
        self.options = options
        """The options of the acquire."""
        self.has_usage = request.has_usage
        # A load of 1 counts requests, so tokens must not be reported against it.
        self._counts_requests = load == 1 and bool(request.format)
        self._limits: Limits = {}
        self._finished = False
        self.response: Optional[ProviderResponse] = None

    def again(self) -> Attempt:
        """Returns the next attempt of the same request."""
        return Attempt(self._policy, self._request, self.resource, self.load, self.options)

    def on(self, resource: str, provider: str) -> Attempt:
        """Returns an attempt of the same request at another deployment of the same API."""
        request = copy.copy(self._request)
        request.profile = profiles.named(provider)
        return Attempt(self._policy, request, resource, self.load, self.options)

    def fill(self, resource: str) -> str:
        """Puts the request's model into a resource name."""
        return resource.replace(MODEL, self._request.model() or MODEL) if MODEL in resource else resource

    def receive(self, status: int, headers: Mapping[str, str]) -> ProviderResponse:
        self.response = ProviderResponse(self._request, status, headers)
        if self._counts_requests and status < 400:
            self.response.reading = False
        return self.response

    def observe(self, lease: BaseLease[Any], limits: Optional[Limits]) -> None:
        """Reports the rate-limit headers at once."""
        if limits is None:
            message = "cannot read the limits of %r, so the provider's rate-limit headers are not reported"
            warn_once(("no limits", self.resource), message, self.resource)
        self._limits = {
            name: limit for name, limit in (limits or {}).items() if not self._counts_requests or limit["cost"] == "one"
        }
        if self.response is not None and (observed := self.response.observed(self._limits)):
            lease.feedback(observed=observed)

    def finish(self, lease: BaseLease[Any], *, eof: bool = False, failed: bool = False) -> None:
        """Leaves the usage and the outcome for the release. Only the first call has an effect."""
        if self._finished:
            return
        self._finished = True
        response = self.response
        if response is None:
            lease.feedback(outcome="failed" if failed else "ok", defer=True)
            return

        response.finish(eof)
        outcome = "failed" if failed and response.outcome == "ok" else response.outcome
        lease.feedback(
            outcome=outcome,
            retry_after=response.retry_after(time.time()),
            observed=response.exhausted(self._limits),
            defer=True,
        )
        try:
            lease.feedback(used=response.usage.used(self.load), defer=True)
        except ConfigurationError as error:
            warn_once("invalid usage", "ignoring the usage in a response, so its load stays charged: %s", error)
            return
        if self._request.averaged and response.usage.output is not None:
            self._policy.record_output(response.usage.output)
