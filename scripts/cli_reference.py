#!/usr/bin/env python3
"""Prints docs/reference/cli.md, generated from a binary's --help.

    scripts/cli_reference.py target/debug/ratequeue > docs/reference/cli.md

`make fix` runs this, and tests/docs/test_cli_reference.py checks that the page is current.
"""

import argparse
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

HEADER = """\
# Command reference

<!-- Generated from --help by `make fix`. Do not edit. -->

[The command line](../clients/command-line.md) and [configuration](configuration.md) explain how
these commands and flags work together.
"""


def help_texts(binary: Path, *command: str) -> Iterator[tuple[str, str]]:
    """Yields the name and the help of a command, then those of its subcommands."""
    # Help shows the values of environment variables, so the environment must be empty.
    text = subprocess.run([binary, *command, "--help"], env={}, check=True, capture_output=True, text=True).stdout
    yield " ".join(("ratequeue", *command)), "\n".join(line.rstrip() for line in text.strip().splitlines())
    listing = re.search(r"^Commands:\n(.*?)\n\n", text, re.MULTILINE | re.DOTALL)
    for child in re.findall(r"^  ([a-z][\w-]*)", listing[1] if listing else "", re.MULTILINE):
        if child != "help":
            yield from help_texts(binary, *command, child)


def render(binary: Path) -> str:
    sections = (f"\n## {name}\n\n```text\n{text}\n```\n" for name, text in help_texts(binary.resolve()))
    return HEADER + "".join(sections)


def main() -> None:
    parser = argparse.ArgumentParser(description="Print the command reference as Markdown.")
    parser.add_argument("binary", type=Path)
    print(render(parser.parse_args().binary), end="")


if __name__ == "__main__":
    main()
