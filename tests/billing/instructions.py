"""The instructions for a worker, and its report. Both workers read these fields as JSON."""

from dataclasses import dataclass, field
from typing import Any, Literal

Json = dict[str, Any]
Naming = Literal["options", "nested", "decorator", "thread pool", "unentered", "dependency", "none"]
"""The ways in which a program gives its client the lane and the metadata. python_naming.py has the code of each."""


@dataclass(frozen=True)
class Route:
    """The layers between a program and its provider. Each is a resource name, and none applies behind a proxy."""

    url: str | None = None
    """Replaces the worker's own URL of the provider."""
    acquire: str | None = None
    """The program holds a lease around its request. Without `wrap`, it reports the usage itself."""
    wrap: str | None = "{model}"
    pool: tuple[str, ...] = ()
    """Replaces `wrap`."""
    install: str | None = None
    cost: dict[str, dict[str, str]] | None = None
    """The prices that the function `cost` of `wrap` knows, by model."""


@dataclass
class Call:
    id: str
    """Also sent as the header `x-call`."""
    lane: str
    metadata: dict[str, str]
    api: str
    body: Json
    naming: Naming = "options"
    headers: dict[str, str] = field(default_factory=dict)
    route: Route = field(default_factory=Route)
    retries: int = 0
    timeout_s: float = 300
    leave_at: int | Literal["usage"] | None = None
    """The loop over a stream ends after this many chunks of text, or at the usage."""
    close: bool = True
    """False leaves the stream to the garbage collector."""
    cancellable: bool = False

    def name_tenant_in_headers(self) -> None:
        self.naming = "none"
        self.headers["RateQueue-Lane"] = self.lane
        if self.metadata:
            self.headers["RateQueue-Metadata"] = ",".join(f"{key}={value}" for key, value in self.metadata.items())


@dataclass(kw_only=True)
class Progress:
    text_read: int = 0
    saw_usage: bool = False
    """The program has received a chunk of a chat stream that has no choices."""
    outcome: str | None = None
    """One of "read" (up to the usage or the end), "left", "cancelled", "died" and "error: ..."."""
