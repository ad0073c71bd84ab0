"""An account of the mock provider with its resource. The fixture ``setup`` creates them."""

import itertools
from typing import Any, Callable

import provider

import ratequeue

_numbers = itertools.count()


class Setup:
    """A mock account that generates 20 tokens, and a resource whose limits record what was charged."""

    def __init__(self, mock: str, client: ratequeue.Client, quota: int = 100, **settings: Any) -> None:
        self.client = client
        self.account = provider.Account(mock, **{"output": 20, "latency_s": 0, "token_s": 0, **settings})
        self.url = self.account.url
        self.name = f"wrap-{next(_numbers)}/m"
        # Rate-limit headers do not apply to an hour's window, so these limits count only leases and usage.
        limits: Any = {
            name: {"kind": "rate", "quota": units, "window_ms": 3_600_001, "cost": cost}
            for name, cost, units in (("requests", "one", quota), ("input", "input", 9999), ("output", "output", 9999))
        }
        client.resources.put(self.name, {"limits": limits})

    def wrap(self, target: Any, **options: Any) -> Any:
        return ratequeue.wrap(target, self.name.replace("/m", "/{model}"), client=self.client, **options)

    def install(self, **options: Any) -> Any:
        return ratequeue.install({self.url: self.name.replace("/m", "/{model}")}, client=self.client, **options)

    def stats(self) -> Any:
        return self.client.stats(self.name)

    def charged(self) -> dict[str, int]:
        stats = self.stats()
        assert stats["held"] == 0
        return {name: limit["used"] for name, limit in stats["limits"].items()}


NewSetup = Callable[..., Setup]
