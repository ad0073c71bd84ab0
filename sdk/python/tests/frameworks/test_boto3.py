"""With only ``install``, boto3 takes one lease per request to Bedrock, and is charged the usage."""

from contextlib import closing

import bedrock
import pytest

pytestmark = pytest.mark.filterwarnings("ignore")


@pytest.mark.parametrize("operation", bedrock.REPLIES)
def test_leases_equal_requests(operation, setup):
    s = setup(script=[bedrock.REPLIES[operation]] * 2)
    with closing(bedrock.boto3_client(s.url)) as client, s.install():
        assert all(bedrock.call(client, operation, "m") for _ in range(2))
    assert (s.account.counts()["requests"], s.charged()) == (2, {"requests": 2, "input": 20, "output": 40})
