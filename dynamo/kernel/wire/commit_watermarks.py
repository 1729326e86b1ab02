"""Detect that a node's disk was restored to an earlier state.

A data directory numbers its commits. Each message of a node says after which commit it was sent.
Peers remember the highest number for each start of the node's process, and tell the node when it
starts again. If its directory is at a lower commit than that, the directory was rolled back to a
snapshot or a backup. The same holds if the node has run on another directory since, for example
because its disk was not mounted.

Such a node must not continue with the counters on its disk, because it would give out dots a second
time (riak_kv issue 679). It also no longer holds all writes that it acknowledged.
"""

from __future__ import annotations

from collections.abc import Iterable

import attrs
import msgspec

BOOTS_MAX = 4
"""Process starts that are remembered for each member. The oldest is forgotten first."""


class MessageOrigin(msgspec.Struct, frozen=True, array_like=True):
    """The sender of a message, and the state of its disk at that time."""

    name: str
    directory: int
    """Random id of the data directory."""

    boot: str
    """Random id of the process."""

    commit: int
    """Number of the last commit. All dots in the message were on disk by then."""

    incarnation: int = 0
    """Incarnation of the member, which rises with each start."""

    number: int = 0
    """Number of the message within the incarnation (`dynamo.kernel.quorum.barriers`)."""

    layout: int = 0
    """Version of the layout that the member uses."""


@attrs.define
class CommitWatermarks:
    """The highest commit that was seen from each member."""

    by_name: dict[str, dict[str, MessageOrigin]] = attrs.field(factory=dict)
    """For each member, the message with the highest commit from each of its starts, the latest
    start last."""

    news: dict[str, MessageOrigin] = attrs.field(factory=dict)
    """For each member, the newest message that is not stored on disk yet. The code that stores it
    removes it here."""

    def record_message(self, origin: MessageOrigin) -> None:
        """Note that a message from this origin has arrived."""
        boots = self.by_name.setdefault(origin.name, {})
        seen = boots.get(origin.boot)
        if seen is None:
            boots[origin.boot] = self.news[origin.name] = origin
            if len(boots) > BOOTS_MAX:
                del boots[next(iter(boots))]
        elif origin.commit > seen.commit:
            boots[origin.boot] = self.news[origin.name] = origin

    def seen_of(self, name: str) -> tuple[MessageOrigin, ...]:
        """Return what was seen of a member, for the answer to its hello."""
        return tuple(self.by_name.get(name, {}).values())


def was_rolled_back(mine: MessageOrigin, seen: Iterable[MessageOrigin]) -> bool:
    """Return True if peers saw the node in a later state before this process started.

    `mine` has the commit and the incarnation with which this process opened the directory.
    """
    return any(other.boot != mine.boot and _is_later(other, mine) for other in seen)


def _is_later(other: MessageOrigin, mine: MessageOrigin) -> bool:
    if other.directory == mine.directory:
        return other.commit > mine.commit
    # A new directory has incarnation 0, and then claims a higher one than the one before it had.
    return other.incarnation > mine.incarnation > 0
