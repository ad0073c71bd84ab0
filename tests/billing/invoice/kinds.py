"""The table: each kind of request, and the clients that can send it."""

from dataclasses import dataclass, field, replace

from instructions import Json, Naming, Route
from workers import WORKERS

from invoice.price_list import PRICE_LIST
from invoice.provider import AUDIO_BYTES_PER_S

PACKAGES = ("blocking", "asyncio", "typescript")
PYTHON = ("blocking", "asyncio")
MODELS = {
    "chat": "gpt-4o",
    "responses": "gpt-4o",
    "messages": "claude-sonnet-4-6",
    "embeddings": "text-embedding-3-small",
    "speech": "tts-1",
    "transcription": "whisper-1",
    "batch": "unknown",
    "geocode": "geocoder",
}
"""The default model of each API."""


@dataclass(frozen=True)
class Kind:
    api: str
    arguments: Json = field(default_factory=dict)
    """The arguments of the SDK's method, besides the prompt."""
    route: Route = field(default_factory=lambda: Route(wrap="listed/{model}"))
    proxy: str | None = None
    """The resource of a proxy between a package and the provider."""
    cache: Json | None = None
    """Anthropic's `cache_control`. With any value, a tenant's prompts have the same prefix."""
    stopped: bool = False
    """The program closes the stream halfway."""
    naming: Naming = "options"
    in_headers: bool = False
    """The program names its tenant in headers, as it always does behind the proxy."""
    headers: dict[str, str] = field(default_factory=dict)
    user: str | None = "admin"
    clients: tuple[str, ...] = WORKERS
    fails_with: str | None = None
    """A pattern for the error of a request that must not reach the provider."""

    @property
    def model(self) -> str:
        return str(self.arguments.get("model", MODELS[self.api]))

    @property
    def resources(self) -> list[str]:
        """The resources of all layers, outermost first."""
        route = self.route
        layers = [route.acquire, *(route.pool or [route.wrap]), route.install, self.proxy]
        return [name.format(model=self.model, lane="default") for name in layers if name]

    def on(self, catalog: str) -> "Kind":
        return replace(self, route=replace(self.route, wrap=f"{catalog}/{{model}}"))

    def priced_per_request(self, prices: dict[str, dict[str, str]] = PRICE_LIST) -> "Kind":
        return replace(self, route=replace(self.route, cost=prices), clients=PACKAGES)

    def failing(self, pattern: str) -> "Kind":
        return replace(self, fails_with=pattern)


def layered(route: Route, proxy: str | None = None, arguments: Json | None = None) -> Kind:
    return Kind("chat", arguments or {}, route, proxy, clients=PACKAGES)


STREAM = {"stream": True}
MARKED = {"type": "ephemeral"}
CHAT = Kind("chat")
CLAUDE_CACHE = Kind("messages", cache=MARKED)
CLAUDE_HOUR_CACHE = Kind("messages", STREAM, cache={**MARKED, "ttl": "1h"})
STOPPED_CLAUDE = Kind("messages", STREAM, stopped=True)
PRIORITY = Kind("chat", {"service_tier": "priority"}, cache={})
FLEX = Kind("responses", {"model": "gpt-5", "service_tier": "flex", **STREAM})
REGION = Kind("messages", {"inference_geo": "us"})
AUDIO = Kind(
    "chat",
    {"model": "gpt-4o-audio-preview", "modalities": ["text", "audio"], "audio": {"voice": "alloy", "format": "wav"}},
)
CLAUDE_SEARCH = Kind("messages", {"tools": [{"type": "web_search_20250305", "name": "web_search"}]})
OPENAI_SEARCH = Kind("responses", {"tools": [{"type": "web_search"}]})
FILE_SEARCH = Kind("responses", {"tools": [{"type": "file_search", "vector_store_ids": ["vs_1"]}]})
GEOCODER = Route(wrap="listed/geocoder")
LISTED, SECOND = "listed/{model}", "second/{model}"
NO_LANE = r"\blane\b"

KINDS = {
    "chat": CHAT,
    "chat with max_tokens": Kind("chat", {"max_tokens": 4096}),
    "response": Kind("responses"),
    "message": Kind("messages"),
    "embedding": Kind("embeddings", {"encoding_format": "float"}),
    # Streams
    "chat stream with default arguments": Kind("chat", STREAM),
    "chat stream with hidden reasoning": Kind("chat", {"model": "gpt-5", **STREAM}),
    "chat stream that asks for usage": Kind("chat", {**STREAM, "stream_options": {"include_usage": True}}),
    "chat stream that declines usage": Kind("chat", {**STREAM, "stream_options": {"include_usage": False}}),
    "chat stream at a server without stream_options": Kind("chat", {"model": "mistral-large-2411", **STREAM}),
    "response stream": Kind("responses", STREAM),
    "message stream": Kind("messages", STREAM),
    "stopped chat stream": Kind("chat", STREAM, stopped=True),
    "stopped response stream": Kind("responses", STREAM, stopped=True),
    "stopped message stream": STOPPED_CLAUDE,
    "stopped message stream with a cache": replace(STOPPED_CLAUDE, cache=MARKED),
    # Prices that an operator may have omitted
    "chat cache": Kind("chat", STREAM, cache={}),
    "response cache": Kind("responses", cache={}),
    "message cache": CLAUDE_CACHE,
    "message cache without a price": CLAUDE_CACHE.on("basic"),
    "one-hour cache": CLAUDE_HOUR_CACHE,
    "one-hour cache without a price": CLAUDE_HOUR_CACHE.on("basic"),
    "priority tier": PRIORITY,
    "priority tier without a price": PRIORITY.on("basic"),
    "flex tier": FLEX,
    "flex tier without a price": FLEX.on("basic"),
    "chosen region": REGION,
    "chosen region without a price": REGION.on("basic"),
    "audio tokens": AUDIO,
    "audio tokens without a price": AUDIO.on("basic"),
    "message with searches": CLAUDE_SEARCH,
    "message stream with searches": replace(CLAUDE_SEARCH, arguments=CLAUDE_SEARCH.arguments | STREAM),
    "message with searches without a price": CLAUDE_SEARCH.on("basic"),
    "response with searches": OPENAI_SEARCH,
    "response stream with searches": replace(OPENAI_SEARCH, arguments=OPENAI_SEARCH.arguments | STREAM),
    "response with searches without a price": OPENAI_SEARCH.on("basic"),
    "file search": FILE_SEARCH,
    # Work that reports no tokens
    "speech": Kind("speech"),
    "speech without a price": Kind("speech").on("catchall").failing("characters"),
    "speech for free": Kind("speech").on("free"),
    "transcription": Kind("transcription"),
    "transcription as text": Kind("transcription", {"response_format": "text"}),
    "transcription in tokens": Kind("transcription", {"model": "gpt-4o-transcribe"}),
    "transcription without a price": Kind("transcription").on("catchall").failing("seconds"),
    "transcription for free": Kind("transcription").on("free"),
    "batch without a price": Kind("batch").on("catchall").failing(r"\bone\b"),
    "batch for free": Kind("batch").on("free"),
    "background response": Kind("responses", {"background": True, "max_output_tokens": 4096}),
    "background response without a maximum": Kind("responses", {"background": True}).failing("max_output_tokens"),
    "plain API with a fee": Kind("geocode", {"address": "Berlin"}, GEOCODER),
    "plain API with a fee and a 404": Kind("geocode", {"address": "nowhere"}, GEOCODER),
    # A price for each request
    "cost of a dated model": Kind("chat", {"model": "gpt-4o-2024-08-06", **STREAM}).on("catchall").priced_per_request(),
    "cost of a tier": PRIORITY.on("catchall").priced_per_request(),
    "cost of a region": replace(REGION, arguments=REGION.arguments | STREAM).on("catchall").priced_per_request(),
    "cost of searches": CLAUDE_SEARCH.on("catchall").priced_per_request(),
    "cost of a stopped stream": STOPPED_CLAUDE.on("catchall").priced_per_request(),
    "cost that returns nothing": CHAT.priced_per_request({}),
    "cost that fails": CHAT.priced_per_request({"gpt-4o": {}}),
    # Several layers around one request
    "wrapper and install": layered(Route(wrap=LISTED, install=SECOND), arguments=STREAM),
    "wrapper and install of one resource": layered(Route(wrap=LISTED, install=LISTED)),
    "unpriced wrapper and install": layered(Route(wrap="unpriced/{model}", install=LISTED)),
    "pool and install": layered(Route(pool=("listed/gpt-4o", "members/gpt-4o"), install=SECOND)),
    "acquire of the same resource": layered(Route(acquire="listed/gpt-4o", wrap=LISTED)).failing("acquire"),
    "acquire of an unpriced resource": layered(Route(acquire="unpriced/gpt-4o", wrap=LISTED)),
    "wrapper and proxy": layered(Route(wrap=LISTED), SECOND, STREAM),
    "install and proxy of one resource": layered(Route(wrap=None, install=LISTED), LISTED),
    "unpriced wrapper and proxy": layered(Route(wrap="unpriced/{model}"), "basic/{model}"),
    # Ways to name a tenant, or to lose it
    "no lane": Kind("chat", naming="none").failing(NO_LANE),
    "no lane for the name of the resource": Kind("chat", naming="none").on("own/{lane}").failing(NO_LANE),
    "thread pool": Kind("chat", naming="thread pool", clients=PACKAGES).failing(NO_LANE),
    "options without with": Kind("chat", naming="unentered", clients=PYTHON).failing(NO_LANE),
    "blocking dependency of FastAPI": Kind("chat", naming="dependency", clients=PYTHON).failing(NO_LANE),
    "options as a decorator": Kind("chat", naming="decorator", clients=PYTHON),
    "acquire inside options": layered(Route(acquire="listed/gpt-4o", wrap=None)),
    "install": layered(Route(wrap=None, install=LISTED)),
    "headers": Kind("chat", in_headers=True).on("members"),
    "header of another tenant": Kind(
        "chat", headers={"RateQueue-Lane": "other"}, clients=PACKAGES, fails_with="RateQueue-Lane"
    ),
    "nested options": Kind("chat", naming="nested", clients=PACKAGES).on("members"),
    "no user": Kind("chat", user=None).on("members").failing(r"metadata\.user"),
}


def body_of(kind: Kind, prompt: str) -> Json:
    """Returns the arguments of the SDK's method, for a prompt. A file is given as its size."""
    system = {"type": "text", "text": prompt, **({"cache_control": kind.cache} if kind.cache else {})}
    question = {"role": "user", "content": "What is new?"}
    model = {"model": kind.model}
    bodies: dict[str, Json] = {
        "chat": {**model, "messages": [{"role": "system", "content": prompt}, question]},
        "responses": {**model, "instructions": prompt, "input": question["content"]},
        "messages": {**model, "system": [system], "messages": [question], "max_tokens": 4096},
        "embeddings": {**model, "input": prompt},
        "speech": {**model, "input": f"Grüße: {prompt}"[:4096], "voice": "alloy"},
        "transcription": {**model, "file": len(prompt) // 400 * AUDIO_BYTES_PER_S},
        "batch": {"input_file_id": "file-1", "endpoint": "/v1/chat/completions", "completion_window": "24h"},
        "geocode": {},
    }
    return bodies[kind.api] | kind.arguments
