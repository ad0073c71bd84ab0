"""What a run has shown, once all its nodes are dead."""
from __future__ import annotations

import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from checker import Report, check
from layout import Failed
from nemesis import Played, struck
from scenarios import Scenario


@dataclass
class Result:
    """What a run did, and what was found."""

    scenario: str
    seed: int
    folder: Path
    faults: int = 0
    gap_max_ms: int = 0
    report: Report = field(default_factory=Report)
    violations: list[str] = field(default_factory=list)
    # The run did too little to prove anything.
    weak: list[str] = field(default_factory=list)
    # Each fault that was installed, with its case where it has several.
    cases: list[tuple[str, str]] = field(default_factory=list)
    again: str = ""

    def is_ok(self) -> bool:
        return not self.violations and not self.weak


def judge(scenario: Scenario, seed: int, binary: Path, folder: Path, played: Played) -> Result:
    """Reads the logs that were kept, and has them checked with the histories."""
    _dump_logs(binary, folder)
    report, faults = check(folder), struck(folder)
    violations = [*played.violations, *(f"{each.name}: {text}" for each in report.checks for text in each.violations[:3])]
    if report.longest_gap_ms > scenario.gap_max_ms:
        violations.append(f"for {report.longest_gap_ms:.0f} ms no call succeeded; {scenario.gap_max_ms} ms are the most that these faults may cost")
    if 0 < scenario.told_max_ms < report.told_after_ms:
        violations.append(f"a call that was open was told of its grant after {report.told_after_ms:.0f} ms")
    cases = [(fault["fault"], fault["detail"].get("case", "")) for fault in faults if fault["confirmed"]]
    return Result(scenario.name, seed, folder, len(faults), scenario.gap_max_ms, report, violations, played.weak + report.weak, cases)


def _dump_logs(binary: Path, folder: Path) -> None:
    """What the logs say, of every folder that was kept."""
    def dump(copy: Path) -> None:
        for command, name in ((["log", "dump"], f"log-{copy.name}.jsonl"), (["verify-log"], f"verify-{copy.name}.json"),
                              (["verify"], f"files-{copy.name}.json")):
            with (folder / name).open("wb") as output:
                done = subprocess.run([str(binary), *command, "--data", str(copy), "--json"], stdout=output,
                                      stderr=subprocess.PIPE)
            if done.returncode not in (0, 1):
                raise Failed(f"{' '.join(command)} of {copy} has ended with {done.returncode}: {done.stderr.decode()}")
        shutil.rmtree(copy)

    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        list(pool.map(dump, sorted((folder / "harvest").iterdir())))
