"""The part of a limited HTTP request that does not depend on the HTTP library."""

from __future__ import annotations

import functools
import io
import re
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple, Optional
from urllib.parse import urlsplit

from .. import _limited
from .._core.feedback import Ending, Feedback
from .._core.log import warn_once
from .._core.names import MODEL, example_of, with_lane
from .._core.responses import LeaseView
from .._core.state import Core
from .._core.wire import Load, Reservation, check_load, check_name, total, without_reservation
from .._lease import BaseLease
from .._providers import bedrock, profiles
from .._providers.estimates import Estimates
from .._providers.exchange import Exchange
from .._providers.request import ProviderRequest
from .._providers.response import ProviderResponse
from ..errors import ConfigurationError
from . import context

ERROR_BODY_MAX = 64 << 10
"""Bytes that are read of an error body that the application discards."""
_CONTROL_HEADERS = ("RateQueue-Lane", "RateQueue-Priority", "RateQueue-Metadata")
"""The proxy and the TypeScript client obey these."""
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
        self._options = _limited.checked(caller, options, shared=client is None)
        self._address = (self._options.pop("base_url", None), self._options.pop("api_key", None))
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
        if detected == "http" and (self.installed or MODEL in self._resource) and bedrock.model_in(urlsplit(url).path):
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

    def attempt(
        self,
        original: Any,
        method: str,
        url: str,
        body: bytes,
        form_model: Optional[str] = None,
        streamed: bool = False,
    ) -> Optional[Attempt]:
        """Plans one HTTP attempt. Returns None if the resource name needs a model and the request has none."""
        encoding = str(original.headers.get("content-encoding", ""))
        parts = (method, url, body, form_model, encoding, streamed)
        request = ProviderRequest(self._profile(original, url), *parts)
        for name in _CONTROL_HEADERS:
            if name in original.headers:
                warn_once(name, "the header %s is sent on, and has no effect here: use ratequeue.options", name)
        if MODEL in self._resource and request.model is None:
            self._warn_without_model(request)
            return None
        options = _limited.options_of({**self._options, **context.current.get()}, (original,), {})
        resource = with_lane(self._resource, options["lane"])
        if MODEL in resource and _has_invalid_optional_model(request, resource):
            self._warn_without_model(request)
            return None
        load = None if self._load is None else _limited.load_of(self._load, (original,), {})
        attempt = Attempt(request, resource, load, options)
        is_plain = load is None and self._provider is None and not request.format
        if is_plain and (provider := profiles.detect(url, "detect_for_tokens")) != "http":
            attempt.for_tokens = ProviderRequest(profiles.named(provider), *parts)
        return attempt

    def _warn_without_model(self, request: ProviderRequest) -> None:
        if request.method == "POST":
            # Two warnings, so that a file upload does not suppress the one for a prompt.
            kind, resource = "prompt" if request.has_prompt else "request", self._resource
            warn_once((kind, resource), "a %s has no model for %r, so it is not limited", kind, resource)


def _has_invalid_optional_model(request: ProviderRequest, resource: str) -> bool:
    model = request.model
    if model is not None and model.optional:
        try:
            check_name(resource.replace(MODEL, model.name))
        except ConfigurationError:
            return True
    return False


class Attempt:
    """One HTTP attempt: its resource and load, and the feedback that its response gives to its lease."""

    exchange: Exchange
    """Set by :meth:`start`."""

    def __init__(
        self,
        request: ProviderRequest,
        resource: str,
        load: Optional[Load],
        options: dict[str, Any],
        pooled: bool = False,
    ) -> None:
        model = request.model if MODEL in resource else None
        self._request = request
        self.for_tokens: Optional[ProviderRequest] = None
        """The same request with its provider's profile, for a resource that rejects the load of plain HTTP."""
        self._given = load
        self.resource = resource if model is None else resource.replace(MODEL, model.name)
        self.optional = model is not None and model.optional
        """True if the request is sent without a lease when its resource does not exist."""
        self.options = options
        """The options of the acquire."""
        self.pooled = pooled
        self.estimated = load is None
        self.may_skip_lease = self.estimated and model is not None and request.is_limited_separately
        """True if the resource stands for a model whose quotas do not count the request."""
        self.may_reserve = False
        """True if :attr:`maximum` exceeds the estimate."""
        self._reservation: Optional[Reservation] = None
        self.capped = False
        self.has_waited = False
        """True if the request's credentials may have expired in the queue."""
        self.spares_health = False
        """True if the response has paused the resource, or is a proxy's rejection for a budget."""

    @property
    def has_prompt(self) -> bool:
        return self._request.has_prompt

    @property
    def _only_reads(self) -> bool:
        return self._request.method in profiles.data()["billing"]["unpriced_load"]["methods"]

    @property
    def maximum(self) -> int:
        """The most output that an estimated request can generate, or 0 if it states no maximum."""
        return (self._request.prompt.maximum or 0) if self.estimated and self._request.generates else 0

    def again(self) -> Attempt:
        """Returns the next attempt of the same request."""
        return Attempt(self._request, self.resource, self._given, self.options)

    def on(self, resource: str, provider: str, url: str, own_model: bool = False) -> Attempt:
        """Returns an attempt of the same request at a deployment of a pool. ``own_model`` looks for the model in ``url``."""
        request = self._request.at(profiles.named(provider), url, own_model)
        return Attempt(request, with_lane(resource, self.options["lane"]), self._given, self.options, pooled=True)

    def estimates(self, core: Core) -> Estimates:
        return core.learned(self.resource, Estimates)

    @staticmethod
    def largest_load(core: Core, attempts: Sequence[Attempt]) -> Load:
        return max((attempt._load(core) for attempt in attempts), key=total)

    def _load(self, core: Core) -> Load:
        if self._given is not None:
            return self._given
        if not self.has_prompt:
            return {} if self._request.format else 1
        estimates, view = self.estimates(core), core.known.get(self.resource)
        estimate = estimates.load(self._request, view)
        load = estimates.capped(estimate, view, core.clock())
        self.capped = load != estimate
        return load

    def needs_empty_load(self, error: ConfigurationError) -> bool:
        """Returns True if a resource that needs dimensions has rejected the default load of a request that only reads."""
        return self.estimated and self._only_reads and error.field == "load"

    def switch_to_tokens(self, error: ConfigurationError) -> bool:
        """Switches to :attr:`for_tokens` if a resource that needs dimensions has rejected the load. Returns True then."""
        # A request that only reads has already replaced its load of 1 with an empty one.
        if self.for_tokens is None or self._only_reads or error.field != "load":
            return False
        self._request, self.for_tokens = self.for_tokens, None
        return True

    def start(self, core: Core, load: Load, lease: BaseLease[Any]) -> None:
        """Records that the lease was granted for ``load``. However the lease ends, it then reports this attempt."""
        # Plain HTTP learns nothing, and its resources must not evict those that do.
        estimates = self.estimates(core) if self._request.format else Estimates()
        self._reservation = load if isinstance(load, Reservation) else None
        load = without_reservation(load)
        view = lease._state.grant.view
        priced, lane = view.spend is not None, lease.lane if view.is_billed else None
        self.exchange = Exchange(self._request, self.resource, load, estimates, self.estimated, priced, lane)
        self.exchange.view = core.known.get(self.resource)
        lease._state.read_response = functools.partial(self._finish, view)

    def receive(self, status: int, headers: Mapping[str, str]) -> ProviderResponse:
        return self.exchange.receive(status, headers, time.time())

    def report_early(self, lease: BaseLease[Any]) -> None:
        """Sends the feedback that should not wait for the release, once it is known."""
        if (feedback := self.exchange.early()) is not None:
            lease._state.add_feedback(feedback, defer=False)

    def _finish(self, lease: LeaseView, ending: Ending) -> Feedback:
        """Returns the usage, the outcome and the headers for the release."""
        feedback = self.exchange.finish(ending)
        if lease.is_billed and feedback.outcome == "ok":
            self.exchange.warn_about_bill(lease.spend)
        response = self.exchange.response
        is_over_budget = response is not None and "ratequeue-budget" in response.headers
        self.spares_health = feedback.outcome == "throttled" or is_over_budget
        try:
            if feedback.used is not None:
                check_load("used", feedback.used)
        except ConfigurationError as error:
            warn_once("invalid usage", "ignoring the usage in a response, so its load stays charged: %s", error)
            feedback = replace(feedback, used=None)
        if self._reservation is not None and not isinstance(feedback.used, int):
            # An unknown output costs its estimate. Otherwise ten closed streams could use up the quota.
            feedback = replace(feedback, used={**self._reservation.estimate, **(feedback.used or {})})
        return feedback
