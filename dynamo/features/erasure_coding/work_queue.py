"""The in-memory queue of an erasure coding task."""

from collections import Counter
from heapq import heapify, heappop, heappush
from itertools import count
from math import inf

import attrs

BATCH = 32

WorkItem = tuple[bytes, bytes]
"""A unit of work: a bucket id, and a record key or fragment row key."""


@attrs.define(eq=False, repr=False)
class WorkQueue:
    """A priority queue of distinct items, ordered by due time."""

    due_times: dict[WorkItem, float] = attrs.field(factory=dict)
    counts: Counter[bytes] = attrs.field(factory=Counter)
    """The number of items of each bucket."""

    _heap: list[tuple[float, int, WorkItem]] = attrs.field(factory=list)
    _sequence: count[int] = attrs.field(factory=count)

    def add(self, item: WorkItem, due_at: float) -> None:
        """Add an item. If it is already queued, the earlier due time applies."""
        if due_at < self.due_times.get(item, inf):
            self.counts[item[0]] += item not in self.due_times
            self.due_times[item] = due_at
            heappush(self._heap, (due_at, next(self._sequence), item))
        if len(self._heap) > 2 * len(self.due_times) + BATCH:
            self._heap = [
                heap_entry
                for heap_entry in self._heap
                if self.due_times.get(heap_entry[2]) == heap_entry[0]
            ]
            heapify(self._heap)

    def discard(self, item: WorkItem) -> None:
        if self.due_times.pop(item, None) is not None:
            self.counts[item[0]] -= 1
            if not self.counts[item[0]]:
                del self.counts[item[0]]

    def peek_due(self, now: float) -> WorkItem | None:
        """Return the item that has been due longest, or None."""
        while self._heap and self.due_times.get(self._heap[0][2]) != self._heap[0][0]:
            heappop(self._heap)
        return self._heap[0][2] if self._heap and self._heap[0][0] <= now else None

    def pop_due(self, now: float) -> dict[bytes, list[bytes]]:
        """Remove up to `BATCH` items that are due, and return them by bucket."""
        keys_by_bucket: dict[bytes, list[bytes]] = {}
        for _ in range(BATCH):
            if (item := self.peek_due(now)) is None:
                break
            self.discard(item)
            keys_by_bucket.setdefault(item[0], []).append(item[1])
        return keys_by_bucket
