"""The worker of the Python package. driver/worker.py describes its protocol.

Usage: python workers/python blocking|asyncio
"""

import logging
import sys
import warnings
from pathlib import Path

# The package's tests know the state that it keeps for the whole process.
ROOT = Path(__file__).resolve().parents[4]
sys.path += [str(ROOT / "sdk/python/tests"), str(ROOT / "tests/clock")]

from commands import Commands  # noqa: E402
from messages import emit  # noqa: E402
from runtimes import Asyncio, Blocking  # noqa: E402


class WarningHandler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        emit(warning=record.getMessage())


logging.getLogger("ratequeue").addHandler(WarningHandler(logging.WARNING))
warnings.simplefilter("always")
warnings.showwarning = lambda message, category, *_, **__: emit(warning=f"{category.__name__}: {message}")
runtime = Asyncio() if sys.argv[1] == "asyncio" else Blocking()
runtime.serve(Commands(runtime).run)
