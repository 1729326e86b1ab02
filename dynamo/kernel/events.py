"""Notices: sentences for the log and `/v1/events` about what happens in a cluster.

The functions here tell of data and buckets. `dynamo.kernel.membership.member_notices` tells of
members, and `dynamo.ops` of changes of the ring and of problems.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal

import msgspec

from dynamo.kernel.hosts import host_of
from dynamo.text.phrases import spoken_count, spoken_time

TOGETHER_S = 60.0
"""Seconds in which the processes of a host tell of one thing."""


class Notice(msgspec.Struct, frozen=True):
    """A thing that happened to a node or to its data."""

    kind: str
    """A stable word that clients can rely on, such as `died`."""

    node: str
    """Name of the node that it happened to."""

    text: str
    """A sentence or two for people."""

    cause: str = ""
    """A technical reason, which only the log has."""

    level: Literal["info", "warn", "error"] = "info"
    """Level of the line in the log."""

    own: bool = False
    """True if other nodes cannot know of it unless this node tells them."""

    quiet: bool = False
    """True if only the log needs it."""

    summary: str = ""
    """The sentence for clients if hosts have several processes, many of which tell of one thing.
    The log has the text of each."""


Tell = Callable[[Notice], object]
"""A function that tells people of a notice."""


def tell_nobody(notice: Notice) -> None:
    """Do nothing with a notice."""


class NoticeReport(msgspec.Struct, frozen=True):
    """A notice that a node reports to the others."""

    number: int
    """Position among the reports of one run of the node's process, from 1 on."""

    at: float
    """Time by the node's wall clock, in seconds since the epoch."""

    kind: str
    node: str
    text: str


def hints_delivered(target: str, holder: str, count: int, seconds: float) -> Notice:
    """Tell that a member got the writes that another node kept for it."""
    writes = "the write" if count == 1 else f"the {spoken_count(count, 'write')}"
    text = f"{target} has received {writes} that {holder} kept for it, in {spoken_time(seconds)}."
    summary = f"{host_of(target)} has received writes that {host_of(holder)} kept for it."
    if host_of(target) == host_of(holder):
        return Notice("hints_delivered", host_of(target), text, quiet=True)
    return Notice("hints_delivered", host_of(target), text, own=True, summary=summary)


def copies_repaired(node: str, count: int, seconds: float) -> Notice:
    """Tell that a node has replaced copies that were damaged or missing on its disk."""
    copies = spoken_count(count, "damaged copy", "damaged copies")
    good = "it with a good one" if count == 1 else "them with good ones"
    node = host_of(node)
    text = f"{node} had {copies} on its disk, and has replaced {good} in {spoken_time(seconds)}."
    return Notice("copies_repaired", node, text, own=True)


def bucket_made(bucket: str, node: str) -> Notice:
    """Tell that a client has made a bucket through this node."""
    return Notice("bucket_made", host_of(node), f"The bucket {bucket} was made.", own=True)


def bucket_deleted(bucket: str, node: str) -> Notice:
    """Tell that a client has deleted a bucket through this node."""
    text = f"The bucket {bucket} was deleted with all its files."
    return Notice("bucket_deleted", host_of(node), text, own=True)


def bucket_undeleted(bucket: str, node: str) -> Notice:
    """Report that a client has restored a deleted bucket through this node."""
    text = f"The deleted bucket {bucket} was restored."
    return Notice("bucket_undeleted", host_of(node), text, own=True)


def bucket_purged(bucket: str, node: str, why: str, *, is_forced: bool = False) -> Notice:
    """Report a purge. It `is_forced` if the node has cut the grace period short on its own."""
    text = f"The deleted bucket {bucket} was purged because {why}. It can no longer be restored."
    level: Literal["warn", "info"] = "warn" if is_forced else "info"
    return Notice("bucket_purged", host_of(node), text, level=level, own=True)
