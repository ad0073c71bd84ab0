"""The test's own client of the cluster, which outlasts elections and outages."""

import asyncio
import time
from collections.abc import Iterable
from contextlib import suppress
from functools import cached_property
from typing import Any

import aiohttp
from instructions import Json
from workers import DEADLINE_S


class ClusterApi:
    def __init__(self, urls: Iterable[str]) -> None:
        self._urls = list(urls)

    @cached_property
    def _http(self) -> aiohttp.ClientSession:
        """Created on first use, because a session needs a running event loop."""
        return aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=10))

    async def close(self) -> None:
        await self._http.close()

    async def items(self, path: str, **query: str) -> list[Json]:
        page = await self.request("GET", path, params={"limit": 1000, **query})
        rest = await self.items(path, **{**query, "cursor": page["next_cursor"]}) if page.get("next_cursor") else []
        return [*page["items"], *rest]

    async def request(self, method: str, path: str, **options: Any) -> Any:
        deadline = time.monotonic() + DEADLINE_S
        while time.monotonic() < deadline:
            for url in self._urls:
                with suppress(aiohttp.ClientError, TimeoutError):
                    async with self._http.request(method, f"{url}/v1/{path}", **options) as response:
                        if response.status < 500:
                            assert response.ok, await response.text()
                            return await response.json(content_type=None)
            await asyncio.sleep(0.2)
        raise AssertionError(f"no node completed {method} {path}")
