#!/usr/bin/env python3
"""Measures the clients in the caller's process, beside bare sockets and libraries on Redis, and checks their targets.

latency: the times to enter and to leave a lease's block, on the OpenAI preset with three nodes and a call every 5 ms.
The callers take turns. A figure is the median of its rounds, and a ratio is the median of the ratios within each round.
The CPU time includes the release, and the caller's sleep between calls.

distance: whole calls, one after another, to another region's resource and to a global one whose leader is in
another region. Three regions of three nodes are 120 ms apart. Needs root.

share: the fast grants of the OpenAI preset at half its quota.

backlog: 10,000 waiters in one process, with on_unavailable "allow" and the node 80 ms away.

A missed target is reported, and does not change the exit code.
"""

# Each caller is a worker process with the arguments KIND URL RESOURCE. It reads a number per line, and
# responds with a line of JSON. A latency worker makes that many calls. A backlog worker starts that
# many waiters at the first line, and reports its totals at every line.

from __future__ import annotations

import argparse
import contextlib
import itertools
import os
import runpy
import shutil
import signal
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import client_workers
import clusters
import fast_share
import peers
import systems
from client_workers import PYTHON_SDK, TYPESCRIPT_SDK
from launcher import Client, Failed
from launcher.namespaced import across_regions
from targets import Target, print_table, print_targets

Relay = runpy.run_path(str(PYTHON_SDK / "tests" / "relay.py"))["Relay"]
PYTHON = (PYTHON_SDK / ".venv" / "bin" / "python", PYTHON_SDK / "bench" / "caller.py")
NODE = ("node", TYPESCRIPT_SDK / "build" / "bench" / "caller.js")
# Thousands of threads start several times as fast on one core, and cannot starve the machine.
ONE_CORE = ("nice", "taskset", "--cpu-list", max(os.sched_getaffinity(0)))
PARTS = ("latency", "distance", "share", "backlog")
CALLS = 200
# Enough for a node to reserve a block again.
WARM_UP_CALLS = 40
# "background" is a committed grant with this setting.
MODES = ("committed", "background", "fast")
BACKGROUND = {"RATEQUEUE_BACKGROUND_RELEASE": "1"}
MODE_NAMES = {"redis": "One Redis, no disk", "background": "Committed, background release"}
# Without quotas, the pace of a preset would hold back the first calls of a turn.
HIGH_QUOTAS = ("--rpm", "60000000", "--tpm", "600000000000")
DISTANCE_MS = 120
DISTANT_CALLS_PER_ROUND = 6
ROUND_TRIPS_MAX = {"regional": 1.2, "global": 2.3}
WAITERS = 10_000
ROUND_TRIP_S = 0.08
QUOTA_PER_S = 20
FILL_S_MAX = 30
# Longer than the 15 s after which the server drops a waiter that is not polled.
BACKLOG_S = 20


@dataclass(frozen=True)
class Caller:
    name: str
    command: tuple[object, ...]
    modes: tuple[str, ...] = ("committed", "fast")


@dataclass(frozen=True)
class Sample:
    p50_ms: float
    p99_ms: float
    whole_ms: float
    cpu_ms: float
    fast_percent: float


ASYNCIO = Caller("Python, asyncio", (*PYTHON, "asyncio"), MODES)
BLOCKING = Caller("Python, blocking", (*PYTHON, "blocking"), MODES)
TYPESCRIPT = Caller("TypeScript", (*NODE, "client"), MODES)
SOCKET = Caller("A bare asyncio socket, acquire only", (*PYTHON, "bare"))
NODE_HTTP = Caller("Bare `node:http`, acquire only", (*NODE, "bare"))
LIMITS_ASYNCIO = Caller("`limits`, asyncio", (*PYTHON, "limits-asyncio"), ("redis",))
LIMITS_BLOCKING = Caller("`limits`, blocking", (*PYTHON, "limits-blocking"), ("redis",))
FLEXIBLE = Caller("`rate-limiter-flexible`", (*NODE, "flexible"), ("redis",))
CALLERS = (
    ASYNCIO,
    BLOCKING,
    TYPESCRIPT,
    SOCKET,
    NODE_HTTP,
    LIMITS_ASYNCIO,
    LIMITS_BLOCKING,
    FLEXIBLE,
)
BACKLOGS = (
    Caller(ASYNCIO.name, (*PYTHON, "backlog-asyncio")),
    Caller(TYPESCRIPT.name, (*NODE, "backlog")),
    Caller(BLOCKING.name, (*ONE_CORE, *PYTHON, "backlog-blocking")),
)

Samples = dict[tuple[Caller, str], list[Sample]]


def install() -> None:
    """Builds the clients, and installs the libraries that they are compared with."""
    subprocess.run([PYTHON_SDK / "install.sh"], check=True, stdout=sys.stderr)
    subprocess.run([TYPESCRIPT_SDK / "check.sh", "bench"], check=True, stdout=sys.stderr)


def worker(caller: Caller, url: str, resource: str, **variables: str) -> AbstractContextManager[client_workers.Worker]:
    return client_workers.start(caller.name, (*caller.command, url, resource), **variables)


def create_preset(binary: Path, url: str, name: str, *flags: str) -> None:
    # This waits until the cluster serves requests.
    limits = {"rpm": {"kind": "rate", "quota": 1, "window_ms": 60_000}}
    systems.put_resource(url, f"{name}-ready", {"limits": limits, "placement": "global"})
    command = [
        str(binary),
        "resource",
        "create",
        name,
        "--url",
        url,
        "--preset",
        "openai",
        *flags,
    ]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def measure_latency(binary: Path, rounds: int, baseline: Caller | None) -> Samples:
    samples: Samples = defaultdict(list)
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(clusters.cluster(binary))
        urls = [f"http://{place}" for place in cluster.places]
        for mode in MODES:
            create_preset(binary, urls[0], mode, *HIGH_QUOTAS, "--grants", "fast" if mode == "fast" else "committed")
        leader, redis = cluster.leader_url(), stack.enter_context(peers.redis()).url
        workers = {}
        for caller in (*CALLERS, baseline) if baseline else CALLERS:
            for mode in caller.modes:
                url = redis if mode == "redis" else leader if caller in (SOCKET, NODE_HTTP) else ",".join(urls)
                variables = BACKGROUND if mode == "background" else {}
                workers[caller, mode] = stack.enter_context(worker(caller, url, mode, **variables))
        # The first round lets the runtimes load and compile their code.
        for number in range(rounds + 1):
            print(
                f"round {number} of {rounds}" if number else "warming up",
                file=sys.stderr,
            )
            for row, ask in workers.items():
                ask(WARM_UP_CALLS)
                turn = ask(CALLS)
                p50_ms, whole_ms, cpu_ms = (
                    1000 * statistics.median(turn["latencies"]),
                    1000 * statistics.median(turn["whole_calls"]),
                    1000 * turn["cpu"] / CALLS,
                )
                p99_ms = 1000 * statistics.quantiles(turn["latencies"], n=100)[-1]
                if number:
                    samples[row].append(Sample(p50_ms, p99_ms, whole_ms, cpu_ms, 100 * turn["fast"] / CALLS))
    return samples


def print_latency(samples: Samples) -> None:
    def cells(caller: Caller, mode: str) -> list[str]:
        rounds = samples[caller, mode]
        latencies = [each.p50_ms for each in rounds]
        return [
            caller.name,
            MODE_NAMES.get(mode, mode.capitalize()),
            f"{statistics.median(latencies):.2f} ({min(latencies):.2f} to {max(latencies):.2f})",
            f"{statistics.median(each.p99_ms for each in rounds):.2f}",
            f"{statistics.median(each.whole_ms for each in rounds):.2f}",
            f"{statistics.median(each.cpu_ms for each in rounds):.2f}",
            f"{statistics.mean(each.fast_percent for each in rounds):.0f} %" if mode == "fast" else "",
        ]

    header = [
        "Caller",
        "Grants",
        "Acquire, ms",
        "Its p99, ms",
        "Whole call, ms",
        "Client CPU per lease, ms",
        "Fast grants",
    ]
    print_table(header, [cells(*row) for row in samples])


def latency_targets(samples: Samples) -> Iterator[Target]:
    def ratio(figure: str, own: tuple[Caller, str], other: tuple[Caller, str], most: float) -> Target:
        pairs = zip(samples[own], samples[other], strict=True)
        value = statistics.median(getattr(a, figure) / getattr(b, figure) for a, b in pairs)
        name = f"{own[0].name}, {own[1]}: {'median' if figure == 'p50_ms' else 'CPU'} relative to {other[0].name}"
        return Target(name, f"<= {most}", f"{value:.2f}", value <= most)

    for caller, peer in ((ASYNCIO, LIMITS_ASYNCIO), (BLOCKING, LIMITS_BLOCKING)):
        yield ratio("p50_ms", (caller, "fast"), (peer, "redis"), 1)
        yield ratio("cpu_ms", (caller, "fast"), (peer, "redis"), 1)
        yield ratio("p50_ms", (caller, "committed"), (SOCKET, "committed"), 1.25)
    yield ratio("p50_ms", (TYPESCRIPT, "fast"), (FLEXIBLE, "redis"), 1.2)


def distance_targets(binary: Path, rounds: int) -> Iterator[Target]:
    with across_regions(binary, 3, 3, DISTANCE_MS) as cluster:
        home = f"http://{cluster.nodes()[0].http}"
        create_preset(binary, home, "regional", *HIGH_QUOTAS, "--placement", cluster.region_name(1))
        create_preset(binary, home, "global", *HIGH_QUOTAS, "--placement", "global")

        def whole_ms(caller: Caller, resource: str, variables: dict[str, str]) -> float:
            leader = cluster.leader("global", 1)
            region = 2 if leader and leader.region == 3 else 3
            urls = ",".join(f"http://{node.http}" for node in cluster.nodes_of(region))
            with worker(caller, urls, resource, **variables) as ask:
                turns = [ask(DISTANT_CALLS_PER_ROUND)["whole_calls"] for _ in range(rounds + 1)]
            return float(1000 * statistics.median(itertools.chain(*turns[1:])))

        for (resource, most), caller in itertools.product(ROUND_TRIPS_MAX.items(), (ASYNCIO, BLOCKING, TYPESCRIPT)):
            waiting_ms, background_ms = whole_ms(caller, resource, {}), whole_ms(caller, resource, BACKGROUND)
            trips = background_ms / DISTANCE_MS
            yield Target(
                f"{caller.name}: round trips of a call to a distant {resource} resource, with background release",
                f"<= {most}",
                f"{trips:.2f}: {background_ms:.0f} ms instead of {waiting_ms:.0f}",
                trips <= most,
            )


def is_filled(url: str, waiters: int, totals: dict[str, Any]) -> bool:
    """Returns True once every waiter is queued or has ended, except for a few in transit."""
    queued = Client(url, timeout_s=FILL_S_MAX).ok("GET", "/v1/resources/backlog/stats")["queue_depth"]
    return bool(queued + totals["granted"] + totals["degraded"] + totals["errors"] >= waiters - QUOTA_PER_S)


def backlog_targets(binary: Path, caller: Caller, waiters: int) -> Iterator[Target]:
    print(f"backlog: {caller.name}", file=sys.stderr)
    with clusters.cluster(binary) as cluster:
        # A sliding window would grant a whole second at once, which is 5 % of the measurement.
        rate = {
            "kind": "rate",
            "algorithm": "token_bucket",
            "quota": QUOTA_PER_S,
            "window_ms": 1000,
            "cost": "one",
        }
        definition: dict[str, object] = {
            "limits": {"rate": rate},
            "queue": {"max_wait_ms": 3_600_000},
        }
        systems.put_resource(f"http://{cluster.places[0]}", "backlog", definition)
        leader = cluster.leader_url()
        with (
            Relay(leader, delay=ROUND_TRIP_S) as relay,
            worker(caller, relay.url, "backlog") as ask,
        ):
            began = time.monotonic()
            while not is_filled(leader, waiters, ask(waiters)) and time.monotonic() < began + FILL_S_MAX:
                time.sleep(0.5)
            fill_s, first = time.monotonic() - began, ask(0)
            time.sleep(BACKLOG_S)
            last = ask(0)

    seconds = last["time"] - first["time"]
    used = 100 * (last["granted"] - first["granted"]) / (QUOTA_PER_S * seconds)
    core = 100 * (last["cpu"] - first["cpu"]) / seconds
    name, failures = (
        f"{waiters:,} waiters, {caller.name}",
        f"{last['degraded']}, {last['errors']}",
    )
    yield Target(f"{name}: fallbacks, errors", "0, 0", failures, failures == "0, 0")
    yield Target(f"{name}: quota used", ">= 95 %", f"{used:.1f} %", used >= 95)
    start = f"after {first['cpu']:.1f} s of CPU to queue them in {fill_s:.0f} s"
    yield Target(f"{name}: share of a core", "< 20 %", f"{core:.0f} %, {start}", core < 20)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, required=True, help="a release build")
    parser.add_argument("--baseline", type=Path, help="another built sdk/typescript, to time in the same rounds")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--waiters", type=int, default=WAITERS)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS)
    args = parser.parse_args()
    if args.rounds < 1 or not 1000 <= args.waiters <= WAITERS:
        parser.error(f"--rounds must be at least 1, and --waiters between 1000 and {WAITERS}")
    if not os.access(args.binary, os.X_OK):
        parser.error(f"{args.binary} is not executable: run `cargo build --release`")
    if "latency" in args.only and not shutil.which("redis-server"):
        parser.error("redis-server is not installed: run `scripts/setup.sh bench`")
    return args


def main() -> None:
    args = arguments()
    binary = args.binary.resolve()
    # Unwind, so that the servers are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    install()

    targets: list[Target] = []
    if "latency" in args.only:
        command = args.baseline and ("node", args.baseline / "build/bench/caller.js", "client")
        baseline = Caller("TypeScript, baseline", command) if command else None
        samples = measure_latency(binary, args.rounds, baseline)
        print_latency(samples)
        targets += latency_targets(samples)
    if "distance" in args.only:
        if os.geteuid() == 0:
            targets += distance_targets(binary, args.rounds)
        else:
            print("distance: skipped, because it needs root", file=sys.stderr)
    if "share" in args.only:
        targets += fast_share.targets(binary)
    if "backlog" in args.only:
        for caller in BACKLOGS:
            try:
                targets += backlog_targets(binary, caller, args.waiters)
            except (OSError, Failed) as error:
                targets.append(
                    Target(
                        f"{args.waiters:,} waiters, {caller.name}",
                        "Completes",
                        str(error),
                        False,
                    )
                )
    print_targets(targets)


if __name__ == "__main__":
    main()
