"""Replacement of methods in other libraries, and copies of their objects."""

from __future__ import annotations

import functools
import inspect
import sys
from collections.abc import Sequence
from typing import Any, Callable, Optional

from ..errors import ConfigurationError


def shallow_copy(original: object, kind: Optional[type[Any]] = None) -> Any:
    """Copies all attributes. ``copy.copy`` would use the pickling hooks, which drop some."""
    clone = object.__new__(kind or type(original))
    vars(clone).update(vars(original))
    return clone


def unsupported(module: str, missing: str) -> ConfigurationError:
    package = module.partition(".")[0]
    version = getattr(sys.modules.get(package), "__version__", "of this version")
    return ConfigurationError(
        f"cannot limit {package} {version}: it lacks {missing}. Upgrade ratequeue, or use an earlier version of {package}"
    )


class Patch:
    """A method and its replacement, which ``make`` derives from it.

    ``path`` is ``Class.method`` in an imported module. ``parameters`` are those after ``self`` that the replacement relies on.
    Raises :class:`ConfigurationError` if the library does not have that method.
    """

    def __init__(self, module: str, path: str, parameters: Sequence[str], make: Callable[[Any], Any]) -> None:
        owner, self._name = path.split(".")
        self._owner: Any = getattr(sys.modules[module], owner, None)
        method = getattr(self._owner, self._name, None)
        if not callable(method) or not _accepts(method, parameters):
            raise unsupported(module, f"{path}({', '.join(parameters)})")
        self.key = (self._owner, self._name)
        self._make = make
        self._original: Any = None
        self._replacement: Any = None

    def apply(self) -> None:
        current = inspect.getattr_static(self._owner, self._name)
        # A library that undoes its earlier patch, as a cassette of vcrpy does, also removes this one.
        if self._replacement is None or inspect.unwrap(self._original, stop=lambda each: each is current) is current:
            self._original = current
            method = getattr(self._owner, self._name)
            self._replacement = functools.wraps(method)(self._make(method))
            setattr(self._owner, self._name, self._replacement)

    def revert(self) -> None:
        """Restores the method, unless another patch has been applied on top. The replacement then stays in use."""
        if self._replacement is not None and vars(self._owner).get(self._name) is self._replacement:
            setattr(self._owner, self._name, self._original)
            self._replacement = None


def _accepts(method: Any, parameters: Sequence[str]) -> bool:
    found = list(inspect.signature(method).parameters.values())
    # Instrumentation often replaces a method by one that passes any arguments on.
    passes_on = any(each.kind is each.VAR_POSITIONAL for each in found)
    return passes_on or [each.name for each in found[1 : len(parameters) + 1]] == list(parameters)
