"""A table of URLs that `install` limits."""

from __future__ import annotations

from typing import Any

from .client import Client
from .limited import Integration, Limited


class Installed(Limited):
    """An installation, with a plain HTTP client whose paths are whole URLs."""

    def __init__(self, via: Integration, client: Client, table: Any, **options: Any) -> None:
        fields = {"on": client.handle, "library": via.name, "table": table, "options": options}
        super().__init__(via.worker, via.worker.start("install", lambda id_, _: id_, **fields).result(), "")

    def uninstall(self) -> None:
        self._worker.run("uninstall", on=self._handle)
