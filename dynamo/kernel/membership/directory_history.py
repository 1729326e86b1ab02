"""What has happened to a data directory, and what its node may therefore conclude or erase.

Model
-----

Suppose that this node has a file that no other member has. Either a client has deleted the file,
and its tombstone was purged without this node, or this is the last copy of an acknowledged write.
The record looks the same in both cases. What the node may do with it depends on the past of its
data directory, and `DirectoryHistory` collects the facts about that past.

Some facts are stored: the purges in which the directory took part, whether it is still recovering
data, when it merged into another cluster, and when a process last began to serve from it. But a
snapshot cannot know that it is one, so each process learns three more facts from its peers:

    restored   A peer has seen a later state of this directory.
    replaced   A peer has seen another directory in its place, as when a volume was not mounted.
    evicted    The cluster has removed this member while it was down.

A directory that has missed a purge is *outdated*. Its node replays the missed rounds from a peer's
purge journal (`dynamo.kernel.membership.journal_replay`), and asks the history:

1. Which versions does a round delete? Normally only those that its tombstone has seen. But if the
   directory was replaced or evicted, it may have an older version that no other member received,
   such as the first attempt of a retried write. The tombstone then counts against that one too,
   if the last write wins in its bucket (`was_absent`).
2. May those versions be freed? Not if the operator may have restored a snapshot to get them back.
   They are then *set aside*: kept on disk, but not served (`may_have_undone`).
3. If no journal has a round, does it mean anything that the other owners lack a record? Not if
   they may never have received it (`was_missing`, `is_merge_unverified`).

This is safe because no fact frees a version by itself. That always takes a client's delete, and
where the operator's intent is in doubt, the bytes stay. This module detects nothing and erases
nothing. docs/internals/kernel/directory-history.md says what sets and what clears each fact.

Example
-------

1. n1, n2 and n3 have served since 09:00. At 10:00, the operator takes snapshots of n1 and n2.
2. At 11:00, a client deletes `report.pdf` by mistake. All three nodes purge its tombstone.
3. At 12:00, the operator stops all nodes, restores the two snapshots, and starts n1 and n2. Neither
   knows of the purge, so they serve `report.pdf` again.
4. At 13:00, n3 starts with its present data. n1 learns that it was restored and is outdated, and
   finds the delete in the journal of n3.
5. n1 has served since that purge, so `may_have_undone` is true. It sets `report.pdf` aside, and
   `dynamo aside restore n1` can bring the file back.

Had only n1 been restored, while the others were running, it would have learned of the purge before
it served. `served_at_ms` would still be the 09:00 of its snapshot, and it would free the file.
tests/kernel/test_worked_examples.py checks both outcomes.
"""

from enum import Enum, auto

import attrs
from msgspec.structs import replace

from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.merging.store_precedence import SeedHistory
from dynamo.kernel.model.purge_evidence import JournalRound
from dynamo.kernel.wire.standing import Standing
from dynamo.log import make_logger

log = make_logger()


class Rollback(Enum):
    """What the peers have seen in place of this directory."""

    NONE = auto()
    RESTORED = auto()
    """A later state of it."""
    REPLACED = auto()
    """Another directory, as when a volume was not mounted."""


@attrs.frozen(kw_only=True)
class DirectoryHistory:
    """The history of this member's directory at one moment."""

    standing: Standing
    rollback: Rollback = Rollback.NONE
    was_evicted: bool = False

    is_recovering: bool = False
    """True while the directory lacks data that it should have."""

    merged_at_ms: int = 0
    """When the directory merged into another cluster, or 0 once the owners have all its files."""

    seeds: SeedHistory = attrs.Factory(SeedHistory)
    """Whether it has founded its cluster, or was refused by another, with its present seeds."""

    served_at_ms: float = 0
    """When a process last began to serve from the directory.

    The value counts as later than every purge if the present process has served. So it does if an
    earlier process served without ever meeting all members, because a member that it did not meet
    could have revealed a restore.
    """

    @property
    def is_merge_unverified(self) -> bool:
        """True while the owners may lack files that it has brought from another cluster."""
        return bool(self.merged_at_ms)

    @property
    def was_absent(self) -> bool:
        """True if the members have run without this directory, not with a later state of it."""
        return self.rollback is Rollback.REPLACED or self.was_evicted

    @property
    def was_missing(self) -> bool:
        """True if the other owners may still lack writes that this directory has stored.

        After a restore, a later state of the directory has repaired them. After an eviction, the
        rebuild has.
        """
        return self.rollback is not Rollback.RESTORED and not self.was_evicted

    def may_have_undone(self, missed_round: JournalRound) -> bool:
        """Return True if a restore may have been meant to undo the deletes of a missed round.

        There are two signs of that. Either the directory has served since the round, or the round
        is inherited: it comes from a newer disk, which had no snapshot to restore. Neither counts
        if the member was evicted and not rolled back, since that explains why it missed the round.
        """
        is_explained = self.was_evicted and self.rollback is Rollback.NONE
        has_served = self.served_at_ms > wall_ms_of(missed_round.stamp)
        return (has_served or missed_round.is_inherited) and not is_explained


def read_history(identity: NodeIdentity, *, is_reset: bool, was_evicted: bool) -> DirectoryHistory:
    """Combine the stored facts with what this process has learned from its peers."""
    rollback = Rollback.REPLACED if is_reset else Rollback.NONE
    return DirectoryHistory(
        standing=identity.standing.current,
        rollback=rollback if identity.lost is None else Rollback.RESTORED,
        was_evicted=was_evicted,
        is_recovering=identity.node_state.is_refilling,
        merged_at_ms=identity.standing.merged_at_ms,
        seeds=_read_seed_history(identity),
        served_at_ms=identity.standing.served_at_ms,
    )


def update_seed_history(identity: NodeIdentity, **changes: object) -> None:
    """Store changes of `DirectoryHistory.seeds`, and forget what happened with other seeds."""
    history = replace(_read_seed_history(identity), **changes)
    if history != identity.standing.seeds:
        saving = identity.standing.record_seeds(history)
        saving.addErrback(lambda f: log.debug("The seeds were not stored: {f}", f=f.value))


def _read_seed_history(identity: NodeIdentity) -> SeedHistory:
    seeds = tuple(sorted(map(str, identity.config.cluster.seeds)))
    stored_history = identity.standing.seeds
    return stored_history if stored_history.seeds == seeds else SeedHistory(seeds)
