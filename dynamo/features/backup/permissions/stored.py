"""The on-disk format of permissions and revocations in a snapshot.

A restore preserves their timestamps, so they remain comparable in all later clusters.
"""

from typing import Annotated

import msgspec

Stamp = Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]

RESTORED = "restored"
"""Configuration key that holds an entry's `EntryOrigin` or a bucket's `AccessOrigin`."""

PUBLIC = "public"
"""The only access setting that is a bucket property rather than a configuration entry."""

Settings = dict[str, str]
"""The access settings of a bucket that are not empty, by name."""


class EntryOrigin(msgspec.Struct, frozen=True):
    """The cluster and timestamp at which a restored access key or grant was first created."""

    births: tuple[int, ...]
    made: int


class EntryState(msgspec.Struct, frozen=True, omit_defaults=True):
    """An access key, grant, issuer, trust rule, webhook or remote, or the tombstone of one."""

    name: str
    """The entry's name, with the bucket id removed for grants."""

    bucket: str = ""
    """The name of the bucket of a grant, "" for all buckets."""

    bucket_id: bytes = b""
    content: bytes = b""
    is_deleted: bool = False
    created_ms: Stamp = 0
    made: Stamp = 0
    """Creation timestamp."""

    stamp: Stamp = 0
    """Timestamp of the last change."""

    revoked: Stamp = 0
    """Timestamp of the last deletion under this name. It revokes everything created earlier."""

    births: tuple[int, ...] = ()
    """Lineage ids of the cluster that created the entry. Empty means the reporting cluster."""

    restored: Stamp = 0
    """The entry's timestamp as written by the last restore, or 0 if it was never restored."""

    @property
    def is_local(self) -> bool:
        """True if a client made the last change, and not a restore."""
        return self.stamp != self.restored


class AccessOrigin(msgspec.Struct, frozen=True):
    """The source of the access settings of a restored bucket."""

    revision: tuple[int, int] = (0, 0)
    """Timestamps of the settings: (latest in the whole backup, in the restored snapshot)."""

    is_exact: bool = False
    """True if the settings came from the backup alone, so that newer ones may replace them."""


class BucketAccess(msgspec.Struct, frozen=True, omit_defaults=True):
    """The access settings of a live or deleted bucket."""

    name: str
    id: bytes
    created_ms: int
    settings: Settings
    revision: int
    """Timestamp of the last change."""

    origin: AccessOrigin | None = None
    is_local: bool = True
    """True if a client made the last change, and not a restore."""


class Permissions(msgspec.Struct, frozen=True):
    """All permissions and revocations recorded in a cluster."""

    entries: tuple[EntryState, ...]
    buckets: tuple[BucketAccess, ...]
    former_tokens: tuple[str, ...] = ()
    """The digests of the admin tokens that were replaced, in hexadecimal digits."""

    requires_keys: bool = True
    """False if the node has `access: open`."""

    sources: dict[int, int] = {}
    """The newest snapshot time that any restore has seen, by source cluster lineage id. A backup
    without that snapshot is an outdated copy, and may lack revocations."""

    logouts: dict[str, int] = {}
    """The time of each person's latest logout in milliseconds, by the hash that names its entry."""


class EntryChange(msgspec.Struct, frozen=True):
    """Store an entry or its tombstone, unless it has changed since it was read."""

    wanted: EntryState
    seen: int
    """The timestamp that was read, or 0 if the entry never existed."""


class AccessChange(msgspec.Struct, frozen=True):
    """Replace the access settings of a bucket, unless they have changed since they were read."""

    wanted: Settings
    seen: Settings
    origin: AccessOrigin
