"""Cluster events for the log and `/v1/events`.

This module builds data and bucket events. Membership events come from
`dynamo.kernel.membership.member_notices`, ring changes and health problems from `dynamo.ops`.
"""

from collections.abc import Callable, Sequence
from typing import Literal

import msgspec

from dynamo.kernel.hosts import host_of
from dynamo.text.phrases import format_count, format_seconds

DEDUPLICATION_S = 60.0
"""Window in which identical events from one host's processes are deduplicated."""

BUCKETS_MAX = 100
"""The number of buckets that one event names."""


class Notice(msgspec.Struct, frozen=True):
    """A cluster event that concerns one node or its data."""

    kind: str
    """Stable event type, such as `died`."""

    node: str

    text: str

    cause: str = ""
    """Technical detail, shown in the log only."""

    level: Literal["info", "warn", "error"] = "info"

    own: bool = False
    """True if only this node can observe the event, so it must report it to its peers."""

    quiet: bool = False
    """True if the event is logged but not published to clients."""

    summary: str = ""
    """Host-level text that clients see instead of `text` if hosts run several processes."""


Notify = Callable[[Notice], object]


class NoticeReport(msgspec.Struct, frozen=True):
    """An event as it is published to peers."""

    number: int
    """Sequence number, starting at 1 in each process."""

    at: float
    """Unix time on the reporting node."""

    kind: str
    node: str
    text: str


def hints_delivered(target: str, holder: str, count: int, seconds: float) -> Notice:
    hints = format_count(count, "hint")
    message = f"{target} has received {hints} from {holder} in {format_seconds(seconds)}."
    summary = f"{host_of(target)} has received hints from {host_of(holder)}."
    if host_of(target) == host_of(holder):
        return Notice("hints_delivered", host_of(target), message, quiet=True)
    return Notice("hints_delivered", host_of(target), message, own=True, summary=summary)


def copies_repaired(node: str, count: int, seconds: float) -> Notice:
    copies = format_count(count, "corrupt replica")
    node = host_of(node)
    message = f"{node} has repaired {copies} on its disk in {format_seconds(seconds)}."
    return Notice("copies_repaired", node, message, own=True)


def sole_replicas_lost(node: str, buckets: Sequence[str], *, is_removed: bool) -> Notice:
    """Build the warning that a member's disk is gone. `buckets` have one replica."""
    node = host_of(node)
    event = "A disk of {} was removed while down" if is_removed else "{} has a new, empty disk"
    others = f" and {len(buckets) - BUCKETS_MAX} others" if len(buckets) > BUCKETS_MAX else ""
    message = (
        f"{event.format(node)}. Any files that the old disk had in these buckets had no other "
        f"replica, and are no longer listed: {', '.join(buckets[:BUCKETS_MAX])}{others}. Keep "
        "that disk if it still works, or restore the files from a backup."
    )
    return Notice(
        "sole_replicas_lost", node, message, level="warn", own=not is_removed, summary=message
    )


def bucket_made(bucket: str, node: str) -> Notice:
    return Notice("bucket_made", host_of(node), f"The bucket {bucket} was created.", own=True)


def bucket_deleted(bucket: str, node: str) -> Notice:
    message = f"The bucket {bucket} was deleted with all its files."
    return Notice("bucket_deleted", host_of(node), message, own=True)


def bucket_undeleted(bucket: str, node: str) -> Notice:
    message = f"The deleted bucket {bucket} was restored."
    return Notice("bucket_undeleted", host_of(node), message, own=True)


def bucket_purged(bucket: str, node: str, reason: str, *, is_forced: bool = False) -> Notice:
    """Build the purge event. `is_forced` means that the node ended the grace period early."""
    message = (
        f"The deleted bucket {bucket} was purged because {reason}. It can no longer be restored."
    )
    level: Literal["warn", "info"] = "warn" if is_forced else "info"
    return Notice("bucket_purged", host_of(node), message, level=level, own=True)


def purged_bucket_set_aside(bucket: str, node: str) -> Notice:
    node = host_of(node)
    message = (
        f"The bucket {bucket} was purged before snapshots were restored, and a node that was not "
        f"restored has spread that purge. {node} has set its files of the bucket aside. To get "
        f"them back, create the bucket if it is missing, and run `dynamo aside restore {node}`."
    )
    return Notice("bucket_set_aside", node, message, level="warn", own=True, summary=message)
