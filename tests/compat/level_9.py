#!/usr/bin/env python3
"""Records definitions and leases of feature level 9 in tests/compat/releases/0.8.0-level-9.tar.gz.

    tests/compat/level_9.py BINARY

BINARY is that of 0.8.0, the last release that serves clients at that level. Such a definition has all its fields as
its own, and its budgets fall back to `default`.
"""

from __future__ import annotations

import json
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/testnet"))

from features import DAY_MS, SLOT, TIMES, USAGE_DAYS, put_template, until
from launcher import Failed, Node, run, serve
from recorded import write_archive

Json = dict[str, Any]
ARCHIVE = "0.8.0-level-9"
BILLING = "--price input=1,output=2,cache_read=1 --budget tenant:{lane}"
FILE: Json = {
    "templates": {
        "t": {"match": "t:*", "calendar": "9/day", "placement": "global", "regional_copies": True},
        "m": {"match": "m:*", "rate": "9/1m", "lanes": {"*": {"max": {"rate": 2}}}},
    },
    "resources": {
        "t:a": {"rate": "9/1s", "regional_copies": False},
        "m:a": {"concurrency": 1, "lanes": {}},
        "m:b": {"rate": "20/1m"},
        "plain": {"rate": "9/1h"},
    },
}
"""Two overrides cannot inherit from their templates: `t:a` has a sliding window, and `m:a` lacks the lane's limit."""


def cli(binary: Path, node: Node, line: str) -> str:
    """Runs a command that must succeed, and returns its output."""
    done = run(binary, *line.split(), "--url", node.url)
    if done.returncode:
        raise Failed(f"`{line}` exited with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout


def apply(binary: Path, node: Node, file: Json, flag: str = "") -> str:
    with tempfile.TemporaryDirectory() as scratch:
        path = Path(scratch, "limits.json")
        path.write_text(json.dumps(file))
        return cli(binary, node, f"resource apply {path} {flag}")


def file_with_budget(budget: str) -> Json:
    return {
        "templates": {"models": {"match": "m:*", "rate": "9/1s", "budgets": [budget]}},
        "resources": {"m:own": {"rate": "5/1s", "budgets": [budget]}},
    }


def _overrides(binary: Path, node: Node) -> None:
    """Creates overrides before and after the template `m` gains budgets and prices. The template `n` has none."""
    for line in (
        "template create tenants --match tenant:* --spend 10/month",
        "template create m --match m:* --rate 9/1s",
        "template create nested --match m:nested:* --rate 8/1s",
        "resource create m:tuned --rate 7/1s",
        f"template set m {BILLING}",
        "resource create m:later --rate 7/1s",
        "template create n --match n:* --rate 9/1s",
        "resource create n:tuned --rate 7/1s",
    ):
        cli(binary, node, line)


def _file(binary: Path, node: Node) -> None:
    apply(binary, node, FILE)


def _fallbacks(binary: Path, node: Node) -> None:
    """Creates budgets with a placeholder. Only `r` has charged a request without a lane."""
    for prefix in ("t", "u"):
        cli(binary, node, f"template create {prefix} --match {prefix}:* --rate 99/7d")
    cli(binary, node, "resource create r --rate 99/1s --budget t:{lane}")
    node.ok("POST", "/v1/resources/r/acquire", {})
    apply(binary, node, file_with_budget("u:{lane}"))


def _bills(node: Node) -> dict[str, str]:
    """Returns the ids of a held lease and an expired one. A request costs 1,000, and a unit of `output` 10."""
    cap = {"kind": "rate", "quota": 20_000, "window_ms": 7 * DAY_MS, "cost": "spend"}
    put_template(node, "tenants", {"match": "tenant:*", "limits": {"cap": cap}})
    prices = {"one": 1_000_000_000, "input": 1_000_000, "output": 10_000_000, "cache_read": 0}
    billing = {"prices": prices, "budgets": ["tenant:{lane}"], "usage_days": USAGE_DAYS}
    node.ok("PUT", "/v1/resources/model", {"limits": {"slots": {**SLOT, "quota": 9}}, **billing, **TIMES})
    leases = {}
    for lane, ttl_ms in (("held", DAY_MS), ("expired", 500)):
        request = {"lane": lane, "load": {"output": 50}, "ttl_ms": ttl_ms}
        leases[lane] = node.ok("POST", "/v1/resources/model/acquire", request)["id"]
    until(lambda: node.ok("GET", "/v1/usage?lane=expired")["items"])
    return leases


def record(binary: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        out, held = Path(scratch), ("dev", "--feature-level-max", "9")
        for name, populate in {"overrides": _overrides, "file": _file, "fallbacks": _fallbacks}.items():
            with serve(binary, out / name, *held) as node:
                populate(binary, node)
        with serve(binary, out / "bills", *held) as node:
            facts = {"leases": _bills(node), "recorded_at": int(time.time()) + 1}
        (out / "facts.json").write_text(json.dumps(facts))
        write_archive(ARCHIVE, {path.name: path for path in sorted(out.iterdir())})


if __name__ == "__main__":
    record(Path(sys.argv[1]).resolve())
