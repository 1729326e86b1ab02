"""Preconditions for deletes: ETag, size and modification time."""

from xml.etree import ElementTree

import attrs

from dynamo.features.s3.call import S3Call
from dynamo.features.s3.errors import invalid_argument
from dynamo.features.s3.xml import child_text, read_date
from dynamo.kernel.model.conditions import Refusal
from dynamo.kernel.model.dates import date_ms_of
from dynamo.kernel.model.formats.parts import unquoted_s3_etag
from dynamo.kernel.model.record import Version
from dynamo.rest.conditional_requests import (
    evaluate_preconditions,
    has_etags,
    parse_date,
    quote_etags,
)

CONDITION_HEADERS = (b"if-match", b"x-amz-if-match-size", b"x-amz-if-match-last-modified-time")
CONDITION_ELEMENTS = ("ETag", "Size", "LastModifiedTime")
"""The XML equivalents of `CONDITION_HEADERS` in DeleteObjects."""


@attrs.frozen
class DeletePrecondition:
    """The preconditions of a delete. None matches any value."""

    etags: str | None
    """A list of ETags in quotes, or `*`."""

    size: int | None
    modified_s: int | None
    """Modification time in whole seconds since the epoch, the resolution of HTTP dates."""

    @property
    def reveals_content(self) -> bool:
        """True if the result reveals more about the object than its existence."""
        return has_etags(self.etags) or self.size is not None or self.modified_s is not None

    def check_version(self, current_version: Version | None) -> Refusal | None:
        """Return why the precondition fails, or None if it holds."""
        if current_version is None:
            return "differs" if self.etags is not None and not has_etags(self.etags) else "missing"
        is_match = (
            evaluate_preconditions(
                f'"{unquoted_s3_etag(current_version.etag)}"', None, if_match=self.etags
            )
            == "serve"
            and self.size in (None, current_version.size)
            and self.modified_s in (None, date_ms_of(current_version) // 1000)
        )
        return None if is_match else "differs"


def parse_condition_headers(call: S3Call) -> DeletePrecondition | None:
    return _parse_precondition(*(call.header(name.decode()) for name in CONDITION_HEADERS))


def parse_condition_element(object_element: ElementTree.Element) -> DeletePrecondition | None:
    return _parse_precondition(*(child_text(object_element, name) for name in CONDITION_ELEMENTS))


def _parse_precondition(
    etags: str | None, size: str | None, modified_time: str | None
) -> DeletePrecondition | None:
    if etags is None and size is None and modified_time is None:
        return None
    return DeletePrecondition(
        quote_etags(etags),
        None if size is None else _read_size(size.strip()),
        None if modified_time is None else _read_time(modified_time),
    )


def _read_size(text: str) -> int:
    if not (text.isascii() and text.isdigit() and len(text) < 20):
        raise invalid_argument("The size in a condition must be a number of bytes.")
    return int(text)


def _read_time(text: str) -> int:
    """Parse an HTTP or ISO 8601 date into seconds since the epoch."""
    seconds = parse_date(text)
    return read_date(text, "InvalidArgument") // 1000 if seconds is None else seconds
