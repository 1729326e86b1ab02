"""Ways to be sure that no old request can still change a key.

A tombstone may be purged only if no older copy of the key can come back. An old copy may still be
in a delayed request, in work that a node has begun, or on a node that just received it. Three
classes cover these cases:

- `dynamo.kernel.replica.fences.RequestFences` refuses the late requests of a member.
- `WorkInFlight` tells when all work has ended that began before a given moment. This is the idea of
  read-copy-update (McKenney and Slingwine, "Read-Copy Update", 1998).
- `KeyWatches` tells if a key was touched between two questions about it. Two equal answers alone do
  not prove that.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

import attrs

from dynamo.kernel.model.record import RecordId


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

    @contextmanager
    def work(self) -> Iterator[int]:
        """Count a block as a piece of work, and yield the moment at which it began."""
        since = self.enter()
        try:
            yield since
        finally:
            self.leave(since)

    def is_quiet(self) -> bool:
        """Return True if there is at most one request, and what follows the answer to the last."""
        return sum(self._held.values()) <= 2

    def mark_moment(self) -> int:
        """Start a new moment and return it. Work from here on counts as later."""
        self._epoch += 1
        return self._epoch

    def has_passed(self, mark: int) -> bool:
        """Return True if all work that began before the moment `mark` has ended."""
        return all(since >= mark for since in self._held)


@attrs.define
class KeyWatches:
    """The keys that other members watch.

    A new round replaces the asker's previous one, which limits the memory. If two askers watch a
    key, the earlier one is told that the key was touched.
    """

    _watched: dict[RecordId, tuple[str, int]] = attrs.field(factory=dict)
    """Asker and round number, by key."""

    _asked: dict[str, tuple[int, tuple[RecordId, ...]]] = attrs.field(factory=dict)
    """Number and keys of each asker's last round."""

    def watch(self, asker: str, number: int, keys: Iterable[RecordId]) -> None:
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

    def is_untouched(self, asker: str, number: int, key: RecordId) -> bool:
        """Return True if the key was watched for this round since it began and was not touched."""
        return self._watched.get(key) == (asker, number)

    def __len__(self) -> int:
        return len(self._watched)
