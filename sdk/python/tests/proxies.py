"""A real ``ratequeue proxy``."""

import re
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Optional

from waiting import eventually

from ratequeue.testing import Process


@contextmanager
def proxy(**flags: Optional[str]) -> Iterator[tuple[str, Process]]:
    """Yields the URL and the process of a proxy on a free loopback port."""
    arguments = (f"--{name.replace('_', '-')}={value}" for name, value in flags.items() if value)
    with tempfile.TemporaryDirectory() as directory:
        process = Process(["proxy", "--listen=127.0.0.1:0", *arguments], Path(directory) / "output")
        try:
            eventually("the proxy listens", lambda: " and forwards to " in process.said())
            yield re.findall(r"listens on (\S+)", process.said())[0], process
        finally:
            process.kill()
