"""The releases that record.py has recorded."""

from pathlib import Path

RELEASES = Path(__file__).resolve().with_name("releases")
RECORDED = ["66656ad", "082aae7", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0"]
"""The archives in RELEASES, oldest first."""


def since(release: str) -> list[str]:
    return RECORDED[RECORDED.index(release) :]
