"""The limits of a preset keep their burst and their bound without its feedback settings."""

from __future__ import annotations

import json
import time
from typing import Any, Callable, Optional

import httpx
import pytest
from gateway import Reply, Seen, gateway, problem

import ratequeue
from ratequeue import presets
from ratequeue.testing import Node

Make = Callable[..., str]
PRESET: Any = presets.openai(tpm=60_000)
TPM = PRESET["limits"]["tpm"]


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


def test_an_older_server_gets_the_preset_without_the_field(ratequeue_node: Node, make: Make) -> None:
    def reject(seen: Seen) -> Optional[Reply]:
        is_new = "preset_burst" in json.dumps(seen.body)
        return problem(400, "bad-request", detail="unknown field `preset_burst`") if is_new else None

    name = make()
    with gateway(ratequeue_node.url) as proxy, ratequeue.Client(proxy.url) as client:
        proxy.intercept = reject
        for view in (
            client.resources.put(name, PRESET),
            client.resources.patch(name, {"limits": {"tpm": TPM, "slots": None}}),
            client.templates.put(name, PRESET, match=f"{name}/*"),
            client.templates.patch(name, PRESET),
        ):
            assert (view["limits"]["tpm"]["burst"], view["feedback"]["adaptive"]) == (60_000, True)
    assert TPM["preset_burst"] == 60_000
