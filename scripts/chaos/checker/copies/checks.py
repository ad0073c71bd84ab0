"""The guarantee of regional copies, as rules for each response, each read of the usage and each count of copies."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TypeVar

from ..budgets.requests import Record, Request
from ..report import Check
from .ledger import GLOBAL, Ledger, Observation, region_of
from .timeline import S, Terms

Subject = TypeVar("Subject")

# The time beyond its wait in which a region that has a leader decides a request, retries included.
_DECIDED_WITHIN = 1.5 * S
# A copy is evicted 60 s after its last change, once some report is confirmed. The rest allows for that report.
_EVICTED_WITHIN = 64 * S


def checks(ledger: Ledger, journal: list[Record]) -> list[Check]:
    def apply(name: str, unit: str, rule: Callable[[Ledger, Subject], Iterator[str]], subjects: list[Subject]) -> Check:
        check = Check(name, unit, looked=len(subjects))
        for subject in subjects:
            for text in rule(ledger, subject):
                check.violate(text, subject)
        return check

    found = []
    for name, is_local in (("one-region", True), ("regions", False)):
        requests = [each for each in ledger.requests if ledger.uses_one_region(each.lane) == is_local]
        found += [
            apply(f"{name}-overrun", "grants", _overrun, [each for each in requests if each.is_granted]),
            apply(f"{name}-rejection", "rejections", _rejection, [each for each in requests if is_over_cap(each)]),
        ]
    reads = [each for each in journal if each["kind"] == "usage"]
    return [
        *found,
        apply("budget-pause", "requests", _pause, ledger.requests),
        apply("budget-service", "requests", _service, ledger.requests),
        apply("global-usage", "reads", _usage, [each for each in reads if not each["is_final"]]),
        apply("global-total", "tenants", _usage, [each for each in reads if each["is_final"]]),
        apply("eviction", "counts", _eviction, [each for each in journal if each["kind"] == "copies"]),
    ]


def is_over_cap(request: Request) -> bool:
    return request.code == "limit-exceeded" and "budget" in request.response


def _terms(ledger: Ledger, request: Request) -> list[Terms]:
    return ledger.timeline.terms(request.lane, region_of(request), request.began, request.answered)


def _overrun(ledger: Ledger, grant: Request) -> Iterator[str]:
    terms = _terms(ledger, grant)
    for limit in terms[0].caps:
        cap = max(each.caps[limit] for each in terms)
        least = min(least for least, _ in ledger.bounds(Observation.of(grant), limit))
        if least + grant.estimate > cap:
            yield f"{grant.lane}: {grant.estimate} was granted after at least {least} of {cap} per {limit}"
    if grant.response.get("budgets") != {grant.account: dict.fromkeys(terms[0].caps, grant.estimate)}:
        yield f"{grant.lane}: the grant should charge {grant.estimate} to each limit of {grant.account}"


def _rejection(ledger: Ledger, request: Request) -> Iterator[str]:
    terms = _terms(ledger, request)
    if request.response["budget"] != request.account:
        yield f"{request.lane}: the rejection names another budget"
    for limit in request.response.get("violated") or terms[0].caps:
        cap = min(each.caps[limit] for each in terms)
        most = max(most for _, most in ledger.bounds(Observation.of(request), limit))
        if most + request.estimate <= cap:
            yield f"{request.lane}: {request.estimate} was rejected after at most {most} of {cap} per {limit}"


def _pause(ledger: Ledger, request: Request) -> Iterator[str]:
    paused = [each.is_paused for each in _terms(ledger, request)]
    if request.is_granted and all(paused):
        yield f"{request.lane}: a request was granted during a pause"
    if request.code == "paused" and not any(paused):
        yield f"{request.lane}: a request was rejected as paused outside a pause"


def _service(ledger: Ledger, request: Request) -> Iterator[str]:
    """Only a cap, a pause or the queue may stop a request. A partition may not even delay one within its region."""
    timeline, response = ledger.timeline, request.response
    outages = timeline.outages_during([region_of(request)], request.began, request.answered)
    if response["is_forwarded"]:
        is_disturbed = any(each["at"] < request.answered and each["until"] > request.began for each in timeline.outages)
    else:
        is_disturbed = not all(each["is_partition"] for each in outages)

    is_decided = request.is_granted or is_over_cap(request) or request.code in ("paused", "wait-timeout")
    # An outage can hide a grant from its client until the lease has ended.
    is_lost = is_disturbed and (response.get("state") in ("expired", "lapsed", "cancelled"))
    if not is_decided and not is_lost:
        yield f"{request.lane}: a request was neither granted nor rejected by a cap, a pause or its wait"
    wait = response["sent"]["wait_ms"] * 1e6 if request.resource.endswith(".busy") else 0
    took = request.answered - request.began
    if not is_disturbed and took > wait + _DECIDED_WITHIN + timeline.margin:
        yield f"{request.lane}: a request took {took / S:.1f} s, although its region had a leader"


def global_bounds(ledger: Ledger, read: Record, limit: str) -> list[tuple[int, int]]:
    return ledger.bounds(Observation(read["tenant"], GLOBAL, read["at"], read["until"]), limit)


def _usage(ledger: Ledger, read: Record) -> Iterator[str]:
    """The bounds of a final read are equal, unless an outcome or the period of a charge is unknown."""
    for limit, used in read["used"].items():
        bounds = global_bounds(ledger, read, limit)
        if not any(least <= used <= most for least, most in bounds):
            ranges = " or ".join(f"{least} to {most}" for least, most in bounds)
            yield f"{read['tenant']}: the global usage per {limit} is {used}, but the bills give {ranges}"


def _eviction(ledger: Ledger, count: Record) -> Iterator[str]:
    """A copy also outlives a lease that expired without a report, since a late report must still find it."""
    horizon, region = ledger.timeline.horizon, [count["region"]]
    # The confirmation of a charge is the copy's last change, and an outage delays it.
    idle_before = horizon(region, horizon(region, count["at"]) - _EVICTED_WITHIN)

    def last_use(request: Request) -> float:
        return request.answered if request.is_rejected else request.release_known

    requests = [each for each in ledger.requests if region_of(each) == count["region"] and each.began < count["until"]]
    active = {each.lane for each in requests if last_use(each) > idle_before}
    if count["count"] > len(active):
        yield f"{count['region']} has {count['count']} copies for {len(active)} active tenants"
