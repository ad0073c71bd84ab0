import names
import pytest

# Assembled, because the check searches this file too.
ABSENT = "no" + "such"


@pytest.fixture(scope="module")
def repository():
    return names.Repository()


@pytest.mark.parametrize(
    ("real", "mistaken"),
    [
        ("crates/codec/src/envelope.rs", "storage/src/envelope.rs"),
        ("envelope.rs", f"{ABSENT}.rs"),
        ("ratequeue cluster status --json", f"ratequeue cluster {ABSENT}"),
        ("ratequeue acquire x --wait 5s -- curl --fail", "ratequeue cluster status --wait 5s"),
        ("--feature-level-max", f"--{ABSENT}"),
        ("make lint test", f"make lint {ABSENT}"),
        ("GET /v1/resources/{name}", "POST /v1/resources/{name}"),
        ("State::with_resource", f"State::with_{ABSENT}"),
    ],
)
def test_only_a_mistaken_name_is_reported(repository, real, mistaken):
    assert not list(repository.unknown_in(real))
    assert list(repository.unknown_in(mistaken))
