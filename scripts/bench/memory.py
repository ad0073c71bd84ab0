#!/usr/bin/env python3
"""What a node keeps in memory for each thing, and how long it takes to start with all of it:

    scripts/bench/memory.py --binary target/release/ratequeue [--seconds 15]

Callers (wrk, a package of Debian) make as many as they can for --seconds, and for a third of that before, so that what a node has once is there. What the
process has grown by is shared out. Then the node is killed, and started anew until it is ready.
"""
from __future__ import annotations

import argparse
import json
import re
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/testnet"))

from launcher import Node, serve
from servers import memory_bytes

_CONNECTIONS = 64
_QUIET = {"RATEQUEUE_LOG": "warn"}
# A wait ends 15 s after its caller was last heard of.
_WAITING_S_MAX = 10
_RESOURCE = "a resource with two limits, just made"
_WAITING = "a waiting lease"
_TWO_LIMITS = {
    "requests": {"kind": "rate", "quota": 500, "window_ms": 60_000},
    "tokens": {"kind": "rate", "algorithm": "token_bucket", "quota": 100_000, "window_ms": 60_000, "burst": 100_000, "cost": "load"},
}
# What is made: the call, its body, and the metric that counts it. `%d` is another number in each call.
_KINDS = {
    _RESOURCE: ("PUT", "/v1/resources/r-%d", {"limits": _TWO_LIMITS}, "ratequeue_resources"),
    "a held lease": ("POST", "/v1/resources/free/acquire", {"ttl_ms": 900_000}, "ratequeue_leases_live"),
    _WAITING: ("POST", "/v1/resources/full/acquire", {"wait_ms": 60_000, "hold_ms": 0}, "ratequeue_leases_live"),
}
_CALL = """local nth = 0
local headers = {["Content-Type"] = "application/json"}
request = function()
  nth = nth + 1
  return wrk.format("%s", (string.gsub("%s", "%%%%d", nth + %d)), headers, '%s')
end
"""


def counted(node: Node, metric: str) -> int:
    found = re.findall(rf'^{metric}{{group="local"}} (\d+)', node.ok("GET", "/metrics"), re.MULTILINE)
    return int(found[0])


def make(node: Node, folder: Path, kind: str, begin: int, seconds: float) -> None:
    """Makes as many as there can be in a time, with numbers from `begin` on."""
    method, path, body, _ = _KINDS[kind]
    (folder / "call.lua").write_text(_CALL % (method, path, begin, json.dumps(body)))
    command = ["wrk", "-t1", f"-c{_CONNECTIONS}", f"-d{seconds:.0f}s", "-s", folder / "call.lua", node.url]
    said = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    if "Non-2xx" in said or "Socket errors" in said:
        sys.exit(f"{kind}: {said}")


@dataclass
class Kept:
    """Bytes of each thing and how many were made; what a start took, and with how many things."""

    bytes: dict[str, tuple[float, int]]
    start_s: float
    started_with: int

    @property
    def each(self) -> dict[str, float]:
        return {what: each for what, (each, _) in self.bytes.items()}

    @property
    def resource(self) -> float:
        return self.each[_RESOURCE]

    @property
    def waiting(self) -> float:
        return self.each[_WAITING]

    def table(self) -> str:
        rows = [f"| {what} | {each:.0f} | {made:,} |" for what, (each, made) in self.bytes.items()]
        start = f"A node that was killed with {self.started_with:,} resources and leases is ready again after {self.start_s:.1f} s."
        return "\n".join(["| what | bytes | of how many |", "|---|---|---|", *rows, "", start])


def measure(binary: Path, folder: Path, seconds: float) -> Kept:
    """What a node keeps for each kind of thing, and how long it takes to start with all of them."""
    kept = {}
    with serve(binary, folder / "memory", env=_QUIET) as node:
        for name, quota in (("free", 4_000_000), ("full", 1)):
            limits = {"slots": {"kind": "concurrency", "quota": quota}}
            node.ok("PUT", f"/v1/resources/{name}", {"limits": limits, "queue": {"max_waiting": 1_000_000}})
        node.ok("POST", "/v1/resources/full/acquire", {"ttl_ms": 900_000})

        for kind, (*_, metric) in _KINDS.items():
            lasts = min(seconds, _WAITING_S_MAX) if kind == _WAITING else seconds
            make(node, folder, kind, 0, max(1, lasts / 3))
            count, size = counted(node, metric), memory_bytes(node.pid)
            make(node, folder, kind, count, lasts)
            made = counted(node, metric) - count
            kept[kind] = (memory_bytes(node.pid) - size) / made, made
        things = counted(node, "ratequeue_resources") + counted(node, "ratequeue_leases_live")
    killed = time.monotonic()
    with serve(binary, folder / "memory", env=_QUIET):
        return Kept(kept, time.monotonic() - killed, things)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--seconds", type=float, default=15)
    wish = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        print(measure(wish.binary.resolve(), Path(folder), wish.seconds).table())


if __name__ == "__main__":
    main()
