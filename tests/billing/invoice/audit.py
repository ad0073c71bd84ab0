"""Compares a tenant's invoice with the provider's ledger. Amounts are in millionths.

A line of the ledger is *known* if the request or the response states its units, and the operator has given its price.
The invoice, `spend` minus `estimated_spend`, must be the cost of the known lines. The others must be estimates.
"""

import math
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from decimal import Decimal

from invoice.kinds import Kind
from invoice.ledger import Line
from invoice.provider import maximum_of
from invoice.resources import budgets_of, prices_of
from invoice.stage import Sent, Stage, Tenant

FIRST_OUTPUT = 200
"""The output that a client expects of a tenant that it has not seen."""
PROMPT_ERROR = Decimal("0.1")
"""The share by which the estimate of a prompt may be off. The mock's tokens have about four bytes."""


@dataclass
class Expected:
    known: Decimal = Decimal(0)
    low: Decimal = Decimal(0)
    high: Decimal = Decimal(0)
    """The range of the estimated spend."""
    billed: Counter[str] = field(default_factory=Counter)
    unpriced: set[str] = field(default_factory=set)


@dataclass
class Audit:
    violations: list[str]
    spend: int
    invoice: int
    known: Decimal
    leases: int


def fallback_price(item: str, prices: dict[str, str]) -> Decimal:
    """Returns the price at which docs/budgets.md bills an item."""
    if item in prices:
        return Decimal(prices[item])
    plain = {"cache_write_1h": "cache_write", "cache_write": "input"}.get(item, item.partition("_")[2])
    return fallback_price(plain, prices) if plain else Decimal(0)


def plausible_units(line: Line, sent: Sent, tenant: Tenant) -> tuple[Decimal | int, Decimal | int]:
    """Returns the range of a guess. No tenant may pay for the length of another's responses."""
    if line.item == "seconds":
        # The size of a file shows its duration only roughly.
        return Decimal(line.units) / 2, line.units * 2
    if line.item != "output":
        return line.units * (1 - PROMPT_ERROR), line.units * (1 + PROMPT_ERROR)
    if sent.call.body.get("background"):
        return line.units, maximum_of(sent.call.body) or 0
    return sent.text_read, max(FIRST_OUTPUT, tenant.output)


def expect(kind: Kind, tenant: Tenant) -> Expected:
    given = next(filter(None, map(prices_of, kind.resources)))
    own = (kind.route.cost or {}).get(kind.model)
    # A function that knows the model but none of its prices fails.
    prices, is_trusted = own or given, own != {}
    expected = Expected()
    for sent in tenant.sent:
        for line in (line for entry in sent.entries for line in entry.lines):
            is_reported = line.disclosed and is_trusted
            if is_reported:
                expected.billed[line.item] += line.units
            if line.disclosed and line.item not in prices:
                expected.unpriced.add(line.item)
            if is_reported and line.item in prices:
                expected.known += line.cost
                continue
            low, high = (line.units, line.units) if line.disclosed else plausible_units(line, sent, tenant)
            expected.low += low * fallback_price(line.item, prices)
            expected.high += high * fallback_price(line.item, prices)
    return expected


async def audit(stage: Stage, kind: Kind, tenant: Tenant) -> Audit:
    rows = await stage.api.items("usage", lane=tenant.lane)
    spend, estimated = (sum(row.get(column, 0) for row in rows) for column in ("spend", "estimated_spend"))
    billed = sum((Counter(row.get("billed", {})) for row in rows), Counter[str]())
    unpriced = {item for row in rows for item in row.get("unpriced", ())}
    expected, invoice, leases = expect(kind, tenant), spend - estimated, len(tenant.entries)
    if "one" not in expected.billed:
        del billed["one"]

    def violations() -> Iterator[str]:
        # Each lease is rounded up once, and so is its measured part.
        if not math.ceil(expected.known) <= invoice <= expected.known + leases:
            yield f"the invoice is {invoice}, and the ledger's known part is {expected.known}"
        rounding = leases if expected.high else 0
        if not expected.low - rounding <= estimated <= expected.high + rounding:
            yield f"the estimated spend is {estimated}, and should be from {expected.low} to {expected.high}"
        if billed != expected.billed:
            yield f"the rows itemize {dict(billed)}, and the provider has reported {dict(expected.billed)}"
        if unpriced != expected.unpriced:
            yield f"the rows name {unpriced} as unpriced, instead of {expected.unpriced}"
        if leaked := {header for each in tenant.sent for header in each.leaked}:
            yield f"the provider has received {leaked}"
        if any(len(each.entries) > 1 for each in tenant.sent):
            yield "the provider has served a call twice"

    found = list(violations())
    priced = next(filter(prices_of, kind.resources))
    for entry in budgets_of(priced):
        name = entry.replace("{lane}", tenant.lane).replace("{metadata.user}", kind.user or "nobody")
        if (used := await stage.spend_in(name)) != spend:
            found.append(f"{name} has a spend of {used}, and its rows have {spend}")
    return Audit([f"{tenant.lane}: {each}" for each in found], spend, invoice, expected.known, leases)
