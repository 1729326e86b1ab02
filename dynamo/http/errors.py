"""HTTP responses and error formats.

- Under `/v1`: `application/problem+json` (RFC 9457).
- Elsewhere: `{"status": "Failure", "error": CODE, "detail": "one sentence", "node": NAME}`.
- A port can override the format with `Port.describe_error`, as the S3 port does.

The error's class defines the code and status (`dynamo.errors`). An exception without a status is a
bug: it is logged with its traceback and returned as 500 `internal`.
"""

from http import HTTPStatus
from typing import Any, Literal

import msgspec

from dynamo.api.errors import PROBLEM_TYPE, ProblemDocument
from dynamo.errors import CallersFault, DynamoError

JSON = b"application/json"
PROBLEM_JSON = b"application/problem+json"
UNEXPECTED_DETAIL = "This node had an unexpected error. Its log has the details."

RETRY_AFTER = (b"Retry-After", b"1")
"""Sent with every 503 response."""


class NoSuchRoute(CallersFault):
    """No route on this port matches the path."""

    code = "no_such_route"
    http_status = 404


class NotForS3(NoSuchRoute):
    """An S3 request was sent to the REST port."""

    def __init__(self) -> None:
        super().__init__(
            "This port does not serve the S3 API. `dynamo connect` prints the S3 endpoint."
        )


class MethodNotAllowed(CallersFault):
    """The path does not support this HTTP method."""

    code = "method_not_allowed"
    http_status = 405

    def __init__(self, method: str, allowed: tuple[str, ...]) -> None:
        super().__init__(f"{method} is not allowed here. Allowed: {', '.join(allowed)}.")
        self.http_headers = ((b"Allow", ", ".join(allowed).encode()),)


class HttpResponse(msgspec.Struct, frozen=True):
    """A complete HTTP response. Content-Length, Date and Server are added when it is sent."""

    status: int
    headers: list[tuple[bytes, bytes]]
    body: bytes = b""
    error: BaseException | None = None
    """The error that the body describes."""


class FailureJson(msgspec.Struct):
    """An error outside `/v1`."""

    status: Literal["Failure"]
    error: str
    """A stable, machine-readable error code, such as `no_such_bucket`."""

    detail: str
    """A human-readable explanation of what happened and what to do."""

    node: str | msgspec.UnsetType = msgspec.UNSET
    """The node that responded. Where keys are required, only authenticated clients get it."""


def json_response(
    value: Any, status: int = 200, headers: list[tuple[bytes, bytes]] | None = None
) -> HttpResponse:
    if status == 204:
        return HttpResponse(status, headers or [])
    return HttpResponse(
        status, [(b"Content-Type", JSON), *(headers or ())], msgspec.json.encode(value)
    )


def error_status(error: BaseException) -> int | None:
    """Return the HTTP status of an error, or None if the error is a bug in this program."""
    return error.http_status if isinstance(error, DynamoError) else None


def error_message(error: BaseException) -> str:
    """Return what a client is told about an error."""
    if error_status(error) is None or not isinstance(error, DynamoError):
        return UNEXPECTED_DETAIL
    return f"{error} {error.advice}" if error.advice else str(error)


def describe_problem(error: BaseException) -> ProblemDocument:
    if not isinstance(error, DynamoError):
        error = DynamoError()
    status = HTTPStatus(error.http_status or 500)
    code = error.code if error.http_status else DynamoError.code
    detail = error_message(error) or status.description
    return ProblemDocument(
        PROBLEM_TYPE + code, status.phrase, status.value, detail, code, error.subject
    )


def error_response(error: BaseException, path: bytes, node: str = "") -> HttpResponse:
    """Return the response for an error, in the format of the API that `path` belongs to."""
    problem = describe_problem(error)
    if is_under_v1(path):
        media_type = PROBLEM_JSON
        body = msgspec.json.encode(problem)
    else:
        failure = FailureJson("Failure", problem.code, problem.detail, node or msgspec.UNSET)
        media_type = JSON
        body = msgspec.json.encode(failure)
    headers = [(b"Content-Type", media_type), *error_headers(error, problem.status)]
    return HttpResponse(problem.status, headers, body, error)


def is_under_v1(path: bytes) -> bool:
    return path == b"/v1" or path.startswith(b"/v1/")


def error_headers(error: BaseException, status: int) -> list[tuple[bytes, bytes]]:
    """Return an error's API-independent response headers, such as Retry-After."""
    headers = error.http_headers if isinstance(error, DynamoError) else ()
    return [*headers, RETRY_AFTER] if status == 503 else list(headers)
