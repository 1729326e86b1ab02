"""Parses query parameters and idempotency keys.

Unknown, repeated or invalid parameters raise `bad_parameter`, so that a misspelled `?w=3` cannot
silently weaken a quorum.
"""

import hashlib
import math
import re
from collections.abc import Collection, Mapping
from typing import Annotated, Literal

from msgspec import Meta

from dynamo.errors import BadRequest
from dynamo.http.query import Parameters, count_parameters, has_signature, parse_query
from dynamo.http.request import Request
from dynamo.http.retries import BALANCER_KEY_PREFIX, may_be_resent
from dynamo.http.route_description import ParameterTypes, ResponseSpec, documented
from dynamo.kernel.coordinator.requests import Attempt, RequestOptions
from dynamo.kernel.model.bucket import REPLICAS_MAX
from dynamo.kernel.model.names import BUCKET_BYTES_MAX, KEY_BYTES_MAX
from dynamo.kernel.model.record import IDEMPOTENT_ID_BYTES
from dynamo.rest.bucket_properties import ReplicaCountParam

TIMEOUT_SECONDS_MAX = 3600.0
PARAMETERS_MAX = 32
PAGE_MAX = 1000
CONTENT_TYPE_CHARS_MAX = 255
IDEMPOTENCY_KEY_CHARS_MAX = 255

BucketName = Annotated[
    str,
    Meta(
        description="The name of a bucket: at most 255 bytes, without slashes.",
        max_length=BUCKET_BYTES_MAX,
        min_length=1,
        pattern=r"^[^/\x00-\x1f\x7f-\x9f]+$",
    ),
]
FileName = Annotated[
    str,
    Meta(
        description="The name of a file: at most 1024 bytes, slashes allowed. Most clients "
        "normalize `.` and `..` in URL paths, so use the form API for such names.",
        max_length=KEY_BYTES_MAX,
        min_length=1,
        pattern=r"^[^\x00]+$",
    ),
]
Timestamp = Annotated[str, Meta(extra_json_schema={"format": "date-time"})]
"""An RFC 3339 timestamp in a response."""

NO_PARAMETERS: ParameterTypes = {}
READ_OPTIONS: ParameterTypes = {
    "n": documented(
        ReplicaCountParam, "The replication factor. Each option defaults to the bucket's setting."
    ),
    "r": documented(
        ReplicaCountParam | Literal["quorum"],
        "The read quorum: replicas that must respond. `quorum` is a majority.",
    ),
    "quorum": documented(
        Literal["sloppy", "strict"],
        "`strict` counts only the key's owners; `sloppy` also counts fallback nodes.",
    ),
    "timeout": documented(float, "Seconds to wait for the replicas.", gt=0, le=TIMEOUT_SECONDS_MAX),
}
WRITE_OPTIONS: ParameterTypes = {
    **READ_OPTIONS,
    "w": documented(
        ReplicaCountParam | Literal["quorum"],
        "The write quorum: replicas that must have the write on disk.",
    ),
}
PREFIX_PARAMETER: ParameterTypes = {"prefix": documented(str, "List only names with this prefix.")}
NEXT_PAGE: ParameterTypes = {
    "start_after": documented(str, "The `next` value of the previous page.")
}
PAGE_LIMIT: ParameterTypes = {
    "limit": documented(int, "Maximum number of entries per page, capped at 1000.", ge=1, lt=10**9)
}

IDEMPOTENCY_HEADER: ParameterTypes = {
    "Idempotency-Key": documented(
        str,
        "A unique string, reused for each retry of a request, so that it takes effect only once.",
        min_length=1,
        max_length=IDEMPOTENCY_KEY_CHARS_MAX,
    )
}
IF_NONE_MATCH_HEADER: ParameterTypes = {
    "If-None-Match": documented(str, "Return 304 if the ETag is one of these.")
}
ETAG_HEADER: ParameterTypes = {
    "ETag": documented(str, "A quoted string that changes with the content.")
}
NOT_MODIFIED = ResponseSpec(None, "The client has this content already.", ETAG_HEADER)

_DEFAULTS = RequestOptions()
_S3_OPTION = re.compile("x-amz-(acl|grant|server-side|object-lock|copy|if-|tagging|meta)", re.I)
"""Matches S3 headers that a presigned URL can have in its query, and that `/v1` would ignore."""
_NUMBER = re.compile(r"[0-9]{1,9}", re.ASCII)
SECONDS = re.compile(r"[0-9]{1,9}(\.[0-9]{1,30})?([eE]-[0-9]{1,3})?")
"""Matches a duration in seconds, including float output such as `1e-05`."""


def parse_urlencoded(encoded: bytes, code: str) -> Parameters:
    """Return the parameters of a query or of a URL-encoded form.

    Raise `BadRequest` with this code if there are more than `PARAMETERS_MAX`.
    """
    if count_parameters(encoded) > PARAMETERS_MAX:
        raise BadRequest(code, f"There are more than {PARAMETERS_MAX} fields.")
    return parse_query(encoded)


def read_query(
    request: Request, allowed: Collection[str], ignored: re.Pattern[bytes] | None = None
) -> dict[str, str]:
    """Return the `allowed` query parameters by name. Reject others, unless they match `ignored`."""
    query = request.head.query
    if not query:
        return {}
    params: dict[str, str] = {}
    is_presigned = has_signature(query)
    for raw_name, raw_value in parse_urlencoded(query, "bad_parameter"):
        if ignored and raw_name.decode("latin-1") not in allowed and ignored.fullmatch(raw_name):
            continue
        try:
            name = raw_name.decode()
            value = raw_value.decode()
        except UnicodeDecodeError:
            raise _parameter_error("The query is not valid UTF-8.") from None
        if is_presigned and name.startswith("X-Amz-") and not _is_s3_option(request, name, value):
            continue  # Part of a presigned URL's signature, which was already verified.
        if name not in allowed:
            allowed_names = ", ".join(sorted(allowed)) or "none"
            raise _parameter_error(
                f"There is no parameter {name!r} here. The parameters are: {allowed_names}.", name
            )
        if name in params:
            raise _parameter_error(f"The parameter {name!r} is given twice.")
        if "\0" in value:
            # A NUL in a prefix would expose internal records.
            raise _parameter_error(f"The parameter {name!r} must not contain a NUL character.")
        params[name] = value
    return params


def _is_s3_option(request: Request, name: str, value: str) -> bool:
    """Return True if an S3 header in the query of a presigned URL would change a write."""
    if not value or (name.lower(), value) == ("x-amz-acl", "private"):
        return False
    if request.method == b"DELETE":
        return name.lower().startswith("x-amz-if-")
    return request.method in (b"PUT", b"POST") and bool(_S3_OPTION.match(name))


def read_request_options(params: Mapping[str, str]) -> RequestOptions:
    """Parse the `n`, `r`, `w`, `quorum` and `timeout` parameters."""
    if not params:
        return _DEFAULTS
    return RequestOptions(
        n=None if "n" not in params else parse_bounded_int("n", params["n"], REPLICAS_MAX),
        r=_read_quorum_size(params, "r"),
        w=_read_quorum_size(params, "w"),
        quorum=_read_quorum_kind(params),
        timeout=_read_timeout(params),
    )


def parse_bounded_int(name: str, text: str, maximum: int) -> int:
    """Parse the parameter `name` as an integer from 1 to `maximum`."""
    if _NUMBER.fullmatch(text) is None or not 1 <= int(text) <= maximum:
        raise _parameter_error(f"{name} must be a whole number from 1 to {maximum}.")
    return int(text)


def read_flag(params: Mapping[str, str], name: str) -> bool:
    """Parse a boolean parameter, which is false by default."""
    text = params.get(name, "false")
    if text not in ("true", "false"):
        raise _parameter_error(f"{name} must be true or false.")
    return text == "true"


def read_page_limit(params: Mapping[str, str]) -> int:
    """Parse the parameter that `PAGE_LIMIT` describes."""
    return min(parse_bounded_int("limit", params.get("limit", str(PAGE_MAX)), 10**9), PAGE_MAX)


def read_idempotent_attempt(request: Request, scope: bytes = b"") -> Attempt | None:
    """Return the request's idempotency key and retry status, or None if it has no key.

    The key comes from `Idempotency-Key` (draft-ietf-httpapi-idempotency-key-header) or from the AWS
    SDKs' `amz-sdk-invocation-id`. The SDKs number their attempts in `amz-sdk-request`, but do not
    count those of a proxy. Requests with different `scope` may use one key for the same file.
    """
    fields = request.head.fields
    key = fields.get(b"idempotency-key", fields.get(b"amz-sdk-invocation-id"))
    if key is None:
        return None
    if not 0 < len(key) <= IDEMPOTENCY_KEY_CHARS_MAX:
        raise BadRequest(
            "bad_header",
            f"An Idempotency-Key must have 1 to {IDEMPOTENCY_KEY_CHARS_MAX} characters.",
        )
    scoped_key = b"%b%b %b" % (scope, request.head.method, key)
    write_id = hashlib.blake2b(scoped_key, digest_size=IDEMPOTENT_ID_BYTES).digest()
    if b"idempotency-key" in fields:
        return Attempt(write_id, accepts_replaced=key.startswith(BALANCER_KEY_PREFIX))
    sdk_request = fields.get(b"amz-sdk-request", b"") + b";"
    is_first = b"attempt=1;" in sdk_request
    is_proxied = may_be_resent(request)
    return Attempt(
        write_id,
        first=is_first and not is_proxied,
        is_retry=not is_first and b"attempt=" in sdk_request,
        accepts_replaced=is_proxied,
    )


def _read_quorum_size(params: Mapping[str, str], name: str) -> int | Literal["quorum"] | None:
    text = params.get(name)
    if text is None:
        return None
    return "quorum" if text == "quorum" else parse_bounded_int(name, text, REPLICAS_MAX)


def _read_quorum_kind(params: Mapping[str, str]) -> Literal["sloppy", "strict"] | None:
    text = params.get("quorum")
    if text is None:
        return None
    if text == "sloppy":
        return "sloppy"
    if text == "strict":
        return "strict"
    raise _parameter_error("quorum must be sloppy or strict.")


def _read_timeout(params: Mapping[str, str]) -> float | None:
    text = params.get("timeout")
    if text is None:
        return None
    seconds = float(text) if SECONDS.fullmatch(text) else math.nan
    if not 0 < seconds <= TIMEOUT_SECONDS_MAX:
        raise _parameter_error(
            f"timeout must be a number of seconds above 0, at most {TIMEOUT_SECONDS_MAX}."
        )
    return seconds


def _parameter_error(detail: str, unknown_name: str = "") -> BadRequest:
    return BadRequest("bad_parameter", detail, subject=unknown_name)
