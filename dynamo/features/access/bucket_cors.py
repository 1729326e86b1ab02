"""Applies a bucket's CORS rules to HTTP requests, for both S3 and `/v1`."""

from collections.abc import Sequence

from dynamo.api.settings import CorsRule
from dynamo.errors import NoSuchBucket
from dynamo.features.access.rules.cors import CORS, decode_rules, find_rule, response_headers_of
from dynamo.http.errors import HttpResponse
from dynamo.http.request import Request
from dynamo.kernel.coordinator.coordinator import Coordinator
from dynamo.kernel.model.bucket import Bucket

_VARY = (b"Vary", b"Origin, Access-Control-Request-Headers, Access-Control-Request-Method")


def add_vary_header(request: Request, bucket: Bucket | None) -> None:
    """Tell caches that the response depends on the origin, if the bucket has CORS rules.

    A response without CORS headers needs this too, or a cache would hand it to an allowed page.
    """
    has_rules = bucket is not None and bucket.properties.document(CORS) and bucket.exists
    if has_rules and _VARY not in request.extra_headers:
        request.extra_headers += (_VARY,)


async def load_rules(coordinator: Coordinator, request: Request, name: str) -> tuple[CorsRule, ...]:
    """Return a bucket's rules, and mark the response as dependent on them."""
    if not name:
        return ()
    try:
        bucket = await coordinator.find_bucket(name)
    except NoSuchBucket:
        return ()
    add_vary_header(request, bucket)
    return decode_rules(bucket.properties.document(CORS))


def add_local_cors_headers(
    request: Request, bucket: Bucket | None, *, allows_credentials: bool
) -> None:
    """Add the headers of a matching rule, without asking other nodes for the bucket."""
    if bucket is None or not bucket.exists:
        return
    add_vary_header(request, bucket)
    origin = request.header(b"origin") or ""
    rules = decode_rules(bucket.properties.document(CORS))
    if rule := find_rule(rules, origin, request.method.decode()):
        request.extra_headers += cors_headers(rule, origin, allows_credentials=allows_credentials)


def read_requested_headers(request: Request) -> list[str]:
    """Return the lower-case names of the headers that a preflight asks for."""
    names = (request.header(b"access-control-request-headers") or "").lower().split(",")
    return [name.strip() for name in names if name.strip()]


def cors_headers(
    rule: CorsRule, origin: str, *, allows_credentials: bool
) -> tuple[tuple[bytes, bytes], ...]:
    headers = response_headers_of(rule, origin, allows_credentials=allows_credentials)
    return tuple((name.encode(), value.encode()) for name, value in headers)


def preflight_response(
    rule: CorsRule, origin: str, requested_headers: Sequence[str], *, allows_credentials: bool
) -> HttpResponse:
    headers = list(cors_headers(rule, origin, allows_credentials=allows_credentials))
    if requested_headers:
        headers.append((b"Access-Control-Allow-Headers", ", ".join(requested_headers).encode()))
    return HttpResponse(200, headers)
