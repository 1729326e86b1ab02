"""Validates the arguments of `Client`, and converts them to request headers."""

import re
from collections.abc import Mapping

from .failure import EXIT_USAGE, Failure

META_PREFIX = "x-dynamo-meta-"

METADATA_MAX = 64
"""The metadata entries that `put` accepts. boto3 cannot read a response with over 100 headers."""


def format_range(offset: int, length: int | None) -> str:
    """Return the value of a Range header, or "" for the whole file."""
    if length is None:
        return f"bytes={offset:d}{'-' if offset > 0 else ''}" if offset else ""
    if offset < 0 or length < 1:
        message = "A length must be at least 1, and cannot be combined with a negative offset."
        raise Failure(message, EXIT_USAGE, "bad_parameter")
    return f"bytes={offset:d}-{offset + length - 1:d}"


def metadata_headers(metadata: Mapping[str, str]) -> dict[str, str]:
    if len(metadata) > METADATA_MAX:
        raise Failure(
            f"Metadata can have at most {METADATA_MAX} entries.", EXIT_USAGE, "bad_header"
        )
    for name, value in metadata.items():
        if not re.fullmatch(r"[\w!#$%&'*+.^`|~-]+", name, re.A) or re.search("[\0-\x1f]", value):
            message = f"The metadata {name!r} needs a valid header name, and no control characters."
            raise Failure(message, EXIT_USAGE, "bad_header")
    return {
        META_PREFIX + name.lower(): value.encode().decode("latin-1")
        for name, value in metadata.items()
    }


def content_headers(
    content_type: str | None, cache_control: str | None, content_disposition: str | None
) -> dict[str, str]:
    if content_type and re.search("[\r\n]|[^\0-\xff]", content_type):
        message = f"The content type {content_type!r} must be one line of ASCII, such as image/png."
        raise Failure(message, EXIT_USAGE, "bad_header")
    values = {"Cache-Control": cache_control, "Content-Disposition": content_disposition}
    for name, value in values.items():
        if value and re.search("[\0-\x1f\x7f]", value):
            raise Failure(f"{name} must have no control characters.", EXIT_USAGE, "bad_header")
    headers = {name: value.encode().decode("latin-1") for name, value in values.items() if value}
    return {"Content-Type": content_type, **headers} if content_type else headers


def write_condition_headers(
    context: str | None, if_match: str | None, if_absent: bool = False
) -> dict[str, str]:
    headers = {} if context is None else {"X-Dynamo-Context": require_value(context, "context")}
    if if_match is not None:
        headers["If-Match"] = '"' + require_value(if_match, "ETag").strip('"') + '"'
    if if_absent:
        headers["If-None-Match"] = "*"
    return headers


def check_version(version: str | None) -> None:
    if version is not None:
        require_value(version, "version")


def require_value(value: str, label: str) -> str:
    if not value:
        raise Failure(f"The {label} must not be empty.", EXIT_USAGE, "missing_field")
    return value
