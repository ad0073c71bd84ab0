"""Usage reports with gaps, from real nodes."""

from __future__ import annotations

import asyncio
import pickle
from pathlib import Path
from typing import Any, Callable

import pytest
from cluster import Cluster

import ratequeue
import ratequeue.aio as rq
from ratequeue._core import admin
from ratequeue.testing import Node

Read = Callable[..., list[dict[str, Any]]]
PRICED: Any = {"limits": {"slots": {"kind": "concurrency", "quota": 1}}, "prices": {"one": 1_000_000}}


def read_blocking(url: str, **options: Any) -> list[dict[str, Any]]:
    with ratequeue.Client(url) as client:
        return list(client.daily_usage(**options))


def read_async(url: str, **options: Any) -> list[dict[str, Any]]:
    async def read() -> list[dict[str, Any]]:
        async with rq.AsyncClient(url) as client:
            return [row async for row in client.daily_usage(**options)]

    return asyncio.run(read())


def use(url: str, name: str, **settings: Any) -> None:
    with ratequeue.Client(url) as client:
        client.resources.put(name, {**PRICED, **settings})
        client.acquire(name).open().release()


def names(rows: list[dict[str, Any]]) -> list[str]:
    return [row["resource"] for row in rows]


@pytest.mark.parametrize("read", [read_blocking, read_async])
def test_a_report_with_a_gap_fails(
    read: Read, own_node: Node, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(admin, "PAGE_SIZE", 1)
    for name in ("a", "b"):
        use(own_node.url, name)
    assert names(read(own_node.url)) == ["a", "b"]

    use(own_node.url, "monthly", usage_days=0)
    with pytest.raises(ratequeue.RateQueueError, match=r"only monthly rows.*allow_partial=True") as raised:
        read(own_node.url)
    for error in (raised.value, pickle.loads(pickle.dumps(raised.value))):
        assert isinstance(error, ratequeue.IncompleteReport)
        assert (names(error.rows), len(error.gaps), error.unreachable) == (["a", "b"], 1, ())

    caplog.clear()
    assert names(read(own_node.url, allow_partial=True)) == ["a", "b"]
    assert "only monthly rows" in caplog.text
    assert names(read(own_node.url, period="month")) == ["a", "b", "monthly"]


def test_no_row_precedes_the_failure(own_node: Node) -> None:
    use(own_node.url, "a")
    use(own_node.url, "monthly", usage_days=0)
    with ratequeue.Client(own_node.url) as client, pytest.raises(ratequeue.RateQueueError, match="incomplete"):
        next(client.daily_usage())


def test_text_does_not_allow_a_partial_report(client: ratequeue.Client) -> None:
    with pytest.raises(ratequeue.ConfigurationError, match="allow_partial"):
        client.daily_usage(allow_partial="false")  # type: ignore[arg-type]


@pytest.mark.simulated
def test_a_report_without_a_region_fails(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with Cluster(tmp_path, {"eu": 1, "us": 1}) as cluster:
        cluster.start()
        for region in ("eu", "us"):
            use(cluster.url, region, placement=region)
        assert names(read_blocking(cluster.urls[1])) == ["eu", "us"]

        cluster.kill(2)
        with pytest.raises(ratequeue.Unavailable, match="cannot reach us") as raised:
            read_blocking(cluster.urls[1])
        assert isinstance(raised.value, ratequeue.IncompleteReport)
        assert (names(raised.value.rows), "us" in raised.value.unreachable) == (["eu"], True)

        assert names(read_blocking(cluster.urls[1], allow_partial=True)) == ["eu"]
        assert "cannot reach us" in caplog.text
