"""A pool of deployments: `wrap_pool` with one SDK client for each."""

import importlib
from typing import Any

import ratequeue
from messages import Json, keywords
from runtimes import settled

_CLASSES = {"openai": "OpenAI", "anthropic": "Anthropic"}


class Pool:
    def __init__(self, command: Json, client: Any, is_async: bool) -> None:
        self._sdk = importlib.import_module(command["sdk"])
        prefix = "Async" if is_async else ""
        members = {
            name: getattr(self._sdk, prefix + _CLASSES[command["sdk"]])(
                base_url=each["url"],
                api_key=each["key"],
                default_headers=each["headers"],
                default_query=each["query"],
                # Loading the system's certificates would take longer than most cases.
                http_client=getattr(self._sdk, f"Default{prefix}HttpxClient")(verify=False),
            )
            for name, each in command["deployments"].items()
        }
        self._pool = ratequeue.wrap_pool(members, client=client, **keywords(command["options"]))

    async def request(self, command: Json) -> Json:
        pool = self._pool.with_options(**keywords(command["settings"])) if command["settings"] else self._pool
        extras = {"extra_headers": command["headers"], "extra_query": command["query"]}
        try:
            if command["body"] is None:
                response = await settled(pool.models.list(**extras))
                return {"status": 200, "body": {"data": response.data}}
            api = pool.messages if self._sdk.__name__ == "anthropic" else pool.chat.completions
            return {"status": 200, "body": (await settled(api.create(**command["body"], **extras))).to_dict()}
        except ratequeue.RateQueueError:
            raise
        except self._sdk.APIStatusError as error:
            return {"status": error.status_code}

    async def close(self) -> None:
        await settled(self._pool.close())
