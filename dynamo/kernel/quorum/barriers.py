"""Ways to be sure that no old request can still change a key.

A tombstone may be purged only if no older copy of the key can come back. An old copy may still be
in a delayed request, in work that a node has begun, or on a node that just received it. Three
classes cover these cases:

- `RequestFences` refuses requests of a member that are older than a given one. Such a request may
  have waited in the network, or in a socket of a paused process.
- `WorkInFlight` tells when all work has ended that began before a given moment. This is the idea of
  read-copy-update (McKenney and Slingwine, "Read-Copy Update", 1998).
- `KeyWatches` tells if a key was touched between two questions about it. Two equal answers alone do
  not prove that.
"""

from __future__ import annotations

from collections.abc import Iterable

import attrs

from dynamo.kernel.wire.commit_watermarks import MessageOrigin


@attrs.define
class RequestFences:
    """The oldest request that is still accepted from each member.

    Members number their requests by (incarnation, number). An incarnation rises with each start of
    a process, and it is on disk before it is used. A fence says that the member has no request in
    progress below a certain number.
    """

    by_name: dict[str, MessageOrigin] = attrs.field(factory=dict)
    """The fence of each member."""

    refused: int = 0
    """Number of requests that were refused."""

    def raise_fence(self, fence: MessageOrigin) -> None:
        """Refuse all requests of the fence's member that are older than `fence`."""
        known = self.by_name.get(fence.name)
        if known is None or _order(fence) > _order(known):
            self.by_name[fence.name] = fence

    def allows(self, sent: MessageOrigin | None) -> bool:
        """Return False if the sender abandoned this request before it raised its fence.

        A request without an origin does not come from a member and is allowed.
        """
        fence = None if sent is None else self.by_name.get(sent.name)
        if sent is None or fence is None or sent.incarnation > fence.incarnation:
            return True
        # Two starts have the same incarnation only if a disk was restored from a backup.
        same = sent.incarnation == fence.incarnation and sent.boot == fence.boot
        if same and sent.number >= fence.number:
            return True
        self.refused += 1
        return False


def _order(origin: MessageOrigin) -> tuple[int, int]:
    return (origin.incarnation, origin.number)


@attrs.define
class WorkInFlight:
    """The work on this node that carries records from one place to another.

    Several holders can share a piece of work, for example a read and each message that is made from
    its result.
    """

    _epoch: int = 1
    """The present moment. It rises with each `mark_moment`."""

    _held: dict[int, int] = attrs.field(factory=dict)
    """Number of holders of the work that began at each moment."""

    def enter(self, since: int = 0) -> int:
        """Start a piece of work and return the moment at which it began.

        If `since` is given, add a holder to the work that began then. Each call needs a call of
        `leave` with the returned moment.
        """
        since = since or self._epoch
        self._held[since] = self._held.get(since, 0) + 1
        return since

    def leave(self, since: int) -> None:
        """Remove a holder from the work that began at `since`."""
        left = self._held[since] - 1
        if left:
            self._held[since] = left
        else:
            del self._held[since]

    def mark_moment(self) -> int:
        """Start a new moment and return it. Work from here on counts as later."""
        self._epoch += 1
        return self._epoch

    def has_passed(self, mark: int) -> bool:
        """Return True if all work that began before the moment `mark` has ended."""
        return all(since >= mark for since in self._held)


Key = tuple[bytes, bytes]
"""Bucket id and key."""


@attrs.define
class KeyWatches:
    """The keys that other members watch.

    A new round replaces the asker's previous one, which limits the memory. If two askers watch a
    key, the earlier one is told that the key was touched.
    """

    _watched: dict[Key, tuple[str, int]] = attrs.field(factory=dict)
    """Asker and round number, by key."""

    _asked: dict[str, tuple[int, tuple[Key, ...]]] = attrs.field(factory=dict)
    """Number and keys of each asker's last round."""

    def watch(self, asker: str, number: int, keys: Iterable[Key]) -> None:
        """Watch these keys for `asker`, as its round `number`."""
        before, old = self._asked.get(asker, (0, ()))
        for key in old:
            if self._watched.get(key) == (asker, before):
                del self._watched[key]
        taken = tuple(keys)
        self._asked[asker] = (number, taken)
        for key in taken:
            self._watched[key] = (asker, number)

    def key_touched(self, bucket_id: bytes, key: bytes) -> None:
        """End the watch of a key, because the key changes now or is about to."""
        if self._watched:
            self._watched.pop((bucket_id, key), None)

    def is_untouched(self, asker: str, number: int, key: Key) -> bool:
        """Return True if the key was watched for this round since it began and was not touched."""
        return self._watched.get(key) == (asker, number)

    def __len__(self) -> int:
        return len(self._watched)
