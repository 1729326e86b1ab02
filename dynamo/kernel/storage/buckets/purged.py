"""Tells which bucket ids belong to purged generations, whose records are freed and refused."""

from collections import Counter
from collections.abc import Container

import attrs

from dynamo.errors import Corrupt
from dynamo.kernel.storage.buckets import index
from dynamo.kernel.storage.disk.engine import Engine, View


@attrs.define(eq=False, repr=False)
class PurgedBucketIndex:
    """The ids of purged buckets. The commit thread reads them while the reactor changes them."""

    _engine: Engine
    _stored_ids: Container[bytes]
    """The ids of the live and retained buckets. A purge takes effect when the id leaves them."""

    unindexed: dict[bytes, str] | None = attrs.field(factory=dict)
    """All names by bucket id while the store has no valid index, and otherwise None."""

    uncleaned: dict[bytes, str] = attrs.field(factory=dict)
    """The names of those that may still have records on this node, by bucket id."""

    _uncleaned_names: Counter[str] = attrs.field(factory=Counter)

    def includes(self, bucket_id: bytes, view: View | None = None) -> bool:
        """Return True for a purged bucket. A job passes its transaction as `view`."""
        if (names := self.unindexed) is not None:
            return bucket_id in names
        if bucket_id in self._stored_ids:
            return False
        return index.is_purged(view or self._engine.view(), bucket_id)

    __contains__ = includes

    def get(self, bucket_id: bytes, view: View | None = None) -> str | None:
        """Return the name of a purged bucket, and None for any other id."""
        if (names := self.unindexed) is not None:
            return names.get(bucket_id)
        if bucket_id in self._stored_ids:
            return None
        try:
            return index.read_purged_name(view or self._engine.view(), bucket_id)
        except Corrupt:
            return self.uncleaned.get(bucket_id, bucket_id.hex())

    def add(self, bucket_id: bytes, name: str, *, may_have_records: bool) -> None:
        if self.unindexed is not None:
            self.unindexed[bucket_id] = name
        if may_have_records and bucket_id not in self.uncleaned:
            self.uncleaned[bucket_id] = name
            self._uncleaned_names[name] += 1

    def discard(self, bucket_id: bytes) -> None:
        if self.unindexed is not None:
            self.unindexed.pop(bucket_id, None)
        self.mark_cleaned(bucket_id)

    def mark_cleaned(self, bucket_id: bytes) -> None:
        if (name := self.uncleaned.pop(bucket_id, None)) is not None:
            self._uncleaned_names[name] -= 1
            if not self._uncleaned_names[name]:
                del self._uncleaned_names[name]

    def has_uncleaned(self, name: str) -> bool:
        """Return True if a purged generation of this name may still have records."""
        return name in self._uncleaned_names
