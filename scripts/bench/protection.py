#!/usr/bin/env python3
"""What API keys and TLS cost, in acquires a second at full speed: protection.py --binary FILE [--sets 8] [--turns 6]

Two regions of three nodes run on this machine. One has no protection; the other needs an API key, and speaks TLS with its callers and between its nodes. They
are called by turns, for a second each, over 64 connections that stay open. The callers share the processors with the nodes, so that their side of TLS counts too.

Processes of one program differ by some percent for as long as they live, so each set is of new ones. The script fails when the mean loss of the sets is above --loss.
"""
from __future__ import annotations

import argparse
import signal
import statistics
import sys
from pathlib import Path

import servers

_TURN = ("--connections", 64, "--warm-up", "200ms", "--time", "1s")


def one_set(binary: Path, nodes: int, turns: int) -> tuple[float, float]:
    """Acquires a second of new nodes: without protection, and with it."""
    with servers.cluster(binary, nodes) as plain, servers.cluster(binary, nodes, is_protected=True) as protected:
        rates: tuple[list[float], list[float]] = [], []
        order = list(zip((plain, protected), rates))
        for _ in range(turns):
            for cluster, seen in order:
                seen.append(servers.load(binary, *_TURN, *cluster.leader())["calls_per_s"])
            # A machine that gets slower or faster does so for both.
            order.reverse()
    return statistics.mean(rates[0]), statistics.mean(rates[1])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--nodes", type=int, choices=(1, 3, 5), default=3, help="of each region")
    parser.add_argument("--sets", type=int, default=8, help="how often new nodes are started: 2 or more")
    parser.add_argument("--turns", type=int, default=6, help="of each region in a set: 1 or more")
    parser.add_argument("--loss", type=float, default=10, help="percent of the acquires that may be lost")
    wish = parser.parse_args()
    if wish.sets < 2 or wish.turns < 1:
        parser.error("two sets of one turn are the least that says how exact it is")
    # The servers end with it, however it ends.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))

    losses = []
    for _ in range(wish.sets):
        plain, protected = one_set(wish.binary.resolve(), wish.nodes, wish.turns)
        losses.append(100 * (1 - protected / plain))
        print(f"{plain:,.0f} acquires a second; with keys and TLS {protected:,.0f}: {-losses[-1]:+.1f} %", flush=True)

    loss, error = statistics.mean(losses), statistics.stdev(losses) / len(losses) ** 0.5
    print(f"keys and TLS cost {loss:.1f} % of the acquires (standard error {error:.1f})")
    sys.exit(int(loss > wish.loss))


if __name__ == "__main__":
    main()
