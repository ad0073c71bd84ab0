"""Transports for httpx that hold a lease for each request, until the response is read or closed.

    http = httpx.Client(transport=RateQueueTransport("partner-api"))

httpx bypasses ``transport`` for a ``proxy`` or a mount of the client. :func:`ratequeue.wrap` covers those too.
"""

from __future__ import annotations

from ._async.transport import AsyncRateQueueTransport
from ._sync.transport import LoadOfRequest, RateQueueTransport

__all__ = ["AsyncRateQueueTransport", "LoadOfRequest", "RateQueueTransport"]
