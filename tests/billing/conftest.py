import pytest
from workers import build_typescript


@pytest.fixture(scope="session")
def script():
    return build_typescript()
