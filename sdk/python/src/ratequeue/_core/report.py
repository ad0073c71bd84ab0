"""A usage report, read page by page. Any page can reveal a gap, so a complete report is known only after the last one."""

from __future__ import annotations

from typing import Any

from ..errors import ConfigurationError, IncompleteReport
from . import responses
from .log import log
from .wire import Response

Row = dict[str, Any]


class UsageReport:
    """Collects the gaps of a report, and withholds its rows unless the caller accepts gaps."""

    def __init__(self, allow_partial: bool) -> None:
        # The text "false" would otherwise accept gaps.
        if allow_partial not in (True, False, None):
            raise ConfigurationError(f"allow_partial is {allow_partial!r}: expected True or False")
        self._allow_partial = allow_partial
        self._rows: list[Row] = []
        self._warnings: set[str] = set()
        self._unreachable: set[str] = set()

    def add(self, page: Response, rows: list[Row]) -> list[Row]:
        """Records a page with its rows, and returns the rows that the caller may have now."""
        body = responses.view(page)
        self._warnings.update(responses.warnings_in(body))
        self._unreachable.update(body.get("unreachable") or ())
        if self._allow_partial:
            return rows
        self._rows += rows
        return []

    def finish(self) -> list[Row]:
        """Returns the withheld rows. Raises :class:`IncompleteReport`, or logs the gaps if they are accepted."""
        unreachable = sorted(self._unreachable)
        gaps = [*(f"the node cannot reach {placement}" for placement in unreachable), *sorted(self._warnings)]
        if gaps:
            message = f"the usage report is incomplete: {'; '.join(gaps)}"
            if not self._allow_partial:
                advice = "To accept a partial report, pass allow_partial=True."
                raise IncompleteReport(f"{message}. {advice}", gaps=gaps, unreachable=unreachable, rows=self._rows)
            log.warning("%s", message)
        return self._rows
