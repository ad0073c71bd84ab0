from pathlib import Path

import python_reference

PAGE = Path(__file__).parents[2] / "docs/reference/python.md"


def test_the_page_is_current():
    assert PAGE.read_text() == python_reference.render(), "docs/reference/python.md is out of date: run make fix"
