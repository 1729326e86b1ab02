"""Decides which snapshots have expired, and whether pruning them needs confirmation.

The safety check considers how much would be deleted, regardless of the cause.
"""

from collections.abc import Collection, Mapping, Sequence
from itertools import pairwise
from statistics import median_low
from typing import NamedTuple

from dynamo.text.phrases import format_count, format_seconds, format_size

BATCHES = 30
"""Maximum number of automatic prunes per retention period, since each scans all blobs."""

LATE_RUNS = 3
LATE_SHARE = 0.2
"""Tolerated pruning delay, in typical backup intervals or as a fraction of the retention."""

TURNOVER_FACTOR = 4
"""Pruning needs confirmation if a snapshot's unique data is this many times the usual maximum."""


class SnapshotUsage(NamedTuple):
    """The amount of data in a snapshot."""

    files: int
    size: int
    """The bytes of file content."""

    last_copy_size: int
    """The bytes of file content that no later snapshot has."""

    excluded: frozenset[str] = frozenset()
    """The buckets that the figures leave out on purpose."""


def find_expired_snapshots(
    times: Sequence[int], keep_ms: int, now_ms: int, incomplete: Collection[int] = ()
) -> dict[int, int]:
    """Return the expiry time of each expired snapshot, oldest first. `times` must be sorted.

    Retention starts when a snapshot is superseded, so the first run after a long pause keeps the
    last snapshot from before it. Only a complete snapshot supersedes a complete one.
    """
    successors = {old: new for old, new in pairwise(times) if old in incomplete}
    successors.update(pairwise(time_ms for time_ms in times if time_ms not in incomplete))
    expiries = ((old, new + keep_ms) for old, new in sorted(successors.items()))
    return {old: expiry for old, expiry in expiries if expiry <= now_ms}


def is_prune_due(expired: Mapping[int, int], keep_ms: int, now_ms: int) -> bool:
    """Return True if a snapshot expired long enough ago to justify a scan of all blobs."""
    return any(now_ms - expiry >= keep_ms // BATCHES for expiry in expired.values())


def explain_unusual_timing(
    times: Sequence[int], expired: Mapping[int, int], keep_ms: int, now_ms: int
) -> str:
    """Explain why pruning would delete unusually many snapshots, or return ""."""
    interval_ms = median_low(new - old for old, new in pairwise(times))
    share = LATE_SHARE if len(expired) > 1 else 1
    late_ms = now_ms - min(expired.values())
    if late_ms > keep_ms // BATCHES + max(LATE_RUNS * interval_ms, share * keep_ms):
        return (
            f"The oldest snapshot expired {format_seconds(late_ms / 1000)} ago, so backups have "
            "paused or the clock has jumped."
        )
    # Later snapshots do not count. Otherwise repeating the command would get past the guard.
    last_expiry = max(expired.values())
    remaining_count = sum(time_ms not in expired and time_ms < last_expiry for time_ms in times)
    return "That is most of the history." if len(expired) > 2 * remaining_count else ""


def explain_unusual_loss(
    expired: Sequence[SnapshotUsage], retained: Sequence[SnapshotUsage]
) -> str:
    """Explain why pruning would delete unusually much data, or return "". `retained` is newest
    first."""
    for usage in expired:
        # A snapshot is not smaller through a loss if it only excludes more.
        peers = [peer for peer in retained if peer.excluded == usage.excluded] or retained
        files = max(peers[0].files, median_low(peer.files for peer in peers))
        size = max(peers[0].size, median_low(peer.size for peer in peers))
        turnover = max((peer.last_copy_size for peer in peers[1:]), default=0)
        has_shrunk = usage.files > 2 * files or usage.size > 2 * size
        if has_shrunk or usage.last_copy_size > max(usage.size / 2, TURNOVER_FACTOR * turnover):
            return (
                f"One snapshot has {format_count(usage.files, 'file')} "
                f"({format_size(usage.size)}), most of which has since been deleted or replaced "
                "in the cluster. This may be the last copy."
            )
    return ""
