"""A bounded map."""

from __future__ import annotations

from collections import OrderedDict
from typing import TypeVar

V = TypeVar("V")


class LruMap(OrderedDict[str, V]):
    """A map that evicts the least recently stored key beyond ``capacity``. Not thread-safe."""

    def __init__(self, capacity: int) -> None:
        super().__init__()
        self._capacity = capacity

    def store(self, key: str, value: V) -> None:
        self[key] = value
        self.move_to_end(key)
        if len(self) > self._capacity:
            self.popitem(last=False)
