import pytest
from workers import build_typescript


@pytest.fixture(scope="session")
def script(tmp_path_factory):
    return build_typescript(tmp_path_factory.mktemp("typescript"))
