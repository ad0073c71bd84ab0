from pathlib import Path

import pytest
from ratequeue.testing import find_binary


@pytest.fixture(scope="session")
def binary():
    return Path(find_binary()).resolve()
