"""Field parsing and responses shared by the form routes."""

from collections.abc import Mapping
from typing import Any, Literal

import msgspec

from dynamo.errors import BadRequest
from dynamo.http.errors import JSON, HttpResponse
from dynamo.http.query import parse_query
from dynamo.http.request import Request
from dynamo.http.route_description import Balancing, ParameterTypes, RouteDescription, describe
from dynamo.kernel.model.names import check_bucket, check_key, decode_text
from dynamo.rest.forms.multipart import read_fields, reject_v1_options
from dynamo.rest.parameters import IDEMPOTENCY_HEADER
from dynamo.rest.write_headers import reject_unsupported_headers

Fields = Mapping[str, bytes]

MULTIPART = "multipart/form-data"
"""The only encoding that OpenAPI declares. Given two, generated clients send both at once."""


class Success(msgspec.Struct):
    """The request succeeded."""

    status: Literal["Success"]
    node: str
    """The node that coordinated the request."""


def describe_form(
    form: type,
    response: type = Success,
    *,
    balancing: Balancing = "repeat",
    headers: ParameterTypes = IDEMPOTENCY_HEADER,
    **details: Any,
) -> RouteDescription:
    """Describe a route that takes a form. Its handler must check the client's permission."""
    return describe(
        "Forms",
        needs="handler",
        balancing=balancing,
        headers=headers,
        body={MULTIPART: form},
        responses={200: response},
        **details,
    )


async def read_form(request: Request) -> dict[str, bytes]:
    """Read a form that needs no file, and return its fields."""
    reject_unsupported_headers(request.head.fields)
    reject_v1_query(request)
    return await read_fields(request)


def reject_v1_query(request: Request) -> None:
    """Reject query parameters that only `/v1` supports."""
    if request.head.query:
        reject_v1_options(name.decode("latin-1") for name, _ in parse_query(request.head.query))


def require_bucket_and_key(fields: Fields) -> tuple[str, str]:
    key = fields.get("name")
    if not key:
        raise missing_field_error("name")
    return require_bucket_name(fields, "bucket"), check_key(decode_text(key))


def require_bucket_name(fields: Fields, field: str) -> str:
    name = fields.get(field)
    if not name:
        raise missing_field_error(field)
    return check_bucket(decode_text(name))


def missing_field_error(field: str) -> BadRequest:
    requirement = "as a file with a file name" if field == "file" else "and not empty"
    return BadRequest("missing_field", f"The form field {field!r} must be sent, {requirement}.")


def form_response(content: object) -> HttpResponse:
    """Return a JSON response with a trailing newline, for readability in a terminal."""
    return HttpResponse(200, [(b"Content-Type", JSON)], msgspec.json.encode(content) + b"\n")
