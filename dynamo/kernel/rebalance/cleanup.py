"""Deletes records that this node no longer owns, once all their owners have them.

Such records remain after a ring change, a lower replication factor, or a write with a higher N than
its bucket. The node compares fingerprints with every owner and sends what is missing. A record is
deleted only if every owner has it and has verified its chunks, and it has not changed since.

An evicted member that cannot rejoin owns nothing, and hands over all its records. They would
otherwise go stale, and keep the tombstones of their keys from being purged.

While a ring is pending, only partitions owned in neither ring are cleaned up, because the change
may need their space. Nothing is deleted while the old ring drains. A new layout aborts the work.
Each step counts as in flight, so its deletions commit before this node acknowledges that layout.
"""

from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from itertools import compress

import attrs
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from dynamo.errors import (
    Corrupt,
    DynamoError,
    NotReady,
    PeerFault,
    PeerProtocolError,
    PeerRefused,
    StorageFault,
)
from dynamo.kernel.background.task import Task
from dynamo.kernel.handover.gate import HandoverGate
from dynamo.kernel.handover.owners import list_cleanup_owners
from dynamo.kernel.handover.verification import CopyVerifier, VerifiedCopy
from dynamo.kernel.membership.readiness import ReadinessTracker
from dynamo.kernel.merkle import LEAVES_MAX, fingerprint
from dynamo.kernel.model.record import Record
from dynamo.kernel.rebalance.blocked_files import describe_file
from dynamo.kernel.repair.partition_sync import RepairContext
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.storage.records import purge
from dynamo.kernel.storage.records.key_index import IndexEntry, index_row
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.kernel.wire.peer_messages import Inspect, Merge
from dynamo.kernel.wire.tree_messages import TreeKeys
from dynamo.log import make_logger
from dynamo.runtime.outcomes import gather_results

LEAVES_AT_ONCE = 16
"""Initial number of Merkle leaves listed per step. It adapts to the key density."""

KEYS_AT_ONCE = 64
"""Maximum keys deleted per commit, which client writes have to wait for."""

KEYS_PER_S = 500
"""Maximum keys deleted per second. Low, because each deletion writes a page."""

BYTES_PER_S = 32 * 1024 * 1024
"""Maximum bytes per second that the cleanup sends to owners."""

VERIFIED_PER_S = 128
"""Maximum chunks that each owner verifies per second, and roughly per step."""

RETRY_S = 5.0
"""Seconds until records that could not be deleted are tried again."""

REJOIN_S = 10.0
"""Seconds for which an evicted member keeps its records, to reuse them if it rejoins at once."""

log = make_logger()


@attrs.define(eq=False, repr=False)
class UnownedPartition:
    """The cleanup progress of one partition that this node no longer owns."""

    copies: int
    """The replication factor of the buckets to clean up."""

    partition: int
    leaves: list[int]
    """The remaining Merkle leaves."""

    after: bytes = b""
    """The index key at which the cleanup continues."""


@attrs.define(eq=False, repr=False)
class Cleanup(Task):
    name = "clearing"
    idle_s = 5.0
    wakes_on = ("member_up", "member_down", "ring")

    context: RepairContext
    node_state: NodeState
    clock: IReactorTime
    gate: HandoverGate
    directory: ReadinessTracker

    dropped: int = 0
    """Records deleted by this process."""

    wait_reason: str = ""
    """Why the cleanup is blocked, or ""."""

    _layout: Layout | None = None
    """The layout for which `_owned_partitions` and `_pending_partitions` are valid."""

    _owned_partitions: set[tuple[int, int]] = attrs.field(factory=set)
    """The (replication factor, partition) pairs that this node must keep."""

    _pending_partitions: deque[UnownedPartition] = attrs.field(factory=deque)
    _commits: int = -1
    """The commit count at the last search. Only a commit can create new work."""

    _layout_since: float = 0.0
    _not_before: float = 0.0
    _sent_bytes: int = 0
    """Bytes that this step has sent to owners."""

    _verified_chunks: int = 0
    """Chunks that this step has made the owners verify."""

    _undeleted_count: int = 0
    """Records that the current pass could not delete."""

    _undelivered_count: int = 0
    """Those of them that an owner still lacks. The others only have a damaged chunk."""

    _last_failure: str = ""
    """A sentence that names one of them and the cause, after a space."""

    leaves_per_step: int = LEAVES_AT_ONCE

    _lineage: int | None = attrs.field(init=False)
    """The cluster in which this node's records were last known to be with their owners, or None
    if it has begun a recovery since."""

    _has_met_last_copy: bool = False
    """True if an owner may have lacked a file, and unowned records have remained ever since."""

    def __attrs_post_init__(self) -> None:
        self._lineage = None if self.node_state.is_refilling else self.context.view.layout.lineage
        self._has_met_last_copy = self.directory.history.is_merge_unverified
        self.node_state.refill_watchers.append(self._forget_handover)

    def list_possible_last_copies(self) -> dict[int, tuple[int, ...]]:
        """Return, by replication factor, the partitions whose owners may lack this node's files.

        A ring change copies all records first. But a merge of clusters does not, and a restored
        directory can have records that the change never saw.
        """
        lineage = self.context.view.layout.lineage
        if self._lineage in (0, lineage) and not self._has_met_last_copy:
            return {}
        index = self.context.records.merkle_index
        by_copies: dict[int, list[int]] = {}
        for copies, partition in sorted(index.trees()):
            owners = list_cleanup_owners(self.context.view, partition, copies)
            if owners and any(index.leaves(copies, partition)):
                by_copies.setdefault(copies, []).append(partition)
        return {copies: tuple(partitions) for copies, partitions in by_copies.items()}

    def hurry(self) -> None:
        self._not_before = 0.0

    async def step(self) -> bool:
        started_at = self.clock.seconds()
        if not self._check_may_delete() or started_at < self._not_before:
            return False
        if not self.context.check_trees_current():
            return False
        if not self._pending_partitions and not self._find_unowned():
            return False
        if reason := self.gate.wait_reason():
            self._set_wait_reason(reason)
            return False
        unowned = self._pending_partitions[0]
        self._sent_bytes = 0
        self._verified_chunks = 0
        dropped_before = self.dropped
        with self.context.records.in_flight.track():
            try:
                has_more = await self._clean_batch(unowned)
            except (PeerFault, NotReady) as error:
                self.back_off(str(error))
                return False
        if not has_more:
            self._pending_partitions.popleft()
        if not self._pending_partitions and self._undeleted_count:
            if not self._undelivered_count:
                self._record_complete_handover()
            self.back_off(
                f"{self._undeleted_count} records could not be copied to all of their owners."
                f"{self._last_failure}"
            )
        pause_s = max((self.dropped - dropped_before) / KEYS_PER_S, self._sent_bytes / BYTES_PER_S)
        pause_s = max(pause_s, self._verified_chunks / VERIFIED_PER_S)
        pause_s -= self.clock.seconds() - started_at
        if pause_s > 0:
            await deferLater(self.clock, pause_s)  # type: ignore[arg-type]
        return True

    def member_appeared(self, name: str) -> None:
        self._not_before = 0.0

    def progress(self) -> tuple[int, int | None]:
        """Return how many records were deleted, and how many are left (0, or None if unknown)."""
        return self.dropped, None if self._pending_partitions or self.wait_reason else 0

    def failure_reason(self) -> str:
        return self.wait_reason if self.context.view.layout.stage == "steady" else ""

    def _check_may_delete(self) -> bool:
        """Return True if deleting is allowed now. Discard work planned for another layout."""
        view = self.context.view
        layout = self.context.view.layout
        if layout != self._layout:
            self._layout = layout
            self._layout_since = self.clock.seconds()
            self._commits = -1
            self._not_before = 0.0
            self._pending_partitions.clear()
            self._owned_partitions.clear()
            self._set_wait_reason("")
        is_waiting = (
            layout.is_evicted(view.name) and self.clock.seconds() >= self._layout_since + REJOIN_S
        )
        is_allowed = layout.stage != "going" and (layout.has_member(view.name) or is_waiting)
        return is_allowed and self.context.records.merkle_index.is_complete

    def _find_unowned(self) -> bool:
        """Look for partitions to clean up, if anything was written since the last search."""
        records = self.context.records
        commits = records.committer.commits
        if commits == self._commits and not self.wait_reason:
            return False
        self._commits = commits
        for copies, partition in sorted(records.merkle_index.trees() - self._owned_partitions):
            if not list_cleanup_owners(self.context.view, partition, copies):
                self._owned_partitions.add((copies, partition))
            else:
                leaves = records.merkle_index.leaves(copies, partition)
                filled_leaves = [leaf for leaf, total in enumerate(leaves) if total]
                if filled_leaves:
                    self._pending_partitions.append(
                        UnownedPartition(copies, partition, filled_leaves)
                    )
        self._undeleted_count = 0
        self._undelivered_count = 0
        self._last_failure = ""
        if not self._pending_partitions:
            self._set_wait_reason("")
            self._record_complete_handover()
        return bool(self._pending_partitions)

    def _forget_handover(self) -> None:
        self._lineage = None

    def _record_complete_handover(self) -> None:
        self._has_met_last_copy = False
        if self.context.view.layout.stage == "steady" and not self.node_state.is_refilling:
            self._lineage = self.context.view.layout.lineage

    async def _clean_batch(self, unowned: UnownedPartition) -> bool:
        """Clean up the next keys of a partition. Return True if it has more."""
        leaves = unowned.leaves[: self.leaves_per_step]
        entries, horizon = self.context.trees.list_entries(
            unowned.copies, unowned.partition, leaves, unowned.after
        )
        owners = list_cleanup_owners(self.context.view, unowned.partition, unowned.copies)
        if not owners:
            raise NotReady("The ring has changed.")
        if entries:
            self._require_owners_up(owners)
            self._adapt_batch_size(len(entries), len(leaves))
            verifier = self.gate.begin(self)
            count = await self._count_batch(list(entries.values())[:KEYS_AT_ONCE])
            if len(entries) > count:
                entries = dict(list(entries.items())[:count])
                horizon = next(reversed(entries))
            listings, end = await self._list_owner_keys(unowned, owners, leaves)
            # An owner may have listed fewer keys than this node. Go only as far as all lists do.
            if end and (not horizon or end < horizon):
                horizon = end
                entries = {row: entry for row, entry in entries.items() if row <= end}
            synced_entries = await self._sync_owners(verifier, entries, owners, listings)
            self._undelivered_count += len(entries) - len(synced_entries)
            copies = await gather_results(
                self.context.slots.run(self._read_back, verifier, entry, owners)
                for entry in synced_entries
            )
            self._verified_chunks = verifier.chunks_read // len(owners)
            dropped = await self._drop_records([copy for copy in copies if copy])
            self._undeleted_count += len(entries) - dropped
        unowned.after = horizon
        if not horizon:
            del unowned.leaves[: len(leaves)]
        return bool(unowned.leaves)

    async def _count_batch(self, entries: Sequence[IndexEntry]) -> int:
        """Return how many of these keys the owners can verify in one step."""
        records = self.context.records
        record_ids = [(e.bucket_id, e.key) for e in entries]
        await records.preload(record_ids, bytes_max=BYTES_PER_S)
        chunk_count = 0
        for count, record_id in enumerate(record_ids, 1):
            with suppress(Corrupt):
                chunk_count += len(records.read_owned_and_fallback(*record_id)[0].chunk_digests())
            if chunk_count >= VERIFIED_PER_S:
                return count
        return len(entries)

    async def _read_back(
        self, verifier: CopyVerifier, entry: IndexEntry, owners: Sequence[str]
    ) -> VerifiedCopy | None:
        """Verify a record, unless it has changed since all owners had it."""
        records = self.context.records
        record_id = (entry.bucket_id, entry.key)
        bucket = records.buckets.by_id.get(entry.bucket_id)
        try:
            record = records.read_owned_and_fallback(*record_id)[0]
            if bucket is None or fingerprint(index_row(*record_id), record) != entry.fingerprint:
                return None
            merge = Merge(*record_id, record, bucket.properties.conflicts == "latest")
            return await verifier.read_back(merge, owners)
        except (StorageFault, PeerRefused) as error:
            self._record_failure(entry, error)
            return None

    def _record_failure(self, entry: IndexEntry, error: DynamoError) -> None:
        name = describe_file(self.context, (entry.bucket_id, entry.key))
        self._last_failure = f" One is the file {name}: {str(error).rstrip('.')}."

    def _adapt_batch_size(self, keys: int, leaves: int) -> None:
        """Adapt the number of leaves per step to the observed key density."""
        if keys > KEYS_AT_ONCE:
            self.leaves_per_step = max(1, self.leaves_per_step // 2)
        elif 2 * keys <= KEYS_AT_ONCE and leaves == self.leaves_per_step:
            self.leaves_per_step = min(LEAVES_MAX, 2 * self.leaves_per_step)

    def _require_owners_up(self, owners: Sequence[str]) -> None:
        """Raise `NotReady` unless every owner is up."""
        down = [owner for owner in owners if not self.context.view.is_healthy(owner)]
        if down:
            raise NotReady(f"{', '.join(down)} must be up, to take over records stored here.")

    async def _list_owner_keys(
        self, unowned: UnownedPartition, owners: Sequence[str], leaves: Sequence[int]
    ) -> tuple[list[dict[bytes, int]], bytes]:
        """Return each owner's fingerprints for these leaves, by index key, and the last index key
        that all listings cover (b"" if they are complete)."""
        op = TreeKeys(unowned.copies, unowned.partition, tuple(leaves), unowned.after)
        listings = []
        ends = []
        replies = await gather_results(self.context.send(owner, op) for owner in owners)
        for owner, reply in zip(owners, replies, strict=True):
            if reply.last:
                if reply.last <= unowned.after:
                    raise PeerProtocolError(owner, "sent the same keys twice")
                ends.append(reply.last)
            listings.append(
                {index_row(bucket_id, key): digest for bucket_id, key, digest in reply.keys}
            )
        return listings, min(ends, default=b"")

    async def _sync_owners(
        self,
        verifier: CopyVerifier,
        entries: dict[bytes, IndexEntry],
        owners: Sequence[str],
        listings: Sequence[dict[bytes, int]],
    ) -> list[IndexEntry]:
        """Send records to owners that lack them, and return the entries that all owners now have.

        `listings` has each owner's fingerprints.
        """

        async def sync(row: bytes, entry: IndexEntry) -> bool:
            try:
                for owner, listing in zip(owners, listings, strict=True):
                    if listing.get(row) != entry.fingerprint:
                        await self.context.slots.run(self._send_record, verifier, entry, owner)
            except DynamoError as error:
                self._record_failure(entry, error)
                return False
            return True

        are_synced = await gather_results(sync(*item) for item in entries.items())
        return list(compress(entries.values(), are_synced))

    async def _send_record(self, verifier: CopyVerifier, entry: IndexEntry, owner: str) -> None:
        """Send a record to an owner that lacks it. Raises `DynamoError` if it still does."""
        records = self.context.records
        record_id = (entry.bucket_id, entry.key)
        bucket = records.buckets.by_id.get(entry.bucket_id)
        if bucket is None:
            raise NotReady("Its bucket was deleted.")
        latest = bucket.properties.conflicts == "latest"
        record = records.read_owned_and_fallback(*record_id, with_body=False)[0]
        if await self._has_record(owner, *record_id, record, latest):
            return
        await verifier.throttle()
        await records.preload([record_id])
        record = records.read_owned_and_fallback(*record_id)[0]
        self._has_met_last_copy |= bool(record.siblings())
        await verifier.send_surviving(Merge(*record_id, record, latest), owner)
        self._sent_bytes += sum(version.size for version in record.versions)
        if not await self._has_record(owner, *record_id, record, latest):
            raise NotReady(f"{owner} has not stored the record.")

    async def _has_record(
        self, owner: str, bucket_id: bytes, key: bytes, record: Record, latest: bool
    ) -> bool:
        """Return True if the owner's record equals or supersedes `record`."""
        reply = await self.context.send(owner, Inspect(bucket_id, key))
        owner_record = reply.owned
        merged = owner_record.merge(record.strip(), latest=latest)
        return owner_record.has_history() and merged.has_same_versions(owner_record)

    async def _drop_records(self, copies: list[VerifiedCopy]) -> int:
        """Delete the verified records unless they have changed. Return the number deleted."""
        if not copies:
            return 0
        receipt = self.gate.release_records(copies)
        count = await purge.purge_unowned(self.context.records, self.node_state.actor, receipt)
        self.dropped += count
        return count

    def back_off(self, reason: str) -> None:
        """Back off for `RETRY_S` and record the reason."""
        self._not_before = self.clock.seconds() + RETRY_S
        self._set_wait_reason(reason)

    def _set_wait_reason(self, reason: str) -> None:
        if reason != self.wait_reason:
            self.wait_reason = reason
            if reason:
                # Debug level, because the reason changes with each member that comes up.
                log.debug("The cleanup of unowned records is waiting: {why}", why=reason)
