"""The conditions that S3 clients put on writes and deletes: `If-Match` and `If-None-Match`."""

from __future__ import annotations

from dynamo.api.s3.call import S3Call
from dynamo.api.s3.store import etag_of, quote_tags
from dynamo.api.server.conditional import write_condition
from dynamo.core.versions.conditions import Condition, if_present

OF_WRITES = (b"if-match", b"if-none-match")
"""The headers with conditions that PUT, a copy and the completion of an upload heed."""

OF_DELETES = (b"if-match",)


def read_condition(call: S3Call) -> Condition | None:
    """Return the condition on the object that a call writes, or None if it has none."""
    fields = call.fields
    if b"if-match" not in fields and b"if-none-match" not in fields:
        return None
    return _of_tags(call, call.key, call.header("if-match"), call.header("if-none-match"))


def delete_condition(call: S3Call, key: str, if_match: str | None) -> Condition | None:
    """Return the condition of a delete. As on AWS, `*` fails with 412 if there is no object."""
    if if_match is not None and if_match.strip() == "*":
        return if_present
    return _of_tags(call, key, if_match, None)


def _of_tags(
    call: S3Call, key: str, if_match: str | None, if_none_match: str | None
) -> Condition | None:
    if any(tags is not None and tags.strip() != "*" for tags in (if_match, if_none_match)):
        # The answer tells something of the content.
        call.request.access.require("GetObject", call.bucket, key)
    return write_condition(quote_tags(if_match), quote_tags(if_none_match), etag_of)
