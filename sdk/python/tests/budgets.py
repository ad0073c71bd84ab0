"""A setup with prices and a budget for each tenant. The fixture ``priced`` creates them."""

from typing import Any

from setups import Setup

PRICES = {"input": 2_500_000, "output": 10_000_000, "cache_read": 1_250_000}
ONE_CALL = 225
"""The price of 10 input and 20 output tokens."""
LOAD = {"input": 1000, "output": 500}
CACHED = {"usage": {"prompt_tokens": 1000, "completion_tokens": 100, "prompt_tokens_details": {"cached_tokens": 800}}}
CAP = 100_000


class PricedSetup(Setup):
    """``tenant`` has the placeholders of the budget's name."""

    def __init__(self, *args: Any, tenant: str = "{metadata.user=default}", **settings: Any) -> None:
        super().__init__(*args, **settings)
        self.prefix = self.name.replace("/m", ":")
        self.budget = self.prefix + "default"
        limits: Any = {"cap": {"kind": "rate", "quota": CAP, "window_ms": 86_400_000, "cost": "spend"}}
        self.client.templates.put(self.prefix[:-1], {"limits": limits}, match=self.prefix + "*")
        self.client.resources.patch(self.name, {"prices": PRICES, "budgets": [self.prefix + tenant], "usage_days": 2})


def spent(s: PricedSetup, tenant: str = "default") -> int:
    return int(s.client.resources.usage(s.prefix + tenant)["limits"]["cap"]["used"])
