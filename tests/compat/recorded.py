"""The releases that record.py has recorded."""

import tarfile
from pathlib import Path

RELEASES = Path(__file__).resolve().with_name("releases")
RECORDED = ["66656ad", "082aae7", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0"]
"""The archives in RELEASES, oldest first."""


def since(release: str) -> list[str]:
    return RECORDED[RECORDED.index(release) :]


def write_archive(name: str, members: dict[str, Path]) -> None:
    """Writes RELEASES/NAME.tar.gz, with each file or directory under its key."""

    def clean(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
        return None if "__pycache__" in member.name else member

    with tarfile.open(RELEASES / f"{name}.tar.gz", "w:gz") as archive:
        for inside, path in members.items():
            archive.add(path, inside, filter=clean)


def extract_archive(name: str, directory: Path) -> None:
    with tarfile.open(RELEASES / f"{name}.tar.gz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(directory)
