"""The requests of `dynamo backup` beyond those of `dynamo.features.record_transfer`."""

from typing import Annotated

import msgspec

from dynamo.features.backup.permissions.stored import AccessChange, EntryChange
from dynamo.features.backup.rules.manifest import SavedBucket, SavedEntry
from dynamo.features.record_transfer.rules.protocol import OfBucket
from dynamo.features.record_transfer.rules.records import Count

ENTRIES_MAX = 50
"""Maximum bucket table entries per request."""


_Logout = tuple[
    Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{32}$")],
    Annotated[int, msgspec.Meta(ge=0, le=10**14)],
]


class CatalogWanted(msgspec.Struct, frozen=True):
    """Request the catalog, with the content of some revocation segments."""

    known: frozenset[int] | None = None
    """The digests of the segments whose content is not needed. None means all."""


class ChangesWanted(OfBucket, frozen=True):
    """Request the files changed since a feed position, or the current position if it is empty."""

    position: str = ""


class ChangedFiles(msgspec.Struct, frozen=True):
    """A page of the feed."""

    keys: list[str]
    position: str
    has_more: bool
    is_complete: bool
    """True if all members responded and have no further changes."""


class EntriesToRestore(msgspec.Struct, frozen=True):
    """Restore webhooks or remotes, or change access keys and permissions.

    The response has an `Outcome` for each item of `entries`, `changes` and `logouts`, and for
    `former_token`.
    """

    entries: Annotated[tuple[SavedEntry, ...], msgspec.Meta(max_length=ENTRIES_MAX)] = ()
    sealing_keys: Annotated[tuple[bytes, ...], msgspec.Meta(max_length=ENTRIES_MAX)] = ()
    of: OfBucket | None = None
    """The restored bucket to which `entries` and `access` belong."""

    changes: Annotated[tuple[EntryChange, ...], msgspec.Meta(max_length=ENTRIES_MAX)] = ()
    access: AccessChange | None = None
    former_token: Annotated[str, msgspec.Meta(pattern="^([0-9a-f]{64})?$")] = ""
    source: tuple[int, Count] | None = None
    """The source cluster's id and newest snapshot time, recorded to detect outdated backups."""

    logouts: Annotated[tuple[_Logout, ...], msgspec.Meta(max_length=ENTRIES_MAX)] = ()
    """Items of `Permissions.logouts`."""


class BucketToRestore(msgspec.Struct, frozen=True):
    """Create a bucket for a restore. The response is its `SavedBucket`."""

    saved: SavedBucket
    replaces_empty: bool = False
    """True to replace an existing empty bucket of the same name."""


class BucketToFinish(OfBucket, frozen=True):
    """Complete a bucket's restore, and apply its lifecycle, webhook and mirror configuration."""

    documents: dict[str, str]

    snapshot_ms: Count = 0
    """See `SavedBucket.restored_ms`. It is also recorded if the bucket is already complete."""
