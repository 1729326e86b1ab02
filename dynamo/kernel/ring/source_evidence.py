"""Tells whether a node that has lost its disk got each partition back from an intact source.

A source is *emptied* for a partition if it has lost its disk too, and has not pulled that partition
from an intact source since. The evidence is kept in memory, so a restart gathers it again.
"""

from collections.abc import Collection, Iterable

import attrs

Pair = tuple[int, str, int]
"""(partition, other owner, replication factor). Each replication factor has its own Merkle
trees."""


@attrs.define(eq=False, repr=False)
class SourceEvidence:
    """What the sources of a recovery have said about themselves."""

    previous_copies: dict[bytes, int] = attrs.field(factory=dict)
    """By bucket id, an earlier replication factor beyond which some owners have no replicas yet."""

    _emptied: set[Pair] = attrs.field(factory=set)
    _restored: set[Pair] = attrs.field(factory=set)
    """The pairs that were pulled completely while their source was intact."""

    def record_source(self, pair: Pair, *, is_emptied: bool) -> None:
        if is_emptied:
            self._emptied.add(pair)
        else:
            self._emptied.discard(pair)

    def record_pull(self, pair: Pair) -> None:
        if pair not in self._emptied:
            self._restored.add(pair)

    def is_restored(self, partition: int, copies: int, owners: Iterable[str]) -> bool:
        """Return True if one of these owners has supplied an intact replica."""
        return any((partition, owner, copies) in self._restored for owner in owners)

    def is_lost(self, partition: int, copies: int, other_owners: Collection[str]) -> bool:
        """Return True if every other owner has said that it is emptied. Silence proves nothing."""
        return not self.is_restored(partition, copies, other_owners) and all(
            (partition, owner, copies) in self._emptied for owner in other_owners
        )

    def clear(self) -> None:
        self.previous_copies.clear()
        self._emptied.clear()
        self._restored.clear()
