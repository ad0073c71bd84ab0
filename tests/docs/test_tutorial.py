"""Follows docs/tutorial.md, and compares every output."""

import contextlib
import dataclasses
import re
from pathlib import Path

import pytest
import readme
from reader import Reader


class TutorialReader(Reader):
    """Keeps the responses of each `ask.py`, in the order of their arrival."""

    def __init__(self, binary: Path, clone: Path) -> None:
        super().__init__("docs/tutorial.md", binary, clone)
        self.bursts: list[list[list[str]]] = []

    def run(self, block: readme.Block, shown: readme.Block | None) -> None:
        if not block.text.startswith("python3 ask.py"):
            super().run(block, shown)
            return
        assert shown
        output = self.shell.run(block).strip()
        readme.check(dataclasses.replace(shown, text=by_tenant(shown.text)), by_tenant(output))
        print(output)
        self.bursts.append([line.split() for line in output.splitlines()])


def by_tenant(output: str) -> str:
    """The order of simultaneous responses depends on timing."""
    return "\n".join(sorted(output.splitlines(), key=lambda line: line.split()[0]))


@pytest.mark.slow
@pytest.mark.simulated
def test_the_tutorial_runs(binary: Path, tmp_path: Path) -> None:
    with contextlib.closing(TutorialReader(binary, tmp_path)) as reader:
        assert not any(re.search(r"https?://(?!127\.0\.0\.1:)", block.text) for block in reader.blocks)
        for block, shown in reader.steps():
            reader.follow(block, shown)

    # The comparisons above ignore durations and order, which are the point of the first two steps.
    without_lanes, with_lanes, *_ = reader.bursts
    _tenant, _status, _after, duration, *_ = without_lanes[-1]
    assert int(duration.removesuffix("s")) >= len(without_lanes) - 1
    assert with_lanes[-1][0] == "acme"
