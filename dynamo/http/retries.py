"""Tells clients whether a failed request may have taken effect."""

from dynamo.errors import CallersFault, DynamoError
from dynamo.http.forwarded import PROXY_HEADERS
from dynamo.http.request import Request
from dynamo.http.request_head import SAFE_METHODS

BALANCER_KEY_PREFIX = b"balancer-"
"""The prefix of an `Idempotency-Key` that a load balancer has added."""


def may_be_resent(request: Request) -> bool:
    """Return True if a proxy may already have sent this request to another node.

    The headers need not be trusted, because they only make the node more cautious.
    """
    fields = request.head.fields
    is_proxied = not PROXY_HEADERS.isdisjoint(fields)
    key = fields.get(b"idempotency-key") or fields.get(b"amz-sdk-invocation-id")
    if key is None:
        return is_proxied and request.method != b"POST"  # Proxies retry idempotent methods.
    return key.startswith(BALANCER_KEY_PREFIX) or is_proxied


def add_outcome_header(request: Request, error: BaseException) -> None:
    """Add `X-Dynamo-Outcome` to the response unless the request itself is at fault."""
    if isinstance(error, CallersFault):
        return
    is_rejected = request.method in SAFE_METHODS or (
        isinstance(error, DynamoError) and error.is_rejection and not may_be_resent(request)
    )
    request.extra_headers += ((b"X-Dynamo-Outcome", b"rejected" if is_rejected else b"unknown"),)
