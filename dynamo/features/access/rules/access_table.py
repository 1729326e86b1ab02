"""The access keys and rights that a node knows. It checks clients by them without asking others."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

import attrs
import msgspec

from dynamo.features.access.rules.entries import (
    ALL_BUCKETS,
    FIRST,
    Right,
    RightName,
    StoredKey,
    decode_key,
    key_id_of,
    right_of,
)
from dynamo.kernel.model.bucket import Bucket

Action = Literal["see", "read", "list", "write", "configure"]
"""Kinds of use of a bucket. `see` asks for no more than that the bucket exists.
`configure` covers its properties, its rights and its end."""

_NEEDED: dict[Action, tuple[RightName, ...]] = {
    "see": ("read", "write", "owner"),
    "read": ("read", "owner"),
    "list": ("read", "owner"),
    "write": ("write", "owner"),
    "configure": ("owner",),
}
_PUBLIC: dict[Action, tuple[str, ...]] = {
    "see": ("list",),
    "read": ("read", "list"),
    "list": ("list",),
}


@attrs.define
class AccessTable:
    """The keys and rights of a cluster."""

    keys: dict[str, StoredKey] = attrs.field(factory=dict)
    """The keys that exist, by id. Expired ones are among them."""

    first_key: str = ""
    """Id of the first key of the cluster, which owns every bucket without an owner."""

    _rights: dict[tuple[bytes, str], frozenset[Right]] = attrs.field(factory=dict)
    """The rights that exist, by bucket id and key id."""

    def update(self, entry: Bucket) -> None:
        """Take over the latest state of an entry. Entries of an unknown kind are ignored.

        An entry that cannot be decoded gives no access.
        """
        if entry.name == FIRST:
            self.first_key = entry.properties.entry.decode("ascii", "replace")
            return
        key_id = key_id_of(entry.name)
        if key_id is not None:
            self.keys.pop(key_id, None)
            if entry.is_there:
                try:
                    self.keys[key_id] = decode_key(entry.properties.entry)
                except msgspec.MsgspecError:
                    return
            return
        right = right_of(entry.name)
        if right is not None:
            place = (right.bucket_id, right.key_id)
            others = self._rights.pop(place, frozenset()) - {right}
            held = others | {right} if entry.is_there else others
            if held:
                self._rights[place] = held

    def has_right(self, key_id: str | None, bucket: Bucket, action: Action, key: str = "") -> bool:
        """Return True if a key has a right to do this with the file `key`, or with files so named.

        `key_id` is the key that the client has proved, None if it has none.
        """
        if key_id is None:
            return False
        if key_id == self.owner_of(bucket):
            return True
        needed = _NEEDED[action]
        return any(
            right.right in needed and (key.startswith(right.prefix) or action == "see")
            for right in self._held(key_id, bucket)
        )

    def can_write(self, key_id: str, bucket: Bucket) -> bool:
        """Return True if a key has a right to store files in a bucket, also if it is only some."""
        return key_id == self.owner_of(bucket) or any(
            right.right in _NEEDED["write"] for right in self._held(key_id, bucket)
        )

    def is_public(self, bucket: Bucket, action: Action) -> bool:
        """Return True if the bucket's property `public` lets everybody do this."""
        return bucket.properties.public in _PUBLIC.get(action, ())

    def has_any_right(self, key_id: str, bucket: Bucket) -> bool:
        """Return True if the key has a right in the bucket, also if it is only for some files."""
        return key_id == self.owner_of(bucket) or bool(self._held(key_id, bucket))

    def _held(self, key_id: str, bucket: Bucket) -> tuple[Right, ...]:
        """Return the rights of a key that count in a bucket."""
        rights = self._rights
        return *rights.get((bucket.bucket_id, key_id), ()), *rights.get((ALL_BUCKETS, key_id), ())

    def owner_of(self, bucket: Bucket) -> str:
        """Return the id of the key that owns a bucket, "" if the bucket belongs to nobody.

        A bucket that was made without a key belongs to the first key of the cluster.
        """
        return bucket.properties.owner or self.first_key

    def count_rights(self, bucket_id: bytes, key_id: str) -> int:
        """Return how many rights a key has in a bucket."""
        return len(self._rights.get((bucket_id, key_id), ()))

    def rights(self, bucket_id: bytes | None = None, key_id: str | None = None) -> list[Right]:
        """Return the rights of a bucket, of a key, or all, sorted. None stands for any."""
        found: Iterable[Right] = (
            right
            for (place, holder), rights in self._rights.items()
            if bucket_id in (None, place) and key_id in (None, holder)
            for right in rights
        )
        return sorted(found, key=lambda r: (r.bucket_id, r.key_id, r.prefix, r.right))
