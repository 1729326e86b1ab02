"""Hinted handoff: delivers the writes that a member missed once it is up again (Dynamo §4.6).

A hint is deleted when its target has acknowledged the record and verified the chunks, unless the
record changed meanwhile. The remaining hints are the only stored progress. Undeliverable hints are
logged once and block no others. Large files are sent over several rounds.

Hints for a removed member go to the key's current owners. Those for a deleted bucket are dropped,
except for files that belong to its successor (`isolated_files`).
"""

from contextlib import suppress
from typing import Any

import attrs
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.interfaces import IReactorTime

from dynamo.common.bounds import BoundedMap
from dynamo.errors import Corrupt, DynamoError, MissingChunks, NotReady, PeerRefused
from dynamo.kernel.background.task import Task
from dynamo.kernel.events import Notify, hints_delivered
from dynamo.kernel.handover.gate import HandoverGate
from dynamo.kernel.handover.owners import has_left
from dynamo.kernel.handover.verification import (
    HINT_ROUNDS_MAX,
    CopyVerifier,
    PartialCopy,
    VerifiedCopy,
)
from dynamo.kernel.interfaces import ClusterView, Replica
from dynamo.kernel.model.receipts import (
    NO_RECEIPT,
)
from dynamo.kernel.model.record import Context, Record
from dynamo.kernel.repair.isolated_files import IsolatedFiles
from dynamo.kernel.replica.transfer import (
    ChunkUnavailable,
    fetch_chunk,
    other_members,
    send_missing_chunks,
)
from dynamo.kernel.storage.records.hints import hint_row
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.row_codec import Hint
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.kernel.wire import peer_messages
from dynamo.log import make_logger
from dynamo.runtime.outcomes import gather_results

BATCH = 64
BATCH_BYTES = 8 * 1024 * 1024
"""Approximate bytes sent to one member per batch. Larger files span several batches."""

REPORTED_MIN = 100
"""The minimum number of delivered hints that is published as an event if their target was never
down. Slow replies routinely cause a few hints."""

STUCK_MAX = 10_000
"""Maximum rejected hints tracked per member. Any others are resent in every round."""

MISSING_GRACE_S = 30.0
"""Seconds for which a hint's chunks must be missing before that is reported."""

RETAINED_MAX = 100_000
"""Maximum delivered hints tracked per member during a hold. Any others are resent in each round."""

PARTIAL_MAX = 1000
"""Maximum number of partly sent files whose progress is tracked."""

log = make_logger()


class _PartialDelivery(Exception):
    """Raised when a large file needs another round to be delivered."""


@attrs.define(eq=False, repr=False)
class HintedHandoff(Task):
    name = "handoff"
    idle_s = 1.0
    busy_s = 0.0
    weight = 4.0
    wakes_on = ("member_up", "member_down", "ring")

    view: ClusterView
    records: RecordStore
    isolated: IsolatedFiles
    node_state: NodeState
    clock: IReactorTime
    notify: Notify
    gate: HandoverGate
    delivered: int = 0
    delivered_at: dict[str, float] = attrs.field(factory=dict)
    """By target, the time when it last received a hint."""

    _returned_members: set[str] = attrs.field(factory=set)
    """Members that came up with pending hints and have not received all of them yet."""

    _active_handoffs: dict[str, tuple[float, int]] = attrs.field(factory=dict)
    """The start time and delivered count of each unfinished handoff, by target."""

    _cursor: dict[str, bytes] = attrs.field(factory=dict)
    """The last hint row processed in this round, by target."""

    _stuck_rows: dict[str, dict[bytes, Context | None]] = attrs.field(factory=dict)
    """Undeliverable hint rows by target. A rejected record's context is kept, so that the record is
    resent only after it changes."""

    _retained_rows: dict[str, dict[bytes, int]] = attrs.field(factory=dict)
    """The sequence number of each delivered hint that a hold for snapshots keeps, by target."""

    _missing_since: dict[bytes, float] = attrs.field(factory=dict)
    """The time since which each hint's chunks have been missing, by row."""

    _sent_chunks: BoundedMap[bytes, tuple[Context, int]] = attrs.field(
        factory=lambda: BoundedMap(PARTIAL_MAX)
    )
    """The context and the number of chunks sent for each partly sent file, by hint row."""

    _confirmed_chunks: BoundedMap[bytes, PartialCopy] = attrs.field(
        factory=lambda: BoundedMap(PARTIAL_MAX)
    )
    """How far the target has verified each large file, by hint row."""

    def undeliverable_counts(self) -> dict[str, int]:
        """Return for each member that is up how many of its hints cannot be delivered."""
        return {target: len(rows) for target, rows in self._stuck_rows.items() if rows}

    def member_appeared(self, target: str) -> None:
        """Retry rejected hints, which a restarted member may now accept."""
        self._stuck_rows.pop(target, None)
        self._retained_rows.pop(target, None)
        self._missing_since.clear()
        self._confirmed_chunks.clear()
        self._sent_chunks.clear()  # A restarted member may have deleted unreferenced chunks.
        if self.records.hints.counts.get(target, 0):
            self._returned_members.add(target)

    def progress(self) -> tuple[int, int]:
        """Return the numbers of delivered and pending hints."""
        return self.delivered, sum(self.records.hints.counts.values())

    def is_restoring(self) -> bool:
        return self.unblocked_work() > 0

    def unblocked_work(self) -> int:
        """Return how many hints can be delivered now, because their target is up."""
        return sum(
            n for target, n in self.records.hints.counts.items() if self._can_deliver_to(target)
        )

    async def step(self) -> bool:
        """Deliver one batch to each member that is up. Return True if any hint was delivered."""
        # A removed node must not deliver: its records could resurrect files with purged tombstones.
        # An evicted one may, since it either takes part in a purge or becomes outdated by it.
        if has_left(self.view, self.view.name) and not self.view.layout.is_evicted(self.view.name):
            return False
        if self._retained_rows and not self.gate.wait_reason():
            self._retained_rows.clear()
        targets = filter(self._can_deliver_to, sorted(self.records.hints.counts))
        return any(await gather_results(map(self._deliver_in_flight, targets)))

    async def _deliver_in_flight(self, target: str) -> bool:
        with self.records.in_flight.track():
            return await self._deliver_batch(target)

    async def _deliver_batch(self, target: str) -> bool:
        """Deliver one batch to `target`. Return True if there may be more to do now."""
        records = self.records
        cursor = self._cursor.pop(target, b"")
        batch = records.hints.read_batch(records.engine.view(), target, cursor, BATCH)
        has_wrapped = not batch
        if not batch and cursor:
            # Start over with the hints that failed or changed. This does not count as progress, or
            # the task would never become idle.
            batch = records.hints.read_batch(records.engine.view(), target, b"", BATCH)
        if not batch:
            return False
        await records.preload([(h.bucket_id, h.key) for _, h in batch], bytes_max=BATCH_BYTES)
        is_removed = has_left(self.view, target)
        started_at = self.clock.seconds()
        stuck_rows = self._stuck_rows.setdefault(target, {})
        verifier = self.gate.begin(self)
        calls = []
        rows = []
        hints = []
        size = 0
        for row, hint in batch:
            self._cursor[target] = row
            try:
                record = self.records.read(hint.bucket_id, hint.key)
            except Corrupt:
                continue  # When the record is repaired, a later round delivers it.
            if stuck_rows.get(row) == record.context or self._is_retained(target, row, hint):
                continue
            merge = self._make_merge(hint, record)
            calls.append(Deferred.fromCoroutine(self._send_record(verifier, target, merge, row)))
            rows.append(row)
            hints.append(hint)
            size += sum(version.size for version in record.versions if not version.coded)
            if size > BATCH_BYTES:
                break
        outcomes: list[tuple[bool, Any]] = await DeferredList(calls, consumeErrors=True)
        delivered_hints = [hint for hint, (ok, _) in zip(hints, outcomes, strict=True) if ok]
        is_partial = any(not ok and result.check(_PartialDelivery) for ok, result in outcomes)
        for row, hint, (ok, result) in zip(rows, hints, outcomes, strict=True):
            if ok:
                stuck_rows.pop(row, None)
                self._missing_since.pop(row, None)
            elif result.check(PeerRefused, MissingChunks, ChunkUnavailable, Corrupt):
                self._record_undeliverable(target, row, hint, result.value)
        copies = [result for ok, result in outcomes if ok]
        if delivered_hints and (count := await self._drop_hints(target, delivered_hints, copies)):
            self._report_delivered(target, count, started_at, is_removed)
        # If every hint of a full batch was skipped, there may be others after them.
        is_skipped = not calls and len(batch) == BATCH and not has_wrapped
        return bool(delivered_hints) or is_partial or is_skipped

    def _is_retained(self, target: str, row: bytes, hint: Hint) -> bool:
        return self._retained_rows.get(target, {}).get(row) == hint.sequence

    async def _drop_hints(self, target: str, hints: list[Hint], copies: list[VerifiedCopy]) -> int:
        """Return how many hints are done. Without a receipt, those with a fallback replica stay."""
        receipt = NO_RECEIPT
        with suppress(NotReady):
            receipt = self.gate.release_records(copies, hint_for=target)
        kept_hints = await self.records.drop_hints(target, self.node_state.actor, hints, receipt)
        for hint in kept_hints:
            retained_rows = self._retained_rows.setdefault(target, {})
            if len(retained_rows) < RETAINED_MAX:
                retained_rows[hint_row(target, hint.bucket_id, hint.key)] = hint.sequence
        return len(hints) - len(kept_hints)

    def _report_delivered(
        self, target: str, count: int, started_at: float, is_removed: bool
    ) -> None:
        """Count delivered hints, and publish an event when the target has received all."""
        self.delivered += count
        self.delivered_at[target] = self.clock.seconds()
        first_started_at, earlier_count = self._active_handoffs.pop(target, (started_at, 0))
        count += earlier_count
        if self.records.hints.counts.get(target, 0):
            self._active_handoffs[target] = (first_started_at, count)
        elif is_removed:
            log.info("All hints for {target}, which left the ring, were forwarded", target=target)
        elif target in self._returned_members or count >= REPORTED_MIN:
            self._returned_members.discard(target)
            self.records.hints.finished_backlogs += 1
            self.notify(
                hints_delivered(
                    target, self.view.name, count, self.clock.seconds() - first_started_at
                )
            )

    def _record_undeliverable(
        self, target: str, row: bytes, hint: Hint, error: DynamoError
    ) -> None:
        """Record an undeliverable hint and log it once.

        Missing chunks count only after a while, since an overwrite or a restart can cause them.
        """
        stuck_rows = self._stuck_rows.setdefault(target, {})
        reason = str(error)
        if isinstance(error, MissingChunks):
            record = self.records.read(hint.bucket_id, hint.key)
            if record.chunk_digests().isdisjoint(error.digests) or not self._track_missing_chunks(
                row
            ):
                return
            reason = (
                "No node has all its chunks. Restore it from a backup, or delete it if no object "
                "lock forbids it."
            )
        elif isinstance(error, ChunkUnavailable | Corrupt):
            if not self._track_missing_chunks(row):
                return
            reason = f"A chunk cannot be read ({reason}). Start that node, or repair its disk."
        if row not in stuck_rows:
            log.error(
                "{target} missed the file {key!r}, and it cannot be delivered. {why}",
                key=hint.key[:80].decode("utf-8", "replace"),
                target=target,
                why=reason,
            )
        if isinstance(error, PeerRefused) and len(stuck_rows) < STUCK_MAX:
            stuck_rows[row] = self.records.read(hint.bucket_id, hint.key, with_body=False).context
        else:
            stuck_rows[row] = None

    def _track_missing_chunks(self, row: bytes) -> bool:
        """Track a hint's missing chunks. Return True if they stay missing for `MISSING_GRACE_S`."""
        now = self.clock.seconds()
        if row not in self._missing_since and len(self._missing_since) >= STUCK_MAX:
            return True
        return now - self._missing_since.setdefault(row, now) >= MISSING_GRACE_S

    async def _send_record(
        self, verifier: CopyVerifier, target: str, merge: peer_messages.Merge, row: bytes
    ) -> VerifiedCopy:
        """Deliver a hinted record to its target, or to the current owners if that was removed.

        In a deleted bucket, tombstones are still delivered, so that the target does not move the
        deleted file to the bucket's successor.
        """
        if merge.bucket_id in self.records.buckets.purged:
            if merge.record.is_tombstone() and not has_left(self.view, target):
                await self.view.replica(target).call(merge)
            copy = verifier.confirm_unneeded((merge.bucket_id, merge.key), merge.record)
        elif has_left(self.view, target):
            copy = await verifier.deliver_to_owners(merge, None)
        else:
            copy = await self._send_to_target(verifier, self.view.replica(target), merge, row)
        if self.records.buckets.deleted_name(merge.bucket_id) is not None:
            await self.isolated.save(merge.bucket_id, merge.key, merge.record, self, missed=True)
        return copy

    async def _send_next_chunks(self, replica: Replica, row: bytes, record: Record) -> None:
        """Send the next chunks of a large file. Raise `_PartialDelivery` if there are more."""
        size = sum(version.size for version in record.versions if version.chunks)
        if size <= BATCH_BYTES:
            return  # The few chunks are sent together with the record.
        # Sorting hundreds of thousands of digests for each piece would take most of the time.
        chunks = [digest for digests in record.chunk_lists() for digest in digests]
        context, sent_count = self._sent_chunks.pop(row, (record.context, 0))
        sent_count = sent_count if context == record.context else 0
        holders = [self.view.replica(self.view.name), *other_members(self.view, replica.name)]
        sent_count += await send_missing_chunks(
            replica,
            chunks[sent_count:],
            lambda digest: fetch_chunk(digest, holders),
            memory=self.view.transfers,
            bytes_max=max(BATCH_BYTES, size // HINT_ROUNDS_MAX),
            pace=self,
        )
        if sent_count < len(chunks):
            self._sent_chunks[row] = record.context, sent_count
            raise _PartialDelivery

    async def _send_to_target(
        self, verifier: CopyVerifier, replica: Replica, merge: peer_messages.Merge, row: bytes
    ) -> VerifiedCopy:
        """Send a hinted record to its target and, during a ring change, to the pending owners.

        Raises `NotReady`, which keeps the hint, if such an owner is down or the ring has changed.
        """
        layout = self.view.layout
        if (progress := self._confirmed_chunks.pop(row, None)) is None:
            await self._send_next_chunks(replica, row, merge.record)
        copy = await verifier.deliver_hint(merge, replica.name, progress)
        if isinstance(copy, PartialCopy):
            self._confirmed_chunks[row] = copy
            raise _PartialDelivery
        if self.view.layout != layout:
            raise NotReady("The ring has changed.")
        return await verifier.deliver_to_future_owners(merge, copy)

    def _can_deliver_to(self, target: str) -> bool:
        """Return True if the target is up, or was removed so that its hints go to other owners."""
        is_up = self.view.is_healthy(target) and target != self.view.name
        return is_up or has_left(self.view, target)

    def _make_merge(self, hint: Hint, record: Record) -> peer_messages.Merge:
        bucket = self.records.buckets.by_id.get(hint.bucket_id)
        latest = bucket is not None and bucket.properties.conflicts == "latest"
        return peer_messages.Merge(hint.bucket_id, hint.key, record, latest, is_hint=True)
