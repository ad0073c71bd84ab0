"""No tenant gets more than its cap or less, and the reported usage matches the releases."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from typing import Any

from ..report import Check
from .requests import Record, Request

# Yields the violations of one request, given all requests under the same cap, and that cap.
Rule = Callable[[Request, list[Request], int], Iterator[str]]


def checks(requests: list[Request], notes: dict[str, Any]) -> list[Check]:
    accounts: dict[str, list[Request]] = defaultdict(list)
    for request in requests:
        accounts[request.account].append(request)

    def apply(check: Check, rule: Rule, template: str, selected: list[Request]) -> Check:
        check.looked = len(selected)
        for request in selected:
            for text in rule(request, accounts[request.account], notes["caps"][template]):
                check.violate(f"{request.account}: {text}", request)
        return check

    grants = [each for each in requests if each.prices and each.is_granted]
    rejections = [each for each in requests if "budget" in each.response]
    return [
        apply(Check("overrun", "grants"), _overrun, "tenant", grants),
        apply(Check("spend", "grants"), _spend, "tenant", grants),
        apply(Check("shadow", "grants"), _shadow, "trial", grants),
        apply(Check("rejection", "rejections"), _rejection, "tenant", rejections),
        apply(Check("fail-fast", "requests"), _early, "quota", [each for each in requests if not each.prices]),
        _balances(accounts, notes["used"]),
        _rows(requests, notes["rows"]),
    ]


def _overrun(grant: Request, others: list[Request], cap: int) -> Iterator[str]:
    least = sum(min(other.charges_during(grant)) for other in others)
    if least + grant.estimate > cap:
        yield f"{grant.estimate} was granted after at least {least} of {cap}"


def _spend(grant: Request, _others: list[Request], _cap: int) -> Iterator[str]:
    charged = grant.response.get("budgets", {}).get(grant.account, {}).get("cap")
    if {charged, grant.response.get("spend")} != {grant.estimate}:
        yield f"the spend and the charge of a grant should be {grant.estimate}"
    for receipt in grant.receipts:
        if receipt["outcome"] == "ok" and receipt.get("spend") != grant.endings[0].cost:
            yield f"the spend of a release should be {grant.endings[0].cost}: {receipt}"


def _shadow(grant: Request, others: list[Request], cap: int) -> Iterator[str]:
    earlier = [each for each in others if each.is_granted and each.response["token"] < grant.response["token"]]
    # A debt stops at twice the quota, and a throttled request is refunded.
    least = min(len(earlier), 2 * cap) - sum("outcome" in each.report for each in earlier)
    doubtful = sum(not each.is_granted and not each.is_rejected for each in others)
    is_over = grant.response.get("over_budget") == [f"trial:{grant.lane}"]
    if len(earlier) + doubtful < cap if is_over else least - doubtful >= cap:
        yield f"over_budget is wrong after {len(earlier)} of {cap} requests"


def _rejection(request: Request, others: list[Request], cap: int) -> Iterator[str]:
    most = sum(max(other.charges_during(request)) for other in others)
    if (request.response["budget"], request.code) != (request.account, "limit-exceeded"):
        yield "a request was rejected by another budget, or for another reason"
    elif most + request.estimate <= cap:
        yield f"{request.estimate} was rejected after at most {most} of {cap}"


def _early(request: Request, others: list[Request], cap: int) -> Iterator[str]:
    """Only the leases that have ended can make a wait hopeless, since a held one may be refunded."""
    if request.is_granted:
        yield from _overrun(request, others, cap)
    elif request.code == "limit-exceeded":
        most = sum(max(other.charges_during(request)) for other in others if other.held_until < request.answered)
        if most + request.estimate <= cap:
            yield f"{request.estimate} was rejected early, although at most {most} of {cap} was final"
    elif request.code == "wait-timeout":
        least = sum(other.endings[0].cost for other in others if other.release_known < request.began)
        if least + request.estimate > cap:
            yield f"{request.estimate} waited, although at least {least} of {cap} was final"


def _compare(check: Check, subject: str, value: int, choices: list[list[int]]) -> None:
    least, most = sum(map(min, choices)), sum(map(max, choices))
    if not least <= value <= most:
        check.violate(f"{subject} is {value}, but the requests give {least} to {most}")


def _balances(accounts: dict[str, list[Request]], used: dict[str, int]) -> Check:
    check = Check("balance", "caps", looked=len(accounts))
    for name, requests in accounts.items():
        costs = [[ending.cost for ending in request.endings] for request in requests]
        _compare(check, f"the final usage of {name}", used.get(name, 0), costs)
    return check


def _rows(requests: list[Request], rows: list[Record]) -> Check:
    """The rows of all days are summed, since a run can span midnight."""
    check = Check("daily-usage", "rows", looked=len(rows))
    totals = ("leases", "estimated", "used", "spend")
    sums: dict[tuple[str, str], Counter[str]] = defaultdict(Counter)
    for row in rows:
        sums[row["resource"], row["lane"]].update({name: row.get(name, 0) for name in totals} | row["dimensions"])
    by_row: dict[tuple[str, str], list[Request]] = defaultdict(list)
    for request in requests:
        by_row[request.resource, request.lane].append(request)
    for key in sorted({*sums, *by_row}):
        for name in sorted({*totals, "input", "output", *sums[key]}):
            choices = [[ending.row[name] for ending in request.endings] for request in by_row[key]]
            _compare(check, f"{name} in the daily usage of {key}", sums[key][name], choices)
    return check
