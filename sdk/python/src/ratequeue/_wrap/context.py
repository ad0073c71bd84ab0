"""Acquire options that apply to the wrapped calls of the current thread or task."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Optional

from .. import _limited

if TYPE_CHECKING:
    from typing_extensions import Unpack

current: ContextVar[Mapping[str, Any]] = ContextVar("ratequeue_options", default=MappingProxyType({}))
handed: ContextVar[Optional[list[Any]]] = ContextVar("ratequeue_handed", default=None)
"""The attempt and the lease that a pool has acquired for the next request. The transport takes them out of the list."""


@contextmanager
def options(**overrides: Unpack[_limited.Options]) -> Iterator[None]:
    """Overrides the acquire options of wrapped clients and adapters, for the requests sent inside the block.

        with ratequeue.options(lane=tenant_id, priority=2):
            client.chat.completions.create(...)

    Blocks nest, and also work in coroutines. Tasks started inside the block inherit the options; pool threads do not.
    """
    token = current.set({**current.get(), **_limited.checked("options", overrides, shared=False)})
    try:
        yield
    finally:
        current.reset(token)
