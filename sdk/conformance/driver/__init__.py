"""The driver, which plays one case through any client. ../README.md describes it."""

import json
from pathlib import Path
from typing import Any

Json = dict[str, Any]
DIRECTORY = Path(__file__).resolve().parents[1]


def table(name: str) -> Any:
    """Reads a table of cases, such as `rules`."""
    return json.loads((DIRECTORY / f"{name}.json").read_text(encoding="utf-8"))
