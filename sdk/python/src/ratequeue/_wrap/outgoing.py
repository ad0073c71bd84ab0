"""The changes that one layer makes to a request, and the reasons to send it again under the same lease.

    RateQueue- headers   are removed. The proxy gets the tenant, the leases, and the budgets that are already charged.
    Tenant-Withheld      stands in for them while the origin may be a proxy that is not yet known.
    a chat stream        asks for its usage and for no compression, if its lease is billed.

A request is sent again if the proxy asks for its tenant, and if the provider rejects the request for the usage. Each
happens at most once. The application's own request object is never changed.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import AbstractContextManager
from typing import Any, NamedTuple, Optional

from .._providers import stream_usage
from .._providers.stream_usage import UsageFilter
from . import controls, layers, proxies
from .attempt import Attempt, Terms
from .signing import text


class Changes(NamedTuple):
    own_headers: Mapping[str, str]
    """Replace all ``RateQueue-`` headers, and ``Tenant-Withheld``."""
    body: Optional[bytes] = None
    stream_options: Optional[Mapping[str, Any]] = None
    """The member that ``body`` has gained."""

    def headers(self, given: Any) -> Any:
        """Returns a changed copy of the headers of any library."""
        changed = given.copy() if hasattr(given, "copy") else dict(given)
        # The usage chunk cannot be hidden from an application that decompresses the body itself.
        added = {**self.own_headers, **({"accept-encoding": "identity"} if self.stream_options else {})}
        for name in list(given):
            lower = text(name).lower()
            if lower.startswith("ratequeue-") or lower == proxies.WITHHELD or lower in added:
                changed.pop(name, None)
            elif self.body is not None and lower == "content-length":
                changed[name] = str(len(self.body))
        for name, value in added.items():
            changed[name] = value
        return changed


class Outgoing:
    """One request at one layer. ``found`` has the ``RateQueue-`` headers among its ``headers``.

    ``is_off`` stands in for that property of the attempt, if the request has none.
    """

    def __init__(
        self,
        policy: object,
        url: str,
        headers: Mapping[str, Any],
        found: Mapping[str, str],
        terms: Terms,
        attempt: Optional[Attempt],
        is_off: bool = False,
    ) -> None:
        self._is_off = is_off
        self._policy = policy
        self._url = url
        self._headers = headers
        self.found = found
        self._terms = terms
        self.attempt = attempt
        self._names_tenant = False
        self._asks_for_usage = False
        self._was_usage_rejected = False

    def _layer(self) -> layers.Layer:
        layer, attempt = layers.Layer(self._policy, self._terms.options, self._terms.controls), self.attempt
        if attempt is None:
            return layer
        return layer._replace(lease=attempt.lease, nodes=attempt.nodes, on_paid=attempt.on_paid)

    def sending(self) -> AbstractContextManager[None]:
        """Tells the inner layers that this one has been applied, and which lease it took."""
        return layers.inside([*layers.outer(), self._layer()])

    def changes(self, is_repeatable: bool) -> Optional[Changes]:
        """Returns the changes for the next transmission, or None if there are none."""
        self._names_tenant = self._names_tenant or proxies.is_known(self._url)
        own = self._headers_for_proxy() if self._names_tenant else self._marker(is_repeatable)
        options = self._stream_options()
        self._asks_for_usage = options is not None
        if options is not None and self.attempt is not None:
            return Changes(own, stream_usage.body_with(self.attempt.request, options), options)
        return Changes(own) if own or self.found or self._is_marked else None

    @property
    def _is_marked(self) -> bool:
        """True if an outer layer has withheld its headers."""
        return proxies.WITHHELD in self._headers

    def _marker(self, is_repeatable: bool) -> dict[str, str]:
        if self._is_off if self.attempt is None else self.attempt.is_off:
            return {}
        withholds = self._is_marked or (is_repeatable and proxies.may_be_proxy(self._url) and self._could_name_tenant)
        return {proxies.WITHHELD: "1"} if withholds else {}

    def _headers_for_proxy(self) -> dict[str, str]:
        stack = [*layers.outer(), self._layer()]
        payer = next((layer for layer in stack if layer.pays), stack[-1])
        headers, paid = controls.headers_of(payer.options), layers.paid(stack)
        if leases := {layer.lease.resource: layer.lease.id for layer in stack if layer.lease}:
            headers = {**headers, proxies.LEASES: json.dumps(leases)}
        return headers if paid is None else {**headers, proxies.PAID: json.dumps(paid)}

    def _stream_options(self) -> Optional[dict[str, Any]]:
        attempt = self.attempt
        if attempt is None or attempt.learned is None or not attempt.is_billed or not attempt.exchange.reads_usage:
            return None
        if self._was_usage_rejected or attempt.learned.rejects_stream_options or attempt.is_off:
            return None
        return stream_usage.options_for(attempt.request, self._url, self._headers)

    @property
    def may_repeat(self) -> bool:
        return self._asks_for_usage or self._could_name_tenant

    @property
    def _could_name_tenant(self) -> bool:
        if self._names_tenant:
            return False
        options = self._terms.options
        is_named = options["lane"] is not None or options.get("priority") is not None or bool(options.get("metadata"))
        if is_named or self._is_marked or (self.attempt is not None and self.attempt.is_derived):
            return True
        return any(layer.pays for layer in (*layers.outer(), self._layer()))

    def error_bytes(self, status: int) -> int:
        """Returns how many bytes of the response's body :meth:`repeats` needs."""
        return stream_usage.error_bytes(status) if self._asks_for_usage else 0

    def repeats(self, status: int, headers: Mapping[str, str], body: bytes, is_repeatable: bool) -> bool:
        """Learns from a response. Returns True if it must be discarded, and the request sent with new :meth:`changes`."""
        if proxies.has_responded(headers):
            proxies.remember(self._url)
            if is_repeatable and self._could_name_tenant and proxies.lacks_tenant(status, headers):
                self._names_tenant = True
                return True
        if self._asks_for_usage and stream_usage.is_rejection(status, body):
            self._was_usage_rejected = True
            return True
        # An error that merely quotes the body must not turn off the usage of other requests.
        if self._was_usage_rejected and 200 <= status < 300 and self.attempt and self.attempt.learned:
            self.attempt.learned.rejects_stream_options = True
        return False

    def usage_filter(self, status: int, headers: Mapping[str, str]) -> Optional[UsageFilter]:
        """Returns the filter for a response that has a chunk which the application did not ask for."""
        is_stream = self._asks_for_usage and "text/event-stream" in headers.get("content-type", "").lower()
        return UsageFilter() if is_stream and 200 <= status < 300 else None
