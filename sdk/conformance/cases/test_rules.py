"""Single responses and failures: the rows of rules.json, and random rows in the same format."""

import random
import time

import pytest
from driver import table
from driver.client import Client
from driver.worker import CLIENTS, Failure
from waiting import eventually

pytestmark = [pytest.mark.simulated, pytest.mark.clients(*CLIENTS)]


def start_nodes(scripted, row):
    """Returns the URLs of a row's nodes. They ignore `RateQueue-Cancel`, so a cleanup must release what they grant."""
    scripted.ttl_ms = row.get("ttl_ms", scripted.ttl_ms)
    down = row.get("down", [])
    names = [name for name in "abc" if name == "a" or name in row or name in down]
    scripts = {name: {"cleanup": ["200 held"], **row.get(name, {})} for name in names}
    return ",".join(scripted.down() if name in down else scripted.node(scripts[name], name) for name in names)


def outcome_of(failure):
    if failure.kind == "Unavailable":
        return {"outcome": "unavailable", "no_effect": failure["no_effect"], "code": failure["code"]}
    if failure["code"]:
        return {"outcome": "refused", "code": failure["code"]}
    assert failure.kind in ("WaitTimeout", "RateQueueError", "ConfigurationError"), failure
    return {"outcome": "wait-over" if failure.kind == "WaitTimeout" else "foreign"}


def play(client, row):
    ttl = {"ttl_ms": row["ttl_ms"]} if "ttl_ms" in row else {}
    try:
        with client.acquire("r", timeout_ms=row.get("wait_ms", 0), **ttl) as lease:
            time.sleep(row.get("hold_ms", 0) / 1000)
            return {"outcome": "lost" if lease.read()["lost"] else "held"}
    except Failure as failure:
        return outcome_of(failure)


@pytest.mark.parametrize("row", table("rules"), ids=lambda row: row["name"])
def test_rule(worker, scripted, row):
    client, expect = Client(worker, start_nodes(scripted, row), retry_timeout_ms=2000), row["expect"]
    seen = play(client, row)
    asked = [request.node for request in scripted.received("acquire")]
    seen |= {"asked": asked[: len(expect.get("asked", ()))], "asked_in_all": len(asked)}
    seen["releases"] = len(scripted.received("release"))

    if row.get("again"):
        with client.acquire("r", timeout_ms=0):
            seen["asked_again"] = [request.node for request in scripted.received("acquire")[len(asked) :]]
    if "given_up" in expect:
        eventually("the lease is released", lambda: expect["given_up"] == "nothing" or scripted.received("release"))
        scripted.await_quiet()
        seen["given_up"] = "by key" if scripted.received("cleanup") else "by id"
        if not scripted.received("cleanup") + scripted.received("release"):
            seen["given_up"] = "nothing"

    assert {name: seen.get(name) for name in expect} == expect
    attempts = scripted.received("acquire") + scripted.received("cleanup")
    assert len({request.identity for request in attempts}) <= 1 + row.get("again", 0), "one key and one body"


BUSY = "429 too-many-requests"
NO_EFFECT = ["503 no-quorum", BUSY, "507 storage-full"]
UNKNOWN_EFFECT = ["hang", "cut", "reset", "cut-body", "502 html", "503 made-up", "503 unknown-outcome"]
SEEDS = range(80)


def random_failures(dice):
    return [dice.choice(dice.choice([NO_EFFECT, UNKNOWN_EFFECT])) for _ in range(dice.randint(1, 3))]


def replies_to(scripted, kind):
    return [request.reply for request in scripted.received(kind)]


def check_random_acquire(worker, scripted, seed):
    dice = random.Random(seed)
    choices = [["200 held"], ["202 waiting", "after 200: 202 waiting"], ["hang"], None]
    scripts = [dice.choices(choices, [3, 1, 1, 5])[0] or random_failures(dice) for _ in "abc"]
    row = {"wait_ms": 100, **{name: {"acquire": script} for name, script in zip("abc", scripts, strict=True)}}
    client = Client(worker, start_nodes(scripted, row), retry_timeout_ms=4000)
    seen, replies = play(client, row), replies_to(scripted, "acquire")
    client.close()

    outcome, context = seen["outcome"], f"seed {seed}: {row} gave {replies} and {seen}"
    is_shed = seen.get("code") == "too-many-requests" and BUSY in replies
    assert outcome in ("held", "unavailable", "wait-over") or is_shed, context
    assert outcome != "held" or "200 held" in replies, context
    assert not seen.get("no_effect") or set(replies) <= set(NO_EFFECT), context
    # The client must reach a healthy node, unless another has queued the request or several attempts have hung. Each
    # hang uses half of the remaining retry timeout. In an overload, the short wait is over after one.
    if ["200 held"] in scripts and "202 waiting" not in replies and replies.count("hang") <= (BUSY not in replies):
        assert outcome == "held", context
    return outcome


def test_an_acquire_reports_its_true_outcome_for_random_replies(worker, new_scripted):
    outcomes = {check_random_acquire(worker, new_scripted(), seed) for seed in SEEDS}
    assert outcomes == {"held", "unavailable", "wait-over", "refused"}


def check_random_release(worker, scripted, seed):
    dice = random.Random(seed)
    row = {name: {"release": ["200 released"] if dice.random() < 0.2 else random_failures(dice)} for name in "abc"}
    client = Client(worker, start_nodes(scripted, row), retry_timeout_ms=4000)
    try:
        client.call("release_with", "g.1")
    except Failure as failure:
        assert failure.kind == "Unavailable", f"seed {seed}: {row}"
        assert not failure["no_effect"] or set(replies_to(scripted, "release")) <= set(NO_EFFECT), f"seed {seed}: {row}"
        return "no effect" if failure["no_effect"] else "unknown"
    assert replies_to(scripted, "release")[-1] == "200 released", f"seed {seed}: {row}"
    return "released"


@pytest.mark.clients("rust")  # The packages raise no error from a release.
def test_a_release_reports_its_true_outcome_for_random_replies(worker, new_scripted):
    assert {check_random_release(worker, new_scripted(), seed) for seed in SEEDS} >= {"released", "unknown"}
