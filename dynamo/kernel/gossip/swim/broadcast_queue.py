"""The priority queue of updates awaiting dissemination (SWIM §4.1).

It holds only the latest update per member. Updates are ordered by fewest transmissions, then
largest size that fits, then newest, and are dropped after `limit` transmissions.
"""

import heapq
import math

from dynamo.kernel.gossip.swim.member import Update
from dynamo.kernel.gossip.swim.messages import encoded_size

QUEUE_MAX = 4096
"""Queue capacity. On overflow, the most transmitted updates are left to full state exchanges."""

MISFITS_MAX = 8
"""Number of updates that may fail to fit before the packet counts as full."""

_Key = tuple[bool, int, int, int, str]
"""Sort key, lowest first: (not urgent, transmissions, -size, -serial number, member name)."""


def retransmit_limit(multiplier: int, members: int) -> int:
    """Return how often each member sends an update: multiplier * ceil(log10(n + 1))."""
    return multiplier * math.ceil(math.log10(members + 1))


class BroadcastQueue:
    """The updates that wait to be sent, at most one for each member."""

    def __init__(self, limit: int = QUEUE_MAX) -> None:
        self._limit = limit
        self._items: dict[str, tuple[_Key, Update]] = {}
        self._heap: list[_Key] = []
        self._serial = 0
        self.dropped = 0
        """Number of updates that were dropped because the queue was full."""

    def __len__(self) -> int:
        return len(self._items)

    def __contains__(self, name: str) -> bool:
        return name in self._items

    def add(self, update: Update, *, urgent: bool = False) -> None:
        """Queue an update, replacing any for the same member. `urgent` gives it top priority."""
        name = update.member.name
        if name not in self._items and len(self._items) >= self._limit:
            self._evict_batch()
        self._serial += 1
        self._put((not urgent, 0, -encoded_size(update), -self._serial, name), update)

    def forget(self, name: str) -> None:
        self._items.pop(name, None)

    def clear(self) -> None:
        self._items.clear()
        self._heap.clear()

    def take(self, free_bytes: int, limit: int) -> list[Update]:
        """Return the next updates that fit into `free_bytes`, and count their transmission."""
        selected: list[tuple[_Key, Update]] = []
        misfits: list[_Key] = []
        while self._heap and len(misfits) < MISFITS_MAX:
            key = heapq.heappop(self._heap)
            queued = self._items.get(key[4])
            # `add` and `forget` leave outdated keys in the heap. They are dropped here.
            if queued is None or queued[0] != key:
                continue
            if -key[2] > free_bytes:
                misfits.append(key)
                continue
            free_bytes += key[2]
            selected.append(queued)
        for key in misfits:
            heapq.heappush(self._heap, key)
        for key, update in selected:
            self._record_transmission(key, update, limit)
        return [update for _, update in selected]

    def _record_transmission(self, key: _Key, update: Update, limit: int) -> None:
        is_routine, transmissions, negative_size, negative_serial, name = key
        if transmissions + 1 >= limit:
            del self._items[name]
        else:
            self._put((is_routine, transmissions + 1, negative_size, negative_serial, name), update)

    def _put(self, key: _Key, update: Update) -> None:
        self._items[key[4]] = (key, update)
        heapq.heappush(self._heap, key)
        if len(self._heap) > 2 * len(self._items) + 64:
            self._heap = sorted(queued_key for queued_key, _ in self._items.values())

    def _evict_batch(self) -> None:
        """Evict the most transmitted sixteenth of the queue. Batching amortizes the sort."""
        by_priority = sorted(self._items.values(), key=lambda item: item[0][:2])
        count = max(1, self._limit // 16)
        for key, _ in by_priority[-count:]:
            del self._items[key[4]]
        self.dropped += count
