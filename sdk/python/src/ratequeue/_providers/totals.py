"""Running totals, which some providers send in every event of a stream.

Of reports with 1, 2 and 3 output tokens, only the last needs to be read. That is not so if the second has audio tokens or a
service tier that the third lacks, because a bill keeps those from any event.
"""

from __future__ import annotations

import functools
from typing import Any

from .._billing import detail_paths
from .profiles import COUNT_MAX, data, tree


@functools.cache
def report_paths() -> tuple[str, ...]:
    """Returns the paths of an event's usage and error."""
    roots = (root for part in ("usage", "billing", "errors") for root in data()[part]["roots"])
    return (*roots, *data()["usage"]["input_only_roots"])


def supersedes(later: Any, earlier: Any) -> bool:
    """Returns True if two events differ only in counts that have grown, and in values that no report includes, such as text."""
    try:
        return _has_grown(later, earlier, _compared())
    except RecursionError:
        return False


@functools.cache
def _compared() -> dict[str, Any]:
    return tree("type", *report_paths(), *detail_paths())


def _has_grown(later: Any, earlier: Any, paths: dict[str, Any]) -> bool:
    """Compares two JSON values along a tree of paths. Below the end of a path, every member counts."""
    kind, is_whole = type(later), "" in paths
    if kind is not type(earlier):
        return False
    if kind is dict:
        if later.keys() != earlier.keys():
            return False
        for key in later:
            if (is_whole or key in paths) and not _has_grown(
                later[key], earlier[key], paths if is_whole else paths[key]
            ):
                return False
        return True
    if kind is list:
        below = paths if is_whole else paths.get("*", {})
        return len(later) == len(earlier) and all(map(_has_grown, later, earlier, [below] * len(later)))
    return bool(later == earlier or (kind is int and 0 <= earlier < later <= COUNT_MAX))
