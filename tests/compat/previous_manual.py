#!/usr/bin/env python3
"""Runs the examples of the previous release's manual against today's server and clients.

    tests/compat/previous_manual.py [pages] [typescript] [readme]

A copy of the work tree gets that release's pages, and the tests that say what they must do. The upgrade steps
in BREAKS are applied to them. Any other failure is a break: fix it, or add its step to the changelog and here.
The server binary is RATEQUEUE_BIN, or target/debug/ratequeue. Run sdk/python/install.sh and
`sdk/typescript/check.sh prepare` first.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

sys.path += [str(Path(__file__).resolve().parents[2] / path) for path in ("scripts", "tests/testnet")]

import previous
import readme
from launcher import BINARY, ROOT, clean_environment


class Break(NamedTuple):
    changelog: str
    """A part of the line in the changelog that has the upgrade step."""
    files: str
    """Paths, separated by spaces."""
    pattern: str
    replacement: str


BREAKS: list[Break] = []

PAGES = ["docs", "README.md", "sdk/python/README.md", "sdk/typescript/README.md"]
TESTS = [
    f"tests/docs/test_{name}.py"
    for name in ("examples", "recipes", "prices_recipe", "nginx_recipe", "cluster_tour", "tutorial")
]
SUITES = {
    "pages": f"sdk/python/.venv/bin/python -B -m pytest -q -p no:cacheprovider --numprocesses 4 {' '.join(TESTS)}",
    "typescript": "cd sdk/typescript && ./check.sh build && node --test build/test/recipes.test.js",
    "readme": "scripts/readme.py",
}
OPENAPI = "docs/openapi.json"
TOUR = "docs/clients/command-line.md"
LEVEL_SHOWN = re.compile(r"1,2,3 +- +\d+$", re.M)
INSTALLED = ["sdk/python/.venv", "sdk/typescript/node_modules", "target/readme"]


def upgrade_steps() -> str:
    """Returns the changelog's steps for an upgrade to this version."""
    return (ROOT / "CHANGELOG.md").read_text().partition("\n### Before you upgrade")[2].partition("\n#")[0]


def prepare(tree: Path) -> None:
    readme.fetch_wheels()
    readme.copy(BINARY, tree)
    previous.extract(tree, *PAGES, *TESTS, "sdk/typescript/test/recipes.test.ts")
    # Today's TypeScript client generates its types from today's document.
    shutil.copy(ROOT / OPENAPI, tree / OPENAPI)
    # A new feature level breaks no program.
    level = LEVEL_SHOWN.findall((ROOT / TOUR).read_text())[0]
    (tree / TOUR).write_text(LEVEL_SHOWN.sub(level, (tree / TOUR).read_text()))
    steps = upgrade_steps()
    for each in BREAKS:
        assert each.changelog in steps, f"the changelog has no step with {each.changelog!r}"
        for file in each.files.split():
            text, count = re.subn(each.pattern, each.replacement, (tree / file).read_text())
            assert count, f"nothing in {file} matches {each.pattern!r}"
            (tree / file).write_text(text)
    # readme.py copies the files that git lists, which must not include the links.
    subprocess.run(["git", "init", "--quiet"], cwd=tree, check=True)
    (tree / ".git/info/exclude").write_text("\n".join(INSTALLED))
    for path in INSTALLED:
        (tree / path).symlink_to(ROOT / path)


def main() -> int:
    chosen = sys.argv[1:] or list(SUITES)
    if not set(chosen) <= SUITES.keys():
        print(__doc__, file=sys.stderr)
        return 2
    with tempfile.TemporaryDirectory(prefix="ratequeue-previous-") as directory:
        tree = Path(directory)
        prepare(tree)
        env = clean_environment() | {"RATEQUEUE_BIN": str(tree / "target/debug/ratequeue")}
        failed = [name for name in chosen if subprocess.run(SUITES[name], shell=True, cwd=tree, env=env).returncode]
    print(f"The manual of {previous.COMMIT} " + (f"fails in: {', '.join(failed)}" if failed else "runs"))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
