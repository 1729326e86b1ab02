"""What has happened to a data directory, as far as it decides what the node may conclude or erase.

docs/internals/kernel/directory-history.md says what sets and what clears each fact.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Protocol

import attrs
from msgspec.structs import replace

from dynamo.kernel.membership.identity import NodeIdentity
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.isolated_writes import CLOCK_SKEW_MS
from dynamo.kernel.model.purge_evidence import JournalRound
from dynamo.kernel.model.record import Record
from dynamo.kernel.model.store_precedence import SeedHistory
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
    """True while it lacks data that it should have."""

    merged_at_ms: int = 0
    """When it took files into another cluster whose owners may still lack them, or 0."""

    seeds: SeedHistory = attrs.Factory(SeedHistory)
    """Whether it has founded its cluster, or was refused by another, with its present seeds."""

    served_at_ms: float = 0
    """When a process last began to serve from it.

    It is later than every purge if that is this process, or one that never met all members.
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
        """True if neither a later state of it nor an eviction has repaired the other owners."""
        return self.rollback is not Rollback.RESTORED and not self.was_evicted

    def may_have_undone(self, missed_round: JournalRound) -> bool:
        """Return True if a restore may have been meant to undo a purge that it lacks.

        Either it has served since, or the round is known only from a newer disk, which had no
        snapshot to restore. An eviction explains a missed purge without a restore.
        """
        is_explained = self.was_evicted and self.rollback is Rollback.NONE
        has_served = self.served_at_ms > wall_ms_of(missed_round.stamp)
        return (has_served or missed_round.is_inherited) and not is_explained

    def predates_merge(self, record: Record) -> bool:
        """Return True if a record may come from another cluster, so that no owner ever had it."""
        return self.is_merge_unverified and any(
            wall_ms_of(version.stamp) <= self.merged_at_ms + CLOCK_SKEW_MS
            for version in record.versions
        )


class HistorySource(Protocol):
    """`ReadinessTracker` implements it."""

    @property
    def history(self) -> DirectoryHistory: ...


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
    if stored_history.seeds == seeds:
        return stored_history
    return SeedHistory(seeds, grown_at_ms=stored_history.grown_at_ms)
