#!/usr/bin/env python3
"""Runs the Python and TypeScript tests of the releases against today's clients and server.

    tests/compat/released_suites.py [RELEASE ...] [python] [typescript]

A release's sdk/ directory is taken from git, and today's sources replace its own. The tests, their
mock provider and their expected values stay as released. The server binary is RATEQUEUE_BIN, or
target/debug/ratequeue.

releases/RELEASE.excluded.toml has the commit, and the tests that cannot pass. A test belongs there only
if it uses a private name, or asserts a result that the changelog lists as corrected, such as a preset
without a field that the correction adds. Anything else is a break, and must be fixed. An entry is a
file, or FILE::TEST. A Python test name is a prefix; a TypeScript one may contain *.
`separate` lists the Python files that fail after certain others, and so need a process of their own.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from fnmatch import fnmatchcase
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/testnet"))

from launcher import BINARY, ROOT, clean_environment
from recorded import RELEASES

SUFFIX = ".excluded.toml"


def replace_sources(package: Path) -> None:
    shutil.rmtree(package / "src")
    shutil.copytree(ROOT / "sdk" / package.name / "src", package / "src")


def restore_preset_cases(package: Path) -> None:
    """Up to 0.3.0, the tests read the preset cases from the package's private data."""
    data = package / "src/ratequeue/_providers/presets.json"
    released = json.loads((package.parent / "conformance/presets.json").read_text())
    data.write_text(json.dumps(released | json.loads(data.read_text())))


def python(package: Path, environment: dict[str, str], skipped: list[str], separate: list[str]) -> list[str]:
    """Runs the quick tests in today's virtual environment. Returns the failures."""
    subprocess.run([ROOT / "sdk/python/install.sh"], check=True)
    replace_sources(package)
    restore_preset_cases(package)
    command = [str(ROOT / "sdk/python/.venv/bin/python"), "-m", "pytest", "-p", "no:cacheprovider", "-m", "not slow"]
    command += ["--numprocesses", "2", "--dist", "loadfile", "--tb", "short"]
    command += [f"--{'deselect' if '::' in test else 'ignore'}=tests/{test}" for test in skipped]
    runs = [[f"--ignore=tests/{file}" for file in separate], *([f"tests/{file}"] for file in separate)]
    environment = environment | {"PYTHONPATH": str(package / "src")}
    codes = [subprocess.run([*command, *files], cwd=package, env=environment).returncode for files in runs]
    return [f"pytest exited with {code}" for code in codes if code]


def typescript(package: Path, environment: dict[str, str], skipped: list[str]) -> list[str]:
    """Runs the quick tests with today's npm packages. Returns the failures."""
    today = ROOT / "sdk/typescript"
    subprocess.run([today / "check.sh", "build"], check=True)
    replace_sources(package)
    (package / "node_modules").symlink_to(today / "node_modules")
    subprocess.run(["node_modules/.bin/tsc", "--noCheck"], cwd=package, check=True)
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


SUITES = ("python", "typescript")


def run_suite(release: str, suite: str) -> list[str]:
    print(f"Running the {suite} tests of {release}", flush=True)
    excluded = tomllib.loads((RELEASES / f"{release}{SUFFIX}").read_text())
    skipped = [test for group in excluded.get(suite, []) for test in group["tests"]]
    git = ["git", "archive", excluded["release"], "sdk", "docs", "tests/testnet", "LICENSE"]
    archive = subprocess.run(git, cwd=ROOT, stdout=subprocess.PIPE, check=True)
    with tempfile.TemporaryDirectory(prefix="ratequeue-released-") as directory:
        subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)
        # A copy, so that a concurrent build cannot replace it.
        environment = clean_environment() | {
            "RATEQUEUE_BIN": shutil.copy(BINARY, directory),
            "LANGSMITH_TRACING": "false",
        }
        package = Path(directory, "sdk", suite)
        if suite == "python":
            failures = python(package, environment, skipped, excluded.get("separate", []))
        else:
            failures = typescript(package, environment, skipped)
        return [f"{release}: {each}" for each in failures]


def main() -> int:
    known, chosen = {path.name.removesuffix(SUFFIX) for path in RELEASES.glob(f"*{SUFFIX}")}, set(sys.argv[1:])
    if not chosen <= known | set(SUITES) or not os.access(BINARY, os.X_OK):
        print(__doc__, file=sys.stderr)
        return 2
    releases, suites = sorted(chosen & known or known), sorted(chosen - known or SUITES)
    failures = [each for release in releases for suite in suites for each in run_suite(release, suite)]
    for failure in failures:
        print(f"FAILED {failure}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
