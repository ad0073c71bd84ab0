import json

import pytest
from features import PLACES, Resources, wait_for_highest_level
from launcher import BINARY, serve
from recorded import RECORDED, extract_archive


class Release:
    def __init__(self, name, directory):
        extract_archive(name, directory)
        self.directory = directory
        self.facts = json.loads((directory / "facts.json").read_text())
        self.openapi = json.loads((directory / "openapi.json").read_text())


@pytest.fixture
def release(request, tmp_path_factory):
    """A fresh copy of what record.py saved of a release: the latest, unless the test names one."""
    return Release(getattr(request, "param", RECORDED[-1]), tmp_path_factory.mktemp("release"))


@pytest.fixture
def node(tmp_path):
    with serve(BINARY, tmp_path / "data") as node:
        yield node


@pytest.fixture
def copies(release):
    """The resources from the checkpoint, and those from the log behind it."""
    with serve(BINARY, release.directory / "data") as node:
        wait_for_highest_level(node)
        yield [Resources(node, place) for place in PLACES]
