"""The stage runner in scripts/stages.sh, and the schedule in .ci/run."""

import os
import re
import signal
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
OUTER_MAKE = ("MAKEFLAGS", "MAKELEVEL", "MFLAGS")


def run(*command, cwd=ROOT, **variables):
    env = {name: value for name, value in os.environ.items() if name not in OUTER_MAKE} | variables
    return subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True, timeout=120)


@pytest.fixture
def stages(tmp_path):
    prelude = f"set -euo pipefail; source '{ROOT}/scripts/stages.sh'\n"
    return lambda script: run("bash", "-c", prelude + script, cwd=tmp_path)


def summary(done):
    rows = done.stdout[done.stdout.rindex("\nstage ") :].strip().splitlines()[1:-1]
    return {row.split()[0]: row.split()[-1] for row in rows}


def test_lanes_run_at_the_same_time(stages):
    # Opening a FIFO blocks until the other end is opened too.
    done = stages("mkfifo pipe; stage read cat pipe & stage write sh -c 'echo hello > pipe' & finish")
    assert done.returncode == 0
    assert "[read] hello\n" in done.stdout
    assert summary(done) == {"read": "ok", "write": "ok"}


def test_the_summary_has_the_wall_time_and_cpu_time_of_each_stage(stages):
    spin = "python3 -c 'import time\nwhile time.process_time() < 2: pass'"
    done = stages(f"stage nap sleep 2 & stage spin {spin}; finish")
    rows = re.findall(r"^(\w+) +\S+ +(\d+):(\d\d) +0:(\d\d) ", done.stdout, re.M)
    wall = {name: int(minutes) * 60 + int(seconds) for name, minutes, seconds, _ in rows}
    cpu = {name: int(seconds) for name, _, _, seconds in rows}
    assert min(wall["nap"], wall["spin"]) >= 2
    assert cpu["nap"] == 0 < cpu["spin"] == cpu["total"]


def test_a_failure_in_a_background_lane_fails_the_run_and_repeats_its_output(stages):
    done = stages("{ stage bad sh -c 'echo reason >&2; exit 3'; stage next true; } & wait; stage last true; finish")
    assert done.returncode == 1
    assert "=== bad failed. The end of its output:\nreason\n" in done.stdout
    assert summary(done) == {"bad": "FAILED", "next": "ok", "last": "ok"}


@pytest.mark.parametrize("command", ["no-such-command", "sh -c 'kill -KILL $$'"])
def test_a_missing_or_killed_command_fails_the_run(stages, command):
    done = stages(f"stage bad {command} & finish")
    assert (done.returncode, summary(done)) == (1, {"bad": "FAILED"})


def test_a_killed_lane_fails_the_run(stages):
    done = stages("stage lost sh -c 'kill -KILL $PPID' & finish")
    assert (done.returncode, summary(done)) == (1, {"lost": "KILLED"})


@pytest.mark.parametrize("required", ["build", "misspelled"])
def test_a_required_stage_that_has_not_passed_ends_the_run(stages, required):
    done = stages(f"stage build false & wait; require {required}; stage test true; finish")
    assert (done.returncode, summary(done)) == (1, {"build": "FAILED"})


def test_a_background_stage_receives_sigint(stages):
    done = stages("stage interrupted sh -c 'kill -INT $$; echo ignored' & finish")
    assert "ignored" not in done.stdout
    assert summary(done) == {"interrupted": "FAILED"}


def test_a_leaked_process_does_not_block_the_run(stages, tmp_path):
    try:
        assert stages("stage leak sh -c 'sleep 300 & echo $! > pid'; finish").returncode == 0
    finally:
        os.kill(int((tmp_path / "pid").read_text()), signal.SIGKILL)


def commands(output):
    """Returns the commands of a dry run, without the names of their stages and the lines of the stage runner."""
    lines = {re.sub(r"^(\[[a-z-]+\] )+", "", line) for line in output.splitlines()}
    runner = re.compile(r"make[ \[]|=== |stage +start |[a-z-]+ +\d+:\d\d |scripts/quick-tests.sh|\s+test-|$")
    return {line for line in lines if not runner.match(line)}


def test_ci_runs_exactly_the_commands_of_the_first_two_tiers():
    tiers = run("make", "--dry-run", "lint", "test", "test-system")
    ci = run(".ci/run", MAKEFLAGS="n")
    assert (tiers.returncode, ci.returncode) == (0, 0), tiers.stderr + ci.stdout
    assert commands(ci.stdout) == commands(tiers.stdout) > {"scripts/test.sh quick", "scripts/test.sh system"}


def test_the_hosted_jobs_together_run_exactly_the_first_two_tiers():
    workflow = (ROOT / ".github/workflows/ci.yml").read_text()
    jobs = re.findall(r"^ {12}targets:(?: >-)?(.*(?:\n {14}.*)*)", workflow, re.M)
    hosted = run("make", "--dry-run", "setup-system", *set(" ".join(jobs).split()))
    tiers = run("make", "--dry-run", "lint", "test", "test-system")
    assert (len(jobs), hosted.returncode) == (4, 0), hosted.stderr
    assert commands(hosted.stdout) == commands(tiers.stdout)
