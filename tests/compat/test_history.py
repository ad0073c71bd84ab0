"""The time series that a release saved in `history/` have the same values after an upgrade."""

import sys
import time

import pytest
import saved_series
from launcher import BINARY, TIMEOUT_S
from recorded import since

pytestmark = [
    pytest.mark.parametrize("release", since("0.6.0"), indirect=True),
    pytest.mark.skipif(sys.platform != "linux", reason="moves the node's clock with LD_PRELOAD"),
]


@pytest.mark.parametrize("range_", saved_series.RANGES)
def test_every_recorded_bucket_is_read(release, range_):
    recorded = release.read("traffic.history.json")
    stopped_at, expected = recorded["stopped_at"], recorded["ranges"][range_]
    assert sum(value for path, value in expected.items() if path.startswith("resources/traffic:slots/granted/")) > 0

    with saved_series.serve_at(BINARY, release.path("traffic"), stopped_at + saved_series.RANGES[range_]) as node:
        # The node loads the files in the background.
        deadline = time.monotonic() + TIMEOUT_S
        while missing := expected.items() - saved_series.read(node, range_, stopped_at).items():
            assert time.monotonic() < deadline, sorted(missing)[:10]
            time.sleep(0.1)
