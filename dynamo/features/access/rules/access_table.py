"""In-memory index of access keys and grants, so that authorization needs no other node."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Literal

import attrs
import msgspec

from dynamo.api.keys import RightName
from dynamo.features.access.rules.entries import (
    ALL_BUCKETS,
    Right,
    StoredKey,
    decode_key,
    key_id_of,
    parse_grant_entry_name,
)
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.formats.entries import FIRST_KEY_ENTRY

Action = Literal["see", "read", "list", "write", "configure"]
"""Coarse action classes. `see` only reveals that a bucket exists. `configure` covers its
properties, its grants and its deletion."""

_RIGHTS_BY_ACTION: dict[Action, tuple[RightName, ...]] = {
    "see": ("read", "write", "owner"),
    "read": ("read", "owner"),
    "list": ("read", "owner"),
    "write": ("write", "owner"),
    "configure": ("owner",),
}
_PUBLIC_LEVELS_BY_ACTION: dict[Action, tuple[str, ...]] = {
    "see": ("list",),
    "read": ("read", "list"),
    "list": ("list",),
}


@attrs.define
class AccessTable:
    keys: dict[str, StoredKey] = attrs.field(factory=dict)
    """Access keys by ID, including expired ones."""

    first_key: str = ""
    """Id of the first key of the cluster, which owns every bucket without an owner."""

    _rights: dict[str, dict[bytes, frozenset[Right]]] = attrs.field(factory=dict)
    """Grants by access key ID and bucket id."""

    def update(self, entry: Bucket) -> None:
        """Apply a bucket table entry. Unknown kinds are ignored; corrupt entries grant nothing."""
        if entry.name == FIRST_KEY_ENTRY:
            self.first_key = entry.properties.entry.decode("ascii", "replace")
            return
        key_id = key_id_of(entry.name)
        if key_id is not None:
            self.keys.pop(key_id, None)
            if entry.exists:
                with suppress(msgspec.MsgspecError):
                    self.keys[key_id] = decode_key(entry.properties.entry)
            return
        right = parse_grant_entry_name(entry.name)
        if right is not None:
            key_grants = self._rights.setdefault(right.key_id, {})
            other_grants = key_grants.pop(right.bucket_id, frozenset()) - {right}
            grants = other_grants | {right} if entry.exists else other_grants
            if grants:
                key_grants[right.bucket_id] = grants
            elif not key_grants:
                del self._rights[right.key_id]

    def allows(self, key_id: str | None, bucket: Bucket, action: Action, key: str = "") -> bool:
        """Return True if ownership or a grant allows `action` on the file or prefix `key`."""
        if key_id is None:
            return False
        if key_id == self.owner_of(bucket):
            return True
        sufficient_rights = _RIGHTS_BY_ACTION[action]
        return any(
            right.right in sufficient_rights and (key.startswith(right.prefix) or action == "see")
            for right in self.list_grants(key_id, bucket)
        )

    def can_write(self, key_id: str, bucket: Bucket) -> bool:
        """Return True if an access key may write to any prefix of a bucket."""
        return key_id == self.owner_of(bucket) or any(
            right.right in _RIGHTS_BY_ACTION["write"] for right in self.list_grants(key_id, bucket)
        )

    def is_public(self, bucket: Bucket, action: Action) -> bool:
        """Return True if the bucket's `public` property allows the action anonymously."""
        return bucket.properties.public in _PUBLIC_LEVELS_BY_ACTION.get(action, ())

    def has_any_grant(self, key_id: str, bucket: Bucket) -> bool:
        """Return True if an access key owns the bucket or has any grant in it."""
        return key_id == self.owner_of(bucket) or bool(self.list_grants(key_id, bucket))

    def list_grants(self, key_id: str, bucket: Bucket) -> tuple[Right, ...]:
        """Return a key's grants for this bucket and for all buckets."""
        key_grants = self._rights.get(key_id, {})
        return *key_grants.get(bucket.bucket_id, ()), *key_grants.get(ALL_BUCKETS, ())

    def with_grant(self, grant: Right) -> AccessTable:
        """Return a table for the decisions on one key, as if it also had this grant."""
        grants = dict(self._rights.get(grant.key_id, {}))
        grants[grant.bucket_id] = grants.get(grant.bucket_id, frozenset()) | {grant}
        return AccessTable(self.keys, self.first_key, {grant.key_id: grants})

    def owner_of(self, bucket: Bucket) -> str:
        """Return the ID of the bucket's owner, defaulting to the cluster's first key, or ""."""
        return bucket.properties.owner or self.first_key

    def count_grants(self, bucket_id: bytes, key_id: str) -> int:
        return len(self._rights.get(key_id, {}).get(bucket_id, ()))

    def rights(self, bucket_id: bytes | None = None, key_id: str | None = None) -> list[Right]:
        """Return sorted grants, optionally filtered by bucket and by access key."""
        selection = self._rights.values() if key_id is None else [self._rights.get(key_id, {})]
        grants: Iterable[Right] = (
            right
            for key_grants in selection
            for rights in (
                key_grants.values() if bucket_id is None else [key_grants.get(bucket_id)]
            )
            for right in rights or ()
        )
        return sorted(
            grants, key=lambda grant: (grant.bucket_id, grant.key_id, grant.prefix, grant.right)
        )
