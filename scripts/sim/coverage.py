"""What runs have tried: the pairs that every long run must have, which fault struck while callers were in which situation, and after which change
of a file a node was killed."""
from __future__ import annotations

import itertools
import json
import math
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

import nemesis
from cycle import OBSERVERS, STATES
from endings import ENDINGS
from scenarios import SIMULATED
from steps import STEPS

Pair = tuple[str, str]


def words(function: Callable[..., object]) -> str:
    return function.__name__.replace("_", " ")


def _pairs(rows: Sequence[Any], columns: Sequence[Any]) -> list[tuple[Any, Any]]:
    """All pairs, diagonal by diagonal: neighbours differ in both."""
    return [(row, columns[(shift + nth) % len(columns)]) for shift in range(len(columns)) for nth, row in enumerate(rows)]


DEADLINES_S = {"heartbeat": 0.05, "earliest election": 0.15, "read lease": 0.27, "latest election": 0.3, "proposal": 0.8, "forwarded call": 1.5,
               "longest ttl": 4.0, "claim of a grant": 10.0, "place in line": 15.0, "checkpoint and keys": 60.0}
DEADLINES_AND_FACTORS = _pairs(list(DEADLINES_S), (0.5, 0.95, 1.05, 3))
STEPS_AND_ENDINGS = _pairs(STEPS, ENDINGS)
# A batch of this many runs must cover every required pair. The scenarios take turns, and each run takes the next pairs of its list.
REQUIRED_FROM_SEEDS = len(SIMULATED) * max(math.ceil(len(pairs) / SIMULATED[scenario].faults_min)
                                           for scenario, pairs in (("steps", STEPS_AND_ENDINGS), ("outages", DEADLINES_AND_FACTORS)))
REQUIRED: dict[str, list[Pair]] = {
    "a step and an ending": list(itertools.product([*map(words, STEPS), "founding"], map(words, ENDINGS))),
    "a deadline and the length of an outage": [(deadline, f"x {factor}") for deadline, factor in DEADLINES_AND_FACTORS],
    "the state of a node and an observer": list(itertools.product(STATES, OBSERVERS)),
}

# Situations of callers, in the order of a lease's life.
SITUATIONS = ("granted at once", "refused", "given a place", "granted after a wait", "asked again", "answer lost", "seen waiting", "seen held",
              "seen ended", "extended", "extended too late", "released", "released too late", "limit changed")
_AT_ONCE_NS = 20_000_000
# What a fault that came so often has not met is worth a word.
_OFTEN = 5
# A data folder has these files; their names differ.
_KINDS = {"log": r"/wal/", "mark": r"/mark", "checkpoints": r"/state/", "identity": r"identity", "founding": r"founding"}


def tried(folder: Path) -> set[Pair]:
    """The pairs of fault and situation in the folder of a run."""
    faults = nemesis.struck(folder)
    pairs = set()
    for begun, ended, situation in _situations(folder.glob("history-*.jsonl")):
        pairs |= {(fault["fault"], situation) for fault in faults if begun <= fault["until"] and ended >= fault["at"]}
    return pairs


def killed_after(folder: Path) -> Iterator[Pair]:
    """After which change of which file nodes were killed."""
    for fault in nemesis.struck(folder):
        detail = fault["detail"]
        if "after" in detail:
            change, path = detail["after"]
            yield change, next((kind for kind, pattern in _KINDS.items() if re.search(pattern, path)), "other")


def _situations(histories: Iterable[Path]) -> Iterator[tuple[int, int, str]]:
    keys: set[str] = set()
    for path in histories:
        calls: dict[int, dict[str, Any]] = {}
        for line in path.read_text().splitlines():
            record = json.loads(line)
            if "do" in record:
                calls[record["n"]] = record
                continue
            call = calls.pop(record["n"])
            yield call["at"], record["until"], _of_answer(call, record)
            if call["do"] == "acquire":
                if call["key"] in keys:
                    yield call["at"], record["until"], "asked again"
                keys.add(call["key"])
        yield from ((call["at"], call["at"], "answer lost") for call in calls.values())


def _of_answer(call: dict[str, Any], answer: dict[str, Any]) -> str:
    outcome, state, do = answer["outcome"], answer.get("state"), call["do"]
    if outcome == "unknown":
        return "answer lost"
    if do == "acquire" and outcome == "refused":
        return "refused"
    if do == "acquire" and state == "held":
        return "granted at once" if answer["until"] - call["at"] < _AT_ONCE_NS else "granted after a wait"
    if do == "acquire":
        return "given a place"
    if do == "look":
        return {"held": "seen held", "waiting": "seen waiting"}.get(str(state), "seen ended")
    if do in ("patch", "put", "pause", "resume"):
        return "limit changed"
    done = {"extend": "extended", "release": "released"}[do]
    return done if outcome == "ok" else f"{done} too late"


def lacking(pairs: Counter[Pair]) -> list[Pair]:
    """The required pairs that never came about."""
    return [pair for required in REQUIRED.values() for pair in required if not pairs[pair]]


def missing(pairs: Counter[Pair], fault: str) -> list[str]:
    """The situations that a fault has not met."""
    return [each for each in SITUATIONS if not pairs[fault, each]]


def neediest(pairs: Counter[Pair], struck: Counter[str], possible: Iterable[str]) -> str | None:
    """The fault that misses most for how often it came, so that a pair which cannot be does not take all runs; none when all were met."""
    need = {fault: len(missing(pairs, fault)) / (1 + struck[fault]) for fault in possible}
    return max(sorted(filter(need.get, need)), key=need.__getitem__, default=None)


def summary(pairs: Counter[Pair], kills: Counter[Pair], struck: Counter[str], possible: Iterable[str]) -> Iterator[str]:
    """How much was tried, and what was not."""
    faults = sorted(set(possible))
    yield f"faults: {', '.join(f'{fault} {struck[fault]}' for fault in faults)}"
    for what, required in REQUIRED.items():
        counts = [pairs[pair] for pair in required]
        yield f"coverage: {sum(map(bool, counts))} of {len(counts)} pairs of {what}, each in {min(counts)} runs or more"
    unmet = {fault: missing(pairs, fault) for fault in faults}
    all_pairs = len(faults) * len(SITUATIONS)
    count = all_pairs - sum(map(len, unmet.values()))
    yield f"coverage: {count} of {all_pairs} pairs of a fault and a situation of callers"
    for fault, situations in unmet.items():
        if situations and struck[fault] >= _OFTEN:
            yield f"    {fault}: never {', '.join(situations)}"
    if kills:
        yield "killed after: " + ", ".join(f"{file} {change} {number}" for (change, file), number in sorted(kills.items()))
