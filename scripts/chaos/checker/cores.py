"""Two pieces of work, on one core or on two. Neither may change what the other reads."""
from __future__ import annotations

import multiprocessing
from collections.abc import Callable
from typing import TypeVar

_First = TypeVar("_First")
_Second = TypeVar("_Second")


def in_turn(first: Callable[[], _First], second: Callable[[], _Second]) -> tuple[_First, _Second]:
    return first(), second()


def at_once(first: Callable[[], _First], second: Callable[[], _Second]) -> tuple[_First, _Second]:
    """The first runs in a fork, which has all that was read without a copy. Only its result is sent, so that is small."""
    receiver, sender = multiprocessing.Pipe(duplex=False)
    fork = multiprocessing.get_context("fork").Process(target=lambda: sender.send(first()))
    with receiver:
        with sender:
            fork.start()
        try:
            own = second()
            try:
                return receiver.recv(), own
            except EOFError:
                fork.join()
                raise ChildProcessError(f"half of the checks ended with the code {fork.exitcode}") from None
        finally:
            fork.kill()
            fork.join()
