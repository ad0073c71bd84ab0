"""Runs a few rows of the provider benchmark for some seconds, which is too short to judge their targets."""

import json
import os
import subprocess
import sys
from pathlib import Path

import provider
import pytest

pytestmark = [pytest.mark.slow, pytest.mark.simulated]

PACKAGE = Path(__file__).resolve().parents[1]
ROWS = ["large-prompts", "anthropic-input", "proxy-openai-no-numbers"]


def test_both_sides_of_each_row_finish_jobs(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "bench.providers", "--seconds", "10", "--output", str(tmp_path), *ROWS]
    env = {**os.environ, "PYTHONPATH": os.pathsep.join([str(PACKAGE), str(PACKAGE / "examples")])}
    result = subprocess.run(command, env=env, capture_output=True, text=True, timeout=300)
    table = [line.strip("| ").split(" | ") for line in result.stdout.splitlines() if line.startswith("|")]
    finished = [name for name, without, limited, *_ in table[2:] if int(without) and int(limited)]
    assert finished == ROWS, result.stdout + result.stderr


def test_a_wait_includes_retries_but_not_the_response(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(PACKAGE)
    from bench.providers import figures, model, runner, worker

    settings = {"reject_fraction": 1, "strays_s": [0, 0.5], "stray_status": 529, "stray_delay_s": 1, "latency_s": 1}
    busy = model.Provider({"requests": 100}, mock={**settings, "output": 1})
    row = model.Row("row", busy, model.Workload("anthropic", workers=1, rounds=1), "anthropic", {}, model.Target())
    with provider.serving() as url:
        [case, _], _ = runner.plan([row], url, seed=1)
        command = [*runner.WORKERS["python"], json.dumps([case.describe()])]
        output = subprocess.check_output(command, cwd=PACKAGE, input="start\n", text=True, timeout=300)
        case.accepted = case.account.counts()["accepted"]
    case.log = worker.Log(**json.loads(output.splitlines()[1])["cases"][case.name])
    [(_, duration)] = case.log.done
    assert [status for _, status in case.log.responses] == [529, 200]
    assert 1 <= figures.waits(case).longest_s <= duration - 0.99

    case.log.spans["unfinished"] = [0, row.seconds]
    assert figures.waits(case).p50_s < figures.waits(case).longest_s == row.seconds
