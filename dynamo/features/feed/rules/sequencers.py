"""Allocates sequence numbers (`Change.order`) above those of all completed pages.

Members remember the highest number seen in a lookup, and later lookups of the same file reach one
of them. Numbers also track the clock in microseconds, so they survive member restarts.
"""

from collections.abc import Mapping
from statistics import median_low

from dynamo.features.feed.rules.entries import OFFSETS_PER_MS
from dynamo.features.feed.rules.page import MemberNews
from dynamo.kernel.hosts import host_of

RAISE_MAX = 1000 * OFFSETS_PER_MS
"""Limit on how far one page raises the members' sequence number, since cursors can be forged."""


def allocate_sequence_numbers(
    reports: Mapping[str, MemberNews], after: int, count: int
) -> tuple[int, int]:
    """Allocate `count` sequence numbers. Return the first, and the members' new high-water mark.

    The median clock is used, since other nodes would never catch up with a single fast clock.
    """
    clocks_ms = {host_of(name): report.now_ms for name, report in reports.items()}
    high_water_mark = max(
        median_low(clocks_ms.values()) * OFFSETS_PER_MS,
        *(report.order for report in reports.values()),
    )
    first_sequence = max(high_water_mark, after) + 1
    return first_sequence, min(first_sequence + count, high_water_mark + RAISE_MAX)
