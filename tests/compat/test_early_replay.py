"""The three oldest releases printed no digests, so theirs are those that 0.6.0 and 0.7.0 both compute."""

import json

import pytest
import replay
from launcher import BINARY
from recorded import RELEASES

DIGESTS = json.loads((RELEASES / "early.digests.json").read_text())


@pytest.mark.parametrize(("release", "digests"), DIGESTS.items(), indirect=["release"], ids=DIGESTS)
def test_the_log_replays_identically(release, digests):
    assert replay.digests(BINARY, release.path("data")) == digests
