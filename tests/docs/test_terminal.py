import pytest
from terminal import mask

STATS = "RESOURCE  HELD  OLDEST  WAIT P99\nreports   2     1568ms  0 ms\n"
DOCTOR = "ok      nodes         3 of 3 reachable\nok      disks         fast\n"


@pytest.mark.parametrize(
    ("shown", "old", "new", "is_same"),
    [
        (STATS, "1568ms  0 ms", "-       1.2 s", True),
        (STATS, "2     ", "3     ", False),
        (STATS, "OLDEST", "NEWEST", False),
        (DOCTOR, "ok      disks         fast", "warning disks         slow\n        -> use an SSD", True),
        (DOCTOR, "3 of 3", "2 of 3", False),
    ],
)
def test_only_timing_and_the_state_of_the_machine_may_differ(shown, old, new, is_same):
    assert (mask(shown) == mask(shown.replace(old, new))) == is_same
