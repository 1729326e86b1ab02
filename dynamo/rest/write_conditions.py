"""The conditions that clients put on writes and deletes: `If-Match` and `If-None-Match`.

`dynamo.rest.conditional_requests` compares them with a file, also for reads.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from dynamo.errors import BadRequest, NotOffered
from dynamo.http.request import Request
from dynamo.kernel.model.conditions import Condition, Refusal, with_guard
from dynamo.kernel.model.record import Version
from dynamo.rest.client_rights import rights_of
from dynamo.rest.conditional_requests import OF_READS, evaluate, has_tags, is_tag_list, unquote_star

_ALL = OF_READS | {b"if"}


def admit_condition(
    request: Request,
    bucket: str,
    key: str,
    if_match: str | None,
    if_none_match: str | None,
    shown: Callable[[str], str] = str,
) -> Condition | None:
    """Return the condition of a write, as `write_condition` does, if the client may ask for it.

    The answer to a condition with ETags tells something of the content. So raise `AccessDenied` if
    the client may not read the file.
    """
    if has_tags(if_match) or has_tags(if_none_match):
        rights_of(request).require("GetObject", bucket, key)
    guard = rights_of(request).guard_of(bucket, key)
    return with_guard(write_condition(if_match, if_none_match, shown), guard)


def write_condition(
    if_match: str | None, if_none_match: str | None, shown: Callable[[str], str] = str
) -> Condition | None:
    """Return the condition that these headers put on a write, or None if there is neither.

    `shown` turns the stored ETag of a version into the one that the client sees, without quotes.
    """
    if if_match is None and if_none_match is None:
        return None

    def condition(current: Version | None) -> Refusal | None:
        if current is None:
            return None if if_match is None else "missing"
        etag = f'"{shown(current.etag)}"'
        outcome = evaluate(etag, None, if_match=if_match, if_none_match=if_none_match)
        return None if outcome == "serve" else "differs"

    return condition


def read_condition(request: Request, bucket: str, key: str) -> Condition | None:
    """Return the condition that `If-Match` and `If-None-Match` put on a write, or None.

    It includes the guard that the client's right may depend on.
    """
    fields = request.head.fields
    if b"if-match" not in fields and b"if-none-match" not in fields:
        return rights_of(request).guard_of(bucket, key)
    given = [unquote_star(request.header(name)) for name in (b"if-match", b"if-none-match")]
    if not all(each is None or is_tag_list(each) for each in given):
        raise BadRequest("bad_header", "A condition must be * or ETags, each in double quotes.")
    if b"x-dynamo-context" in fields:
        raise BadRequest("bad_header", "Send a condition or X-Dynamo-Context, but not both.")
    return admit_condition(request, bucket, key, given[0], given[1])


def refuse_conditional_write(fields: Mapping[bytes, bytes], heeded: frozenset[bytes]) -> None:
    """Refuse a write with a condition that is not `heeded`, or for a part of a file.

    A client that relied on an ignored condition would lose data.
    """
    if not heeded.issuperset(fields.keys() & _ALL):
        raise NotOffered(
            "This condition is not supported here. A PUT or DELETE of a file under /v1 takes "
            "If-Match and If-None-Match."
        )
    if b"content-range" in fields:
        raise BadRequest("bad_header", "A part of a file cannot be written (Content-Range).")
