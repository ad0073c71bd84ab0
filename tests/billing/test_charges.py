"""Plants a lease that the ledger does not explain. The checks must excuse only a free one, after a connect timeout."""

from collections import Counter

import pytest
from charges import check_request
from endings import FEE, Workload

TIMEOUT = "error: Error: 504 RateQueue: the upstream request failed: deadline has elapsed (upstream-timeout)"


@pytest.mark.parametrize(
    ("outcome", "fault", "spend", "is_excused"),
    [
        (TIMEOUT, "SIGSTOP", 0, True),
        (TIMEOUT, "SIGSTOP", FEE, False),
        (TIMEOUT, "surge", 0, False),
        ("error: Error: 502 RateQueue: the upstream request failed: reset (upstream-failed)", "SIGSTOP", 0, False),
        ("error: Error: Connection error.", "SIGSTOP", 0, False),
    ],
)
def test_short_lease_of_an_unsent_request(outcome, fault, spend, is_excused):
    request = Workload(1).draw("proxy", "complete", "gpt")
    request.outcome, request.fault = outcome, fault
    violations = list(check_request(request, {"gpt": Counter(leases=1, spend=spend)}))
    assert [each.startswith("billed but never sent") for each in violations] == ([] if is_excused else [True])
