"""Adaptive resources: ``observed`` with a limit and a reset, presets, and both against older clusters."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Callable, Optional

import httpx
import pytest
from cluster import Cluster
from gateway import Gateway, Reply, Seen, gateway, problem
from setups import NewSetup
from test_wrap import CHAT, PATH, SDKS, chat
from waiting import eventually

import ratequeue
import ratequeue.aio as rq
from ratequeue import _definitions
from ratequeue._core import flows
from ratequeue._core.feedback import checked
from ratequeue.testing import Node

Make = Callable[..., str]
TPM = {"tpm": {"kind": "rate", "quota": 10_000, "window_ms": 600_000}}
SEEN: ratequeue.Observation = {"remaining": 1000, "limit": 5000, "reset_ms": 60_000}


@pytest.mark.parametrize(
    ("name", "limits", "paces"),
    [
        ("openai", {"requests": 50, "tokens": 9000}, {"rpm": 50, "tpm": 9000}),
        ("anthropic", {"requests": 50, "input": 9000, "output": 4000}, {"rpm": 50, "itpm": 9000, "otpm": 4000}),
    ],
)
def test_a_template_without_numbers_learns_the_quotas(name: str, limits: Any, paces: Any, setup: NewSetup) -> None:
    s = setup(limits=limits)
    s.client.resources.delete(s.name)
    s.client.templates.put(s.name[:-2], getattr(ratequeue.presets, name)(), match=s.name[:-1] + "*")
    with s.wrap(SDKS[name].make(s.url)) as client:
        SDKS[name].call(client, False)
    assert {limit: stats["pace"] for limit, stats in s.stats()["limits"].items() if "pace" in stats} == paces


def test_a_charge_on_arrival_is_kept(setup: NewSetup) -> None:
    s = setup(headers=False)
    s.client.resources.put(s.name, ratequeue.presets.azure(tpm=5000))
    with s.wrap(SDKS["azure"].make(s.url)) as client:
        chat(client, False)
    assert s.charged()["tpm"] == s.account.counts()["charges"][0]["tokens"] == 110


def test_a_debit_ends_at_its_reset(client: ratequeue.Client, make: Make) -> None:
    name = make(limits=TPM)
    with client.acquire(name, 0) as lease:
        lease.feedback(observed={"tpm": {"remaining": 0, "reset_ms": 1500}}, defer=True)
    with client.try_acquire(name, 100) as blocked:
        assert blocked is None
    with client.acquire(name, 10_000, timeout=10) as lease:
        assert lease.waited > 0


@pytest.mark.parametrize(
    "seen",
    [{}, {"limit": 5}, {"remaining": 1, "reset": 5}, {"remaining": 1, "limit": 0}, {"remaining": 1, "reset_ms": -1}],
)
def test_an_invalid_observation_is_rejected(seen: Any, client: ratequeue.Client, make: Make) -> None:
    with client.acquire(make()) as lease, pytest.raises(ratequeue.ConfigurationError, match="observed"):
        lease.feedback(observed={"tpm": seen})


def test_headers_do_not_make_a_fast_release_block(setup: NewSetup, ratequeue_node: Node) -> None:
    s = setup(limits={"tokens": 50_000})
    tpm: Any = {"kind": "rate", "quota": 90_000, "window_ms": 60_000}
    s.client.resources.put(s.name, {"limits": {"tpm": tpm}, "grants": "fast"})
    fast: set[bool] = set()
    returned = threading.Event()
    blocked = []

    def note_grant(body: Any) -> Any:
        fast.add(body.get("fast", False))
        return body

    def hold_fast_release(seen: Seen) -> None:
        if True in fast and "release" in seen.action:
            blocked.append(not returned.wait(3))

    with gateway(ratequeue_node.url) as proxy, ratequeue.Client(proxy.url) as own:
        proxy.rewrite, proxy.intercept = note_grant, hold_fast_release
        with ratequeue.wrap(httpx.Client(), s.name, client=own) as http:
            eventually("a grant is fast", lambda: http.post(s.url + PATH, json=CHAT) and True in fast)
        returned.set()
        eventually("the release is sent", lambda: blocked)
        last = [seen.body for seen in proxy.seen if "release" in seen.action][-1]
    assert not any(blocked)
    assert last["observed"]["tpm"]["remaining"] < 50_000


def test_the_local_fallback_enforces_the_pace_of_an_open_quota(client: ratequeue.Client, ratequeue_node: Node) -> None:
    for name in ("open-learned", "open-unknown"):
        preset: Any = ratequeue.presets.azure()
        client.resources.put(name, {**preset, "limits": {"tpm": preset["limits"]["tpm"]}})
    with client.acquire("open-learned", 0) as lease:
        lease.feedback(observed={"tpm": {"remaining": 1000, "limit": 1000}}, defer=True)

    with gateway(ratequeue_node.url) as proxy, ratequeue.Client(proxy.url, on_unavailable=ratequeue.local(0.5)) as own:
        for name in ("open-learned", "open-unknown"):
            own.acquire(name, 0).open().release()
            eventually("the stats are read", lambda name=name: own._core._stats.get(name))
        proxy.intercept = lambda seen: problem(503, "no-quorum")
        with own.acquire("open-learned", 500, retry_timeout=0.1) as lease, own.try_acquire("open-learned") as second:
            assert (lease.degraded, second) == (True, None)
        with pytest.raises(ratequeue.Unavailable):
            own.acquire("open-unknown", retry_timeout=0.1).open()
        with own.acquire("open-unknown", on_unavailable=ratequeue.local(1, TPM), retry_timeout=0.1) as lease:
            assert lease.degraded


def reject_new_fields(seen: Seen) -> Optional[Reply]:
    """Responds as 0.2.0 does to the fields that were added since."""
    for item in seen.body.get("items", [seen.body]):
        for fields in (item.get("feedback", {}), *item.get("observed", {}).values()):
            for field in fields.keys() & {"adaptive", "limit", "reset_ms"}:
                return problem(400, "bad-request", detail=f"unknown field `{field}`, expected `remaining`")
    return None


@pytest.fixture
def released(
    ratequeue_node: Node, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Gateway]:
    """A 0.2.0 server: the binary in RATEQUEUE_RELEASED_BIN, or else a gateway that rejects what it rejects."""
    if binary := os.environ.get("RATEQUEUE_RELEASED_BIN"):
        monkeypatch.setenv("RATEQUEUE_BIN", binary)
        with gateway(request.getfixturevalue("own_node").url) as proxy:
            yield proxy
    else:
        with gateway(ratequeue_node.url) as proxy:
            proxy.intercept = reject_new_fields
            yield proxy


@pytest.fixture
def level_4(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    monkeypatch.setattr(_definitions, "FEATURE_WAIT", 1.0)
    with Cluster(tmp_path, {"eu": 1}) as cluster:
        cluster.environment["RATEQUEUE_FEATURE_LEVEL_MAX"] = "4"
        cluster.start()
        yield cluster


@pytest.mark.parametrize("older", ["released", "level_4"])
def test_a_preset_falls_back_on_an_older_cluster(
    older: str, request: pytest.FixtureRequest, caplog: pytest.LogCaptureFixture
) -> None:
    preset: Any = {**ratequeue.presets.openai(rpm=600, tpm=100_000), "lanes": {"a": {"weight": 2}}}
    with ratequeue.Client(request.getfixturevalue(older).url) as client:
        for view in (
            client.resources.put("older", preset, create_only=True),
            client.templates.put("olders", preset, match="older/*"),
        ):
            assert [view["limits"][name]["burst"] for name in ("rpm", "tpm")] == [10, 4000]
            assert (view["feedback"].get("adaptive"), view["lanes"]["a"]["weight"]) == (None, 2)
        assert sum("is not adaptive" in message for message in caplog.messages) == 2
        assert preset["feedback"]["adaptive"]

        with pytest.raises(ratequeue.ConfigurationError, match=r"without numbers needs RateQueue 0\.3\.0"):
            client.resources.put("open", ratequeue.presets.openai())
        with client.acquire("older", 0) as lease:
            lease.feedback(observed={"tpm": {**SEEN, "remaining": 0}}, defer=True)
        assert client.stats("older")["limits"]["tpm"]["remaining"] < 4000


def test_a_preset_with_other_feedback_loses_only_its_daily_usage(level_4: Cluster) -> None:
    preset: Any = {**ratequeue.presets.openai(rpm=600), "feedback": {"max_pause_ms": 5}}
    with ratequeue.Client(level_4.url) as client:
        view = client.resources.put("edited", preset)
    assert (view["feedback"]["max_pause_ms"], view["usage_days"]) == (5, 0)
    with (
        ratequeue.Client(level_4.url, retry_timeout=1) as client,
        pytest.raises(ratequeue.Unavailable, match="not-enabled"),
    ):
        client.resources.put("capped", {**ratequeue.presets.openai(rpm=600), "budgets": ["edited"]})


def test_an_adaptive_resource_that_is_no_preset_does_not_fall_back(released: Gateway) -> None:
    with ratequeue.Client(released.url) as client, pytest.raises(ratequeue.ConfigurationError, match="adaptive"):
        client.resources.put("own", {"limits": TPM, "feedback": {"adaptive": True}})


@pytest.mark.parametrize("how", ["release", "extend", "batch"])
def test_a_released_server_gets_all_other_feedback(
    how: str, released: Gateway, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = f"released-{how}"

    async def report(client: rq.AsyncClient, count: int) -> None:
        leases = await asyncio.gather(*(client.acquire(name, 100).open() for _ in range(count)))
        for lease in leases:
            lease.feedback(outcome="failed", used=150, observed={"tpm": SEEN}, defer=how != "extend")
        for _ in range(1000 if how == "extend" else 0):
            if (await client.stats(name))["limits"]["tpm"]["used"] >= 9000:
                break
        await asyncio.gather(*(lease.release() for lease in leases))

    def sent() -> list[Any]:
        items = [item for seen in released.seen for item in seen.body.get("items", [seen.body]) if "observed" in item]
        released.seen.clear()
        assert all((item["used"], item["outcome"]) == (150, "failed") for item in items)
        return [item["observed"]["tpm"] for item in items]

    async def run() -> None:
        async with rq.AsyncClient(released.url) as client:
            await client.resources.put(name, {"limits": TPM})
            await report(client, 2 if how == "batch" else 1)
            first, *_, last = sent()
            assert (first, last) == (SEEN, {"remaining": 1000})
            stats = await client.stats(name)
            assert (stats["held"], stats["limits"]["tpm"]["used"] >= 9000) == (0, True)

            await report(client, 1)
            assert sent()[0] == {"remaining": 1000}
            later = client._core.clock() + flows.OLDER_SERVER_FOR
            monkeypatch.setattr(client._core, "clock", lambda: later)
            assert client._core._accepted(checked(None, None, None, {"tpm": SEEN})).observed == {"tpm": SEEN}

    asyncio.run(run())
    assert not caplog.messages
