"""A pytest plugin that runs the tests marked `simulated` on the simulator's virtual clock.

    @pytest.mark.simulated
    def test_a_lease_expires(client):
        ...
        assert time.monotonic() - start < bound(2)

The marked tests of one file share a second pytest process, whose reports are passed on to the first.
Where the simulator cannot run, or with RATEQUEUE_TEST_CLOCK=real, the mark has no effect.
"""

from __future__ import annotations

import os
import pickle
import platform
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

IS_VIRTUAL = "ratequeue-machine-" in os.environ.get("MACHINE", "")

_EXEC = Path(__file__).resolve().parents[2] / "scripts" / "sim" / "exec"
_NEEDS_SIMULATOR = (
    (sys.platform, platform.machine(), platform.libc_ver()[0]) == ("linux", "x86_64", "glibc")
    and os.environ.get("RATEQUEUE_TEST_CLOCK") != "real"
    and not IS_VIRTUAL
)
# The seconds that a busy machine may add to a bound on the real clock.
_SLACK = 30.0
_REPORTS = pytest.StashKey[list[pytest.TestReport]]()


def bound(exact: float) -> float:
    """Returns an upper bound on elapsed seconds: `exact` on the virtual clock, and a generous one on the real clock."""
    assert not _NEEDS_SIMULATOR, "a test that bounds elapsed time must be marked `simulated`"
    return exact if IS_VIRTUAL else exact + _SLACK


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--simulated-reports", type=Path, help="append the reports to this file, for the process outside")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "simulated: waits for over two seconds or bounds elapsed time")
    if path := config.getoption("simulated_reports"):
        config.pluginmanager.register(_Recorder(path))


class _Recorder:
    """Writes the reports of the simulated process."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        with self.path.open("ab") as file:
            pickle.dump(report._to_json(), file)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
    if not (_NEEDS_SIMULATOR and item.get_closest_marker("simulated")):
        return None
    if _REPORTS not in item.stash:
        _simulate([it for it in item.session.items if it.path == item.path and it.get_closest_marker("simulated")])
    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    for report in item.stash[_REPORTS]:
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    # The previous test has kept the fixtures that it expected this one to use.
    item.session._setupstate.teardown_exact(nextitem)
    return True


def _simulate(items: list[pytest.Item]) -> None:
    """Runs these tests of one file in the simulator, and gives each its reports."""
    first = items[0]
    tests = [f"{first.path}::{item.nodeid.partition('::')[2]}" for item in items]
    with tempfile.NamedTemporaryFile() as file:
        pytest_command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", f"--simulated-reports={file.name}"]
        done = subprocess.run(
            [str(_EXEC), *pytest_command, *tests],
            cwd=first.config.invocation_params.dir,
            env={name: value for name, value in os.environ.items() if not name.startswith("PYTEST_XDIST_")},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
        )
        reports = []
        while file.peek():
            reports.append(pytest.TestReport._from_json(pickle.load(file)))

    seed = os.environ.get("RATEQUEUE_TEST_SEED", "1")
    repeat = f"RATEQUEUE_TEST_SEED={seed} {shlex.join([sys.executable, '-m', 'pytest', str(first.path)])} -m simulated"
    for item in items:
        own = [report for report in reports if report.nodeid == item.nodeid]
        # The process can also fail after its last test, for example in a finalizer.
        failed_at_exit = item is items[-1] and done.returncode and not any(report.failed for report in reports)
        if failed_at_exit or not any(report.when == "teardown" for report in own):
            own.append(pytest.TestReport(item.nodeid, item.location, {}, "failed", done.stdout, "call"))
        for report in own:
            if report.failed:
                report.sections.append(("To repeat on the virtual clock", repeat))
        item.stash[_REPORTS] = own
