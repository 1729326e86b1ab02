"""The changes and pages that consumers get from the change feed."""

from typing import Literal

import msgspec

from dynamo.api.model import Author
from dynamo.errors import CallersFault
from dynamo.kernel.model.record import Version

EXPIRED = "::expired"
"""Metadata key that marks a delete marker or tombstone as created by a lifecycle rule."""

EVERYTHING = "0"
"""The initial position that reports all existing files."""

PAGE_MAX = 1000
"""Maximum changes per page."""


class PositionExpired(CallersFault):
    """The feed cannot be resumed from this position."""

    code = "position_expired"
    http_status = 410

    def __init__(self, reason: str) -> None:
        super().__init__(
            f"{reason} Restart with after=0, which reports all existing files. Treat any others as "
            "deleted."
        )


class Change(msgspec.Struct, frozen=True, gc=False):
    """The state of a file after it has changed."""

    key: str
    event: Literal["stored", "deleted"]

    version: Version | None
    """The current version or the delete marker, without its content. None if there is neither."""

    version_id: str
    """The id of the current version or delete marker, or "" in an unversioned bucket."""

    time_ms: int
    """The time of the change, in milliseconds since the epoch."""

    order: int
    """A sequence number below 2**53 that increases with each change to the same file."""

    is_minor: bool = False
    """True if only tags, locks, ACLs or noncurrent versions have changed."""

    is_expired: bool = False
    """True if a lifecycle rule deleted the file. Always False in buckets with siblings."""

    unread_ms: int = 0
    """Writes since this time may have been coalesced into this change."""

    author: Author | None = None
    """The author of the current version or of the delete. None if that is not known."""


class ChangePage(msgspec.Struct, frozen=True):
    """A page with at most one change per file, and the position after it."""

    changes: tuple[Change, ...]
    next: str

    has_more: bool
    """True if more changes are available immediately."""

    since_ms: int
    """Changes since this time, in Unix milliseconds, may still be unread."""

    is_complete: bool = False
    """True if all members responded, and their change logs were read to the end."""

    is_scanning: bool = False
    """True during a full scan, whose files may be older than `since_ms`."""

    def has_reached(self, time_ms: float) -> bool:
        """Return True if no change is unread from before `time_ms`, which precedes this read."""
        return self.is_complete or (self.since_ms >= time_ms and not self.is_scanning)
