"""The disk of a simulated node: a folder whose changes the machine writes down, so that a power cut can take back what was
not synced.

After a power cut, what was changed last may be there or not. A sync of a file keeps all that was written to it before, and
every change of a folder, whichever it is, as file systems with a journal do. Of what comes after it, changes of folders are
lost from some point on; every write by itself is kept, lost, or kept in part.
"""
from __future__ import annotations

import itertools
import os
import random
import shutil
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

# As in machine/disk.c.
_RECORD = struct.Struct("<IIIIQQ")
_WRITTEN, _RESIZED, _SYNCED, _MADE, _RENAMED, _REMOVED = range(1, 7)
_OF_FOLDERS = (_MADE, _RENAMED, _REMOVED)
_WORDS = {_WRITTEN: "written", _RESIZED: "resized", _SYNCED: "synced", _MADE: "made", _RENAMED: "renamed", _REMOVED: "removed"}


@dataclass
class _Change:
    kind: int
    path: str
    at: int
    size_before: int
    before: bytes
    after: bytes

    @property
    def other(self) -> str:
        """The new name."""
        return self.after[:self.at].decode()

    @property
    def kept(self) -> str:
        """Where that is which the change took out of its folder."""
        return self.after[self.at:].decode()

    def undo(self) -> None:
        if self.kind in (_WRITTEN, _RESIZED):
            with open(self.path, "r+b") as file:
                file.seek(self.at)
                file.write(self.before)
                file.truncate(self.size_before)
        elif self.kind == _MADE:
            os.unlink(self.path)
        else:
            if self.kind == _RENAMED:
                os.rename(self.other, self.path)
            if self.kept:
                os.link(self.kept, self.other or self.path)

    def redo(self, part: float) -> None:
        if self.kind == _WRITTEN:
            with open(self.path, "r+b") as file:
                file.seek(self.at)
                file.write(self.after[:round(len(self.after) * part)])
        elif self.kind == _RESIZED:
            os.truncate(self.path, self.at)
        elif self.kind == _MADE:
            Path(self.path).touch()
        elif self.kind == _RENAMED:
            os.rename(self.path, self.other)
        else:
            os.unlink(self.path)


class Disk:
    """The disk of one node; its data is in a folder of it."""

    def __init__(self, folder: Path, number: int) -> None:
        self.path = folder / f"disk-{number}"
        self.path.mkdir()
        self._journal = Path(f"{self.path}.journal")
        # The machine seeds it.
        self._dice = random.Random()

    def as_without_power(self) -> None:
        """The journal knows."""

    def lose_power(self) -> None:
        """Takes back what was not synced. Nothing may use the disk."""
        changes = self._unsynced()
        for change in reversed(changes):
            change.undo()
        of_folders = [change for change in changes if change.kind in _OF_FOLDERS]
        lost = set(map(id, of_folders[self._dice.randint(0, len(of_folders)):]))
        lost_paths: set[str] = set()
        for change in changes:
            if id(change) in lost or change.path in lost_paths:
                lost_paths |= {change.path, change.other} if change.kind == _RENAMED else {change.path}
            elif change.kind in _OF_FOLDERS:
                change.redo(1)
            elif (part := self._dice.choice((0.0, 1.0, self._dice.random()))) > 0:
                change.redo(part)
        self._forget()

    def last_change(self) -> tuple[str, str]:
        """What was done last, and to which file."""
        last = None
        for last in self._changes():
            pass
        return (_WORDS[last.kind], last.path.removeprefix(str(self.path))) if last else ("", "")

    def _changes(self) -> Iterator[_Change]:
        content = self._journal.read_bytes() if self._journal.exists() else b""
        at = 0
        while at < len(content):
            kind, path_size, before_size, after_size, place, size_before = _RECORD.unpack_from(content, at)
            ends = list(itertools.accumulate((_RECORD.size, path_size, before_size, after_size), initial=at))[1:]
            path, before, after = (content[begin:end] for begin, end in itertools.pairwise(ends))
            at = ends[-1]
            yield _Change(kind, path.decode(), place, size_before, before, after)

    def _unsynced(self) -> list[_Change]:
        changes: list[_Change] = []
        names: dict[str, str] = {}
        for change in self._changes():
            if change.kind not in _OF_FOLDERS:
                # A file that is open is known by the name that it had then.
                change.path = names.get(change.path, change.path)
            if change.kind == _SYNCED:
                changes = [each for each in changes if each.path != change.path and each.kind not in _OF_FOLDERS]
                continue
            if change.kind == _RENAMED:
                names[change.path] = change.other
            elif change.kind == _MADE:
                names.pop(change.path, None)
            changes.append(change)
        return changes

    def _forget(self) -> None:
        self._journal.unlink(missing_ok=True)
        for kept in self.path.parent.glob(f"{self.path.name}.kept-*"):
            kept.unlink()

    def remove(self) -> None:
        self._forget()
        shutil.rmtree(self.path, ignore_errors=True)
