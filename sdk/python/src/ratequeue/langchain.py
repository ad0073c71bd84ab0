"""A rate limiter for LangChain's chat models.

    model = ChatOpenAI(model="gpt-4o", max_retries=0, rate_limiter=RateQueueRateLimiter("openai-eu", load=2000))

LangChain calls a rate limiter before each model call and reports nothing afterwards. The lease is therefore released at once
with its whole load charged: rate limits hold, but concurrency limits, usage and provider feedback do not apply, and the SDK's
retries are not counted. To get all of these, for blocking and async calls, limit the provider's URL instead:

    ratequeue.install({"https://api.openai.com": "openai-eu"})
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Optional

from langchain_core.rate_limiters import BaseRateLimiter

from . import _limited
from ._async import functions as async_functions
from ._async.client import AsyncClient
from ._core.wire import Load
from ._sync import functions
from ._sync.client import Client
from ._wrap import context

if TYPE_CHECKING:
    from typing_extensions import Unpack


class RateQueueRateLimiter(BaseRateLimiter):
    """Waits in the queue before each model call.

    ``load``: the load of a call. ``client``, ``async_client``: the RateQueue clients. If only one is given, the other uses its
    settings; the default is the shared clients. ``options``: those of :func:`ratequeue.acquire`, whose errors a call raises.
    ``timeout`` and ``on_wait`` apply only to blocking acquires.
    """

    def __init__(
        self,
        resource: str,
        load: Load = 1,
        *,
        client: Optional[Client] = None,
        async_client: Optional[AsyncClient] = None,
        **options: Unpack[_limited.SharedOptions],
    ) -> None:
        self._resource = resource
        self._load = load
        self._options = _limited.checked(
            "RateQueueRateLimiter", options, shared=client is None and async_client is None
        )
        self._client = client or (async_client and async_client._as_sync())
        self._async_client = async_client or (client and client._as_async())

    def acquire(self, *, blocking: bool = True) -> bool:
        """Waits for a grant and returns True. Without ``blocking``, returns at once whether the call was granted."""
        with self._acquire(self._client or functions, blocking) as lease:
            granted: bool = lease is not None
        return granted

    async def aacquire(self, *, blocking: bool = True) -> bool:
        """The asyncio version of :meth:`acquire`."""
        async with self._acquire(self._async_client or async_functions, blocking) as lease:
            return lease is not None

    def _acquire(self, client: Any, blocking: bool) -> Any:
        options = _limited.options_of(context.merged(self._options, context.current.get()), (), {})
        options.pop("on_release", None)
        if blocking:
            return client.acquire(self._resource, self._load, **options)
        options = {name: value for name, value in options.items() if name not in ("on_wait", "timeout")}
        return client.try_acquire(self._resource, self._load, **options)
