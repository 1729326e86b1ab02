"""Parses the parts of an `AccessOperation` that come from an HTTP request.

The arguments of S3 requests are parsed in `dynamo.features.s3.access.arguments`.
"""

import weakref
from collections.abc import Mapping

import msgspec

from dynamo.features.access.credentials import FormSignature, Principal
from dynamo.features.access.rules.operation import NO_ARGUMENTS, Arguments, AuthType, ClientContext
from dynamo.features.access.rules.signature_v4 import ClientSignature
from dynamo.http.query import parse_query
from dynamo.http.request import Request
from dynamo.kernel.model.formats.versions import is_version_id
from dynamo.rest.conditional_requests import WRITE_PRECONDITIONS, quote_etags


class LazyClientContext(msgspec.Struct):
    """Parses the context of a request's client at the first call."""

    request: weakref.ref[Request]
    fields: Mapping[bytes, bytes]
    """The headers as received. A POST upload replaces those of the request."""

    client: Principal
    parsed: ClientContext | None = None

    def __call__(self) -> ClientContext:
        if self.parsed is None:
            request = self.request()
            assert request is not None, "permissions are checked while their request exists"
            self.parsed = _read_context(request, self.fields, self.client)
        return self.parsed


def _read_context(
    request: Request, fields: Mapping[bytes, bytes], client: Principal
) -> ClientContext:
    source = request.source
    signature = client.signature
    payload_hash = fields.get(b"x-amz-content-sha256")
    auth_type: AuthType | None = None
    if isinstance(signature, FormSignature):
        auth_type = "POST"
        payload_hash = None
    elif signature is not None:
        auth_type = "REST-QUERY-STRING" if signature.is_link else "REST-HEADER"
        if isinstance(signature, ClientSignature):
            payload_hash = signature.payload
    return ClientContext(
        address=source.address or None,
        is_secure=source.is_secure,
        is_reported_insecure=source.is_reported_insecure,
        tls_version=_find_tls_version(request) if source.is_secure else None,
        referer=decode_value(fields.get(b"referer")),
        user_agent=decode_value(fields.get(b"user-agent")),
        auth_type=auth_type,
        signature_version=None if signature is None else signature.version,
        signed_at=None if signature is None else signature.signed_at,
        payload_hash=decode_value(payload_hash),
    )


def _find_tls_version(request: Request) -> str | None:
    """Return the client's TLS version, which is unknown behind a trusted proxy."""
    is_direct = request.source.address == getattr(request.client, "host", "")
    channel = getattr(request, "channel", None)  # Twisted drops it when the request ends.
    return channel.tls_version if is_direct and channel is not None else None


def read_rest_arguments(request: Request, *, is_listing: bool) -> Arguments:
    """Parse the arguments of a request on the API port. Only those of its route count."""
    fields = request.head.fields
    if not request.head.query and WRITE_PRECONDITIONS.isdisjoint(fields):
        return NO_ARGUMENTS
    route = request.description
    names = route.query.__annotations__ if route.query else ()
    query = {
        name: decode_value(value)
        for name, value in parse_query(request.head.query)
        if name.decode("latin-1") in names or is_listing  # Listings reject other parameters.
    }
    version = query.get(b"version") or query.get(b"version_id") or ""
    conditions = fields if "If-Match" in route.headers else {}
    return Arguments(
        version_id=version if is_version_id(version) else None,  # Otherwise it names a sibling.
        prefix=query.get(b"prefix"),
        delimiter=query.get(b"delimiter"),
        max_keys=normalize_count(query.get(b"limit")),
        if_match=normalize_etags(conditions.get(b"if-match")),
        if_none_match=normalize_etags(conditions.get(b"if-none-match")),
    )


def decode_value(value: bytes | None) -> str | None:
    return None if value is None else value.decode("utf-8", "replace")


def normalize_count(text: str | None) -> str | None:
    return text.lstrip("0") or "0" if text else None


def normalize_etags(header: bytes | None) -> str | None:
    return quote_etags(decode_value(header)) if header else None
