"""Plants a wrong bill in the benchmark of SDK calls, which must fail instead of timing its calls."""

import sys
from dataclasses import replace

import pytest
from launcher import BINARY, ROOT, Failed


def test_short_benchmark_times_only_calls_that_are_billed_as_reported(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "scripts/bench")
    import sdk_rig
    from sdk_shapes import Chat

    command = (sys.executable, ROOT / "sdk/python/bench/sdk_caller.py", "blocking")
    with sdk_rig.start(BINARY) as rig, rig.side(command, "install") as side:
        rig.prepare(Chat())
        assert rig.time(side, 2) > 0
        # The worker uses the resource's prices, and not those of `cost`.
        monkeypatch.setattr(sdk_rig, "BILL_S_MAX", 1)
        with pytest.raises(Failed, match="the node has billed"):
            rig.time(replace(side, setup="cost"), 1)
