"""The orders of a page. They lie above those of all pages that have ended before.

Each member remembers the highest order that it has seen in a look, and a later look at the same
file asks one of these members. A member that restarts forgets it. So orders also follow the time,
in microseconds, which has passed them by then.
"""

from __future__ import annotations

from collections.abc import Mapping
from statistics import median_low

from dynamo.features.feed.rules.entries import NUMBERS_A_MS
from dynamo.features.feed.rules.page import MemberNews
from dynamo.kernel.hosts import host_of

RAISE_MAX = 1000 * NUMBERS_A_MS
"""The most by which a page raises what members remember. A reader may have made up its position."""


def take_orders(news: Mapping[str, MemberNews], after: int, count: int) -> tuple[int, int]:
    """Return the first of `count` orders above `after`, and the order for members to remember.

    A single clock that is ahead does not count, because no other would ever pass its orders.
    """
    times = {host_of(name): each.now_ms for name, each in news.items()}
    known = max(median_low(times.values()) * NUMBERS_A_MS, *(each.order for each in news.values()))
    first = max(known, after) + 1
    return first, min(first + count, known + RAISE_MAX)
