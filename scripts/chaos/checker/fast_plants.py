"""Violations on a resource with fast grants, and behavior that is allowed only there."""

from __future__ import annotations

from typing import Any

from .log_plants import _append, _granted, _last_index
from .plants import Hand, plant
from .simulate import Record, Run

_SLOTS = {"slots": {"kind": "concurrency", "quota": 4}}


def _hand(run: Run) -> Hand:
    return Hand(run, _SLOTS, grants="fast")


def _fast(hand: Hand, at: float, name: str, token: int, index: int | None = None, **what: Any) -> None:
    answer = hand.shown(name, token, 1_000) | {"fast": True, "index": index}
    hand.acquire(at, at + 1, name, answer, ttl_ms=1_000, **what)


def _log(run: Run, *decisions: Record) -> None:
    _append(run, *(decision | {"resource": "by-hand"} for decision in decisions))


def _change(hand: Hand, quota: int, **answer: int) -> None:
    patch = {"resource": "by-hand", "key": "patch", "limits": {"slots": {"quota": quota}}}
    hand.call(10, 20, "patch", patch, {"version": 2, **answer})


def allowed(run: Run) -> None:
    """A fast grant overtakes a recent waiter with an old token, duplicates a key, and is forgotten after its time."""
    hand = _hand(run)
    hand.held(10, 20, "a", 9, left_ms=1_000)
    hand.waits(30, 40, "waiter")
    _fast(hand, 1_900, "b", 1, key="key-a")
    hand.look(3_000, 3_010, "waiter", "waiting")
    hand.of_lease(12_000, 12_010, "look", "b", {"code": "lease-not-found"}, "refused")


@plant("held", "a fast grant over a lowered quota")
def over_quota(run: Run) -> None:
    hand = _hand(run)
    _change(hand, 1)
    _fast(hand, 30, "a", 1)
    _fast(hand, 40, "b", 2)


@plant("token", "a fast token below one that is older than any block")
def old_token(run: Run) -> None:
    hand = _hand(run)
    hand.held(10, 20, "a", 9)
    _fast(hand, 2_100, "b", 1)


@plant("place", "a fast lease that is lost before its deadline")
def lost_early(run: Run) -> None:
    hand = _hand(run)
    _fast(hand, 10, "a", 1)
    hand.of_lease(500, 510, "look", "a", {"code": "lease-not-found"}, "refused")


@plant("fast-mark", "a fast grant of a committed resource")
def not_fast(run: Run) -> None:
    _append(run, _granted("a", 1, path="fast"))


@plant("fast-change", "a grant from a block that a change had recalled")
def after_change(run: Run) -> None:
    hand = _hand(run)
    _change(hand, 3, effective_index=8)
    _fast(hand, 30, "a", 1, index=7)


@plant("fast-pause", "a fast grant during a pause")
def during_pause(run: Run) -> None:
    hand = _hand(run)
    hand.call(10, 20, "pause", {"resource": "by-hand", "for_ms": 500}, {})
    _fast(hand, 30, "a", 1)


@plant("fast-order", "a fast grant ahead of a waiter that is older than any block")
def overtakes(run: Run) -> None:
    hand = _hand(run)
    hand.waits(10, 20, "waiter")
    _fast(hand, 2_100, "a", 1)
    hand.look(3_000, 3_010, "waiter", "waiting")


@plant("fast-key", "a second lease from a holder that knew the key")
def known_key(run: Run) -> None:
    _fast(_hand(run), 10, "a", 1, index=_last_index(run) + 2)
    _log(run, _granted("first", 1, key="key-a"))


@plant("fast-settle", "a block that is closed without one of its grants")
def unsettled(run: Run) -> None:
    _fast(_hand(run), 10, "a", 1, index=_last_index(run) + 1)
    _log(run, {"decision": "block_opened", "block": 1}, {"decision": "block_ended", "block": 1})


@plant("weak", "a fast resource without a fast grant")
def never_fast(run: Run) -> None:
    _hand(run).held(10, 20, "a", 1)


def waits_beside_a_block(run: Run, permits: int = 4) -> None:
    """A request waits while a block has this many of the four slots. One of its permits has become a lease."""
    hand = _hand(run)
    _fast(hand, 10, "a", 1_000_001)
    hand.acquire(20, None, "waiter", {}, wait_ms=5_000)
    _log(
        run,
        {"decision": "limits_changed", "version": 1},
        {"decision": "block_opened", "block": 1, "units": {"one": permits}, "first_token": 1_000_001},
        _granted("a", 1, path="fast") | {"lease": "eu.hand-a"},
        {"decision": "queued", "lease": "eu.log-waiter", "request": "key-waiter"},
    )


@plant("log-idle", "a waiter beside a block that leaves a slot free")
def idle_beside_a_block(run: Run) -> None:
    waits_beside_a_block(run, permits=3)


def underused(run: Run, is_written_off: bool = True) -> None:
    """A resource that the run should saturate reaches three of its four slots."""
    hand = _hand(run)
    for token, name in enumerate("abc", 1):
        _fast(hand, 10 * token, name, token)
    run.run["notes"] |= {"must_bind": ["by-hand"], "fast": ["by-hand"]}
    write_off = [{"decision": "block_written_off", "block": 1}] if is_written_off else []
    _log(run, {"decision": "block_opened", "block": 1}, *write_off, {"decision": "block_ended", "block": 1})


@plant("weak", "a fast resource that stays at 75 % without a write-off")
def underused_without_write_off(run: Run) -> None:
    underused(run, is_written_off=False)
