"""The test's own client of the cluster, which outlasts elections and outages."""

import asyncio
import time
from collections.abc import Iterable
from typing import Any

import httpx
from calls import Json
from workers import DEADLINE_S


class ClusterApi:
    def __init__(self, urls: Iterable[str]) -> None:
        self._urls = list(urls)
        self._http = httpx.AsyncClient(trust_env=False, timeout=10)

    async def close(self) -> None:
        await self._http.aclose()

    async def items(self, path: str, **query: str) -> list[Json]:
        page = await self.request("GET", path, params={"limit": 1000, **query})
        rest = await self.items(path, **{**query, "cursor": page["next_cursor"]}) if page.get("next_cursor") else []
        return [*page["items"], *rest]

    async def request(self, method: str, path: str, **options: Any) -> Any:
        deadline = time.monotonic() + DEADLINE_S
        while time.monotonic() < deadline:
            for url in self._urls:
                try:
                    response = await self._http.request(method, f"{url}/v1/{path}", **options)
                except httpx.TransportError:
                    continue
                if not response.is_server_error:
                    assert response.is_success, response.text
                    return response.json()
            await asyncio.sleep(0.2)
        raise AssertionError(f"no node completed {method} {path}")
