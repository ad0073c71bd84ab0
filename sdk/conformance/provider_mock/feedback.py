"""Each provider's rate-limit headers and rejections."""

from __future__ import annotations

import math
import time

from .account import Account, Rejection
from .limits import Limit
from .settings import Json

GEMINI_QUOTA_IDS = {"requests": "GenerateRequestsPerMinutePerProjectPerModel"}
GEMINI_TOKEN_QUOTA_ID = "GenerateContentInputTokensPerModelPerMinute"


def remaining(limit: Limit, now: float) -> int:
    return max(0, int(limit.remaining(now)))


def go_duration(seconds: float) -> str:
    """Format a duration as OpenAI does: 644ms, 1.574s or 6m0s."""
    ms = round(seconds * 1000)
    if 0 < ms < 1000:
        return f"{ms}ms"
    minutes, ms = divmod(ms, 60_000)
    return (f"{minutes}m" if minutes else "") + f"{ms / 1000:g}s"


def openai_headers(limits: dict[str, Limit], now: float, azure: bool) -> Json:
    headers: Json = {}
    for name, limit in limits.items():
        headers[f"x-ratelimit-limit-{name}"] = limit.quota
        headers[f"x-ratelimit-remaining-{name}"] = remaining(limit, now)
        headers[f"x-ratelimit-reset-{name}"] = math.ceil(limit.reset(now)) if azure else go_duration(limit.reset(now))
        if azure:
            headers[f"x-ratelimit-renewalperiod-{name}"] = math.ceil(limit.window_s)
    return headers


def anthropic_headers(limits: dict[str, Limit], now: float) -> Json:
    groups = {f"{name}-tokens" if name in ("input", "output") else name: [limit] for name, limit in limits.items()}
    if "input" in limits and "output" in limits:
        # Without a tighter workspace limit, "tokens" is the sum of the two.
        groups.setdefault("tokens", [limits["input"], limits["output"]])
    headers: Json = {}
    for name, group in groups.items():
        prefix, digits = f"anthropic-ratelimit-{name}", 0 if name == "requests" else -3
        reset = time.time() + min(limit.reset(now) for limit in group)
        headers[f"{prefix}-limit"] = sum(limit.quota for limit in group)
        headers[f"{prefix}-remaining"] = sum(round(remaining(limit, now), digits) for limit in group)
        headers[f"{prefix}-reset"] = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(math.ceil(reset)))
    return headers


def github_headers(account: Account, resource: str) -> Json:
    limit, now = account.github[resource], account.now()
    return {
        "x-ratelimit-limit": limit.quota,
        "x-ratelimit-remaining": remaining(limit, now),
        "x-ratelimit-used": limit.quota - remaining(limit, now),
        "x-ratelimit-reset": math.ceil(time.time() + limit.reset(now)),
        "x-ratelimit-resource": resource,
    }


def limit_headers(account: Account, provider: str, stream: bool) -> Json:
    # Most recorded streams of the Responses API have no rate-limit headers.
    if not account.settings.headers or provider == "gemini" or (provider == "responses" and stream):
        return {}
    if provider == "anthropic":
        return anthropic_headers(account.limits, account.now())
    return openai_headers(account.limits, account.now(), azure=provider == "azure")


def rejection_reply(account: Account, provider: str, rejection: Rejection) -> tuple[Json, Json]:
    """Return the headers and the body of a 429, a 503 or a 529."""
    retry_after = {"retry-after": math.ceil(rejection.delay_s)} if rejection.delay_s else {}
    if rejection.status == 529:
        return retry_after, {"type": "error", "error": {"type": "overloaded_error", "message": "Overloaded"}}
    if rejection.status == 503:
        details = {"code": 503, "status": "UNAVAILABLE"} if provider == "gemini" else {"type": "server_error"}
        return retry_after, {"error": {"message": "The service is unavailable", **details}}
    message = "Request too large for this account" if rejection.oversized else "Rate limit reached"
    if provider == "gemini":
        return {}, gemini_error(account, rejection, message)
    headers = {**limit_headers(account, provider, stream=False), **retry_after}
    if provider == "anthropic":
        return headers, {"type": "error", "error": {"type": "rate_limit_error", "message": message}}
    if provider == "azure":
        return headers, {"error": {"code": "429", "message": message}}
    return headers, {"error": {"message": message, "type": rejection.limit, "code": "rate_limit_exceeded"}}


def gemini_error(account: Account, rejection: Rejection, message: str) -> Json:
    error: Json = {"code": 429, "message": message, "status": "RESOURCE_EXHAUSTED"}
    if rejection.delay_s:
        violation = {"quotaId": GEMINI_QUOTA_IDS.get(rejection.limit, GEMINI_TOKEN_QUOTA_ID)}
        if rejection.limit in account.limits:
            violation["quotaValue"] = str(account.limits[rejection.limit].quota)
        error["details"] = [
            {"@type": "type.googleapis.com/google.rpc.QuotaFailure", "violations": [violation]},
            {"@type": "type.googleapis.com/google.rpc.RetryInfo", "retryDelay": f"{math.ceil(rejection.delay_s)}s"},
        ]
    return {"error": error}
