"""Checks that two owners' Merkle trees differ wherever their records differ (I6).

Other repair mechanisms could mask a wrong tree by the end of a run, so changed and differing rows
are compared about once a second, even across partitions. Trees lag behind commits, so a violation
requires the same two records in consecutive checks, on nodes that are neither paused nor slow.
"""

from itertools import combinations

import attrs

from dynamo.api.partitions import position
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.records import record_rows
from dynamo.kernel.storage.records.merkle_index import MerkleIndex
from dynamo.kernel.storage.records.record_rows import RECORDS
from sim.oracle.disk_mirror import RowLocation, describe_record
from sim.oracle.ring_changes import RingChangeChecker

CHECK_INTERVAL_S = 1.0
"""Interval between checks."""

OwnerPair = tuple[bytes, str, str]
"""A row, and two of its owners."""


@attrs.define(eq=False)
class MerkleTreeChecker:
    """Periodically compares Merkle trees with the stored records."""

    rings: RingChangeChecker
    _checked_at: float = float("-inf")
    _differing_records: dict[OwnerPair, tuple[Record, Record]] = attrs.field(factory=dict)
    """The records that differed between healthy nodes at the last check."""

    _reported_pairs: set[OwnerPair] = attrs.field(factory=set)
    """The (row, owner, owner) combinations already reported as violations."""

    def poll(self) -> None:
        """Compare trees and records, at most once per `CHECK_INTERVAL_S`."""
        now = self.rings.world.schedule.now
        if now - self._checked_at < CHECK_INTERVAL_S:
            return
        self._checked_at = now
        touched_rows = self.rings.live_checks.registry.touched_rows
        rows = dict.fromkeys((*touched_rows, *(row for row, _, _ in self._differing_records)))
        previous_records, self._differing_records = self._differing_records, {}
        touched_rows.clear()
        merkle_indexes = {
            name: merkle_index
            for name in self.rings.world.present_nodes()
            if (merkle_index := self._usable_index(name))
        }
        for row in rows:
            self._check_row(row, merkle_indexes, previous_records)

    def _usable_index(self, name: str) -> MerkleIndex | None:
        """Return a node's Merkle index, or None if it is incomplete or the node is impaired."""
        host = self.rings.world.hosts[name]
        node = host.node
        is_machine_slow = host.machine.paused or host.machine.event_cost_s
        if node is None or is_machine_slow or host.drive.stalled or host.drive.slowdown > 1.0:
            return None
        if not node.view.joined or node.view.layout != self.rings.latest:
            return None
        if self.rings.live_checks.damaged_starts.get(name) == host.start_count:
            return None  # Its trees still describe a corrupt row as it was before the damage.
        return node.merkle_index if node.merkle_index.is_complete else None

    def _check_row(
        self,
        row: bytes,
        merkle_indexes: dict[str, MerkleIndex],
        previous_records: dict[OwnerPair, tuple[Record, Record]],
    ) -> None:
        """Compare the records of a row between all pairs of its owners."""
        registry = self.rings.live_checks.registry
        location = registry.locate(row)
        if location is None:
            return
        owners = [owner for owner in self.rings.owners(row) if owner in registry.mirrors]
        for names in combinations(owners, 2):
            pair = (row, *names)
            first, second = (registry.owned_record(name, row) for name in names)
            if pair in self._reported_pairs or first.has_same_versions(second):
                continue
            if any(self._is_damaged(name, row) or name not in merkle_indexes for name in names):
                self.rings.live_checks.tally.record_skip("I6", "impaired tree")
                registry.touched_rows[row] = None  # Retry at the next check.
                continue
            self._differing_records[pair] = (first, second)
            old_first, old_second = previous_records.get(pair, (None, None))
            # A commit replaces the object, so the same objects mean that nothing was written since.
            if old_first is first and old_second is second:
                self._compare_leaves(pair, location, merkle_indexes)

    def _is_damaged(self, name: str, row: bytes) -> bool:
        """Return True if a row is corrupt, even undetected or restored from a snapshot.

        Until the repair, the tree reflects the row's original value.
        """
        data = self.rings.world.hosts[name].drive.view().get(RECORDS, row) or b""
        return data != b"" and record_rows.decode_stored(RECORDS, row, data).is_corrupt

    def _compare_leaves(
        self, pair: OwnerPair, location: RowLocation, merkle_indexes: dict[str, MerkleIndex]
    ) -> None:
        """Report a violation if two owners' records differ but their Merkle trees match."""
        row, first_owner, second_owner = pair
        live_checks = self.rings.live_checks
        first_hash, second_hash = (_leaf_hash(merkle_indexes[name], location) for name in pair[1:])
        if first_hash != second_hash:
            live_checks.tally.record_pass("I6")
            return
        self._reported_pairs.add(pair)
        states = [describe_record(live_checks.registry.owned_record(n, row)) for n in pair[1:]]
        live_checks.record_violation(
            "I6",
            f"the Merkle trees of {first_owner} and {second_owner} are equal for "
            f"{live_checks.registry.describe_row(row)}, but {first_owner} has {states[0]} and "
            f"{second_owner} has {states[1]}",
        )


def _leaf_hash(merkle_index: MerkleIndex, location: RowLocation) -> int:
    """Return the hash of the leaf that contains a key."""
    bucket_id = location.bucket.bucket_id
    partition, leaf = merkle_index.shape.locate(position(bucket_id, location.file[1].encode()))
    return merkle_index.leaves(merkle_index.copies_of(bucket_id), partition)[leaf]
