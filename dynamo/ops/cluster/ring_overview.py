"""Choose the partitions that are shown to people, because a ring may have too many to show all."""

from __future__ import annotations

from collections.abc import Iterator

from dynamo.kernel.ring.ring import Ring

ROWS_MAX = 1024


def partitions_to_show(
    ring: Ring, coming: Ring | None, away: frozenset[str], rows_max: int = ROWS_MAX
) -> Iterator[int]:
    """Yield one partition for each row of an overview, in order. `rows_max` is a power of two.

    If there are more partitions than rows, each row stands for equally many neighbours. It shows
    the one with the most owners `away`. Among equals it shows the one that the change to the
    `coming` ring gives the most new owners.
    """
    size = max(1, ring.partitions // rows_max)
    if size == 1 or (not away and coming is None):
        yield from range(0, ring.partitions, size)
        return

    def urgency(partition: int) -> tuple[int, int]:
        owners = ring.owners(partition, ring.copies)
        missing = 0 if away.isdisjoint(owners) else len(away.intersection(owners))
        if coming is None:
            return missing, 0
        return missing, len(set(coming.owners(partition, coming.copies)).difference(owners))

    for first in range(0, ring.partitions, size):
        yield max(range(first, first + size), key=urgency)
