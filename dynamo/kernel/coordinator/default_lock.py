"""Counts a bucket's default retention from a version's date, even if the clock is behind it."""

from collections.abc import Callable

import msgspec

from dynamo.kernel.model.dates import Dating
from dynamo.kernel.model.isolated_writes import CLOCK_SKEW_MS
from dynamo.kernel.model.record import Version


class DefaultLock(msgspec.Struct, frozen=True):
    """The default retention that an upload was given at `start_ms`."""

    start_ms: int
    apply_from: Callable[[int], Version]
    """Returns the upload with its default retention counted from another time."""


def extend_default_lock(draft: Version, lock: DefaultLock | None, replaced: Dating) -> Version:
    """Return `draft` with a default retention that suits a date up to a second after `replaced`."""
    if lock is None or replaced.date_ms <= lock.start_ms + CLOCK_SKEW_MS:
        return draft
    return msgspec.structs.replace(draft, notes=lock.apply_from(replaced.date_ms + 1000).notes)
