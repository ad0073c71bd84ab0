"""The limits of a preset keep their burst and their bound without its feedback settings."""

from __future__ import annotations

import time
from typing import Any, Callable

import httpx
import pytest

import ratequeue
from ratequeue import presets
from ratequeue.testing import Node

Make = Callable[..., str]
PRESET: Any = presets.openai(tpm=60_000)
TPM = PRESET["limits"]["tpm"]


@pytest.mark.simulated
@pytest.mark.parametrize(
    ("definition", "burst", "refills"),
    [
        ({**PRESET, "feedback": {"max_pause_ms": 30_000}}, 60_000, False),
        ({"limits": {"tpm": TPM, "slots": {"kind": "concurrency", "quota": 200}}}, 60_000, False),
        ({"limits": {"tpm": {**TPM, "burst": 90_000}}}, 90_000, True),
        ({"limits": {"tpm": {field: value for field, value in TPM.items() if field != "preset_burst"}}}, 60_000, True),
    ],
    ids=["own feedback", "only its limits", "own burst", "hand-written"],
)
def test_grants_after_a_burst(definition: Any, burst: int, refills: bool, client: ratequeue.Client, make: Make) -> None:
    name = make(**definition)
    with client.try_acquire(name, burst) as lease:
        assert lease is not None
    time.sleep(0.05)  # A bucket refills 50 tokens.
    with client.try_acquire(name, 1) as lease:
        assert (lease is not None) == refills


@pytest.mark.parametrize("change", [{"burst": 10}, {"quota": 90, "burst": 90}, TPM])
@pytest.mark.parametrize("limit", ["rpm", "tpm"])
def test_a_patch_of_a_burst_can_be_retried(limit: str, change: Any, ratequeue_node: Node, make: Make) -> None:
    name = make(limits=presets.openai(rpm=60, tpm=600)["limits"])
    with httpx.Client(base_url=ratequeue_node.url, headers={"idempotency-key": name}) as http:
        before = http.get(f"/v1/resources/{name}").json()["version"]
        first, second = (http.patch(f"/v1/resources/{name}", json={"limits": {limit: change}}) for _ in range(2))
    assert (first.status_code, second.status_code) == (200, 200)
    assert before < first.json()["version"] == second.json()["version"]
