"""Limited copies of HTTP clients and provider SDK clients.

None of these libraries can copy a client with its TLS and proxy settings, so a copy reuses the original's transports
through their private attributes. The tests cover a current and an older version of each library.
"""

from __future__ import annotations

import copy
import functools
import inspect
import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Callable, Optional, TypeVar, Union

from .. import _limited
from .._core.names import example_of
from .._core.wire import Load, check_target
from .._cost import Cost
from .._release_info import OnRelease
from ..errors import ConfigurationError, RateQueueError
from . import duplicates, httpx_like
from .deployments import Deployments, Member
from .patches import shallow_copy
from .policy import Policy, ResourceOf

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from .._async.client import AsyncClient
    from .._sync.client import Client

T = TypeVar("T")


def wrap(
    target: T,
    /,
    resource: ResourceOf,
    *,
    provider: Optional[str] = None,
    load: Union[Load, Callable[[Any], Load], None] = None,
    client: Union[Client, AsyncClient, None] = None,
    cost: Optional[Cost] = None,
    on_release: Optional[OnRelease] = None,
    **options: Unpack[_limited.SharedOptions],
) -> T:
    """Returns a copy of a client that takes a lease of ``resource`` for every HTTP attempt, retries included.

        client = ratequeue.wrap(OpenAI(), "openai/{model}")

    ``target``: a blocking or async client of ``openai``, ``anthropic``, ``google-genai``, ``httpx`` or ``httpx2``, or a
    ``requests.Session``. It stays unlimited. The copy has its settings and shares its connection pool.
    ``resource``: ``{model}`` is replaced by the request's model. A request that generates and names none, such as a stored
    prompt or a batch, has the model ``unknown``. A read or an upload without a model takes no lease of such a name.
    ``{lane}`` is replaced by the request's lane, percent-encoded, and a request without one fails. Use it if each tenant has
    its own quota. Either can have a fallback, as in ``{lane=default}``. The resource may also be a function
    ``resource(request, model)`` that returns such a name, or None for no lease. ``model`` is None for a read or an upload.
    ``provider``: ``openai``, ``azure``, ``groq``, ``anthropic``, ``bedrock``, ``gemini``, ``cohere``, ``mistral``, ``github`` or
    ``http``. By default it is detected from the SDK and the URL.
    ``load``: a load, or a function of the HTTP request that returns one. By default input and output tokens are estimated from
    the request and from earlier responses, and plain HTTP has a load of 1.
    ``client``: the RateQueue client (default: the shared one). ``options``: those of :func:`ratequeue.acquire`;
    ``lane`` may be a function of the HTTP request.
    ``cost``: a function ``cost(model, usage, details)`` that prices a request in place of the resource's prices. ``usage`` has
    the billed units by dimension, always with ``input``, ``output``, ``cache_read`` and ``cache_write``, and ``details`` is a
    :class:`CostDetails`. It returns whole currency as a Decimal, a number or text. If it returns None, the prices apply; if it
    raises, they apply as an estimate. If some units are a guess, it is called again without them.
    ``on_release``: a function that receives a :class:`ReleaseInfo` after each attempt's release. Its exceptions are logged.

    Both functions run in the context of their request, possibly in a background thread, and cannot be async. The headers
    ``RateQueue-Lane``, ``RateQueue-Priority`` and ``RateQueue-Metadata`` of a request apply to it, and do not reach the
    provider. A header that contradicts ``lane`` or ``metadata`` raises :class:`ConfigurationError`.

    The lease is held until the response is read or closed. Token usage, rate-limit headers and retryable 429s are reported to
    the server. If the lease is billed, a chat stream asks for its usage, and the added chunk is hidden. A request raises the
    errors of :func:`ratequeue.acquire`, which the SDK does not retry. Unless a budget caused them, :class:`Rejected`,
    :class:`WaitTimeout` and :class:`QueueFull` are also the SDK's ``RateLimitError``. During a provider's outage, a request
    without a ``timeout`` is sent and gets the provider's response, whereas one with a ``timeout`` waits.

    Raises :class:`ConfigurationError` for an unsupported client or an invalid argument.
    """
    policy = Policy("wrap", resource, load, provider, client, options, cost, on_release)
    limit = next((limit for module, names, limit in _SUPPORTED if _is_instance(target, module, names)), None)
    if limit is None:
        raise ConfigurationError(
            f"cannot wrap {type(target).__module__}.{type(target).__qualname__}: expected a client of openai, anthropic, "
            "google-genai, httpx or httpx2, or a requests.Session. For a framework or boto3, use ratequeue.install"
        )
    wrapped: T = limit(target, policy)
    return wrapped


def wrap_pool(
    targets: Mapping[str, T],
    /,
    *,
    provider: Optional[str] = None,
    load: Union[Load, Callable[[Any], Load], None] = None,
    client: Union[Client, AsyncClient, None] = None,
    isolate: bool = True,
    cost: Optional[Cost] = None,
    on_release: Optional[OnRelease] = None,
    **options: Unpack[_limited.SharedOptions],
) -> T:
    """Returns a client that sends each request through whichever of several deployments is free first.

        client = ratequeue.wrap_pool({"azure": AzureOpenAI(...), "openai": OpenAI()})

    ``targets``: up to 16 clients by resource name, in order of preference. All are of ``openai`` or all of ``anthropic``, and
    all blocking or all async. The result has the type of the first. The credentials, headers and query parameters that are
    given to the pool stay at the first client's origin, unless ``isolate`` is False. The other arguments are those of :func:`wrap`.

    After a 401 to 404, 408, 429, 5xx or connection error, a request moves to a deployment that it has not tried. When none is
    left it starts over, up to ``max_retries`` times. A deployment that fails twice in a row comes last until a probe succeeds.
    Only requests that generate or embed are pooled; the others, such as files and batches, use the first client.

    Raises :class:`ConfigurationError` for unsupported clients, two clients with the same URL and credentials, or an invalid
    argument.
    """
    # Imported on first use, to keep asyncio out of "import ratequeue".
    from .._async.pool import AsyncRouter
    from .._sync.pool import Router

    if not isinstance(targets, Mapping):
        raise ConfigurationError(
            f"wrap_pool got a {type(targets).__name__}: expected a dict of clients by resource name"
        )
    check_target([example_of(name) for name in targets])
    kinds = [
        (package, limit, router)
        for package, limit in (("openai", _limit_openai), ("anthropic", _limit_anthropic))
        for base, router in (("SyncAPIClient", Router), ("AsyncAPIClient", AsyncRouter))
        if all(_is_instance(target, f"{package}._base_client", (base,)) for target in targets.values())
    ]
    if not kinds:
        found = ", ".join(type(target).__qualname__ for target in targets.values())
        raise ConfigurationError(
            f"cannot pool {found}: expected clients that are all of openai or all of anthropic, and all blocking or all "
            "async. For other clients, acquire a list of resources and use lease.resource"
        )
    package, limit, make_router = kinds[0]

    policies = {name: Policy("wrap_pool", name, load, provider, client, options, cost, on_release) for name in targets}
    for policy in policies.values():
        policy.pooled = True

    def pool(clients: Mapping[str, Any]) -> Any:
        members = [Member(name, each, policies[name].provider(str(each.base_url))) for name, each in clients.items()]
        deployments = Deployments(package, policies[members[0].name], members, isolate)
        router: Any = make_router(deployments)
        copies = {name: each.copy for name, each in clients.items()}

        def copy_member(member: Member, changes: Mapping[str, Any]) -> Any:
            return _keep_azure_urls(deployments.copy_for(member, copies[member.name], changes), member.client)

        # The pool is the first member's client, so that assigning an attribute such as api_key has its effect there.
        front = deployments.first
        front.request, front.close = router.request, router.close
        front.copy = front.with_options = lambda **changes: pool(
            {member.name: copy_member(member, changes) for member in members}
        )
        return front

    limited = {name: limit(target, policies[name]) for name, target in targets.items()}
    duplicates.check_distinct(targets)
    pooled: T = pool(limited)
    return pooled


def _is_instance(target: object, module: str, names: tuple[str, ...]) -> bool:
    # A library that is not imported has no instances, so nothing needs to be imported here.
    return any(isinstance(target, getattr(sys.modules.get(module), name, ())) for name in names)


class _Borrowed:
    """Disables the finalizer of a copy, which would close connections that the original still uses."""

    def __del__(self) -> None:
        pass


def _limit_httpx(original: Any, policy: Policy) -> Any:
    # Imported on first use, to keep asyncio out of "import ratequeue".
    from .._async.leased import AsyncLeasedTransport
    from .._sync.leased import LeasedTransport

    library = httpx_like.library(original)
    if library is None:
        raise ConfigurationError(f"cannot wrap an SDK whose HTTP client is a {type(original).__name__}: expected httpx")
    if isinstance(original, library.AsyncClient):
        leased = httpx_like.subclass(AsyncLeasedTransport, library.AsyncBaseTransport)
    else:
        leased = httpx_like.subclass(LeasedTransport, library.BaseTransport)

    finalized = hasattr(original, "__del__") and not isinstance(original, _Borrowed)
    clone = shallow_copy(original, httpx_like.subclass(_Borrowed, type(original)) if finalized else None)  # type: ignore[arg-type]
    clone._ratequeue_original = original  # Its finalizer must not run while the copy is in use.
    clone._ratequeue_policies = (policy, *getattr(original, "_ratequeue_policies", ()))
    clone._transport = leased(policy, original._transport)
    clone._mounts = {pattern: inner and leased(policy, inner) for pattern, inner in original._mounts.items()}
    clone._headers = original._headers.copy()
    clone.event_hooks = original.event_hooks  # The setter copies the lists.
    if hasattr(original, "_loop_clients"):
        # google-genai's async client sends through one inner client per event loop.
        clone._loop_clients = {}
        clone._inner_client_cls = lambda **arguments: _limit_httpx(original._inner_client_cls(**arguments), policy)
    return clone


def _limit_requests(original: Any, policy: Policy) -> Any:
    from .requests_like import LeasedAdapter

    clone = shallow_copy(original)
    clone.headers = sys.modules["requests.structures"].CaseInsensitiveDict(original.headers)
    for name in ("proxies", "params", "adapters"):
        setattr(clone, name, copy.copy(getattr(original, name)))
    clone.hooks = {event: copy.copy(hooks) for event, hooks in original.hooks.items()}
    for prefix, adapter in original.adapters.items():
        clone.adapters[prefix] = LeasedAdapter(policy, adapter)
    # An adapter that is mounted later is limited too.
    clone.mount = lambda prefix, adapter: type(clone).mount(clone, prefix, LeasedAdapter(policy, adapter))
    return clone


def _limit_openai(original: Any, policy: Policy) -> Any:
    policy.sdk = "azure" if _is_instance(original, "openai", ("AzureOpenAI", "AsyncAzureOpenAI")) else "openai"
    limited = original.copy(http_client=_limit_httpx(original._client, policy))
    return _limit_copies(_keep_azure_urls(limited, original), policy)


def _limit_copies(limited: Any, policy: Policy) -> Any:
    """Keeps the copies of a limited SDK client limited, also those that get another HTTP client."""
    plain_copy = limited.copy

    def limited_copy(**changes: Any) -> Any:
        http = changes.get("http_client")
        applied = getattr(http, "_ratequeue_policies", ())
        # A pool already holds its lease, so its policy must come before any that would acquire the same resource.
        if http is not None and policy not in (applied[:1] if policy.pooled else applied):
            changes["http_client"] = _limit_httpx(http, policy)
        return _limit_copies(plain_copy(**changes), policy)

    limited.copy = limited.with_options = limited_copy
    if hasattr(limited, "aws_region"):
        _remember_signing(limited)
    return limited


def _remember_signing(limited: Any) -> None:
    from .._async import leased as asynchronous
    from .._sync import leased as blocking

    prepare = type(limited)._prepare_request
    hook = asynchronous.hook_signing if inspect.iscoroutinefunction(prepare) else blocking.hook_signing
    limited._prepare_request = functools.partial(hook(prepare), limited)


def _keep_azure_urls(clone: Any, original: Any) -> Any:
    # The SDK's copy() forgets these, and would then build other URLs for Azure.
    for name in ("_azure_deployment", "_azure_endpoint"):
        if hasattr(original, name):
            setattr(clone, name, getattr(original, name))
    return clone


def _limit_anthropic(original: Any, policy: Policy) -> Any:
    is_bedrock = _is_instance(original, "anthropic", ("AnthropicBedrock", "AsyncAnthropicBedrock"))
    policy.sdk = "bedrock" if is_bedrock else "anthropic"
    return _limit_copies(original.copy(http_client=_limit_httpx(original._client, policy)), policy)


def _limit_genai(original: Any, policy: Policy) -> Any:
    policy.sdk = "gemini"
    source = original._api_client
    if source._async_httpx_client is None or getattr(source, "_use_google_auth_sync", bool)():
        raise ConfigurationError(
            "cannot wrap a google-genai client that uses mutual TLS: it does not send through httpx"
        )

    api = shallow_copy(source)
    api._ratequeue_original = original
    api._aiohttp_sessions = {}
    api._httpx_client = _limit_httpx(source._httpx_client, policy)
    api._async_httpx_client = _limit_httpx(source._async_httpx_client, policy)
    # With explicit httpx clients the SDK does not switch to aiohttp, and its finalizers leave the connections open.
    clients = {"httpx_client": api._httpx_client, "httpx_async_client": api._async_httpx_client}
    api._http_options = source._http_options.model_copy(update=clients)
    if source._http_options.httpx_async_client is None:
        api.aclose = api._async_httpx_client.aclose
    # The SDK may retry a TimeoutError, and WaitTimeout is one.
    foreign = sys.modules["tenacity"].retry_if_not_exception_type(RateQueueError)
    for name in ("_retry", "_async_retry"):
        retrying = getattr(source, name)
        setattr(api, name, retrying.copy(retry=retrying.retry & foreign))

    genai = sys.modules["google.genai.client"]
    clone = shallow_copy(original)
    if isinstance(original, genai.AsyncClient):
        genai.AsyncClient.__init__(clone, api)
    else:
        clone._get_api_client = lambda **_: api
        genai.Client.__init__(clone, debug_config=original._debug_config)
    return clone


_SUPPORTED: tuple[tuple[str, tuple[str, ...], Callable[[Any, Policy], Any]], ...] = (
    ("openai._base_client", ("SyncAPIClient", "AsyncAPIClient"), _limit_openai),
    ("anthropic._base_client", ("SyncAPIClient", "AsyncAPIClient"), _limit_anthropic),
    ("google.genai.client", ("Client", "AsyncClient"), _limit_genai),
    ("httpx", ("Client", "AsyncClient"), _limit_httpx),
    ("httpx2", ("Client", "AsyncClient"), _limit_httpx),
    ("requests", ("Session",), _limit_requests),
)
