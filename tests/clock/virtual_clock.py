"""A pytest plugin that runs the tests marked `simulated` on the simulator's virtual clock.

    @pytest.mark.simulated
    def test_a_lease_expires(client):
        ...
        assert time.monotonic() - start < bound(2)

The marked tests share a second pytest process, which runs beside the first and passes its reports on. With xdist,
which needs `--dist loadfile`, each file has such a process.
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
import time
from contextlib import suppress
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


def bound(exact: float) -> float:
    """Returns an upper bound on elapsed seconds: `exact` on the virtual clock, and a generous one on the real clock."""
    assert not _NEEDS_SIMULATOR, "a test that bounds elapsed time must be marked `simulated`"
    return exact if IS_VIRTUAL else exact + _SLACK


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--simulation", type=Path, help="the directory that this process shares with the one outside")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "simulated: waits for over two seconds or bounds elapsed time")
    if directory := config.getoption("simulation"):
        config.pluginmanager.register(_Inside(directory))
    elif _NEEDS_SIMULATOR:
        config.pluginmanager.register(_Outside())


def _is_marked(item: pytest.Item) -> bool:
    return item.get_closest_marker("simulated") is not None


class _Inside:
    """The hooks of the simulated process: runs the listed tests, and records their reports."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        by_id = {item.nodeid: item for item in items}
        items[:] = [by_id[test] for test in pickle.loads((self._directory / "tests").read_bytes())]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        with (self._directory / "reports").open("ab") as file:
            file.write(pickle.dumps(report._to_json()))


class _Outside:
    """The hooks of the process on the real clock: replaces each marked test by its reports."""

    def __init__(self) -> None:
        self._simulation: _Simulation | None = None
        self._pending: list[pytest.Item] = []

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        # The other tests run while the simulation does.
        items.sort(key=_is_marked)

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._pending = list(filter(_is_marked, session.items))

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
        simulation = self._simulation = self._simulation or self._start(item)
        if not (simulation and _is_marked(item)):
            return None
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        for report in simulation.reports(item):
            item.ihook.pytest_runtest_logreport(report=report)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        self._pending.remove(item)
        if simulation.is_over:
            self.pytest_sessionfinish()
        # The previous test has kept the fixtures that it expected this one to use.
        item.session._setupstate.teardown_exact(nextitem)
        return True

    def _start(self, current: pytest.Item) -> _Simulation | None:
        is_xdist_worker = hasattr(current.config, "workerinput")
        items = [item for item in self._pending if item.path == current.path or not is_xdist_worker]
        return _Simulation(items) if items else None

    def pytest_sessionfinish(self) -> None:
        if self._simulation:
            self._simulation.close()
            self._simulation = None


class _Simulation:
    """A pytest process in the simulator, which runs these tests in order."""

    def __init__(self, items: list[pytest.Item]) -> None:
        self.is_over = False
        """True after the last test, and after a test that has ended the process. Later tests need a new one."""
        self._last = items[-1]
        self._has_failure = False
        self._temporary = tempfile.TemporaryDirectory(prefix="simulation-")
        directory = Path(self._temporary.name)
        (directory / "tests").write_bytes(pickle.dumps([item.nodeid for item in items]))
        self._reports, self._output = (directory / "reports").open("x+b"), directory / "output"
        files = dict.fromkeys(str(item.path) for item in items)
        pytest_command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", f"--simulation={directory}"]
        config = self._last.config
        pytest_command += [f"--rootdir={config.rootpath}", f"--config-file={config.inipath}"]
        pytest_command += [f"--tb={config.option.tbstyle}", *["--showlocals"] * config.option.showlocals]
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_XDIST_")}
        with self._output.open("wb") as output:
            self._process = subprocess.Popen(
                [sys.executable, _EXEC, *pytest_command, *files],
                cwd=config.invocation_params.dir,
                env={**environment, "MACHINE_FORKS": "1"},
                stdout=output,
                stderr=output,
            )

    def reports(self, item: pytest.Item) -> list[pytest.TestReport]:
        """Waits for the reports of the next test."""
        reports, has_ended = [], False
        while not has_ended and (report := self._read()):
            assert report.nodeid == item.nodeid, "with xdist, simulated tests need --dist loadfile"
            reports.append(report)
            has_ended = report.when == "teardown"
            self._has_failure |= report.failed
        # If the process has reported nothing, it cannot start, and a new one would fail too.
        self.is_over = item is self._last or (not has_ended and self._reports.tell() > 0)
        # It can also fail after its last test, for example in a finalizer.
        if not has_ended or (item is self._last and self._process.wait() and not self._has_failure):
            output = self._output.read_text(errors="replace")
            reports.append(pytest.TestReport(item.nodeid, item.location, {}, "failed", output, "call"))

        seed = os.environ.get("RATEQUEUE_TEST_SEED", "1")
        command = shlex.join([sys.executable, "-m", "pytest", *map(str, item.config.invocation_params.args)])
        for report in reports:
            if report.failed:
                report.sections.append(("To repeat on the virtual clock", f"RATEQUEUE_TEST_SEED={seed} {command}"))
        return reports

    def _read(self) -> pytest.TestReport | None:
        """Returns the next report, or None if the process has exited without one."""
        start = self._reports.tell()
        while True:
            has_exited = self._process.poll() is not None
            with suppress(EOFError, pickle.UnpicklingError):
                return pytest.TestReport._from_json(pickle.load(self._reports))
            self._reports.seek(start)
            if has_exited:
                return None
            time.sleep(0.05)

    def close(self) -> None:
        self._process.terminate()
        self._process.wait()
        self._reports.close()
        self._temporary.cleanup()
