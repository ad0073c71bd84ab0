"""Conversion between the blocking and the asyncio client. Both import this module, so it imports them lazily."""

from __future__ import annotations

from typing import Any


def other_kind(client: Any) -> Any:
    """Creates an asyncio client with the settings of a blocking one, or the reverse."""
    from ._async.client import AsyncClient
    from ._sync.client import Client

    twin: Any = object.__new__(AsyncClient if isinstance(client, Client) else Client)
    twin._setup(client._core.settings)
    return twin


def close(twin: Any) -> None:
    """Closes a blocking twin. The connections of an asyncio twin are closed when its event loop shuts down."""
    if hasattr(twin, "close"):
        twin.close()
