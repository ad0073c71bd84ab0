import functools
import json
import re
import shutil

import pytest
from features import PLACES, Resources, wait_for_highest_level
from launcher import BINARY, serve
from recorded import RECORDED, extract_archive, since


class Release:
    """What record.py saved of a release. `archive` is shared between tests, so they change only copies."""

    def __init__(self, name, archive, scratch):
        self.name, self._archive, self._scratch = name, archive, scratch
        self.facts = self.read("facts.json")

    def read(self, name):
        return json.loads((self._archive / name).read_text())

    def path(self, name):
        """Returns this test's copy of a data directory or a backup."""
        source, copy = self._archive / name, self._scratch / name
        if not copy.exists():
            (shutil.copytree if source.is_dir() else shutil.copy)(source, copy)
        return copy

    def as_shown(self, recorded):
        """Returns recorded JSON as it reads today: a budget from before level 10 shows its fallback."""
        if self.name in since("0.8.0"):
            return recorded
        return json.loads(re.sub(r"\{(lane|metadata\.\w+)\}", r"{\1=default}", json.dumps(recorded)))


@pytest.fixture(scope="session")
def extracted(tmp_path_factory):
    """Returns the directory of an archive, which it extracts on the first call."""

    @functools.cache
    def extract(name):
        directory = tmp_path_factory.mktemp("archive")
        extract_archive(name, directory)
        return directory

    return extract


@pytest.fixture
def release(request, extracted, tmp_path_factory):
    """The latest release, unless the test names one."""
    name = getattr(request, "param", RECORDED[-1])
    return Release(name, extracted(name), tmp_path_factory.mktemp("release"))


@pytest.fixture
def node(tmp_path):
    with serve(BINARY, tmp_path / "data") as node:
        yield node


@pytest.fixture
def copies(release):
    """The resources from the checkpoint, and those from the log behind it."""
    with serve(BINARY, release.path("data")) as node:
        wait_for_highest_level(node)
        yield [Resources(node, place) for place in PLACES]
