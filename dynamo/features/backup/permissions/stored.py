"""Permissions and revocations as a snapshot stores them. These structs are part of the format.

A restore preserves their stamps, so they remain comparable in all later clusters.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

Stamp = Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]

RESTORED = "restored"
"""Name of the document in which an entry has its `EntryOrigin`, or a bucket its `AccessOrigin`."""

PUBLIC = "public"
"""Name of the bucket property among the access settings. The others are documents."""

Settings = dict[str, str]
"""The access settings of a bucket that are not empty, by name."""


class EntryOrigin(msgspec.Struct, frozen=True):
    """The source of a restored entry."""

    births: tuple[int, ...]
    made: int


class EntryState(msgspec.Struct, frozen=True, omit_defaults=True):
    """An access key, a grant, a webhook or a remote, or the tombstone of one."""

    name: str
    """The name of the entry. That of a grant has no bucket id."""

    bucket: str = ""
    """The name of the bucket of a grant, "" for all buckets."""

    bucket_id: bytes = b""
    content: bytes = b""
    is_deleted: bool = False
    created_ms: Stamp = 0
    made: Stamp = 0
    """The stamp of the creation."""

    stamp: Stamp = 0
    """The stamp of the last change."""

    revoked: Stamp = 0
    """The stamp of the last deletion under this name. It revokes everything created before."""

    births: tuple[int, ...] = ()
    """The cluster that created the entry. Empty stands for the one that reports it."""

    restored: Stamp = 0
    """The stamp that a restore gave the entry, 0 if none did."""

    @property
    def is_local(self) -> bool:
        """True if a client made the last change, and not a restore."""
        return self.stamp != self.restored


class AccessOrigin(msgspec.Struct, frozen=True):
    """The source of the access settings of a restored bucket."""

    revision: tuple[int, int] = (0, 0)
    """The latest revision of the settings in the backup, and that in the restored snapshot."""

    is_exact: bool = False
    """True if the settings came from the backup alone, so that newer ones may replace them."""


class BucketAccess(msgspec.Struct, frozen=True, omit_defaults=True):
    """The access settings of a bucket, which may be deleted."""

    name: str
    id: bytes
    created_ms: int
    settings: Settings
    revision: int
    """The stamp of the last change."""

    origin: AccessOrigin | None = None
    is_local: bool = True
    """True if a client made the last change, and not a restore."""


class Permissions(msgspec.Struct, frozen=True):
    """All permissions and revocations that a cluster knows."""

    entries: tuple[EntryState, ...]
    buckets: tuple[BucketAccess, ...]
    former_tokens: tuple[str, ...] = ()
    """The digests of the admin tokens that were replaced, in hexadecimal digits."""

    requires_keys: bool = True
    """False if the node has `access: open`."""

    sources: dict[int, int] = {}
    """By the birth number of a saved cluster, the time of the newest snapshot that a restore into
    this cluster has seen. A folder without it is an outdated copy, and may lack revocations."""


class EntryChange(msgspec.Struct, frozen=True):
    """Store a key, a grant or a tombstone, unless the entry has changed since it was read."""

    wanted: EntryState
    seen: int
    """The stamp that was read, 0 if the entry never existed."""


class AccessChange(msgspec.Struct, frozen=True):
    """Replace the access settings of a bucket, unless they have changed since they were read."""

    wanted: Settings
    seen: Settings
    origin: AccessOrigin
