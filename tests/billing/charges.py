"""Compares usage rows and budgets with the provider's ledger. Amounts are in millionths.

The rules are those of docs/costs.md, and nothing here depends on what a client reported to the server. An attempt
usually has one correct charge. It has several if the ledger cannot show what the client knew: for example, a dropped
stream is measured if the client had read ahead to its usage, and estimated otherwise.
"""

import itertools
import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from decimal import Decimal

from endings import FEE, PRICES, USUAL_OUTPUT, Attempt, Request
from instructions import Json
from ledger import STORED_FACTOR

COLUMNS = ("leases", "estimated", "spend", "estimated_spend")
Rows = dict[str, dict[str, Counter[str]]]
"""The totals of COLUMNS, by lane and resource."""
UPSTREAM_TIMEOUT = re.compile(r"error: .*\b504 .*RateQueue: .*\(upstream-timeout\)")
"""An SDK's error for the proxy's response. No run lasts for the proxy's read timeout, so only connecting causes it."""


@dataclass(frozen=True)
class Charge:
    """The range of a lease's whole spend, and the part of it that is measured."""

    low: int
    high: int
    measured: int = 0
    estimated: bool = True

    def __repr__(self) -> str:
        return f"{self.low}..{self.high} with {self.measured} measured" if self.estimated else f"measured {self.low}"


def measured(spend: int) -> Charge:
    return Charge(spend, spend, spend, estimated=False)


def totals(rows: Iterable[Json]) -> Rows:
    found: Rows = defaultdict(lambda: defaultdict(Counter))
    for row in rows:
        if amounts := {column: row[column] for column in COLUMNS if row.get(column)}:
            found[row["lane"]][row["resource"]].update(amounts)
    return found


def estimate(request: Request, resource: str, output: tuple[int, int], stored: int = 0) -> Charge:
    """Prices the prompt and a range of output. A client may not know which part of a prompt was cached."""
    prices = {part: Decimal(price) for part, price in PRICES[resource].items()}
    per_output = prices.pop("output")
    per_input = list(prices.values()) if request.cached else [prices["input"]]
    low, high = (min(tokens, request.max_tokens) * per_output for tokens in output)
    return Charge(
        FEE + math.ceil(request.prompt * min(per_input) + low),
        FEE + math.ceil((request.prompt + stored) * max(per_input) + high),
    )


def reservation(request: Request, resource: str) -> Charge:
    stored = STORED_FACTOR * request.prompt * ("previous_response_id" in request.call.body)
    output = (USUAL_OUTPUT[0], request.max_tokens)
    # A load omits the expected cache reads of Anthropic, whose limits do not count them.
    least = replace(request, prompt=0) if request.cached and request.call.api == "messages" else request
    return Charge(estimate(least, resource, output).low, estimate(request, resource, output, stored).high)


def unfinished(request: Request, attempt: Attempt, text_read: int) -> Iterator[Charge]:
    """The client has seen at least the text that the worker read, and at most the text that the provider sent."""
    guess = estimate(
        request, attempt.resource, (max(text_read, USUAL_OUTPUT[0]), max(attempt.text_sent, USUAL_OUTPUT[1]))
    )
    if not text_read:
        # The response may not have arrived, and then even the fee is in doubt.
        yield guess
    if attempt.status != 200 or not (attempt.text_sent or attempt.finished):
        return
    if attempt.first_cost is None or not text_read:
        yield replace(guess, measured=FEE)
    if attempt.first_cost is not None:
        # The first event reports the input. From then on, the usual output does not apply.
        per_output = Decimal(PRICES[attempt.resource]["output"])
        low, high, known = (
            FEE + math.ceil(attempt.first_cost + text * per_output) for text in (text_read, attempt.text_sent, 0)
        )
        yield Charge(low, high, known)


def allowed_charges(request: Request, attempt: Attempt) -> Iterator[Charge | None]:
    """Yields each correct charge of an attempt. None means that its lease does not count."""
    last = attempt is request.attempts[-1]
    if attempt.status == 429:
        yield None
    elif attempt.status in (400, 500) or (attempt.finished and attempt.has_usage):
        cost = FEE + math.ceil(attempt.cost)
        # The resources have no prices for that tier.
        yield Charge(cost, cost, FEE) if request.ending == "priority tier" else measured(cost)
    elif attempt.finished:
        yield replace(estimate(request, attempt.resource, (attempt.text_sent, attempt.text_sent)), measured=FEE)

    if attempt.status in (None, 200):
        received = last and request.outcome == "read"
    else:
        received = not last or request.outcome != "died"
    if not received:
        yield from unfinished(request, attempt, request.text_read if last else 0)
    if request.may_lose_report:
        yield reservation(request, attempt.resource)


def may_have_failed_to_connect(request: Request) -> bool:
    """A suspension outlasts the proxy's connect timeout. Such an attempt is a free lease, and not in the ledger."""
    was_racing = (request.worker, request.fault) == ("proxy", "SIGSTOP") and not request.parked
    has_timed_out = UPSTREAM_TIMEOUT.match(request.outcome or "") is not None
    return was_racing and len(request.attempts) < len(request.replies) and has_timed_out


def explains(charges: list[Charge], row: Counter[str]) -> bool:
    return (
        (row["leases"], row["estimated"]) == (len(charges), sum(charge.estimated for charge in charges))
        and row["spend"] - row["estimated_spend"] == sum(charge.measured for charge in charges)
        and sum(charge.low for charge in charges) <= row["spend"] <= sum(charge.high for charge in charges)
    )


def diagnose(bills: list[list[Charge]], row: Counter[str], seen: bool) -> str:
    if not seen:
        return "billed but never sent"
    if row["spend"] > max(sum(charge.high for charge in bill) for bill in bills):
        return "billed too much"
    if row["spend"] < min(sum(charge.low for charge in bill) for bill in bills):
        return "billed too little" if row["spend"] else "served for free"
    return "wrongly marked or counted"


def check_request(request: Request, rows: dict[str, Counter[str]]) -> Iterator[str]:
    requested = request.call.route.pool or (request.call.body["model"],)
    for resource in sorted({*requested, *rows}):
        attempts = [attempt for attempt in request.attempts if attempt.resource == resource]
        choices = [list(allowed_charges(request, attempt)) for attempt in attempts]
        if request.may_lose_grant and resource in requested:
            choices.append([None, reservation(request, resource)])
        if may_have_failed_to_connect(request) and resource in requested:
            choices.append([None, measured(0)])
        bills = [[charge for charge in bill if charge] for bill in itertools.product(*choices)]
        row = rows.get(resource, Counter())
        if not any(explains(bill, row) for bill in bills):
            yield (
                f"{diagnose(bills, row, bool(attempts))} ({request.worker}, {request.ending}, fault {request.fault}): "
                f"{resource} has {dict(row)}, expected {choices}; {describe(request)}"
            )


def check_budget(tenant: str, limits: Json, requests: Iterable[Request], rows: Rows) -> Iterator[str]:
    lanes = [each.call.lane for each in requests if each.call.metadata["tenant"] == tenant]
    own = [row for lane in lanes for row in rows.get(lane, {}).values()]
    for column in ("spend", "leases"):
        used, total = limits[column]["used"], sum(row[column] for row in own)
        if used != total:
            yield f"a budget differs from its rows: {tenant} has {column} of {used}, and its rows have {total}"


def describe(request: Request) -> str:
    call = request.call
    return (
        f"lane {call.lane}, {call.api}, stream {call.body['stream']}, prompt {request.prompt}, "
        f"cached {request.cached}, max_tokens {request.max_tokens}, parked {request.parked}, "
        f"read {request.text_read}, outcome {request.outcome!r}, {request.attempts}"
    )
