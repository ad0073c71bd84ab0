"""A provider's SDK in a worker, with a pool of deployments: `wrap_pool`, or `rq.fetch` of several."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from provider import Account

from . import Json
from .chats import CHAT
from .client import Client
from .worker import Failure, Pending


@dataclass
class Deployment:
    name: str
    """The resource, which may have placeholders."""
    account: Account
    url: str
    headers: Json = field(default_factory=dict)
    query: Json = field(default_factory=dict)

    def requests(self) -> int:
        return int(self.account.counts()["requests"])

    def last_request(self) -> Any:
        return self.account.counts()["last"]


class Pool:
    """The SDK's client has the key `key-0`. Python has a client for each deployment, so there the next has `key-1`."""

    def __init__(self, client: Client, deployments: Sequence[Deployment], sdk: str = "openai", **options: Any) -> None:
        """The options are those of `wrap_pool` and `rq.fetch`. Only Python's workers have the `sdk` `anthropic`."""
        self._worker, self._deployments = client.worker, deployments
        members = {
            each.name: {"url": each.url, "key": f"key-{n}", "headers": each.headers, "query": each.query}
            for n, each in enumerate(deployments)
        }
        fields = {"on": client.handle, "sdk": sdk, "deployments": members, "options": options}
        self._handle = self._worker.start("pool", lambda id_, _: id_, **fields).result()

    def start_chat(
        self,
        body: Json | None = CHAT,
        *,
        headers: Json | None = None,
        query: Json | None = None,
        cancellable: bool = False,
        enclosing: Json | None = None,
        **settings: Any,
    ) -> Pending[int]:
        """Starts a request, whose result is the provider's status. An error of RateQueue is a `Failure`.

        The settings, such as `max_retries` and `timeout_ms`, are those of the SDK's `with_options`.
        """
        request = {"body": body, "headers": headers or {}, "query": query or {}, "settings": settings}
        context = {"cancellable": cancellable, "enclosing": enclosing}
        return self._worker.start("request", _status, on=self._handle, **request, **context)

    def chat(self, **request: Any) -> int:
        return self.start_chat(**request).result()

    def chat_concurrently(self, count: int, **request: Any) -> list[int]:
        with self._worker.simultaneously():
            requests = [self.start_chat(**request) for _ in range(count)]
        return [each.result() for each in requests]

    def list_models(self, **request: Any) -> int:
        return self.start_chat(None, **request).result()

    def requests(self) -> list[int]:
        """Returns the number of requests that each deployment has received."""
        return [each.requests() for each in self._deployments]


def _status(_id: int, result: Json) -> int:
    # `rq.fetch` reports an error as a response.
    if result.get("code"):
        raise Failure({**result, "kind": "Blocked" if result["status"] == 429 else "ConfigurationError"})
    assert result["status"] != 200 or result["body"] == {"data": []} or result["body"]["usage"], result
    return int(result["status"])
