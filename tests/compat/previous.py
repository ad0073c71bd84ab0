"""The sources of the previous release, which need the repository's history."""

import subprocess
from pathlib import Path

from launcher import ROOT
from recorded import RELEASES

COMMIT = (RELEASES / "previous-commit").read_text().strip()


def extract(directory: Path, *paths: str) -> None:
    archive = subprocess.run(["git", "archive", COMMIT, *paths], cwd=ROOT, stdout=subprocess.PIPE, check=True)
    subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)
