"""The provider's own record of the work that it has done."""

from dataclasses import dataclass, field
from decimal import Decimal

from invoice.price_list import PRICE_LIST


@dataclass(frozen=True)
class Line:
    item: str
    units: int
    price: Decimal
    disclosed: bool
    """The request or the response states these units, or would have if the client had asked."""

    @property
    def cost(self) -> Decimal:
        return self.units * self.price


@dataclass
class Entry:
    """The bill of one request that the provider has served."""

    model: str
    lines: list[Line] = field(default_factory=list)

    def add(self, units: dict[str, int], disclosed: bool = True) -> None:
        prices = PRICE_LIST[self.model]
        self.lines += [Line(item, count, Decimal(prices[item]), disclosed) for item, count in units.items() if count]

    @property
    def cost(self) -> Decimal:
        return sum((line.cost for line in self.lines), Decimal(0))
