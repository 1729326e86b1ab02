"""The changes and pages that a reader of a bucket's feed gets."""

from __future__ import annotations

from typing import Literal, Protocol

import msgspec

from dynamo.errors import CallersFault
from dynamo.kernel.model.formats.authors import Author
from dynamo.kernel.model.record import Version

EXPIRED = "::expired"
"""The metadata of a delete marker that a lifecycle rule has made, and the note on a version that
one has deleted."""

EVERYTHING = "0"
"""The position of a reader that begins with all files that are there."""

PAGE_MAX = 1000
"""Changes on one page."""


class PositionExpired(CallersFault):
    """A position in a feed from which a reader cannot go on. `why` is a sentence."""

    code = "position_expired"
    http_status = 410

    def __init__(self, why: str) -> None:
        super().__init__(
            f"{why} Restart with after=0, which reports all existing files. Treat any others as "
            "deleted."
        )


class Change(msgspec.Struct, frozen=True, gc=False):
    """The state of a file after it has changed."""

    key: str
    event: Literal["stored", "deleted"]

    version: Version | None
    """The current version or the delete marker, without its content. None if there is neither."""

    version_id: str
    """The id of that version in a bucket with versioning, else ""."""

    time_ms: int
    """The time of the change, in milliseconds since the epoch."""

    order: int
    """Of two changes of a file, the newer one has the higher number. It is below 2**53."""

    is_minor: bool = False
    """True if only tags, locks, rights or older versions of the file have changed."""

    is_expired: bool = False
    """True if a lifecycle rule has deleted the file. A bucket with siblings cannot tell that."""

    unread_ms: int = 0
    """The time from which on the change may stand for earlier writes of the file too."""

    author: Author | None = None
    """The author of the current version or of the delete. None if that is not known."""


class ChangePage(msgspec.Struct, frozen=True):
    """Some changes, at most one for each file, and the position behind them."""

    changes: tuple[Change, ...]
    next: str

    has_more: bool
    """True if the reader should ask again at once."""

    since_ms: int
    """The time from which on changes may still be unread, in milliseconds since the epoch."""

    is_complete: bool = False
    """True if all members have answered, and all their logs are read to the end."""


class Feed(Protocol):
    """The feeds of all buckets, as `dynamo.features.feed.reader` implements them."""

    async def read(
        self,
        bucket: str,
        after: str | None,
        *,
        wait_s: float = 0.0,
        limit: int = PAGE_MAX,
        prefix: str = "",
        with_minor: bool = False,
    ) -> ChangePage:
        """Return the changes behind the position `after`, and wait up to `wait_s` for the first.

        With None the page is empty, and its position is now. A position is good on every node, but
        only with the same `prefix` and `with_minor`.

        Raises `NoSuchBucket`, `BadRequest` for a text that is no position, and `PositionExpired`.
        Raises `Unavailable` while too few members answer.
        """
