"""Allocates sequence numbers (`Change.order`) above those of all completed pages.

Members remember the highest number seen in a lookup, and later lookups of the same file reach one
of them. Numbers also track the clock in microseconds, so they survive member restarts.
"""

from __future__ import annotations

from collections.abc import Mapping
from statistics import median_low

from dynamo.features.feed.rules.entries import NUMBERS_A_MS
from dynamo.features.feed.rules.page import MemberNews
from dynamo.kernel.hosts import host_of

RAISE_MAX = 1000 * NUMBERS_A_MS
"""Limit on how far one page raises the members' sequence number, since cursors can be forged."""


def allocate_sequence_numbers(
    news: Mapping[str, MemberNews], after: int, count: int
) -> tuple[int, int]:
    """Allocate `count` sequence numbers. Return the first, and the members' new high-water mark.

    The median clock is used, since other nodes would never catch up with a single fast clock.
    """
    times = {host_of(name): each.now_ms for name, each in news.items()}
    known = max(median_low(times.values()) * NUMBERS_A_MS, *(each.order for each in news.values()))
    first = max(known, after) + 1
    return first, min(first + count, known + RAISE_MAX)
