"""An in-memory cache of the key ranges in which this node has only dead keys.

Listings fill it (`dynamo.kernel.replica.dead_range_search`), and commits cut changed keys out of it
before they are acknowledged. A range (`after`, `last_key`] excludes its first bound, as scans do.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

import attrs

from dynamo.common.bounds import BoundedMap
from dynamo.kernel.model.dead_keys import DeadRule
from dynamo.kernel.model.folders import AFTER_COLOCATED, position_before
from dynamo.kernel.storage.records.hooks import RecordChange

RANGES_MAX = 2048
"""Ranges cached per bucket and rule. One page of a listing crosses at most about 1,000."""

TOTAL_RANGES_MAX = 8 * RANGES_MAX


@attrs.define
class KeyRangeSet:
    """A set of at most `RANGES_MAX` disjoint key ranges."""

    _bounds: list[bytes] = attrs.field(factory=list)
    """The two bounds of each range, in ascending order."""

    def __len__(self) -> int:
        return len(self._bounds) // 2

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        return zip(self._bounds[::2], self._bounds[1::2], strict=True)

    def skip(self, after: bytes) -> bytes:
        """Return the end of the range that directly follows `after`, or `after` if none does."""
        index = bisect_right(self._bounds, after)
        return self._bounds[index] if index % 2 else after

    def add(self, after: bytes, last_key: bytes) -> None:
        """Add a range, joining it with its neighbors. A full set drops its most distant range."""
        low = bisect_left(self._bounds, after)
        high = bisect_right(self._bounds, last_key)
        self._bounds[low:high] = ([] if low % 2 else [after]) + ([] if high % 2 else [last_key])
        if len(self) > RANGES_MAX:
            self._bounds = self._bounds[2:] if low > RANGES_MAX else self._bounds[:-2]

    def remove(self, after: bytes, last_key: bytes) -> None:
        """Remove a range. If that splits one in a full set, only its first part remains."""
        low = bisect_left(self._bounds, after)
        high = bisect_right(self._bounds, last_key)
        self._bounds[low:high] = ([after] if low % 2 else []) + ([last_key] if high % 2 else [])
        if len(self) > RANGES_MAX:
            del self._bounds[low + 1 : low + 3]


class DeadRangeCache:
    """The known dead ranges of recently used buckets. Only one thread may use it."""

    def __init__(self) -> None:
        self._buckets = BoundedMap[bytes, dict[DeadRule, KeyRangeSet]](
            TOTAL_RANGES_MAX, lambda _, rules: 1 + sum(map(len, rules.values()))
        )
        """An entry is taken out while it changes, because its weight changes too."""
        self._tracked: dict[object, tuple[bytes, DeadRule, KeyRangeSet]] = {}
        """The bucket, rule and result of each running `track_unchanged`."""

    def skip(self, bucket_id: bytes, rule: DeadRule, after: bytes) -> bytes:
        """Return the position up to which the keys after `after` are known to be dead."""
        rules = self._buckets.touch(bucket_id)
        return rules[rule].skip(after) if rules and rule in rules else after

    def add(self, bucket_id: bytes, rule: DeadRule, after: bytes, last_key: bytes) -> None:
        """Remember a range that was read in this turn of the reactor, or has not changed since."""
        if after < last_key:
            rules = self._buckets.pop(bucket_id, {})
            rules.setdefault(rule, KeyRangeSet()).add(after, last_key)
            self._buckets[bucket_id] = rules

    @contextmanager
    def track_unchanged(
        self, bucket_id: bytes, rule: DeadRule, after: bytes, last_key: bytes
    ) -> Iterator[KeyRangeSet]:
        """Yield a range from which commits cut their changes, while another thread reads it."""
        ranges = KeyRangeSet([after, last_key] if after < last_key else [])
        token = object()
        self._tracked[token] = bucket_id, rule, ranges
        try:
            yield ranges
        finally:
            del self._tracked[token]

    def invalidate(self, changes: Iterable[RecordChange]) -> None:
        """Cut changed records, and their files, out of the ranges."""
        for bucket_id, key, old, new in changes:
            is_cached = self._buckets.touch(bucket_id) is not None
            if not (is_cached or self._tracked):
                continue
            if old is not None and old.is_tombstone() and not new.siblings():
                continue  # Purging revives nothing, and would split a range at each of its keys.
            for tracked_id, rule, ranges in self._tracked.values():
                if tracked_id == bucket_id:
                    _remove_key(ranges, rule, key)
            if is_cached:
                rules = self._buckets.pop(bucket_id)
                for rule, ranges in rules.items():
                    _remove_key(ranges, rule, key)
                self._buckets[bucket_id] = rules


def _remove_key(ranges: KeyRangeSet, rule: DeadRule, key: bytes) -> None:
    """Cut a record out of the ranges, or its whole file if the rule applies to files."""
    if rule is DeadRule.TOMBSTONE:
        ranges.remove(position_before(key), key)
    else:
        file_key = key.partition(b"\0")[0]
        ranges.remove(position_before(file_key), file_key + AFTER_COLOCATED)
