"""Keeps responses that needed credentials from shared caches and other origins."""

from dynamo.features.access.credentials import NOBODY, Principal
from dynamo.features.access.rules.caching import varies_by_request
from dynamo.features.access.rules.operation import AccessOperation
from dynamo.features.access.rules.signature_v2 import SignatureV2
from dynamo.features.access.rules.signature_v4 import ClientSignature
from dynamo.http.request import Request
from dynamo.http.shared_caches import FOR_ONE_REQUEST, FOR_SAME_AUTHORIZATION, Headers
from dynamo.text.cache_control import DEFAULT_CACHE_CONTROL

_PRIVATE = ((b"Cache-Control", DEFAULT_CACHE_CONTROL.encode()),)

_NO_EMBEDDING = (
    *_PRIVATE,
    (b"Cross-Origin-Resource-Policy", b"same-origin"),
    (b"X-Frame-Options", b"SAMEORIGIN"),
)
"""For Basic authentication, which a browser repeats by itself, also for another site's page."""


def mark_private(request: Request, client: Principal, *, is_s3: bool = False) -> None:
    """Mark the response to a request, unless it is anonymous.

    S3 clients would take a default `Cache-Control` for the file's own, so they get none.
    """
    if client is NOBODY:
        return
    signature = client.signature
    is_link = isinstance(signature, ClientSignature | SignatureV2) and signature.is_link
    headers: Headers = ()
    if not (is_link or is_s3):
        is_basic = request.head.fields[b"authorization"][:5].lower() == b"basic"
        headers = _NO_EMBEDDING if is_basic else _PRIVATE
    if request.method in (b"GET", b"HEAD"):
        headers += FOR_ONE_REQUEST if is_link else FOR_SAME_AUTHORIZATION
    request.private_headers = headers


def mark_limited(request: Request, operation: AccessOperation) -> None:
    """Mark an anonymous read or listing that the next anonymous request may be refused."""
    is_unmarked_read = not request.private_headers and request.method in (b"GET", b"HEAD")
    if is_unmarked_read and varies_by_request(operation):
        request.private_headers = FOR_ONE_REQUEST
