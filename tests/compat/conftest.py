import json
import re

import pytest
from features import PLACES, Resources, wait_for_highest_level
from launcher import BINARY, serve
from recorded import RECORDED, extract_archive


class Release:
    def __init__(self, name, directory):
        extract_archive(name, directory)
        self.name = name
        self.directory = directory
        self.facts = json.loads((directory / "facts.json").read_text())
        self.openapi = json.loads((directory / "openapi.json").read_text())

    def as_shown(self, recorded):
        """Returns recorded JSON as it reads today: a budget from before level 10 shows its fallback."""
        if RECORDED.index(self.name) > RECORDED.index("0.7.0"):
            return recorded
        return json.loads(re.sub(r"\{(lane|metadata\.\w+)\}", r"{\1=default}", json.dumps(recorded)))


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
