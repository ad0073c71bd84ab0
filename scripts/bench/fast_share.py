"""Measures the share of fast grants for the OpenAI preset at half its quota, on three nodes with one block holder."""

from __future__ import annotations

import random
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import clusters
import systems
from launcher import Client
from targets import Target

RPM, TPM = 500, 500_000
TOKENS = 2000
WARM_UP_S = 10
MEASURED_S = 60
TIMEOUT_S = 30


@dataclass(frozen=True)
class Workload:
    name: str
    output: int = 500
    burst: int = 1


# 40 requests are just below the cap of 10 s of the quota.
WORKLOADS = (
    Workload("chat"),
    Workload("embeddings", output=0),
    Workload("bursts-of-10", burst=10),
    Workload("bursts-of-40", burst=40),
)


def _is_fast(url: str, workload: Workload, tokens: int) -> bool:
    body = {"load": {"input": tokens - workload.output, "output": workload.output}, "wait_ms": 1000 * TIMEOUT_S}
    lease = Client(url, timeout_s=TIMEOUT_S).ok("POST", f"/v1/resources/{workload.name}/acquire", body)
    return lease.get("fast") is True


def _run(url: str, workload: Workload) -> list[bool]:
    """Returns for each grant after the warm-up whether it was fast."""
    generator, gap_s = random.Random(workload.name), workload.burst * TOKENS / (TPM / 2 / 60)
    began, due_s, grants = time.monotonic(), 0.0, []
    while due_s < WARM_UP_S + MEASURED_S:
        time.sleep(max(0.0, began + due_s - time.monotonic()))
        burst = [
            _is_fast(url, workload, generator.randint(TOKENS // 2, TOKENS * 3 // 2)) for _ in range(workload.burst)
        ]
        grants += burst if due_s >= WARM_UP_S else []
        # Bursts keep apart, or they would be larger ones.
        due_s += gap_s * (generator.expovariate(1) if workload.burst == 1 else generator.uniform(0.75, 1.25))
    return grants


def targets(binary: Path) -> Iterator[Target]:
    with clusters.cluster(binary) as cluster, ThreadPoolExecutor(len(WORKLOADS)) as pool:
        # This waits until the cluster serves requests.
        limits = {"rpm": {"kind": "rate", "quota": RPM, "window_ms": 60_000}}
        systems.put_resource(f"http://{cluster.places[0]}", "ready", {"limits": limits, "feedback": {"adaptive": True}})
        url = cluster.leader_url()
        for workload in WORKLOADS:
            flags = f"--url {url} --preset openai --rpm {RPM} --tpm {TPM} --grants fast".split()
            subprocess.run([binary, "resource", "create", workload.name, *flags], check=True, stdout=subprocess.DEVNULL)
        results = list(pool.map(lambda workload: _run(url, workload), WORKLOADS))

    for workload, grants in zip(WORKLOADS, results, strict=True):
        share = 100 * sum(grants) / len(grants)
        name = f"OpenAI preset at half of {TPM:,} tpm, {workload.name}: fast grants"
        yield Target(name, ">= 90 %", f"{share:.1f} % of {len(grants)}", share >= 90)
