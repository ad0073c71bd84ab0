"""Adaptive resources: ``observed`` with a limit and a reset, and presets."""

from __future__ import annotations

import threading
from typing import Any, Callable

import httpx
import pytest
from gateway import Seen, gateway, problem
from setups import NewSetup
from test_wrap import CHAT, PATH, SDKS, chat
from waiting import eventually

import ratequeue
from ratequeue.testing import Node

Make = Callable[..., str]
TPM = {"tpm": {"kind": "rate", "quota": 10_000, "window_ms": 600_000}}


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


@pytest.mark.simulated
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


@pytest.mark.simulated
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


@pytest.mark.simulated
def test_the_local_fallback_enforces_the_pace_of_an_open_quota(client: ratequeue.Client, ratequeue_node: Node) -> None:
    for name in ("open-learned", "open-unknown"):
        preset: Any = ratequeue.presets.azure()
        client.resources.put(name, {**preset, "limits": {"tpm": preset["limits"]["tpm"]}})
    with client.acquire("open-learned", 0) as lease:
        lease.feedback(observed={"tpm": {"remaining": 1000, "limit": 1000}}, defer=True)

    with gateway(ratequeue_node.url) as proxy, ratequeue.Client(proxy.url, on_unavailable=ratequeue.local(0.5)) as own:
        for name in ("open-learned", "open-unknown"):
            own.acquire(name, 0).open().release()
            eventually("the stats are read", lambda name=name: own._core.stats.get(name))
        proxy.intercept = lambda seen: problem(503, "no-quorum")
        with own.acquire("open-learned", 500, retry_timeout=0.1) as lease, own.try_acquire("open-learned") as second:
            assert (lease.degraded, second) == (True, None)
        with pytest.raises(ratequeue.Unavailable):
            own.acquire("open-unknown", retry_timeout=0.1).open()
        with own.acquire("open-unknown", on_unavailable=ratequeue.local(1, TPM), retry_timeout=0.1) as lease:
            assert lease.degraded
