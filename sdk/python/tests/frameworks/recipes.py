"""Runs the sections of ``docs/recipes.md``."""

import os
import re
import subprocess
from pathlib import Path

from ratequeue.testing import find_binary

PAGE = Path(__file__).parents[4] / "docs/recipes.md"


def blocks(heading, kind):
    section = re.search(rf"^#+ {heading}\n(.*?)(?=^##|\Z)", PAGE.read_text(), re.MULTILINE | re.DOTALL)[1]
    return re.findall(rf"^```{kind}\n(.*?)^```", section, re.MULTILINE | re.DOTALL)


def run_commands(heading, node, directory=None, index=0):
    script = 'ratequeue() { "$BINARY" "$@"; }\n' + blocks(heading, "sh")[index]
    environment = {**os.environ, "BINARY": str(Path(find_binary()).resolve()), "RATEQUEUE_URL": node.url}
    subprocess.run(["bash", "-ec", script], env=environment, cwd=directory, check=True, capture_output=True)


def run_program(heading, replacements=None):
    """Returns the global names of the section's Python block."""
    [code], names = blocks(heading, "python"), {}
    for old, new in (replacements or {}).items():
        code = code.replace(old, new)
    exec(code, names)
    return names
