"""Per-key resource limits, so that one access key cannot starve the others.

A connection carries one request at a time, so the connection limit also bounds concurrency.
All anonymous clients count as one key. So do those with invalid credentials, which therefore gain
nothing by naming another's key, or many keys.
"""

from itertools import accumulate
from typing import NoReturn

import attrs

from dynamo.errors import DynamoError, Overloaded
from dynamo.features.access.credentials import NOBODY, Credentials, Principal
from dynamo.http.browser_guard import find_subdomain
from dynamo.http.connections import ADMIN_KEY, ANONYMOUS_KEY
from dynamo.http.request import Request
from dynamo.runtime.byte_source import LARGE_READ


@attrs.frozen
class KeyLimits:
    """Lets each key use the fraction `share` of the node's connections and memory."""

    credentials: Credentials
    share: float

    def charge(self, request: Request, client: Principal) -> None:
        """Charge a request's connection to its client. Raise `Overloaded` if that has too much."""
        _assign(request, client)
        if client.kind in ("key", "nobody") and not _is_exempt(request):
            connections = request.site.connections
            limit = int(connections.limit * self.share)
            if not connections.enforce_key_limit(request.channel.key_id, limit):
                connections.rejected_count += 1
                _refuse(request, "connection limit")
            self._enforce_memory(request)

    def charge_early(self, request: Request, s3_hosts: frozenset[str] | None = None) -> None:
        """Charge a request that is not routed yet. On the S3 port, pass the node's host names.

        To keep refusals cheap, a connection stays with the key that it has last proved, unless a
        proxy shares it among its clients. This orders and limits requests, but authorizes none.
        """
        if request.channel.key_id in ("", ANONYMOUS_KEY) or request.is_forwarded:
            host = request.head.fields.get(b"host", b"")
            host_bucket = None if s3_hosts is None else find_subdomain(host, s3_hosts)
            try:
                client = self.credentials.identify(request, host_bucket)
            except DynamoError:
                client = NOBODY
            _assign(request, client)
        if request.channel.charged_bytes and not _is_exempt(request):
            self._enforce_memory(request)

    def _enforce_memory(self, request: Request) -> None:
        memory = request.site.budget
        bytes_max = memory.limit * self.share
        if memory.used <= bytes_max:
            return  # Total usage is within the limit, so this key's is too.
        channels = request.site.connections.list_by_key(request.channel.key_id)
        sizes = (
            channel.charged_bytes + (LARGE_READ if channel.is_busy else 0) for channel in channels
        )
        if any(total > bytes_max for total in accumulate(sizes)):
            memory.refused += 1
            _refuse(request, "memory budget")


def _assign(request: Request, client: Principal) -> None:
    key = client.key_id or (ADMIN_KEY if client.kind == "admin" else ANONYMOUS_KEY)
    request.site.connections.assign_key(request.channel, key)


def _is_exempt(request: Request) -> bool:
    if request.channel.key_id != ANONYMOUS_KEY:
        return bool(request.channel.key_id == ADMIN_KEY)
    # A form has its credentials in the body. Anonymous probes precede a login.
    return request.method == b"POST" or request.description.needs in ("identity", "metrics")


def _refuse(request: Request, resource: str) -> NoReturn:
    is_anonymous = request.channel.key_id == ANONYMOUS_KEY
    # Otherwise the next request could close this connection as idle, and exceed the limit.
    request.site.connections.assign_key(request.channel, "")
    request.is_shed = True
    raise Overloaded(f"{resource} {'for anonymous clients' if is_anonymous else 'per access key'}")
