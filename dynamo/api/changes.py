"""The change feed of a bucket."""

from typing import Annotated, Literal, TypedDict

import msgspec
from msgspec import UNSET, Meta, UnsetType

from .fields import PageLimit, Prefix, Timestamp
from .model import Author
from .route import expected, route


class ChangeJson(msgspec.Struct):
    """The state of a file after it has changed. Only a stored file has a size and an ETag."""

    key: str
    event: Literal["stored", "deleted"]
    version: str | None
    time: Timestamp
    order: int
    """A sequence number that increases with each change to the same file."""

    size: int | UnsetType = UNSET
    etag: str | UnsetType = UNSET
    author: Author | UnsetType = UNSET
    """The author of this version or of the delete, if that is known."""


class ChangePageJson(msgspec.Struct):
    """A page of changes. A change may be reported more than once."""

    changes: list[ChangeJson]
    next: str
    """The cursor to pass as `after` in the next request."""

    more: bool
    """True if more changes are available immediately."""


class _Position(TypedDict, total=False):
    after: str
    """`next` from the previous page, or `0` to start with all existing files. Default: now."""

    wait: Annotated[float, Meta(ge=0, lt=10**9), expected("a number of seconds, such as 30")]
    """Seconds to wait for a change, capped at 60."""


class ChangesQuery(_Position, Prefix, PageLimit):
    pass


@route("GET", "/v1/buckets/<bucket>/changes")
def list_changes(bucket: str, query: ChangesQuery) -> ChangePageJson:
    """Read a bucket's changes, or wait for the next one.

    Requires an access key with list permission, even in a public bucket.
    """
