"""The resources of a run, and the requests that it draws."""

import random
import time
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Literal

from instructions import Call, Json, Progress, Route
from ratequeue import presets
from workers import WORKERS

TENANTS = [f"t{n}" for n in range(8)]
POOL = ("east", "west")
BACKLOGS = [f"backlog-{worker}" for worker in WORKERS]
QUEUES = ("busy", *BACKLOGS)
"""The resources that have only SLOTS slots. All workers share the first."""
SLOTS = 3
UNLIMITED = 10**9
TTL_S = 8

FEE = 70
"""The price of a request in millionths, which makes a lease without tokens visible."""
STANDARD = {"input": "2.50", "cache_read": "1.25", "output": "10"}
PRICES = {
    **dict.fromkeys(("gpt", "east", *QUEUES), STANDARD),
    "west": {"input": "2.75", "cache_read": "1.40", "output": "11"},
    "claude": {"input": "3", "cache_read": "0.30", "cache_write": "3.75", "output": "15"},
}
USUAL_OUTPUT = (180, 220)
"""Every finished response has this many tokens, and so has a client's first estimate."""
CACHED_TOKENS = 1200

STREAM_ENDINGS = ("no usage", "left after usage", "stopped", "dropped", "dropped and cut", "cut")
UNTIMED_ENDINGS = ("complete", "priority tier", "failed", "retried", "failed over", *STREAM_ENDINGS)
ENDINGS = (*UNTIMED_ENDINGS, "timed out", "cancelled")


@dataclass
class Reply:
    """The provider's behavior in one attempt."""

    output: int
    status: int = 200
    end: Literal["finish", "hang", "cut"] = "finish"
    chunks: int = 0
    """The quarters of a stream's text that precede a hang or a cut. With 0, not even the headers are sent."""


@dataclass
class Request(Progress):
    """One call of an SDK: its plan, and what the worker and the run observed."""

    worker: str
    ending: str
    call: Call
    replies: list[Reply]
    """One for each attempt. The last one repeats."""
    prompt: int
    """The input tokens that the body shows."""
    max_tokens: int
    cached: bool
    fault: str = "none"
    parked: bool = False
    """The provider suspends the response until the round's fault has happened."""

    may_lose_report: bool = False
    may_lose_grant: bool = False
    attempts: list["Attempt"] = field(default_factory=list)


@dataclass
class Attempt:
    """An entry of the provider's ledger."""

    resource: str
    status: int | None = None
    """None if the client disconnected before the response."""
    cost: Decimal = Decimal(0)
    """The price of the complete response's tokens, in millionths."""
    first_cost: Decimal | None = None
    """The price of the prompt, if a stream's first event reports it."""
    text_sent: int = 0
    finished: bool = False
    has_usage: bool = False


def budget() -> Json:
    # The month must not end during the run.
    zone = "Asia/Tokyo" if time.gmtime().tm_hour == 23 else "UTC"
    monthly = {"kind": "rate", "quota": 1000 * UNLIMITED, "period": "month", "time_zone": zone}
    return {"limits": {"spend": {**monthly, "cost": "spend"}, "leases": {**monthly, "cost": "one"}}}


def resource(name: str) -> Json:
    slots = {"limits": {"slots": {"kind": "concurrency", "quota": UNLIMITED}}}
    prices = {part: int(Decimal(price) * 10**6) for part, price in PRICES[name].items()}
    return {
        **(presets.openai(rpm=10**6, tpm=UNLIMITED) if name == "gpt" else slots),
        "prices": {**prices, "one": FEE * 10**6},
        "budgets": ["tenant:{metadata.tenant}"],
        "usage_days": 35,
        "queue": {"max_wait_ms": 600_000},
        "lease": {"default_ttl_ms": TTL_S * 1000},
    }


class Workload:
    def __init__(self, seed: int) -> None:
        self.requests: dict[str, Request] = {}
        self._random = random.Random(seed)

    def draw(self, worker: str, ending: str, model: str | None = None) -> Request:
        choice = self._random.choice
        if (worker, ending) == ("proxy", "failed over"):
            ending = "retried"  # The proxy has no pools.
        only_chat = model or ending in ("no usage", "priority tier", "failed over")
        api = "chat" if only_chat else choice(("chat", "responses", "messages"))
        stream = ending in STREAM_ENDINGS or (ending != "priority tier" and choice((True, False)))
        body = {"model": model or ("claude" if api == "messages" else "gpt"), "stream": stream}
        lane = f"r{len(self.requests):05}"
        call = Call(lane, lane, {"tenant": choice(TENANTS)}, api, body)
        if worker in ("typescript", "proxy"):
            call.name_tenant_in_headers()
        replies = self._plan(ending, call)

        short = all(reply.end != "finish" and reply.output < 100 for reply in replies)
        max_tokens = choice((100, 16_384) if short else (4096, 16_384))
        cached = api != "responses" and self._random.random() < 0.25
        prompt = self._random.randint(20, 200) + cached * CACHED_TOKENS
        request = self.requests[call.lane] = Request(worker, ending, call, replies, prompt, max_tokens, cached)
        call.body.update(self._body(request))
        return request

    def _plan(self, ending: str, call: Call) -> list[Reply]:
        """Sets the worker's part of an ending in the call, and returns the provider's part."""
        choice = self._random.choice
        usual = Reply(self._random.randint(*USUAL_OUTPUT))
        # The text of an unfinished stream is far below the usual output, or far above it.
        output, chunks = choice((40, 2000)), choice((2, 3))
        match ending:
            case "left after usage":
                call.leave_at, call.close = "usage", choice((True, False))
            case "stopped":
                call.leave_at = chunks
                return [Reply(output, end="hang", chunks=chunks)]
            case "dropped":
                call.leave_at, call.close = choice((1, 2)), False
            case "dropped and cut":
                call.leave_at, call.close = choice((1, 2)), False
                return [Reply(output, end="cut", chunks=chunks)]
            case "cut":
                return [Reply(output, end="cut", chunks=chunks)]
            case "cancelled":
                call.cancellable = True
                return [Reply(output, end="hang", chunks=choice((0, 1)) * call.body["stream"])]
            case "timed out":
                call.timeout_s = 4
                return [Reply(output, end="hang")]
            case "failed":
                return [Reply(0, status=choice((400, 500)))]
            case "retried" | "failed over":
                pooled = ending == "failed over"
                call.route, call.retries = (Route(pool=POOL), 0) if pooled else (Route(), 1)
                failures = [Reply(0, status=500), Reply(output, end="cut")]
                # A 429 would lower the pace of the preset, and so slow the run down.
                if pooled or call.api == "messages":
                    failures.append(Reply(0, status=429))
                return [choice(failures), usual]
        return [usual]

    def _body(self, request: Request) -> Json:
        call = request.call
        system = call.metadata["tenant"].ljust(4) * CACHED_TOKENS * request.cached
        question = call.lane.ljust(4 * request.prompt - len(system), "?")
        if call.api == "responses":
            stored = self._random.choice(({}, {"previous_response_id": "resp_1"}))
            return {"input": question, "max_output_tokens": request.max_tokens, "user": call.lane, **stored}

        body: Json = {"messages": [{"role": "user", "content": question}], "max_tokens": request.max_tokens}
        if call.api == "messages":
            if system:
                body["system"] = [{"type": "text", "text": system, "cache_control": {"type": "ephemeral"}}]
            return {**body, "metadata": {"user_id": call.lane}}
        if system:
            body["messages"].insert(0, {"role": "system", "content": system})
        # Without the option, the client asks for the usage, and the program does not see it.
        if call.body["stream"] and (request.ending in ("no usage", "left after usage") or self._random.random() < 0.5):
            body["stream_options"] = {"include_usage": request.ending != "no usage"}
        if request.ending == "priority tier":
            body["service_tier"] = "priority"
        return {**body, "user": call.lane}
