"""Random edits of resources, overrides, templates and plans, against a naive model.

No cap, price or spend may disappear unless the change names it. The node must therefore agree with the
model on each response, and after each step on the effective definitions and counters that it could affect.

layers.py    computes an effective definition
edits.py     applies a put or a patch to a definition's own fields
model.py     predicts the result of a change, and keeps the ledger of usage
acquires.py  predicts the result of an acquire
steps.py     draws the steps
player.py    sends the steps to the node, and compares
"""

import os
import signal
from collections import Counter
from contextlib import closing, contextmanager

import pytest
from launcher import BINARY, eventually, run, serve
from model import TEMPLATES, Change, Key
from player import Player
from steps import KEYS, Steps

FIRST_SEED = int(os.environ.get("RATEQUEUE_DEFINITIONS_SEED", "1"))
SEEDS = int(os.environ.get("RATEQUEUE_DEFINITIONS_SEEDS", "200"))
LEVEL_EDITS = 10
CROWDED = [Key(TEMPLATES, name) for name in ("tenants", "teams", "pro")]


def feature_level(node):
    return min(group["feature_level"] for group in node.ok("GET", "/v1/cluster")["groups"].values())


@contextmanager
def connected(player, data, stop):
    with serve(BINARY, data, env={"RATEQUEUE_LOG": "warn"}, stop=stop) as node:
        eventually("the feature level has risen", lambda: feature_level(node) >= LEVEL_EDITS)
        player.connect(node)
        with closing(player.caller):
            yield


def gather_crowds(player, steps, size):
    """Creates the instances and the members of a plan that keep the background sweep busy."""
    placed = {"placement": "global", "regional_copies": True} if player.has_regions else {}
    limits = {"cap": {"kind": "rate", "quota": 1000, "cost": "spend", "period": "month", "time_zone": steps.zones[0]}}
    player.play(Change("PUT", Key(TEMPLATES, "tenants"), {"match": "t:*", "limits": limits} | placed))
    player.play(Change("PUT", Key(TEMPLATES, "pro"), {"limits": limits} | placed))
    player.add_crowd("t:a:instance", size // 2, {})
    player.add_crowd("t:a:member", size // 2, {"plan": "pro"})


def play(seed, data, count, crowd):
    """Plays `count` steps, with a restart in the middle. Even seeds use regional copies."""
    print(f"To repeat: make definitions SEED={seed} SEEDS=1")
    has_regions = seed % 2 == 0
    player, steps = Player(has_regions), Steps(seed, has_regions)
    # After SIGKILL, the node replays its log. After SIGTERM, it loads a checkpoint.
    for half, stop in enumerate([steps.pick(signal.SIGKILL, signal.SIGTERM), signal.SIGKILL]):
        with connected(player, data, stop):
            if crowd and half == 0:
                gather_crowds(player, steps, crowd)
            player.check(KEYS, range(0, crowd, 97))
            for _ in range(count // 2):
                # Nothing is read within a burst, so its edits overtake the sweep.
                for _ in range(steps.pick(0, 0, 3) if crowd else 0):
                    player.play(steps.change(player.model, steps.pick(*CROWDED)))
                for step in steps.draw(player.model):
                    player.play(step)
                player.check_after(step, range(-1, crowd, steps.random.randint(crowd // 4 + 1, crowd + 1)))
            if half == 1:
                player.await_reports()
                player.check(KEYS, range(0, crowd // 2, 7))
        verified = run(BINARY, "verify-log", "--data", data)
        assert verified.returncode == 0, verified.stdout + verified.stderr
        print("The node has stopped.")
    return player.outcomes


@pytest.mark.simulated
def test_short(tmp_path):
    runs = [(1, 200, 0), (2, 200, 0), (4, 200, 0), (6, 60, 2000)]
    outcomes = sum((play(seed, tmp_path / str(seed), count, crowd) for seed, count, crowd in runs), Counter())
    print(outcomes)
    expected = ["PUT 200", "PUT 201", "PATCH 200", "DELETE 204", "renames with usage", "grants with a budget"]
    expected += ["template-conflict", "usage-would-be-lost", "invalid-resource", "acquire limit-exceeded"]
    assert [outcome for outcome in expected if not outcomes[outcome]] == []


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS))
def test_long(tmp_path, seed):
    play(seed, tmp_path / "data", 400, crowd=4000 if seed % 5 == 0 else 0)
