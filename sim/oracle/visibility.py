"""Tracks when versions reached their owners, and which data disk faults destroyed.

A version stored on all owners must be visible with any R; `VersionArrivalTracker` determines when
that holds. `DataLossTracker` records unavoidable data loss, which the oracle exempts.
"""

from collections import Counter
from collections.abc import Mapping, Sequence

import attrs

from dynamo.kernel.model.record import Context, Record, Version
from sim.oracle.disk_mirror import DriveShadowCopy, covers, dots_of, knows_dot
from sim.world.history import History

Dot = tuple[bytes, str, int]
"""Identifies a stored version: (row key, actor, counter)."""


@attrs.define(eq=False)
class VersionArrivalTracker:
    """When each version last arrived on each owner's drive."""

    _arrived_at: dict[Dot, dict[str, float]] = attrs.field(factory=dict)
    """Arrival times in virtual seconds, by dot and node."""

    def record_arrival(self, dot: Dot, node: str, now: float) -> None:
        """Record that the drive of `node` has received a version that it did not have."""
        self._arrived_at.setdefault(dot, {})[node] = now

    def record_removal(self, dot: Dot, node: str) -> None:
        """Record that the drive of `node` has lost or dropped a version."""
        self._arrived_at.get(dot, {}).pop(node, None)

    def forget_drive(self, node: str) -> None:
        """Discard the arrival times of a drive that has left the cluster."""
        for arrival_times in self._arrived_at.values():
            arrival_times.pop(node, None)

    def is_on_all_owners(
        self, dot: Dot, owners: Sequence[str], since: float, data_lost_at: Mapping[str, float]
    ) -> bool:
        """Return True if a version must be visible at any read quorum from the time `since`.

        All owners must have stored it by then, and one must have lost no data afterwards. The
        others are required to detect their loss and query that owner.
        """
        arrival_times = self._arrived_at.get(dot, {})
        if not owners or any(arrival_times.get(owner, since + 1.0) > since for owner in owners):
            return False
        return any(data_lost_at.get(owner, -1.0) < arrival_times[owner] for owner in owners)


@attrs.define(eq=False)
class DataLossTracker:
    """Data destroyed by disk faults, and versions resurrected by disk rollbacks."""

    history: History
    mirrors: dict[str, DriveShadowCopy]
    lost_contexts: dict[bytes, list[Context]] = attrs.field(factory=dict)
    """Causal contexts whose only replica was lost, by row."""

    lost_writes: set[str] = attrs.field(factory=set)
    """Ids of the writes whose only replica was lost."""

    reinstated_dots: set[Dot] = attrs.field(factory=set)
    """Versions that are current again, because the only record superseding them was lost."""

    restored_writes: set[str] = attrs.field(factory=set)
    """Ids of purged writes that a rollback has restored, until their node has reviewed its records.

    The node serves them if it starts without contact to any other. No other node may store them.
    """

    _revived_dots: dict[tuple[str, bytes], set[tuple[str, int]]] = attrs.field(factory=dict)
    """Dots restored by a disk rollback, by node and row."""

    exemptions: Counter[str] = attrs.field(factory=Counter)
    """Number of exempted anomalies, by reason."""

    def excuse(self, reason: str, is_excused: bool) -> bool:
        """Count an anomaly if it is excused, and return `is_excused`."""
        if is_excused:
            self.exemptions[reason] += 1
        return is_excused

    def excuse_write(self, write_id: str) -> bool:
        """Count an anomaly and return True if the only replica of its write was lost."""
        return self.excuse("disk lost", write_id in self.lost_writes)

    def was_lost(self, row: bytes, context: Context) -> bool:
        """Return True if the only replica of part of this causal context was lost."""
        return any(
            counter > 0 and counter <= lost_context.get(actor, 0)
            for lost_context in self.lost_contexts.get(row, ())
            for actor, counter in context.items()
        )

    def is_lost(self, dot: Dot) -> bool:
        """Return True if this version may have existed only on a drive that lost it."""
        row, actor, counter = dot
        return self.was_lost(row, {actor: counter})

    def is_replaced(self, row: bytes, version: Version) -> bool:
        """Return True if some drive has a record that supersedes this version."""
        return any(
            _has_replaced(mirror.merged_record(row), version.actor, version.counter)
            for mirror in self.mirrors.values()
        )

    def record_rollback(
        self, node: str, row: bytes, old_record: Record, new_record: Record, purged_context: Context
    ) -> None:
        """Record the versions restored by a disk rollback, and exempt those already purged.

        `excuse_revived` handles tombstone purges that begin before the rollback and end after it.
        """
        self._revived_dots.setdefault((node, row), set()).update(
            {*dots_of(new_record)} - {*dots_of(old_record)}
        )
        records = (mirror.merged_record(row) for mirror in self.mirrors.values())
        witnesses = [old_record, *(record for record in records if record != new_record)]
        for version in new_record.versions:
            write = self.history.by_etag.get(version.etag)
            is_remembered = any(knows_dot(r, version.actor, version.counter) for r in witnesses)
            is_purged = version.counter <= purged_context.get(version.actor, 0)
            if write and is_purged and not is_remembered:
                self.restored_writes.add(write.id)

    def excuse_revived(self, node: str, row: bytes, version: Version) -> bool:
        """If a disk rollback restored this deleted version, exempt it and return True."""
        if (version.actor, version.counter) not in self._revived_dots.get((node, row), ()):
            return False
        write = self.history.by_etag.get(version.etag)
        if write is not None:
            self.restored_writes.add(write.id)
        return self.excuse("put back", True)

    def end_rollback(self) -> None:
        """Revoke the exemptions, because the rolled-back node has reviewed its records."""
        self.restored_writes.clear()

    def record_loss(self, row: bytes, old_record: Record, new_record: Record) -> None:
        """Record the causal history lost when a record regressed, unless another drive stores
        it."""
        self._record_reinstated(row, old_record)
        if covers(new_record.context, old_record.context):
            return
        records = [new_record, *(mirror.merged_record(row) for mirror in self.mirrors.values())]
        lost_context = {
            actor: counter
            for actor, counter in old_record.context.items()
            if not any(knows_dot(record, actor, counter) for record in records)
        }
        if lost_context:
            self.lost_contexts.setdefault(row, []).append(lost_context)
        for version in old_record.versions:
            is_stored = any(
                m.covers_dot(row, version.actor, version.counter) for m in self.mirrors.values()
            )
            write = self.history.by_etag.get(version.etag)
            if write is not None and not is_stored:
                self.lost_writes.add(write.id)

    def _record_reinstated(self, row: bytes, old_record: Record) -> None:
        """Record the versions that only the lost record `old_record` had superseded.

        A delete need not advance the context, so comparing contexts would miss its loss.
        """
        remaining_records = [mirror.merged_record(row) for mirror in self.mirrors.values()]
        for actor, counter in {dot for record in remaining_records for dot in dots_of(record)}:
            superseding_records = [
                record
                for record in (old_record, *remaining_records)
                if _has_replaced(record, actor, counter)
            ]
            if superseding_records == [old_record]:
                self.reinstated_dots.add((row, actor, counter))


def _has_replaced(record: Record, actor: str, counter: int) -> bool:
    """Return True if a record's context covers a version that the record no longer contains."""
    return knows_dot(record, actor, counter) and (actor, counter) not in dots_of(record)
