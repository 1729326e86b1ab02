"""Keeps responses that needed an Authorization header from shared caches and other origins."""

from __future__ import annotations

from dynamo.features.access.credentials import NOBODY, Principal
from dynamo.features.access.rules.signature_v4 import ClientSignature
from dynamo.http.request import Request
from dynamo.text.cache_control import DEFAULT_CACHE_CONTROL

_NO_SHARED_CACHE = ((b"Cache-Control", DEFAULT_CACHE_CONTROL.encode()),)

_NO_EMBEDDING = (
    *_NO_SHARED_CACHE,
    (b"Cross-Origin-Resource-Policy", b"same-origin"),
    (b"X-Frame-Options", b"SAMEORIGIN"),
)
"""For Basic authentication, which a browser repeats by itself, also for another site's page."""


def mark_private(request: Request, client: Principal) -> None:
    """Mark the response to a request on the API port, unless it is anonymous or presigned."""
    signature = client.signature
    if client is NOBODY or (isinstance(signature, ClientSignature) and signature.is_link):
        return
    if request.head.fields[b"authorization"][:5].lower() == b"basic":
        request.private_headers = _NO_EMBEDDING
    else:
        request.private_headers = _NO_SHARED_CACHE
