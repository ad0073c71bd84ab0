#!/usr/bin/env python3
"""Runs the Python and TypeScript tests of the previous release against today's clients and server.

    tests/compat/released_suites.py [python] [typescript]

The release's sdk/ directory is taken from git, and today's sources replace its own. The tests, their
mock provider and their expected values stay as released. excluded.toml names the release, and the
tests that cannot pass. The server binary is RATEQUEUE_BIN, or target/debug/ratequeue.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from fnmatch import fnmatchcase
from pathlib import Path

from node import BINARY, ENVIRONMENT, HERE, ROOT

EXCLUDED = tomllib.loads((HERE / "excluded.toml").read_text())


def excluded(suite: str) -> list[str]:
    return [test for group in EXCLUDED[suite] for test in group["tests"]]


def replace_sources(package: Path) -> None:
    shutil.rmtree(package / "src")
    shutil.copytree(ROOT / "sdk" / package.name / "src", package / "src")


def python(package: Path, environment: dict[str, str]) -> list[str]:
    """Runs the quick tests in today's virtual environment. Returns the failures."""
    subprocess.run([ROOT / "sdk/python/install.sh"], check=True)
    replace_sources(package)
    command = [str(ROOT / "sdk/python/.venv/bin/python"), "-m", "pytest", "-p", "no:cacheprovider", "-m", "not slow"]
    command += ["--numprocesses", "2", "--dist", "loadfile", "--tb", "short"]
    command += [f"--{'deselect' if '::' in test else 'ignore'}=tests/{test}" for test in excluded("python")]
    done = subprocess.run(command, cwd=package, env=environment | {"PYTHONPATH": str(package / "src")})
    return [f"pytest exited with {done.returncode}"] if done.returncode else []


def typescript(package: Path, environment: dict[str, str]) -> list[str]:
    """Runs the quick tests with today's npm packages. Returns the failures."""
    today = ROOT / "sdk/typescript"
    subprocess.run([today / "check.sh", "build"], check=True)
    replace_sources(package)
    (package / "node_modules").symlink_to(today / "node_modules")
    subprocess.run(["node_modules/.bin/tsc", "--noCheck"], cwd=package, check=True)
    skipped = excluded("typescript")
    failures = []
    for source in sorted((package / "test").glob("*.test.ts")):
        if source.name in skipped:
            continue
        # Node.js 20 cannot skip a test by its name, so an excluded one runs and may fail.
        command = ["node", "--test", "--test-reporter=tap", "--test-timeout=120000", f"build/test/{source.stem}.js"]
        done = subprocess.run(command, cwd=package, env=environment, capture_output=True, text=True)
        results = re.findall(r"^ *(ok|not ok) \d+ - (.*)\n((?: +.*\n)*?) +\.\.\.$", done.stdout, re.MULTILINE)
        failed = {
            f"{source.name}::{name}": detail
            for result, name, detail in results
            if result == "not ok" and "subtestsFailed" not in detail
        }
        expected = {name for name in failed if any(fnmatchcase(name, pattern) for pattern in skipped)}
        print(f"{source.name}: {len(results)} tests, {len(failed)} failed, {len(expected)} excluded", flush=True)
        failures += [f"{name}\n{detail}" for name, detail in failed.items() if name not in expected]
        if not results or (done.returncode and not failed):
            failures.append(f"{source.name}\n{done.stdout}{done.stderr}")
    return failures


def main() -> int:
    suites = {"python": python, "typescript": typescript}
    names = sys.argv[1:] or list(suites)
    if not set(names) <= set(suites) or not os.access(BINARY, os.X_OK):
        print(__doc__, file=sys.stderr)
        return 2
    git = ["git", "archive", EXCLUDED["release"], "sdk", "LICENSE"]
    archive = subprocess.run(git, cwd=ROOT, stdout=subprocess.PIPE, check=True)
    with tempfile.TemporaryDirectory(prefix="ratequeue-released-") as directory:
        subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)
        # A copy, so that a concurrent build cannot replace it.
        environment = ENVIRONMENT | {"RATEQUEUE_BIN": shutil.copy(BINARY, directory), "LANGSMITH_TRACING": "false"}
        failures = [each for name in names for each in suites[name](Path(directory, "sdk", name), environment)]
    for failure in failures:
        print(f"FAILED {failure}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
