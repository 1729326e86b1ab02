"""Barriers that prove that no stale write can still reach a key, so its tombstone can be purged.

- `dynamo.kernel.replica.fences.RequestFenceTable` rejects delayed requests.
- `WorkInFlight` detects when all operations begun before an epoch have finished, as in
  read-copy-update (McKenney and Slingwine, 1998).
- `KeyWatches` detects a change between two checks of a key, which equal results cannot rule out.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

import attrs

from dynamo.kernel.model.record import RecordId


@attrs.define
class WorkInFlight:
    """Reference counts, by starting epoch, of the local operations that carry records."""

    _epoch: int = 1
    """The current epoch, advanced by `advance_epoch`."""

    _ref_counts: dict[int, int] = attrs.field(factory=dict)
    """Reference count by epoch."""

    def enter(self, epoch: int = 0) -> int:
        """Take a reference on the current epoch, or on `epoch`. Pass the result to `leave`."""
        epoch = epoch or self._epoch
        self._ref_counts[epoch] = self._ref_counts.get(epoch, 0) + 1
        return epoch

    def leave(self, epoch: int) -> None:
        """Release a reference taken by `enter`."""
        count = self._ref_counts[epoch] - 1
        if count:
            self._ref_counts[epoch] = count
        else:
            del self._ref_counts[epoch]

    @contextmanager
    def track(self) -> Iterator[int]:
        """Hold a reference on the current epoch for the duration of a block, and yield the
        epoch."""
        epoch = self.enter()
        try:
            yield epoch
        finally:
            self.leave(epoch)

    def is_quiet(self) -> bool:
        """Return True if at most one request, and the tail of the previous one, is in flight."""
        return sum(self._ref_counts.values()) <= 2

    def advance_epoch(self) -> int:
        """Start a new epoch and return it."""
        self._epoch += 1
        return self._epoch

    def has_passed(self, barrier_epoch: int) -> bool:
        """Return True if all operations that began before `barrier_epoch` have finished."""
        return all(epoch >= barrier_epoch for epoch in self._ref_counts)


@attrs.define
class KeyWatches:
    """Detects writes to keys during other members' tombstone purge rounds.

    A member's new round replaces its previous one. A second watcher of a key invalidates the first.
    """

    _watches: dict[RecordId, tuple[str, int]] = attrs.field(factory=dict)
    """For each key monitored for writes: the member purging its tombstone, and the purge round."""

    _rounds: dict[str, tuple[int, tuple[RecordId, ...]]] = attrs.field(factory=dict)
    """For each member that is purging tombstones: its current round number and keys."""

    def watch(self, purger: str, round_number: int, keys: Iterable[RecordId]) -> None:
        """Start monitoring keys for writes during a member's tombstone purge round."""
        old_round, old_keys = self._rounds.get(purger, (0, ()))
        for key in old_keys:
            if self._watches.get(key) == (purger, old_round):
                del self._watches[key]
        new_keys = tuple(keys)
        self._rounds[purger] = (round_number, new_keys)
        for key in new_keys:
            self._watches[key] = (purger, round_number)

    def record_write(self, bucket_id: bytes, key: bytes) -> None:
        """Record a current or imminent write to a key, which cancels its pending tombstone
        purge."""
        if self._watches:
            self._watches.pop((bucket_id, key), None)

    def is_untouched(self, purger: str, round_number: int, key: RecordId) -> bool:
        """Return True if the key has been monitored, and not written, throughout this purge
        round."""
        return self._watches.get(key) == (purger, round_number)
