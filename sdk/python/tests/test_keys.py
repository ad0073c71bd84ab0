"""API keys, as a worker has one: for its resources, and for nothing else."""

from __future__ import annotations

import asyncio
import subprocess
from collections.abc import Iterator
from typing import NamedTuple

import pytest
from nodes import with_auth

import ratequeue
from ratequeue import aio as rq
from ratequeue.testing import find_binary

LIMITS: ratequeue.ResourceSettings = {"limits": {"slots": {"kind": "concurrency", "quota": 2}}}


class Guarded(NamedTuple):
    url: str
    admin_key: str
    worker_key: str


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Guarded]:
    with with_auth(tmp_path_factory.mktemp("keys")) as (url, admin_key, process):
        command = [find_binary(), "key", "create", "workers", "--scope", "acquire:openai-*", "--url", url]
        made = subprocess.run([*command, "--api-key", admin_key], check=True, capture_output=True, text=True)
        with ratequeue.Client(url, api_key=admin_key) as client:
            for name in ("openai-eu", "azure"):
                client.resources.put(name, LIMITS)
        worker_key = made.stdout.strip()
        yield Guarded(url, admin_key, worker_key)
    secrets = [key.rsplit("_", 1)[1] for key in (admin_key, worker_key)]
    assert [process.said().count(secret) for secret in secrets] == [1, 0], "a key is told once, to who asked for it"


def test_a_worker_acquires_what_its_key_allows(node: Guarded, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RATEQUEUE_URL", node.url)

    async def work() -> None:
        async with rq.acquire("openai-eu", load=2000, api_key=node.worker_key) as lease:
            assert lease.fencing_token > 0
        with pytest.raises(ratequeue.AuthError, match="acquire"):
            async with rq.acquire("azure", load=2000, api_key=node.worker_key):
                pass

    asyncio.run(work())


@pytest.mark.simulated
@pytest.mark.parametrize("key", [None, "rq_0000000000000000_" + "0" * 64, "nonsense"])
def test_who_has_no_key_that_counts_is_told_what_to_do(node: Guarded, key: str | None) -> None:
    denied = pytest.raises(ratequeue.AuthError, match="RATEQUEUE_API_KEY")
    with ratequeue.Client(node.url, api_key=key) as client, denied as error, client.try_acquire("openai-eu"):
        pass
    assert not key or key not in str(error.value), "a typing error may be all that is wrong with it"
