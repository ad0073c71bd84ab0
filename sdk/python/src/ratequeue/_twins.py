"""Conversion between the blocking and the asyncio client."""

from __future__ import annotations

from typing import Any


def other_kind(client: Any) -> Any:
    """Creates an asyncio client with the settings of a blocking one, or the reverse."""
    # Imported here because both modules import this one.
    from ._async.client import AsyncClient
    from ._sync.client import Client

    twin: Any = object.__new__(AsyncClient if isinstance(client, Client) else Client)
    twin._setup(client._core.settings)
    return twin
