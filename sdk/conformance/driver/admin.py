"""A real node's REST API, with which a case prepares resources and observes them without the client under test."""

from __future__ import annotations

import itertools
from typing import Any
from urllib.parse import quote

import httpx
from waiting import DEADLINE, eventually

from . import Json

_numbers = itertools.count()


class Admin:
    def __init__(self, url: str, api_key: str | None = None) -> None:
        self.url = url
        headers = {"authorization": f"Bearer {api_key}"} if api_key else {}
        self._http = httpx.Client(base_url=f"{url}/v1", headers=headers, timeout=60, trust_env=False, verify=False)

    def request(self, method: str, path: str, body: Json | None = None) -> Any:
        """Returns the JSON of a successful response. The path follows `/v1`."""
        response = self._http.request(method, path, json=body)
        assert response.is_success, response.text
        return response.json() if response.content else None

    def put(self, name: str, **definition: Any) -> str:
        self.request("PUT", f"/resources/{quote(name, safe='')}", definition)
        return name

    def patch(self, name: str, **changes: Any) -> None:
        self.request("PATCH", f"/resources/{quote(name, safe='')}", changes)

    def create(self, slots: int = 1, **definition: Any) -> str:
        """Creates a resource with a new name that ends in `/m`, and returns that name. By default it has only slots."""
        limits = {"slots": {"kind": "concurrency", "quota": slots}}
        return self.put(f"r{next(_numbers)}/m", **{"limits": limits, **definition})

    def stats(self, name: str) -> Any:
        return self.request("GET", f"/resources/{quote(name, safe='')}/stats")

    def await_stats(self, name: str, seconds: float = DEADLINE, **expected: Any) -> None:
        """Waits until the stats have these values, such as `queue_depth=2`."""
        eventually(f"{name} has {expected}", lambda: expected.items() <= self.stats(name).items(), seconds)

    def charged(self, name: str) -> dict[str, int]:
        """Returns the used units of each limit, once no lease is held."""
        self.await_stats(name, held=0)
        return {limit: each["used"] for limit, each in self.stats(name)["limits"].items()}

    def close(self) -> None:
        self._http.close()
