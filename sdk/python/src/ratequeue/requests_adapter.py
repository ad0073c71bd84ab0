"""An adapter for ``requests`` that holds a lease for each attempt, including the retries of ``max_retries``.

    session = requests.Session()
    session.mount("https://api.example.com/", RateQueueAdapter("partner-api"))

The lease is released when the response is read to its end, closed or dropped. :func:`ratequeue.wrap` limits a whole session.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable, Optional, Union

import requests
from requests.adapters import HTTPAdapter

from . import _limited
from ._core.wire import Load
from ._cost import Cost
from ._release_info import OnRelease
from ._sync.client import Client
from ._wrap import requests_like
from ._wrap.policy import Policy, ResourceOf

if TYPE_CHECKING:
    from typing_extensions import Unpack

LoadOfRequest = Union[Load, Callable[[requests.PreparedRequest], Load]]
"""A load, or a function of the request that returns one."""


class RateQueueAdapter(HTTPAdapter):
    """Holds a lease of ``resource`` for each attempt.

    ``adapter``: arguments for ``HTTPAdapter``. The other arguments are those of :func:`ratequeue.wrap`.
    """

    __attrs__ = [*HTTPAdapter.__attrs__, "_policy"]  # noqa: RUF012 (the attributes that requests pickles)

    def __init__(
        self,
        resource: ResourceOf,
        load: Optional[LoadOfRequest] = None,
        *,
        client: Optional[Client] = None,
        adapter: Optional[dict[str, Any]] = None,
        provider: Optional[str] = None,
        cost: Optional[Cost] = None,
        on_release: Optional[OnRelease] = None,
        **options: Unpack[_limited.SharedOptions],
    ) -> None:
        super().__init__(**(adapter or {}))
        self._policy = Policy("RateQueueAdapter", resource, load, provider, client, options, cost, on_release)

    def send(
        self, request: requests.PreparedRequest, stream: bool = False, *args: Any, **kwargs: Any
    ) -> requests.Response:
        def send_via(adapter: RateQueueAdapter, sent: requests.PreparedRequest) -> requests.Response:
            return super().send(sent, stream, *args, **kwargs)

        response = requests_like.send(self._policy, self, request, stream, send_via)
        response.connection = self
        return response
