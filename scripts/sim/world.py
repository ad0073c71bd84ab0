"""Switches a simulated machine on, runs one program on it with all that it starts, and says what it was."""
from __future__ import annotations

import ctypes
import os
import select
import struct
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import IO

_HERE = Path(__file__).resolve().parent
_SOURCES = _HERE / "machine"
# As in machine/machine.h: now, random, trace, steps, dropped; runs, arrived, leaving, broken, threads, processes.
_HEAD = struct.Struct("<5Q6i")
_BEGINS_NS = 10**15
# A run that is still not over goes round in circles.
_SIMULATED_MAX_NS = 3600 * 10**9
_SIZE = 4 << 20
# ADDR_NO_RANDOMIZE of personality(2).
_SAME_ADDRESSES = 0x0040000
# PR_SET_THP_DISABLE of prctl(2).
_NO_HUGE_PAGES = 41
# In memory if there is such a place: nothing there outlives a run.
_SHARED = Path("/dev/shm") if os.access("/dev/shm", os.W_OK) else Path(tempfile.gettempdir())


class Unable(Exception):
    """There can be no simulation here. The text says why."""


@dataclass
class Ran:
    """What a machine has done."""

    code: int
    simulated_s: float
    # The same for two runs that were the same in every step.
    trace: str
    # It came to its end.
    is_whole: bool


def library(folder: Path) -> Path:
    """The machine, built if it is not there or older than its sources."""
    built = folder / "machine.so"
    sources = sorted(_SOURCES.glob("*.c"))
    if not built.exists() or built.stat().st_mtime < max(path.stat().st_mtime for path in _SOURCES.iterdir()):
        folder.mkdir(parents=True, exist_ok=True)
        new = folder / f"machine-{os.getpid()}.so"
        line = ["cc", "-O2", "-Wall", "-Wextra", "-fvisibility=hidden", "-ftls-model=initial-exec", "-fno-plt", "-shared", "-fPIC",
                "-o", str(new), *map(str, sources), "-ldl", "-lpthread"]
        done = subprocess.run(line, capture_output=True, text=True)
        if done.returncode != 0:
            raise Unable(f"the machine cannot be built:\n{done.stderr}")
        new.replace(built)
    return built


def check_program(program: Path) -> None:
    """A program must be linked with the system's C library, or the machine cannot stand between them."""
    if b"ld-linux" not in program.read_bytes()[:4096]:
        raise Unable(f"{program} is static: cargo build makes one that is not")


def _settle(core: int) -> None:
    """One core, and the same addresses each time: locks are spread by their addresses."""
    os.sched_setaffinity(0, {core})
    # Where that is forbidden, two runs of a seed may differ in the order in which a lock is given.
    ctypes.CDLL(None).personality(_SAME_ADDRESSES)


def prepare() -> None:
    """For this process and all that it starts."""
    # Whoever wakes the next process is about to sleep, and would only be put aside on its way there.
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    # They live for a moment, and clearing huge pages took a tenth of a run.
    ctypes.CDLL(None).prctl(_NO_HUGE_PAGES, *map(ctypes.c_ulong, (1, 0, 0, 0)))


def run(machine: Path, seed: int, command: list[str], core: int, output: Path, still_s: float) -> Ran:
    """Runs a command under a seed on one core; it is ended when its clock stands still for so much real time."""
    environment = {"PATH": os.environ["PATH"], "TMPDIR": str(output.parent), "PYTHONDONTWRITEBYTECODE": "1"}
    with output.open("wb") as log:
        return run_with(environment, machine, seed, command, core, log, still_s)


def run_with(environment: dict[str, str], machine: Path, seed: int, command: list[str], core: int, log: IO[bytes] | None,
             still_s: float, simulated_max_ns: int = _SIMULATED_MAX_NS) -> Ran:
    """Like `run`, with these variables. Without a log, the command writes to this process's output."""
    handle, name = tempfile.mkstemp(prefix="ratequeue-machine-", dir=_SHARED)
    with os.fdopen(handle, "wb") as file:
        file.write(_HEAD.pack(_BEGINS_NS, seed, *[0] * 9))
        file.truncate(_SIZE)
    # The loader splits LD_PRELOAD at spaces, which the library's own path may have.
    link = Path(f"{name}.so")
    environment = environment | {"LD_PRELOAD": str(link), "MACHINE": name, "PYTHONHASHSEED": "0"}
    try:
        link.symlink_to(machine.resolve())
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment,
                                   process_group=0, preexec_fn=lambda: _settle(core))
        is_whole = _comes_to_its_end(process, Path(name), still_s, simulated_max_ns)
        process.kill()
        code = process.wait()
        now, _, trace, _, _, _, _, _, broken, _, processes = _HEAD.unpack_from(Path(name).read_bytes())
        if not processes:
            raise Unable(f"{command[0]} has not loaded the simulator, and so has run on the real clock")
        return Ran(code, (now - _BEGINS_NS) / 1e9, f"{trace:016x}", is_whole and not broken)
    finally:
        _end_all(name)
        link.unlink(missing_ok=True)
        os.unlink(name)


def _comes_to_its_end(process: subprocess.Popen[bytes], state: Path, still_s: float, simulated_max_ns: int) -> bool:
    """Waits for as long as simulated time passes: a run whose core others keep busy is slow, and does not hang."""
    before = _BEGINS_NS
    with open(os.pidfd_open(process.pid)) as end:
        while not select.select([end], [], [], still_s)[0]:
            now = _HEAD.unpack_from(state.read_bytes())[0]
            if now == before or now > _BEGINS_NS + simulated_max_ns:
                return False
            before = now
    return True


def _end_all(name: str) -> None:
    """Ends what still runs on a machine; there is something only when it did not come to its end."""
    wanted = f"MACHINE={name}".encode()
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                if wanted in (entry / "environ").read_bytes().split(b"\0"):
                    os.kill(int(entry.name), 9)
            except OSError:
                continue


def cores() -> list[int]:
    return sorted(os.sched_getaffinity(0))

