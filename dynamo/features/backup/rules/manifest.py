"""The wire and on-disk format of saved buckets and access keys.

See docs/internals/features/backup.md.
"""

from typing import Any

import msgspec

from dynamo.features.backup.permissions.stored import Permissions
from dynamo.features.record_transfer.rules.protocol import OfBucket
from dynamo.features.record_transfer.rules.records import (
    Count,
    SavedDocument,
    StoredPiece,
)


class SavedEntry(msgspec.Struct, frozen=True):
    """A bucket table entry, such as an access key or a permission."""

    name: str
    content: bytes


class SavedBucket(msgspec.Struct, frozen=True):
    """A bucket without its files."""

    name: str
    id: bytes
    created_ms: Count
    """Creation time. Restores preserve it, so it distinguishes buckets with the same name."""

    properties: dict[str, Any] = {}
    """The fields of `BucketProperties` that are set, by name."""

    documents: tuple[SavedDocument, ...] = ()
    entries: tuple[SavedEntry, ...] = ()
    """The bucket's permissions, and the remotes and webhooks restricted to it."""

    versions: int = 0
    size: int = 0
    """Approximate size in bytes when the backup started. `versions` is approximate too."""

    restored_ms: int = 0
    """The time of the newest snapshot that was restored whole into this bucket, or 0 if unknown."""

    @property
    def reference(self) -> OfBucket:
        return OfBucket(self.name, self.id)

    def document(self, name: str) -> str:
        """Return the value of a bucket configuration entry, or ""."""
        return next((text for entry_name, _, text in self.documents if entry_name == name), "")


class RevocationSegment(msgspec.Struct, frozen=True, omit_defaults=True):
    """The `Permissions` in one range of a cluster's deleted buckets, access keys and grants."""

    digest: int
    """The cluster's digest of the range. A backup fetches only the segments that it lacks."""

    content: bytes = b""
    """The encoded permissions, in a node's response."""

    piece: StoredPiece | None = None
    """The blob with the content, in a snapshot."""


class Catalog(msgspec.Struct, frozen=True):
    """A cluster's buckets, access keys and permissions, without file data."""

    cluster: str

    births: tuple[int, ...]
    """The cluster's random lineage ids, the current one first."""

    now_ms: int
    buckets: tuple[SavedBucket, ...] = ()
    entries: tuple[SavedEntry, ...] = ()
    """The entries that belong to no bucket."""

    first_key: str = ""
    """The id of the access key that owns the buckets without an owner."""

    sealing_keys: tuple[bytes, ...] = ()
    """The cluster keys that decrypt stored secrets and SSE-S3 files. They are unwrapped, because a
    new cluster has a different cluster secret."""

    permissions: Permissions | None = None
    """Revocations and permission timestamps. Only a saved catalog can lack them."""

    segments: tuple[RevocationSegment, ...] = ()
    """The revocations that `permissions` omits, if a cluster has many. Needs format 2."""

    is_merging: bool = False
    """True while listings may lack files, because two stores have merged."""

    migrating: tuple[str, ...] = ()
    """The buckets that `buckets` omits, because their migration is unfinished. It is not saved."""
