#!/usr/bin/env python3
"""Prints docs/reference/python.md, generated from the Python client's signatures and docstrings.

    sdk/python/.venv/bin/python scripts/python_reference.py > docs/reference/python.md

`make fix` runs this, and tests/docs/test_python_reference.py checks that the page is current.
"""

import inspect
import re
from collections.abc import Callable, Iterator
from typing import Any, is_typeddict

import ratequeue

HEADER = """\
# Python reference

<!-- Generated from the docstrings by `make fix`. Do not edit. -->

The [client's guide](../clients/python.md) explains how these work together. `ratequeue.aio`
has the same API for asyncio, with `AsyncClient` in place of `Client`.

A `Duration` is a number of seconds, a `timedelta`, or text such as `"1m30s"`. A `Load` is an integer,
or a mapping from dimensions to integers. A `Target` is a resource name, or a list of them: a pool.
An `Amount` is an integer. Money is an integer of millionths, or currency as text, such as `"2.50"`.
"""
WIDTH = 100


def markdown(item: object) -> str:
    """Converts a docstring. A line that begins with the name of an argument becomes a list item."""
    text = inspect.cleandoc(item.__doc__ or "")
    text = re.sub(r":\w+:`(?:~[\w.]+\.)?([^`]+)`", r"`\1`", text).replace("``", "`").replace("::\n", ":\n")
    return re.sub(r"^(?=`\w+`(?:, `\w+`)*: )", "- ", text, flags=re.MULTILINE)


def parameters(function: Callable[..., Any]) -> Iterator[str]:
    keywords_only = False
    for parameter in inspect.signature(function).parameters.values():
        if parameter.kind is parameter.KEYWORD_ONLY and not keywords_only:
            yield "*"
        keywords_only = parameter.kind in (parameter.KEYWORD_ONLY, parameter.VAR_POSITIONAL)
        if parameter.name != "self":
            # Postponed annotations are strings, which `inspect` would print in quotes.
            yield str(parameter).replace(repr(parameter.annotation), str(parameter.annotation), 1)


def signature(name: str, function: Callable[..., Any]) -> str:
    returns = function.__annotations__.get("return", "None")
    result = "" if returns == "None" else f" -> {returns}"
    arguments = list(parameters(function))
    line = f"{name}({', '.join(arguments)}){result}"
    if len(line) <= WIDTH:
        return line
    return "\n".join([f"{name}(", *(f"    {argument}," for argument in arguments), f"){result}"])


def fields(definition: Any) -> Iterator[str]:
    for field, annotation in definition.__annotations__.items():
        kind = annotation.__forward_arg__
        yield f"    {field}: Required[{kind}]" if field in definition.__required_keys__ else f"    {field}: {kind}"


def declaration(name: str, item: Any) -> str:
    if isinstance(item, property):
        return f"{name}: {inspect.get_annotations(item.fget or object)['return']}"
    if inspect.isfunction(item):
        return signature(name, item)
    if is_typeddict(item):
        return "\n".join([f"class {name}(TypedDict, total=False):", *fields(item)])
    if item is ratequeue.Client:
        return signature(name, item.__init__)
    bases = ", ".join(base.__name__ for base in item.__mro__[1:] if is_public_error(base))
    return f"class {name}({bases})" if bases else f"class {name}"


def is_public_error(kind: type) -> bool:
    return issubclass(kind, Exception) and not kind.__name__.startswith("_") and kind not in (Exception, OSError)


def sections(name: str, item: Any, level: int = 3) -> Iterator[str]:
    """Yields the section of a function or class, then those of its public members."""
    yield f"{'#' * level} {name}\n\n```python\n{declaration(name, item)}\n```\n\n{markdown(item)}".rstrip()
    if inspect.isclass(item):
        for member, value in inspect.getmembers(
            item, lambda value: inspect.isfunction(value) or isinstance(value, property)
        ):
            if not member.startswith("_") and value.__doc__:
                yield from sections(f"{name}.{member}", value, level + 1)


def chapter(name: str, item: object) -> str | None:
    """Returns the heading for an exported name, or None for a type alias or a constant."""
    if inspect.isfunction(item):
        return "Presets" if name.startswith("presets.") else "Functions"
    if not inspect.isclass(item):
        return None
    if is_typeddict(item):
        return "Definitions"
    return "Errors" if issubclass(item, Exception) else "Classes"


def render() -> str:
    exported = {name: getattr(ratequeue, name) for name in ratequeue.__all__}
    exported |= {f"presets.{name}": getattr(ratequeue.presets, name) for name in ratequeue.presets.__all__}
    parts = [HEADER.rstrip()]
    for heading in ("Functions", "Classes", "Presets", "Definitions", "Errors"):
        parts.append(f"## {heading}")
        for name, item in exported.items():
            if chapter(name, item) == heading:
                parts.extend(sections(name, item))
    return "\n\n".join(parts) + "\n"


if __name__ == "__main__":
    print(render(), end="")
