"""Builds the HTTP requests of the simulated clients."""

from collections.abc import Mapping
from urllib.parse import quote, urlencode

import msgspec

from dynamo.kernel.model.bucket import BucketProperties
from dynamo.kernel.model.names import encode_key, encode_segment
from sim.clients.http_client import request_bytes

_BOUNDARY = b"simulated-form-boundary"
_MULTIPART_HEADERS = [(b"Content-Type", b"multipart/form-data; boundary=" + _BOUNDARY)]
_URLENCODED_HEADERS = [(b"Content-Type", b"application/x-www-form-urlencoded")]

Headers = list[tuple[bytes, bytes]]

FIRST_ATTEMPT = (b"amz-sdk-request", b"attempt=1; max=2")
"""The header in which AWS SDKs number their attempts."""


def with_next_attempt_number(request: bytes) -> bytes:
    """Return the request with its SDK attempt number incremented."""
    return request.replace(FIRST_ATTEMPT[1], b"attempt=2; max=2", 1)


def post_fields(path: bytes, **form_fields: str) -> bytes:
    """Build a URL-encoded form POST."""
    return request_bytes(
        b"POST", path, _URLENCODED_HEADERS, urlencode(form_fields, quote_via=quote).encode()
    )


def post_multipart(path: bytes, file: bytes, **form_fields: str) -> bytes:
    """Build a multipart form POST, with the file as the last field."""
    parts = []
    for name, value in form_fields.items():
        field_head = b'--%s\r\nContent-Disposition: form-data; name="%s"\r\n\r\n'
        parts.append(field_head % (_BOUNDARY, name.encode()) + value.encode() + b"\r\n")
    file_head = (
        b'--%s\r\nContent-Disposition: form-data; name="file"; filename="f"\r\n'
        b"Content-Type: application/octet-stream\r\n\r\n"
    )
    parts.append(file_head % _BOUNDARY + file + b"\r\n--" + _BOUNDARY + b"--\r\n")
    return request_bytes(b"POST", path, _MULTIPART_HEADERS, b"".join(parts))


def object_request(
    method: bytes,
    bucket: str,
    key: str,
    options: Mapping[str, str],
    headers: Headers,
    body: bytes = b"",
) -> bytes:
    """Return a request for one object in the resource-style API (`/v1`)."""
    path = f"/v1/buckets/{encode_segment(bucket)}/objects/{encode_key(key)}"
    return request_bytes(method, _request_target(path, options), headers, body)


def get_file(bucket: str, key: str) -> bytes:
    """Return a GET of a file in the form API (`/file/BUCKET/NAME`)."""
    path = f"/file/{encode_segment(bucket)}/{encode_key(key)}"
    return request_bytes(b"GET", path.encode(), [])


def get_listing_page(bucket: str, options: Mapping[str, str]) -> bytes:
    path = f"/v1/buckets/{encode_segment(bucket)}/objects"
    return request_bytes(b"GET", _request_target(path, options), [])


def get_versions(bucket: str, key: str) -> bytes:
    path = f"/v1/buckets/{encode_segment(bucket)}/versions/{encode_key(key)}"
    return request_bytes(b"GET", path.encode(), [])


def delete_version(bucket: str, key: str, version_id: str, headers: Headers) -> bytes:
    """Build an S3 request that permanently deletes one object version."""
    path = f"/{encode_segment(bucket)}/{encode_key(key)}"
    return request_bytes(b"DELETE", _request_target(path, {"versionId": version_id}), headers)


def get_changes(bucket: str, options: Mapping[str, str]) -> bytes:
    path = f"/v1/buckets/{encode_segment(bucket)}/changes"
    return request_bytes(b"GET", _request_target(path, options), [])


def put_bucket(bucket: str, properties: BucketProperties) -> bytes:
    """Return a request that creates a bucket with these properties, unless it exists."""
    settings = {name: getattr(properties, name) for name in ("n", "r", "w", "conflicts", "quorum")}
    path = f"/v1/buckets/{encode_segment(bucket)}".encode()
    return request_bytes(b"PUT", path, [], msgspec.json.encode(settings))


def put_erasure_code(bucket: str, options: Mapping[str, str]) -> bytes:
    """Build a request that sets a bucket's erasure coding scheme (`code`, optional `after_s`)."""
    settings = {name: text if name == "code" else int(text) for name, text in options.items()}
    path = f"/v1/buckets/{encode_segment(bucket)}/code".encode()
    return request_bytes(b"PUT", path, [], msgspec.json.encode(settings | {"force": True}))


def _request_target(path: str, options: Mapping[str, str]) -> bytes:
    return (f"{path}?{urlencode(options, quote_via=quote)}" if options else path).encode()
