"""Checks that two owners' Merkle trees differ wherever their records differ (I6).

Other repair mechanisms could mask a wrong tree by the end of a run, so changed and differing rows
are compared about once a second, even across partitions. Trees lag behind commits, so a violation
requires the same two records in consecutive checks, on nodes that are neither paused nor slow.
"""

from __future__ import annotations

from itertools import combinations
from typing import TYPE_CHECKING

import attrs

from dynamo.kernel.model.record import EMPTY, Record
from dynamo.kernel.ring.ring import position
from dynamo.kernel.storage.records import record_rows
from dynamo.kernel.storage.records.record_rows import RECORDS
from dynamo.sim.oracle.disk_mirror import Located, describe

if TYPE_CHECKING:
    from dynamo.kernel.storage.records.merkle_index import MerkleIndex
    from dynamo.sim.oracle.ring_changes import RingChecks

AGAIN_S = 1.0
"""Interval between checks."""

Pair = tuple[bytes, str, str]
"""A row, and two of its owners."""


@attrs.define(eq=False)
class TreeChecks:
    """Periodically compares Merkle trees with the stored records."""

    rings: RingChecks
    _checked_at: float = float("-inf")
    _differing: dict[Pair, tuple[Record, Record]] = attrs.field(factory=dict)
    """The records that differed between healthy nodes at the last check."""

    _told: set[Pair] = attrs.field(factory=set)
    """The (row, owner, owner) combinations already reported as violations."""

    def look(self) -> None:
        """Compare trees and records, at most once per `AGAIN_S`."""
        now = self.rings.world.schedule.now
        if now - self._checked_at < AGAIN_S:
            return
        self._checked_at = now
        touched = self.rings.live.registry.touched
        rows = dict.fromkeys((*touched, *(row for row, _, _ in self._differing)))
        before, self._differing = self._differing, {}
        touched.clear()
        at_work = {
            name: merkle_index
            for name in self.rings.world.present()
            if (merkle_index := self._of(name))
        }
        for row in rows:
            self._check_row(row, at_work, before)

    def _of(self, name: str) -> MerkleIndex | None:
        """Return a node's Merkle index, or None if it is incomplete or the node is impaired."""
        host = self.rings.world.hosts[name]
        node = host.node
        machine = host.machine
        drive = host.drive
        if node is None or machine.paused or machine.burden or drive.stalled or drive.slow > 1.0:
            return None
        if not node.view.joined or node.view.layout != self.rings.latest:
            return None
        if self.rings.live.damaged.get(name) == host.starts:
            return None  # Its trees still describe a corrupt row as it was before the damage.
        return node.merkle_index if node.merkle_index.is_complete else None

    def _check_row(
        self, row: bytes, at_work: dict[str, MerkleIndex], before: dict[Pair, tuple[Record, Record]]
    ) -> None:
        """Compare the records of a row between all pairs of its owners."""
        registry = self.rings.live.registry
        found = registry.locate(row)
        owners = [owner for owner in self.rings.owners(row) if owner in registry.mirrors]
        for one, other in combinations(owners, 2):
            mine, theirs = (registry.mirrors[o].records.get(row, EMPTY) for o in (one, other))
            if found is None or (row, one, other) in self._told or mine.has_same_versions(theirs):
                continue
            damaged = self._is_damaged(one, row) or self._is_damaged(other, row)
            if damaged or one not in at_work or other not in at_work:
                registry.touched[row] = None  # Retry at the next check.
                continue
            pair = (row, one, other)
            self._differing[pair] = (mine, theirs)
            was = before.get(pair)
            # A commit replaces the object, so the same objects mean that nothing was written since.
            if was is not None and was[0] is mine and was[1] is theirs:
                self._compare(pair, found, at_work)

    def _is_damaged(self, name: str, row: bytes) -> bool:
        """Return True if a row is corrupt, even undetected or restored from a snapshot.

        Until the repair, the tree reflects the row's original value.
        """
        data = self.rings.world.hosts[name].drive.view().get(RECORDS, row) or b""
        return data != b"" and record_rows.decode(RECORDS, row, data).is_corrupt

    def _compare(self, pair: Pair, found: Located, at_work: dict[str, MerkleIndex]) -> None:
        """Report a violation if two owners' records differ but their Merkle trees match."""
        row, one, other = pair
        live = self.rings.live
        mine, theirs = [_leaf(at_work[name], found) for name in (one, other)]
        if mine != theirs:
            live.tally.held("I6")
            return
        self._told.add(pair)
        states = [
            describe(live.registry.mirrors[name].records.get(row, EMPTY)) for name in pair[1:]
        ]
        live.broken(
            "I6",
            f"the Merkle trees of {one} and {other} are equal for {live.registry.told(row)}, but "
            f"{one} has {states[0]} and {other} has {states[1]}",
        )


def _leaf(merkle_index: MerkleIndex, found: Located) -> int:
    """Return the hash of the leaf that contains a key."""
    bucket_id = found.bucket.bucket_id
    partition, leaf = merkle_index.shape.locate(position(bucket_id, found.file[1].encode()))
    return merkle_index.leaves(merkle_index.copies_of(bucket_id), partition)[leaf]
