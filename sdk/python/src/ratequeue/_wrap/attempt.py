"""One HTTP attempt of a limited request, from its acquire to its release."""

from __future__ import annotations

import functools
import time
from collections.abc import Mapping, Sequence
from contextvars import Context
from dataclasses import replace
from typing import Any, Callable, NamedTuple, Optional, TypeVar
from urllib.parse import unquote

from .._billing import Bill
from .._core.feedback import Ending, Feedback
from .._core.limits import View
from .._core.log import log, warn_once
from .._core.names import has_model, needs_model, with_lane, with_model
from .._core.resource import OPEN_QUOTA
from .._core.responses import LeaseView
from .._core.settings import OFF
from .._core.state import Core
from .._core.wire import (
    DEFAULT_LANE,
    AcquireRequest,
    Load,
    Reservation,
    check_lane,
    check_load,
    total,
    without_reservation,
)
from .._cost import Cost, CostDetails, with_spend
from .._lease import BaseLease
from .._providers import profiles, work
from .._providers.estimates import Estimates
from .._providers.exchange import Exchange
from .._providers.request import ProviderRequest
from .._providers.response import ProviderResponse
from .._release_info import OnRelease, describe
from ..errors import ConfigurationError
from . import layers, proxies
from .controls import Controls

T = TypeVar("T")
_NAME_THE_PROVIDER = (
    "RateQueue does not know this route, so it cannot count the request's tokens. Pass provider= with the API's format, such as "
    'provider="openai", or pass load=.'
)


class Terms(NamedTuple):
    """The settings that apply to one request."""

    options: Mapping[str, Any]
    """The options of its acquires."""
    controls: Controls
    on_release: Sequence[OnRelease]
    cost: Optional[Cost]
    context: Optional[Context] = None
    """The caller's context, if there are callbacks. A batch of releases runs in that of any tenant."""

    def call(self, function: Callable[..., T], *args: Any) -> T:
        """Runs a callback with the caller's options. The requests that it sends are no part of this one."""

        def run() -> T:
            with layers.inside(()):
                return function(*args)

        return run() if self.context is None else self.context.copy().run(run)


class Attempt:
    """One HTTP attempt: its resource and load, and the feedback that its response gives to its lease."""

    exchange: Exchange
    """Set by :meth:`start`."""

    def __init__(
        self,
        request: ProviderRequest,
        resource: str,
        load: Optional[Load],
        terms: Terms,
        pooled: bool = False,
        for_tokens: Optional[ProviderRequest] = None,
    ) -> None:
        self.request = request
        self._for_tokens = for_tokens
        """The same request with its provider's profile, for a resource that counts tokens."""
        self.is_undetected = False
        """True while the load is 1 only because no provider was named or detected."""
        self.is_derived = False
        """True if the URL only stands for an installed one, such as that in ``OPENAI_BASE_URL``, which may be the proxy's."""
        self._given = load
        model = None
        if has_model(resource):
            model = (for_tokens or request).model_or_unknown if needs_model(resource) else request.model
        self._is_by_model = model is not None
        self.resource = with_model(resource, model)
        self.terms = terms
        self.options = terms.options
        self.pooled = pooled
        self.estimated = load is None
        self.may_reserve = False
        """True if :attr:`maximum` exceeds the estimate."""
        self._reservation: Optional[Reservation] = None
        self.capped = False
        self.assumes_no_cap = False
        """True if an unknown resource is taken to have no cap for which the maximum must be reserved."""
        self.lease: Optional[LeaseView] = None
        self._cost: Optional[Cost] = None
        """The function that prices :attr:`lease`. The lease of an outage mode is never billed, so it has none."""
        self._paid: Optional[list[str]] = None
        """The budgets of another layer's lease, if that pays instead of :attr:`_cost`."""
        self.nodes: Sequence[str] = ()
        """The URLs of the cluster that has granted :attr:`lease`."""
        self.learned: Optional[Estimates] = None
        self.has_waited = False
        """True if the request's credentials may have expired in the queue."""
        self.spares_health = False
        """True if the response has paused the resource, or is a proxy's rejection for a budget."""

    @property
    def has_prompt(self) -> bool:
        return self.request.has_prompt

    @property
    def may_skip_lease(self) -> bool:
        """True if the resource stands for a model whose quotas do not count the request."""
        return self.estimated and self._is_by_model and self.request.is_limited_separately

    @property
    def is_off(self) -> bool:
        """True if no cluster has granted the lease, because the client is switched off."""
        return OFF in self.nodes

    @property
    def _only_reads(self) -> bool:
        return self.request.method in profiles.data()["billing"]["unpriced_load"]["methods"]

    @property
    def maximum(self) -> int:
        """The most output that an estimated request can generate, or 0 if it states no maximum."""
        return (self.request.prompt.maximum or 0) if self.estimated and self.request.generates else 0

    def again(self) -> Attempt:
        """Returns the next attempt of the same request."""
        return Attempt(self.request, self.resource, self._given, self.terms)

    def on(self, resource: str, provider: str, url: str, own_model: bool = False) -> Attempt:
        """Returns an attempt of the same request at a deployment of a pool. ``own_model`` looks for the model in ``url``."""
        request = self.request.at(profiles.named(provider), url, own_model)
        return Attempt(request, with_lane(resource, self.options["lane"]), self._given, self.terms, pooled=True)

    def estimates(self, core: Core) -> Estimates:
        return core.learned(self.resource, Estimates)

    @staticmethod
    def largest_load(core: Core, attempts: Sequence[Attempt]) -> Load:
        return max((attempt._load(core) for attempt in attempts), key=total)

    def _load(self, core: Core) -> Load:
        if self._given is not None:
            return self._given
        if not self.has_prompt:
            return {} if self.request.format else 1
        estimates, view = self.estimates(core), core.known.get(self.resource)
        estimate = estimates.load(self.request, view or ({"limits": {}} if self.assumes_no_cap else None))
        load = estimates.capped(estimate, view, core.clock())
        self.capped = load != estimate
        return load

    def acquire_fields(self, core: Core, load: Load) -> dict[str, Any]:
        """Returns the fields of the acquire that only an HTTP request has."""
        fields: dict[str, Any] = {}
        if self.request.format:
            lane = DEFAULT_LANE if self.options["lane"] is None else unquote(check_lane(self.options["lane"]))
            fields = work.acquire_fields(self.request, load, self.estimated, self.estimates(core), lane)
        if self.options.get("timeout") is None:
            fields["try_in_outage"] = True
        if (paid := layers.paid(layers.of_cluster(core.settings.urls))) is not None:
            fields["paid"] = paid
        return fields

    @property
    def pays(self) -> bool:
        """True if the lease is billed for money."""
        return self.lease is not None and (self.lease.spend is not None or self._cost is not None)

    @property
    def on_paid(self) -> Optional[Callable[[list[str]], None]]:
        """The function that waives the bill, if only ``cost`` prices the lease."""
        return self._waive if self._cost and self.lease and self.lease.spend is None else None

    def _waive(self, budgets: list[str]) -> None:
        self._paid = budgets

    def _choose_payer(self, lease: LeaseView) -> None:
        """An outer lease that has only a ``cost`` gives way to this one's prices, but not to its ``cost``."""
        for layer in layers.of_cluster(self.nodes):
            if layer.on_paid and lease.spend is not None:
                layer.on_paid(list(lease.budgets or ()))
            elif layer.on_paid and layer.lease and self._cost and self._paid is None:
                self._waive(list(layer.lease.budgets or ()))

    @property
    def is_billed(self) -> bool:
        return self.pays or (self.lease is not None and self.lease.is_billed)

    def needs_empty_load(self, error: ConfigurationError) -> bool:
        """Returns True if a resource that needs dimensions has rejected the default load of a request that only reads."""
        return self.estimated and self._only_reads and error.field == "load"

    def switch_after(self, error: ConfigurationError) -> bool:
        """Switches to the provider's profile if a resource that needs dimensions has rejected the load. Returns True then."""
        # A request that only reads has already replaced its load of 1 with an empty one.
        if not self.is_undetected or self._only_reads or error.field != "load":
            return False
        if self._for_tokens is None:
            error.args = (f"{error} {_NAME_THE_PROVIDER}",)
            return False
        self.switch_to_tokens()
        return True

    @property
    def may_meet_token_limit(self) -> bool:
        """True if the load of 1 would be wrong for a limit on tokens, which accepts it nevertheless."""
        if not self.is_undetected:
            return False
        if self._for_tokens is not None:
            return self._for_tokens.has_prompt or self.request.model is not None
        return self._is_by_model and self.request.model is not None

    def meets_token_limit(self, view: Optional[View]) -> bool:
        """Returns True if a request that :attr:`may_meet_token_limit` must :meth:`switch_to_tokens`."""
        names = tuple(profiles.data()["token_limits"])
        quotas = [
            limit.get("quota", 0)
            for name, limit in (view["limits"].items() if view else ())
            if name.startswith(names) and limit.get("kind") == "rate" and limit.get("cost") == "load"
        ]
        return any(self._for_tokens is not None or quota < OPEN_QUOTA for quota in quotas)

    def switch_to_tokens(self) -> None:
        """Gives the request its provider's profile. Raises :class:`ConfigurationError` if that is unknown."""
        if self._for_tokens is None:
            advice = 'To count each request as 1, pass provider="http".'
            raise ConfigurationError(
                f"{self.resource} has a limit on tokens. {_NAME_THE_PROVIDER} {advice}", field="load"
            )
        self.request, self.is_undetected = self._for_tokens, False

    def start(self, core: Core, load: Load, lease: BaseLease[Any]) -> None:
        """Records that the lease was granted for ``load``. However the lease ends, it then reports this attempt."""
        # Plain HTTP learns nothing, and its resources must not evict those that do.
        estimates = self.estimates(core) if self.request.format else Estimates()
        if self.estimated and self.has_prompt and self.request.json is None:
            warn_once("request body", "cannot parse a request body as JSON, so its load is estimated from its length")
        self._reservation = load if isinstance(load, Reservation) else None
        load = without_reservation(load)
        self.lease, self.nodes, self.learned = lease._state.grant.view, core.settings.urls, estimates
        self._cost = None if lease.degraded else self.terms.cost
        self._choose_payer(self.lease)
        lane, has_cost = lease.lane if self.is_billed else None, self._cost is not None
        self.exchange = Exchange(
            self.request, self.resource, load, estimates, self.estimated, self.pays, lane, has_cost
        )
        self.exchange.view = core.known.get(self.resource)
        lease._state.read_response = functools.partial(self._finish, lease._state.request, self.lease)

    def receive(self, status: int, headers: Mapping[str, str]) -> ProviderResponse:
        return self.exchange.receive(status, headers, time.time())

    def report_early(self, lease: BaseLease[Any]) -> None:
        """Sends the feedback that should not wait for the release, once it is known."""
        if (feedback := self.exchange.early()) is not None:
            lease._state.add_feedback(feedback, defer=False)

    def _finish(self, acquire: AcquireRequest, lease: LeaseView, ending: Ending) -> Feedback:
        """Returns the usage, the bill, the outcome and the headers for the release."""
        feedback = self._with_cost(self._usage(ending))
        at_proxy = None if self.exchange.response is None else proxies.paid_in(self.exchange.response.headers)
        if (paid := self._paid if at_proxy is None else at_proxy) is not None:
            feedback = replace(feedback, paid=paid)
        if self.terms.on_release:
            lease.observers.append(functools.partial(self._notify, acquire, lease, feedback))
        return feedback

    def _usage(self, ending: Ending) -> Feedback:
        feedback = self.exchange.finish(ending)
        if self.is_billed and feedback.outcome == "ok":
            self.exchange.warn_about_bill()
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

    def _with_cost(self, feedback: Feedback) -> Feedback:
        cost, response = self._cost, self.exchange.response
        if cost is None or (items := self.exchange.items_for_cost(feedback)) is None:
            return feedback
        bill = (response and response.bill) or Bill()
        headers = {name.lower(): value for name, value in response.headers.items()} if response else {}
        status = response.status if response else None
        details = CostDetails(bill.service_tier, bill.region, bill.model, bill.usage, status, headers)
        return self.terms.call(with_spend, feedback, cost, self.resource, self.request.model, items, details)

    def _notify(self, acquire: AcquireRequest, lease: LeaseView, feedback: Feedback, result: Mapping[str, Any]) -> None:
        info = describe(acquire, lease, self.request.model, feedback, result)
        for on_release in self.terms.on_release:
            try:
                self.terms.call(on_release, info)
            except Exception:
                log.exception("on_release has failed for lease %s", lease.id)
