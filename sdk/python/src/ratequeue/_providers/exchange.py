"""Turns one request and its response into the feedback for their lease."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from dataclasses import replace
from typing import Optional

from .._billing import NOTHING, Items, has_tokens, is_billed_by_tokens, warn_if_input_is_free
from .._core.feedback import Ending, Feedback, Observation, Outcome
from .._core.limits import View
from .._core.log import warn_once
from .._core.wire import Load, total
from .._usage import Tally
from . import bills, caps, quotas, rejections, times, work
from .estimates import Estimates, mirrors_provider, needs_usage
from .maximum import long_token_quota
from .profiles import COUNT_MAX, data
from .request import ProviderRequest
from .response import ProviderResponse


class Exchange:
    """One HTTP attempt under a lease of ``resource``.

    ``estimated`` is False if the user gave the load, and ``priced`` is True if the lease has a spend. ``billed_lane`` is
    the lane of a lease that has a spend or budgets. With ``has_cost``, the application prices the request, so the usage is read
    whatever the load.
    """

    def __init__(
        self,
        request: ProviderRequest,
        resource: str,
        load: Load,
        estimates: Estimates,
        estimated: bool,
        priced: bool = False,
        billed_lane: Optional[str] = None,
        has_cost: bool = False,
    ) -> None:
        self._billed_lane = billed_lane
        self._request = request
        self._resource = resource
        self._load = load
        self._estimates = estimates
        self._estimated = estimated
        self._priced = priced
        # A load of 1 counts requests, so tokens must not be reported against it.
        self._counts_requests = load == 1 and bool(request.format)
        # A load of tokens that the user gave for prompts must not be the price of any other request.
        self._bills_tokens = priced and not estimated and isinstance(load, Mapping) and has_tokens(load)
        bills_seconds = priced and isinstance(load, Mapping) and "seconds" in load
        reads_usage = request.has_prompt or estimated or self._bills_tokens or bills_seconds
        self._counts_tokens = not self._counts_requests and reads_usage and request.may_have_usage
        self.reads_usage = self._counts_tokens or (has_cost and request.may_have_usage)
        self._items: Optional[Items] = None
        self.view: Optional[View] = None
        """The resource, if it is known."""
        self.response: Optional[ProviderResponse] = None
        self._quotas: list[quotas.Quota] = []
        """The quotas that have not been reported yet."""
        self._head_quotas: list[quotas.Quota] = []
        self._now_ms = 0
        self._reported_early = False

    def receive(self, status: int, headers: Mapping[str, str], now: float) -> ProviderResponse:
        """Reads the head of the response. ``now`` is the Unix time."""
        request = self._request
        self._now_ms = times.http_date(headers.get("date")) or round(now * 1000)
        identified = self._estimates.identify(request, headers)
        self._quotas = list(quotas.in_headers(request.profile, headers, self._resource, identified, self._now_ms))
        self._head_quotas = self._quotas
        if self._estimated and request.reservation:
            self._estimates.check_reservation(request, status, self._quotas)
        self.response = ProviderResponse(request, status, headers, self.reads_usage, self._priced)
        return self.response

    @property
    def needs_view(self) -> bool:
        """True if the feedback for the response depends on :attr:`view`."""
        rejected = self.response is not None and self.response.needs_error_body
        if rejected or self._quotas:
            return True
        return self._estimated and (
            self._estimates.charges_on_arrival(self._request) or self._request.output_weight > 1
        )

    def early(self) -> Optional[Feedback]:
        """Returns the feedback that should not wait for the release, and has not been returned before.

        A header already includes the request's input. If a correction of the input follows it, that counts twice, so both
        go into the same request whenever a large correction is likely.
        """
        response = self.response
        if response is None or self._reported_early or (response.reading and not response.is_stream):
            return None
        if self._is_uncounted(response):
            return None
        used = None
        if not (response.is_stream and self._request.format["input_first"]):
            self._reported_early = True
        elif response.started:
            self._reported_early = True
            used = self._excess_input(response.usage.input or 0)
        elif self._estimated and self._request.has_prompt and self._excess_input(self._request.prompt.measured):
            return None
        observed, self._quotas = self._observed(self._quotas), []
        return Feedback(used, observed=observed)

    def _is_uncounted(self, response: ProviderResponse) -> bool:
        """Returns True if the provider has not counted a plain request, and no budget or price would miss its load."""
        is_free = response.status in self._request.profile.get("uncounted", ())
        return is_free and self._load == 1 and self._billed_lane is None

    def _excess_input(self, counted: int) -> Optional[Load]:
        """Returns the running total for this input, if it is far above the load's."""
        used, expected = Tally(counted, 0).used(self._load), Tally(None, 0).used(self._load)
        if used is None or expected is None:
            return None
        return used if total(used) - total(expected) > data()["estimate"]["early_input_excess"] else None

    def finish(self, ending: Ending) -> Feedback:
        """Returns the feedback for the release, and learns from the usage."""
        feedback, guess = self._reported(ending), None
        if not self._is_usage_known(ending, feedback.outcome):
            feedback = replace(feedback, estimated=True)
            if self._needs_guess():
                # The load may be a reservation. The limits keep it, as the provider does, but it must not become the usage.
                assert not isinstance(self._load, int)
                assert not isinstance(feedback.used, int)
                guess, charge = self._guess(), {**self._load, **(feedback.used or {})}
                feedback = replace(
                    feedback, used=guess, counted=feedback.counted or (None if charge == guess else charge)
                )
        return self._with_bill(feedback, ending, guess) if self._priced else feedback

    def _needs_guess(self) -> bool:
        request = self._request
        is_recorded = self._billed_lane is not None or bool(self.view and self.view.get("usage_days"))
        if not (is_recorded and self._estimated and request.has_prompt):
            return False
        return not (request.prompt.background and request.prompt.maximum)

    def _with_bill(self, feedback: Feedback, ending: Ending, guess: Optional[caps.Tokens]) -> Feedback:
        request, response, load = self._request, self.response, self._load
        if response is None and ending == "unsent":
            return replace(feedback, billed=NOTHING, spend=0)
        is_refused = response is not None and (response.status >= 300 or _was_rejected(response, feedback.outcome))
        if is_refused or (self._bills_tokens and request.is_free):
            self._items = Items({})
            return replace(feedback, billed=NOTHING)
        if response is not None and feedback.outcome == "ok":
            repeated = bills.repeated_load(request, response, load, self._estimated)
            feedback = feedback if repeated is None else replace(feedback, used=repeated)
        self._items = bills.of_exchange(request, response, load, self._estimated, guess) if request.format else None
        return feedback if self._items is None else self._items.added_to(feedback, response is not None)

    def items_for_cost(self, feedback: Feedback) -> Optional[Items]:
        """Returns the units that the application prices after :meth:`finish`, or None if the request was not served."""
        request, response, load = self._request, self.response, self._load
        if feedback.spend is not None or (response is not None and response.status >= 300):
            return None
        if self._items is not None:
            return self._items
        has_units = request.has_prompt or (response is not None and (response.has_counts or work.unit(request)))
        if is_billed_by_tokens(load) or not has_units:
            return bills.of_load(load, feedback.used)
        is_unknown = request.has_prompt and not (response is not None and response.has_final_usage)
        return bills.complete(request, response, load, self._guess() if is_unknown else None)

    def _is_usage_known(self, ending: Ending, outcome: Outcome) -> bool:
        response = self.response
        if self._counts_requests:
            return True
        if not self._request.has_prompt:
            return response is None or not response.is_stream or response.finished or response.has_counts
        if response is None:
            return ending == "unsent"
        return response.status >= 300 or _was_rejected(response, outcome) or response.has_final_usage

    def _guess(self) -> caps.Tokens:
        """Returns the most likely usage of a prompt, where the provider has not reported all of it."""
        request, response, lane = self._request, self.response, self._billed_lane
        usage, text = (Tally(), 0) if response is None else (response.usage, response.text)
        if not request.generates:
            output = 0
        elif response and (response.has_counts or response.error is not None or (response.finished and text)):
            output = (usage.output or 0) + text
        else:
            output = self._estimates.guess_output(request, lane, text)
        prompt = self._estimates.guess_input(request, lane) if usage.input is None else usage.input
        return {"input": prompt, "output": output}

    def _reported(self, ending: Ending) -> Feedback:
        """Returns the feedback that the response itself gives."""
        response = self.response
        if response is None:
            return Feedback(self._used(Tally(0, 0) if ending == "unsent" else Tally()), "failed")

        response.finish(eof=ending == "eof")
        status, error = response.status, response.error
        if error is not None and status < 400:
            status = rejections.status_of(error)
        outcome: Outcome = "failed" if ending == "broken" else "ok"
        delay_ms = None
        if status >= 400:
            outcome, delay_ms = rejections.classify(
                self._request.profile, status, response.headers, error, self._now_ms
            )

        if status < 300 and self._estimated and self._request.reservation:
            measured = self._request.prompt.measured
            prompt = min(measured, response.usage.input or measured)
            self._estimates.check_reservation(self._request, status, self._head_quotas, prompt)
        counted = self._arrival_charge() if status < 300 else None
        window_ms = quotas.MINUTE_MS if counted and self.view and long_token_quota(self.view) else None
        if counted is not None and not (window_ms or needs_usage(self.view)):
            used, counted = self._used(Tally(**counted)), None
        else:
            used = 0 if self._is_uncounted(response) else self._used(self._charge(response, outcome))
            counted = counted or self._weighted(used)
        if outcome == "ok" and self._estimated and self._request.has_prompt:
            self._estimates.learn(self._request, response.usage.input, _final_output(response), self._billed_lane)
        exhausted = quotas.in_error(error) if status == 429 else ()
        keeps_load = self._priced and outcome == "ok" and not self._estimated and response.lacks_usage
        observed = self._observed([*exhausted, *self._quotas])
        feedback = Feedback(
            used,
            outcome,
            delay_ms,
            observed,
            states_ok=True,
            counted=counted,
            counted_window_ms=window_ms,
            overloaded=status in data()["errors"]["overloaded"] and "ratequeue-error" not in response.headers,
        )
        # The text omits hidden reasoning, so it must not lower a load that the user gave as an upper bound.
        return feedback.without_refund(self._load) if keeps_load else feedback

    def warn_about_bill(self) -> None:
        """Warns if a successful exchange may cost more than it is billed."""
        response, resource = self.response, self._resource
        if response is None or response.status >= 300:
            return
        if self._priced and self._request.has_prompt:
            warn_if_input_is_free(resource, self._load)
        if response.lacks_usage:
            message = "a response for %s has no usage, so its %s is an estimate"
            amount = "spend" if self._priced else "charge to budgets"
            warn_once(("estimated spend", resource), message, resource, amount)

    def _charge(self, response: ProviderResponse, outcome: Outcome) -> Tally:
        """Returns the tokens that the request has used. Unknown parts keep their charge."""
        usage = response.usage
        produced = min((usage.output or 0) + response.text, COUNT_MAX)
        if 300 <= response.status < 500 or _was_rejected(response, outcome):
            return Tally(0, 0)
        if response.status >= 500 or response.error is not None:
            return Tally(usage.input, produced)

        if response.is_stream and not response.finished:
            # The provider may have generated more than has passed, such as reasoning.
            known = usage.output is not None or outcome == "failed" or produced > self._charged_output()
            return Tally(usage.input, produced if known else None)
        usage = copy.copy(usage)
        usage.output = _final_output(response)
        if usage.output is None and response.finished and self._request.generates and self._billed_lane is None:
            warn_once("no usage", "a response has no usage in a known format, so its load stays charged")
        return usage

    def _arrival_charge(self) -> Optional[caps.Tokens]:
        """Returns what the provider has charged on arrival, if the resource's limits follow that."""
        if self._estimated and self.view and (charge := self._estimates.arrival_charge(self._request, self.view)):
            return caps.apply(caps.of_limits(self.view["limits"]), charge)
        return None

    def _weighted(self, used: Optional[Load]) -> Optional[caps.Tokens]:
        """Returns what the provider's quotas count, if they weigh the output and the resource's limits follow them."""
        if not (self._estimated and self.view and isinstance(used, Mapping) and used.get("output")):
            return None
        if (weight := self._request.output_weight) == 1 or not mirrors_provider(self.view):
            return None
        assert isinstance(self._load, Mapping)
        output = weight * min(used["output"], data()["estimate"]["sample_max"])
        return {"input": used.get("input", self._load.get("input", 0)), "output": output}

    def _charged_output(self) -> int:
        without = Tally(None, 0).used(self._load)
        return 0 if without is None else total(self._load) - total(without)

    def _keeps_given_load(self, tally: Tally) -> bool:
        """Returns True if the user's load pays for a request without a prompt or usage, such as a new batch."""
        return not (self._estimated or self._request.has_prompt or tally.input or tally.output)

    def _used(self, tally: Tally) -> Optional[Load]:
        if self._bills_tokens and self._request.is_free:
            return Tally(0, 0).used(self._load)
        if not self._counts_tokens or self._keeps_given_load(tally):
            return None
        if not self._estimated:
            return tally.used(self._load)
        amounts = {"input": tally.input, "output": tally.output}
        known = {name: amount for name, amount in amounts.items() if amount is not None}
        return known if known and (self._request.has_prompt or any(known.values())) else None

    def _observed(self, found: list[quotas.Quota]) -> dict[str, Observation]:
        if found and self.view is None:
            message = "cannot read the limits of %r, so the provider's rate-limit headers are not reported"
            warn_once(("no limits", self._resource), message, self._resource)
        limits = {} if self.view is None else self.view["limits"]
        if self._counts_requests:
            limits = {name: limit for name, limit in limits.items() if limit.get("cost") == "one"}
        return quotas.observed(found, limits)


def _was_rejected(response: ProviderResponse, outcome: Outcome) -> bool:
    """Returns True if the provider has throttled a request before any usage or text."""
    return outcome == "throttled" and response.usage.input is None and not (response.usage.output or response.text)


def _final_output(response: ProviderResponse) -> Optional[int]:
    if response.usage.output is None and response.finished and response.text:
        return response.text
    return response.usage.output
