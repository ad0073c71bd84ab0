"""Runs a few rows of the provider benchmark for some seconds, which is too short to judge their targets."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

PACKAGE = Path(__file__).resolve().parents[1]
ROWS = ["large-prompts", "anthropic-input", "proxy-openai-no-numbers"]


@pytest.mark.slow
def test_both_sides_of_each_row_finish_jobs(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "bench.providers", "--seconds", "10", "--output", str(tmp_path), *ROWS]
    env = {**os.environ, "PYTHONPATH": os.pathsep.join([str(PACKAGE), str(PACKAGE / "examples")])}
    result = subprocess.run(command, env=env, capture_output=True, text=True, timeout=300)
    table = [line.strip("| ").split(" | ") for line in result.stdout.splitlines() if line.startswith("|")]
    finished = [name for name, without, limited, *_ in table[2:] if int(without) and int(limited)]
    assert finished == ROWS, result.stdout + result.stderr
