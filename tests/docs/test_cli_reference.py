from pathlib import Path

import cli_reference

PAGE = Path(__file__).parents[2] / "docs/reference/cli.md"


def test_the_page_is_current(binary):
    assert PAGE.read_text() == cli_reference.render(binary), "docs/reference/cli.md is out of date: run make fix"
