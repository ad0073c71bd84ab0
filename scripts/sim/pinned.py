"""A pool of processes for sweeps of many seeds."""

from __future__ import annotations

import itertools
import multiprocessing
import os
from concurrent.futures import ProcessPoolExecutor

import world


def pool(jobs: int) -> ProcessPoolExecutor:
    """Returns a pool whose processes are each pinned to one core, and prepared for simulations."""
    cores: multiprocessing.SimpleQueue[int] = multiprocessing.SimpleQueue()
    for core in itertools.islice(itertools.cycle(world.cores()), jobs):
        cores.put(core)
    return ProcessPoolExecutor(jobs, initializer=_take_core, initargs=(cores,))


def _take_core(cores: multiprocessing.SimpleQueue[int]) -> None:
    os.sched_setaffinity(0, {cores.get()})
    world.prepare()
