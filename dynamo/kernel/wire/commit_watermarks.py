"""Detects that a node's disk was rolled back to a snapshot or backup.

Every message carries its sender's last commit number. Peers remember the highest number per process
start and report it when the node restarts. A data directory at a lower commit was rolled back. The
same applies if the node has since run on another directory, as with an unmounted disk.

Such a node must not resume its stored counters, because it would reissue dots (riak_kv issue 679).
It has also lost acknowledged writes.
"""

from collections import Counter
from collections.abc import Iterable
from itertools import takewhile

import attrs
import msgspec

from dynamo.kernel.wire.standing import Standing

BOOTS_MAX = 4
"""Process starts that are remembered for each member. The oldest is forgotten first."""


class MessageOrigin(msgspec.Struct, frozen=True, array_like=True):
    """The sender header of a peer message: who sent it, and at which commit."""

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
    """Sequence number within the incarnation, used for fencing
    (`dynamo.kernel.quorum.barriers`)."""

    layout: int = 0
    """Version of the layout that the member uses."""

    standing: Standing | None = None
    """None in a watermark that was stored without it."""

    has_sole_tombstones: bool = True
    """False if the member has no tombstone in a bucket with one replica."""


@attrs.define
class CommitWatermarkTracker:
    """The highest commit that was seen from each member."""

    by_name: dict[str, dict[str, MessageOrigin]] = attrs.field(factory=dict)
    """The header with the highest commit, per member and process start (most recent start last)."""

    unsaved: dict[str, MessageOrigin] = attrs.field(factory=dict)
    """Each member's newest watermark that is not yet persisted. The writer removes the entry."""

    resets: Counter[str] = attrs.field(factory=Counter)
    """How often each member has come back with another directory, or at an earlier commit."""

    def record_message(self, origin: MessageOrigin) -> None:
        boots = self.by_name.setdefault(origin.name, {})
        watermark = boots.get(origin.boot)
        if watermark is None:
            last = next(reversed(boots.values()), origin)
            if last.directory != origin.directory or last.commit > origin.commit:
                self.resets[origin.name] += 1
            boots[origin.boot] = self.unsaved[origin.name] = origin
            if len(boots) > BOOTS_MAX:
                del boots[next(iter(boots))]
        elif origin.commit > watermark.commit or (
            # A commit has its number shortly before its effects are known.
            origin.has_sole_tombstones != watermark.has_sole_tombstones
            and origin.number > watermark.number
        ):
            boots[origin.boot] = self.unsaved[origin.name] = origin

    def watermarks_of(self, name: str) -> tuple[MessageOrigin, ...]:
        """Return a member's watermarks, which are sent in the response to its `hello`."""
        return tuple(self.by_name.get(name, {}).values())


def earlier_process_watermarks(
    own_origin: MessageOrigin, watermarks: Iterable[MessageOrigin]
) -> list[MessageOrigin]:
    """Return those of one peer's watermarks whose process it met before this one.

    The others come from a copy of the directory that was started while this process ran.
    """
    return list(takewhile(lambda watermark: watermark.boot != own_origin.boot, watermarks))


def was_rolled_back(own_origin: MessageOrigin, watermarks: Iterable[MessageOrigin]) -> bool:
    """Return True if peers saw another process of the node in a later state.

    `own_origin` has the commit and the incarnation with which this process opened the directory.
    """
    return any(
        watermark.boot != own_origin.boot and _is_later(watermark, own_origin)
        for watermark in watermarks
    )


def find_lost_state(
    own_origin: MessageOrigin, watermarks: Iterable[MessageOrigin]
) -> MessageOrigin | None:
    """Return the latest state of this directory that peers saw and that it lacks, or None.

    A state with a lower incarnation was lost in an earlier rollback, which the node has handled.
    """
    states = [
        watermark
        for watermark in watermarks
        if watermark.directory == own_origin.directory
        and watermark.incarnation >= own_origin.incarnation
        and was_rolled_back(own_origin, [watermark])
    ]
    return max(states, key=lambda state: (state.commit, state.number), default=None)


def _is_later(watermark: MessageOrigin, own_origin: MessageOrigin) -> bool:
    if watermark.directory == own_origin.directory:
        return watermark.commit > own_origin.commit
    # A new directory starts at incarnation 0, then claims one above its predecessor's.
    return watermark.incarnation > own_origin.incarnation > 0
