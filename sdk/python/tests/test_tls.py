"""Clients of a node that takes TLS only."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from nodes import TlsNode

import ratequeue
from ratequeue import aio

LIMITS: ratequeue.ResourceSettings = {"limits": {"slots": {"kind": "concurrency", "quota": 1}}}


def test_both_clients_believe_the_ca_that_they_are_given(tls_node: TlsNode, monkeypatch: pytest.MonkeyPatch) -> None:
    with ratequeue.Client(tls_node.url, ca=tls_node.ca) as client:
        client.resources.put("secured", LIMITS)
        with client.acquire("secured"):
            pass

    async def acquire() -> None:
        async with aio.AsyncClient(tls_node.url, ca=tls_node.ca) as client, client.acquire("secured"):
            pass

    asyncio.run(acquire())

    monkeypatch.setenv("RATEQUEUE_URL", tls_node.url)
    monkeypatch.setenv("RATEQUEUE_CA", str(tls_node.ca))
    with ratequeue.acquire("secured"):
        pass


@pytest.mark.simulated
def test_errors_say_what_to_do(tls_node: TlsNode, tmp_path: Path) -> None:
    for ca in (None, tls_node.other_ca):
        with (
            ratequeue.Client(tls_node.url, ca=ca, retry_timeout=2) as client,
            pytest.raises(ratequeue.Unavailable, match="RATEQUEUE_CA"),
        ):
            client.stats("secured")

    with (
        ratequeue.Client(tls_node.url.replace("https", "http")) as client,
        pytest.raises(ratequeue.RateQueueError, match=r"TLS.*https://"),
    ):
        client.stats("secured")

    with pytest.raises(ratequeue.ConfigurationError, match=r"ca: .*missing"):
        ratequeue.Client(tls_node.url, ca=tmp_path / "missing")
