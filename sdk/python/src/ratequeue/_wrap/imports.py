"""Runs a function when the application imports a module."""

from __future__ import annotations

import sys
from collections.abc import Collection
from typing import Any, Callable


def wait_for_import(name: str) -> None:
    """Waits for another thread's import of a module, which may have passed the finders and not be in ``sys.modules`` yet."""
    # The import system has no public way to take a module's lock without importing it.
    wait = getattr(sys.modules.get("_frozen_importlib"), "_lock_unlock_module", None)
    if wait is not None:
        wait(name)


class ImportWatch:
    """A finder for ``sys.meta_path`` that calls ``on_import`` after one of the modules has run, before its import returns."""

    def __init__(self, modules: Collection[str], on_import: Callable[[str], None]) -> None:
        self._modules = modules
        self._on_import = on_import
        self._searching: set[str] = set()

    def start(self) -> None:
        # A new list, because another thread may be iterating over the old one.
        sys.meta_path = [self, *(finder for finder in sys.meta_path if finder is not self)]

    def stop(self) -> None:
        sys.meta_path = [finder for finder in sys.meta_path if finder is not self]

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        # Other watchers, such as those of tracing libraries, also ask all finders.
        if name not in self._modules or name in self._searching:
            return None
        self._searching.add(name)
        try:
            specs = (finder.find_spec(name, path, target) for finder in sys.meta_path if hasattr(finder, "find_spec"))
            spec: Any = next(filter(None, specs), None)
        finally:
            self._searching.discard(name)
        if spec is not None and hasattr(spec.loader, "exec_module"):
            spec.loader = _Loader(spec.loader, self._on_import)
        return spec


class _Loader:
    def __init__(self, loader: Any, on_import: Callable[[str], None]) -> None:
        self._loader = loader
        self._on_import = on_import

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: Any) -> None:
        module.__loader__ = module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        self._on_import(module.__name__)
