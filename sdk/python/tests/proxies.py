"""A real ``ratequeue proxy``."""

import re
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Union

from waiting import eventually

from ratequeue.testing import Process


@contextmanager
def proxy(**flags: Union[str, bool, None]) -> Iterator[tuple[str, Process]]:
    """Yields the URL and the process of a proxy on a free loopback port."""
    given = {"--" + name.replace("_", "-"): value for name, value in flags.items() if value}
    arguments = (name if value is True else f"{name}={value}" for name, value in given.items())
    with tempfile.TemporaryDirectory() as directory:
        process = Process(["proxy", "--listen=127.0.0.1:0", *arguments], Path(directory) / "output")
        try:
            eventually("the proxy listens", lambda: " and forwards to " in process.said())
            yield re.findall(r"listens on (\S+)", process.said())[0], process
        finally:
            process.kill()
