#!/usr/bin/env python3
"""The machine by itself: threads keep what is theirs, and get the same memory each time. A run of nodes shows that too seldom."""
import subprocess
import sys
import tempfile
from pathlib import Path

import world

_HERE = Path(__file__).resolve().parent
_RUNS = 8
_STILL_MAX_S = 60.0


def main() -> int:
    machine = world.library(_HERE.parents[1] / "target" / "sim")
    world.prepare()
    with tempfile.TemporaryDirectory() as folder:
        program, output = Path(folder, "threads"), Path(folder, "output")
        subprocess.run(["cc", "-O1", "-o", program, _HERE / "selftest.c", "-lpthread"], check=True)
        seen = set()
        for _ in range(_RUNS):
            ran = world.run(machine, 1, [str(program)], world.cores()[0], output, _STILL_MAX_S)
            if ran.code or not ran.is_whole:
                print(f"sim selftest: the threads have ended with {ran.code}: {output.read_text()}")
                return 1
            seen.add((ran.trace, output.read_text()))
    print(f"sim selftest: {_RUNS} runs of one seed, of {len(seen)} kinds")
    return int(len(seen) > 1)


if __name__ == "__main__":
    sys.exit(main())
