"""Turns query parameters and idempotency keys into the options of a request."""

import hashlib

from dynamo.api.fields import PageLimit, PartOptions, ReadQuery, WriteQuery
from dynamo.errors import BadRequest
from dynamo.http.request import Request
from dynamo.http.retries import BALANCER_KEY_PREFIX, may_be_resent
from dynamo.http.route_description import ParameterTypes, ResponseSpec, documented
from dynamo.kernel.coordinator.requests import Attempt, RequestOptions
from dynamo.kernel.model.record import IDEMPOTENT_ID_BYTES

PAGE_MAX = 1000
IDEMPOTENCY_KEY_CHARS_MAX = 255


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
_OPTIONS = frozenset(WriteQuery.__annotations__)


def read_request_options(query: ReadQuery | WriteQuery | PartOptions) -> RequestOptions:
    """Return the `n`, `r`, `w`, `quorum` and `timeout` of a query."""
    if not query:
        return _DEFAULTS
    return RequestOptions(**{name: value for name, value in query.items() if name in _OPTIONS})  # type: ignore[arg-type]


def read_page_limit(query: PageLimit) -> int:
    return min(query.get("limit", PAGE_MAX), PAGE_MAX)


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
