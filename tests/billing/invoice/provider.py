"""A stand-in for OpenAI, Anthropic, Mistral and a geocoder, which bills each request in its own ledger.

It follows the providers' documentation, and shares nothing with RateQueue's rules. A request selects its tier, cache
and tools as it would at the provider. Only what a model would decide comes from the request's `Plan`.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from aiohttp import web
from instructions import Json

from invoice import formats
from invoice.formats import CHUNKS, Generation, Reply, Usage
from invoice.ledger import Entry

FORMATS = {"completions": formats.chat, "responses": formats.responses, "messages": formats.messages}
FRAMING_TOKENS = 7
CACHE_MIN = 1024
CACHE_STEP = 128
SEARCHES = 2
AUDIO_BYTES_PER_S = 16_000
AUDIO_TOKENS_PER_S = 10
QUOTA = 10**9


@dataclass
class Plan:
    output: int
    hangs_after: int | None = None
    """A stream stops after this many chunks of text, until its client disconnects."""
    delay: Callable[[], Awaitable[object]] | None = None
    """Runs after the request has been billed, and before its response."""


def maximum_of(body: Json) -> int | None:
    return body.get("max_tokens") or body.get("max_output_tokens")


class Provider:
    def __init__(self) -> None:
        self.plans: dict[str, Plan] = {}
        self.ledger: dict[str, list[Entry]] = defaultdict(list)
        """By the id of a call."""
        self.leaked: dict[str, list[str]] = defaultdict(list)
        """The headers of RateQueue that a call has brought."""
        self.counts_maximum = True
        """OpenAI documents that a chat counts `max_tokens` against the quota. Compatible servers count the prompt."""
        self._cache: set[str] = set()
        app = web.Application()
        app.router.add_route("*", "/{path:.*}", self._handle)
        self._runner = web.AppRunner(app, handler_cancellation=True, access_log=None, shutdown_timeout=1)

    async def start(self) -> str:
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", 0, backlog=1024).start()
        return f"http://127.0.0.1:{self._runner.addresses[0][1]}"

    async def stop(self) -> None:
        await self._runner.cleanup()

    async def _handle(self, request: web.Request) -> web.StreamResponse:
        self.leaked[request.headers["x-call"]] += [
            key for key in request.headers if key.lower().startswith("ratequeue")
        ]
        endpoint = request.path.rpartition("/")[2]
        if endpoint in FORMATS:
            return await self._generate(request, endpoint)
        others = {
            "embeddings": self._embed,
            "speech": self._speak,
            "transcriptions": self._transcribe,
            "batches": self._create_batch,
            "geocode": self._geocode,
        }
        return await others[endpoint](request)

    def _open(self, request: web.Request, model: str) -> Entry:
        entry = Entry(model)
        self.ledger[request.headers["x-call"]].append(entry)
        return entry

    async def _generate(self, request: web.Request, endpoint: str) -> web.StreamResponse:
        body, plan = await request.json(), self.plans[request.headers["x-call"]]
        if body["model"].startswith("mistral") and "stream_options" in body:
            fault = {
                "type": "extra_forbidden",
                "loc": ["body", "stream_options"],
                "msg": "Extra inputs are not permitted",
            }
            return web.json_response({"object": "error", "message": {"detail": [fault]}}, status=422)
        usage = self._read_prompt(endpoint, body)
        usage.output = min(plan.output, maximum_of(body) or plan.output)
        if "audio" in body:
            usage.audio_input, usage.audio_output = usage.input // 2, 3 * usage.output
        tools = [tool["type"] for tool in body.get("tools", ())]
        usage.searches = SEARCHES * any(tool.startswith("web_search") for tool in tools)
        usage.file_searches = SEARCHES * ("file_search" in tools)
        generation = Generation(body, usage, usage.output // 5 if body["model"] == "gpt-5" else usage.output)
        reply = FORMATS[endpoint](generation)
        self._bill(self._open(request, body["model"]), generation, reply, plan)
        if plan.delay:
            await plan.delay()
        headers = self._headers(endpoint, body, usage)
        if not body.get("stream"):
            return web.json_response(reply.body, headers=headers)

        response = web.StreamResponse(headers={**headers, "content-type": "text/event-stream"})
        await response.prepare(request)
        for event in [*reply.head, *[reply.text] * (plan.hangs_after or CHUNKS)]:
            await response.write(formats.encode(event))
        if plan.hangs_after:
            await asyncio.Event().wait()
        await response.write_eof(b"".join(map(formats.encode, reply.tail)))
        return response

    def _read_prompt(self, endpoint: str, body: Json) -> Usage:
        """Counts a prompt. OpenAI caches any prompt that is large enough, and Anthropic only a marked one."""
        if endpoint == "messages":
            system, question = body["system"][0], body["messages"][0]["content"]
            prefix, control = system["text"], system.get("cache_control")
        elif endpoint == "responses":
            prefix, question, control = body["instructions"], body["input"], None
        else:
            prefix, question, control = body["messages"][0]["content"], body["messages"][1]["content"], None
        size, seen = len(prefix) // 4, prefix in self._cache
        self._cache.add(prefix)
        usage = Usage()
        if size >= CACHE_MIN and endpoint != "messages" and seen:
            usage.cache_read = size - size % CACHE_STEP
        elif size >= CACHE_MIN and control:
            setattr(usage, "cache_read" if seen else "cache_write_1h" if "ttl" in control else "cache_write", size)
        usage.input = size + len(question) // 4 + FRAMING_TOKENS - usage.prompt
        return usage

    def _bill(self, entry: Entry, generation: Generation, reply: Reply, plan: Plan) -> None:
        body, units = generation.request, dict(vars(generation.usage))
        if surcharge := body.get("service_tier") or body.get("inference_geo"):
            units = {f"{surcharge}_{item}": count for item, count in units.items()}
        if plan.hangs_after:
            # The model stops soon after its client has left.
            units["output"] = units["output"] * plan.hangs_after // CHUNKS + 5
            entry.add(reply.early)
            entry.add({item: count - reply.early.get(item, 0) for item, count in units.items()}, disclosed=False)
        else:
            entry.add(units, disclosed=reply.offers_usage if body.get("stream") else not body.get("background"))

    def _headers(self, endpoint: str, body: Json, usage: Usage) -> dict[str, str]:
        if endpoint == "messages" or body["model"].startswith("mistral"):
            return {}
        counted = max(usage.prompt, body.get("max_tokens", 0) * self.counts_maximum)
        return {
            "openai-processing-ms": "1",
            "x-ratelimit-limit-tokens": str(QUOTA),
            "x-ratelimit-remaining-tokens": str(QUOTA - counted),
            "x-ratelimit-reset-tokens": "1ms",
        }

    async def _embed(self, request: web.Request) -> web.StreamResponse:
        body = await request.json()
        tokens = len(body["input"]) // 4 + 1
        self._open(request, body["model"]).add({"input": tokens})
        data = [{"object": "embedding", "index": 0, "embedding": [0.6, 0.8]}]
        usage = {"prompt_tokens": tokens, "total_tokens": tokens}
        return web.json_response({"object": "list", "model": body["model"], "data": data, "usage": usage})

    async def _speak(self, request: web.Request) -> web.StreamResponse:
        body = await request.json()
        self._open(request, body["model"]).add({"characters": len(body["input"])})
        return web.Response(body=bytes(1000), content_type="audio/mpeg")

    async def _transcribe(self, request: web.Request) -> web.StreamResponse:
        form = await request.post()
        seconds = len(form["file"].file.read()) // AUDIO_BYTES_PER_S
        entry = self._open(request, form["model"])
        if form["model"] == "whisper-1":
            as_text = form.get("response_format") == "text"
            entry.add({"seconds": seconds}, disclosed=not as_text)
            usage: Json = {"type": "duration", "seconds": seconds}
            return web.Response(text="abc\n") if as_text else web.json_response({"text": "abc", "usage": usage})
        audio, output = seconds * AUDIO_TOKENS_PER_S, self.plans[request.headers["x-call"]].output
        entry.add({"input": FRAMING_TOKENS, "audio_input": audio, "output": output})
        usage = {
            "type": "tokens",
            "input_tokens": FRAMING_TOKENS + audio,
            "input_token_details": {"text_tokens": FRAMING_TOKENS, "audio_tokens": audio},
            "output_tokens": output,
            "total_tokens": FRAMING_TOKENS + audio + output,
        }
        return web.json_response({"text": "abc", "usage": usage})

    async def _create_batch(self, request: web.Request) -> web.StreamResponse:
        """Creating a batch has no price. The requests in its file are billed later, and no response shows them."""
        self._open(request, "gpt-4o")
        batch = {"id": "batch_1", "object": "batch", "status": "validating", "created_at": 1}
        return web.json_response({**batch, **await request.json()})

    async def _geocode(self, request: web.Request) -> web.StreamResponse:
        self._open(request, "geocoder").add({"one": 1})
        found = request.query["address"] != "nowhere"
        return web.json_response({"results": [{"lat": 52.5, "lng": 13.4}] * found}, status=200 if found else 404)
