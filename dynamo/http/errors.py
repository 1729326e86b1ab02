"""The HTTP status of each error, and the formats in which clients get errors.

- Paths under `/v1` answer with a problem document, `application/problem+json` (RFC 9457).
- All other paths answer with `{"status": "Failure", "error": CODE, "detail": "one sentence"}`.
- The S3 port has a format of its own (`dynamo.features.s3.errors`).

The code is the same in the first two. An exception without an entry in `STATUSES` is a bug in this
program. It is logged with its traceback, and the client gets status 500 with the code `internal`.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Any

import msgspec

from dynamo.errors import (
    AccessDenied,
    BadRequest,
    BucketExists,
    BucketFull,
    BucketLocked,
    CallersFault,
    ConcurrentVersions,
    DynamoError,
    FileExists,
    NoSuchBucket,
    NoSuchFile,
    NoSuchKey,
    NoSuchMember,
    NotOffered,
    PeerFault,
    PositionExpired,
    PreconditionFailed,
    Refused,
    Replaced,
    SettingsFull,
    StorageFault,
    StorageFull,
    TooLarge,
    TooManyVersions,
    Unavailable,
)
from dynamo.rest.conditional_requests import RangeNotSatisfiable

JSON = b"application/json"
PROBLEM = b"application/problem+json"
PROBLEM_TYPE = "urn:dynamo:problem:"

RETRY_AFTER = (b"Retry-After", b"1")
"""The header of every answer with status 503. It has the seconds until the next try."""


class NoSuchRoute(CallersFault):
    """A path that no API of this port has."""

    code = "no_such_route"


class NotForS3(NoSuchRoute):
    """A request of an S3 client that came to the port of the other API."""

    def __init__(self) -> None:
        super().__init__(
            "This port does not speak S3. `dynamo connect` prints the address that does."
        )


class NoSuchVersion(CallersFault):
    """The id of a version that an existing file does not have."""

    code = "no_such_version"


class NoSuchTask(CallersFault):
    """A name that no background task has. `known` has the names of all tasks."""

    code = "no_such_task"

    def __init__(self, name: str, known: tuple[str, ...]) -> None:
        super().__init__(
            f"There is no background task {name!r}. The tasks are: {', '.join(known)}."
        )
        self.name, self.known = name, known


class MethodNotAllowed(CallersFault):
    """A method that the path does not support. `allowed` has the methods that it supports."""

    code = "method_not_allowed"

    def __init__(self, method: str, allowed: tuple[str, ...]) -> None:
        super().__init__(f"{method} is not allowed here. Allowed: {', '.join(allowed)}.")
        self.allowed = allowed


STATUSES: dict[type[BaseException], int] = {
    BadRequest: 400,
    AccessDenied: 403,
    NoSuchBucket: 404,
    NoSuchFile: 404,
    NoSuchMember: 404,
    NoSuchKey: 404,
    NoSuchRoute: 404,
    NoSuchVersion: 404,
    NoSuchTask: 404,
    MethodNotAllowed: 405,
    BucketExists: 409,
    BucketLocked: 409,
    FileExists: 409,
    Replaced: 409,
    Refused: 409,
    TooManyVersions: 409,
    ConcurrentVersions: 409,
    PositionExpired: 410,
    PreconditionFailed: 412,
    TooLarge: 413,
    RangeNotSatisfiable: 416,
    NotOffered: 501,
    Unavailable: 503,
    PeerFault: 503,
    StorageFull: 507,
    BucketFull: 507,
    SettingsFull: 507,
    StorageFault: 500,
    CallersFault: 400,
}

"""The status of each class of errors. Other classes have that of their nearest base class."""

STATUS_OF_CODE = {
    "other_site": 403,
    "request_timeout": 408,
    "uri_too_long": 414,
    "bad_content_type": 415,
    "bad_encoding": 415,
    "misdirected": 421,
    "headers_too_large": 431,
}
"""Codes of `BadRequest` errors that have another status than 400."""


class Answer(msgspec.Struct, frozen=True):
    """A complete HTTP response. Content-Length, Date and Server are added when it is sent."""

    status: int
    headers: list[tuple[bytes, bytes]]
    body: bytes = b""


def json_answer(
    value: Any, status: int = 200, headers: list[tuple[bytes, bytes]] | None = None
) -> Answer:
    """Return a response with `value` as JSON."""
    return Answer(status, [(b"Content-Type", JSON), *(headers or ())], msgspec.json.encode(value))


def status_of(error: BaseException) -> int | None:
    """Return the HTTP status of an error, or None if the error is a bug in this program."""
    if isinstance(error, AccessDenied) and error.asks_for_password:
        return 401
    if isinstance(error, BadRequest) and error.code in STATUS_OF_CODE:
        return STATUS_OF_CODE[error.code]
    for kind in type(error).__mro__:
        if kind in STATUSES:
            return STATUSES[kind]
    return None


def answer_error(error: BaseException, path: bytes) -> Answer:
    """Return the response for an error, in the format of the API that `path` belongs to."""
    status = status_of(error)
    if status is None or not isinstance(error, DynamoError):
        status, code, detail = (
            500,
            "internal",
            "This node had an unexpected error. Its log has the details.",
        )
    else:
        code, detail = error.code, str(error) or HTTPStatus(status).description
    headers = error_headers(error, status)
    if isinstance(error, MethodNotAllowed):
        headers.append((b"Allow", ", ".join(error.allowed).encode()))
    if status == 401:
        headers.append((b"WWW-Authenticate", b'Basic realm="dynamo", charset="UTF-8"'))
    if path == b"/v1" or path.startswith(b"/v1/"):
        return _problem(status, code, detail, headers)
    content = {"status": "Failure", "error": code, "detail": detail}
    return json_answer(content, status, headers)


def error_headers(error: BaseException, status: int) -> list[tuple[bytes, bytes]]:
    """Return the headers that an error has in all APIs."""
    if isinstance(error, RangeNotSatisfiable):
        return [(b"Content-Range", b"bytes */%d" % error.size)]
    return [RETRY_AFTER] if status == 503 else []


def _problem(status: int, code: str, detail: str, headers: list[tuple[bytes, bytes]]) -> Answer:
    content = {
        "type": PROBLEM_TYPE + code,
        "title": HTTPStatus(status).phrase,
        "status": status,
        "detail": detail,
        "code": code,
    }
    return Answer(status, [(b"Content-Type", PROBLEM), *headers], msgspec.json.encode(content))
