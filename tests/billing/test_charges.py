"""Plants a fee that the ledger does not explain, and requires the checks to excuse only a connect timeout."""

from collections import Counter

import pytest
from charges import check_request
from endings import FEE, Workload

TIMEOUT = "error: Error: 504 RateQueue: the upstream request failed: deadline has elapsed (upstream-timeout)"


@pytest.mark.parametrize(
    ("outcome", "fault", "is_excused"),
    [
        (TIMEOUT, "SIGSTOP", True),
        (TIMEOUT, "surge", False),
        ("error: Error: 502 RateQueue: the upstream request failed: reset (upstream-failed)", "SIGSTOP", False),
        ("error: Error: Connection error.", "SIGSTOP", False),
    ],
)
def test_short_fee_of_an_unsent_request(outcome, fault, is_excused):
    request = Workload(1).draw("proxy", "complete", "gpt")
    request.outcome, request.fault = outcome, fault
    violations = list(check_request(request, {"gpt": Counter(leases=1, spend=FEE)}))
    assert [each.startswith("billed but never sent") for each in violations] == ([] if is_excused else [True])
