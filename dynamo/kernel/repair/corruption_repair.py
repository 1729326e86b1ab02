"""Repairs the corrupt records and chunks that reads and the scrub report, from other replicas.

Chunks are content-addressed, so any source will do. A record needs replies from N - W + 1 other
owners, which intersects every write quorum. As in a read, an owner's reply counts only if the
members with hints for it have replied too.

An owner is not awaited if its replica is corrupt, if it is down and being removed, or if it has
itself been waiting for this node for `MUTUAL_WAIT_S`. Shorter mutual waits are normal after a
restart. If no owner is left, a copy on any present or future owner still counts if the corrupt row
proves that it is the same record.

Local reads of a record fail until it is repaired. If no owner has it, it stays corrupt until a
client overwrites or deletes it, even before that verdict. Each attempt first reads the device,
which may only have misread the data. Failed repairs are persisted, so that a restart does not hide
them.
"""

from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Any, Protocol

import attrs
from twisted.internet.interfaces import IReactorTime

from dynamo.common.bounds import BoundedMap
from dynamo.errors import Corrupt, DynamoError, MissingChunks, NotReady, StorageFault
from dynamo.kernel.background.task import Task
from dynamo.kernel.coordinator.quorum_options import Defaults
from dynamo.kernel.events import Notify, copies_repaired
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.metrics import Metrics
from dynamo.kernel.model.record import RecordId
from dynamo.kernel.quorum.counting import ReadTally, majority
from dynamo.kernel.replica.fan_out import query_members
from dynamo.kernel.replica.read_dependencies import is_abandoned
from dynamo.kernel.replica.transfer import fetch_chunk, other_members, send_surviving_chunks
from dynamo.kernel.storage.records import chunk_references, verdicts
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.records.row_originals import is_original
from dynamo.kernel.storage.records.row_repair import CorruptRowRepairer, verify_record
from dynamo.kernel.storage.state.known_damage import ChunkFault, KnownDamage
from dynamo.kernel.wire import peer_messages
from dynamo.kernel.wire.chunk_batches import CHUNK_BYTES_MAX
from dynamo.log import make_logger
from dynamo.runtime.outcomes import gather_results

BATCH = 16
QUEUE_MAX = 10_000
"""Maximum length of each repair queue. The next scrub finds any damage that did not fit."""

REPLY_TIMEOUT_S = 2.0
"""Timeout for one member's reply, in seconds."""

MUTUAL_WAIT_S = 10.0
"""Seconds after which an owner that is waiting for this node is no longer awaited."""

UNRECOVERABLE_RETRY_S = 60.0
"""Seconds before the repair of an unrecoverable record is retried."""

log = make_logger()


class ChunkRebuilder(Protocol):
    """Extension point that reconstructs lost chunks by erasure coding."""

    def chunk_lost(self, digest: bytes) -> None:
        """Handle a chunk that no other node could supply. May be called repeatedly."""

    def schedule_repair(self, bucket_id: bytes, row: bytes) -> None:
        """Schedule the repair of a corrupt fragment row."""


@attrs.define(eq=False, repr=False)
class CorruptionRepair(Task):
    name = "mending"
    idle_s = 5.0
    busy_s = 0.0
    wakes_on = ("member_up",)
    needs_membership = False

    view: ClusterView
    records: RecordStore
    clock: IReactorTime
    defaults: Defaults
    metrics: Metrics
    notify: Notify
    rebuilders: list[ChunkRebuilder] = attrs.field(factory=list)
    repaired: int = 0
    damage_count: int = 0
    """Incremented whenever new damage is reported."""

    vanished: int = 0
    """Incremented whenever a chunk is found missing, which suggests that others are too."""

    unreadable: dict[bytes, ChunkFault] = attrs.field(factory=dict)
    """Queued chunks that failed to read but whose files may still exist."""

    _busy_since: float | None = None
    """When the repair queues last became non-empty, or None while they are empty."""

    _repaired_before: int = 0
    """The value of `repaired` at `_busy_since`."""

    _bad_records: dict[RecordId, None] = attrs.field(factory=dict)
    _unrecoverable: BoundedMap[RecordId, float] = attrs.field(factory=lambda: BoundedMap(QUEUE_MAX))
    """The retry time of each record that no owner could supply."""

    _mutual_since: dict[RecordId, float] = attrs.field(factory=dict)
    """For each record, the time since which other owners have been waiting for this node."""

    _bad_chunks: dict[bytes, None] = attrs.field(factory=dict)
    _failed_again: set[bytes] = attrs.field(factory=set)
    """Queued chunks with a failed read during this step, which may have followed their repair."""

    _untried_count: int = 0
    """The number of queued repairs up to the newest one. The task stays busy until it has attempted
    them, so that permanent damage does not delay new repairs."""

    _rows: CorruptRowRepairer = attrs.field(init=False)
    _stored_damage: KnownDamage = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._rows = CorruptRowRepairer(self.records)
        self.records.damage_watchers.append(self)
        self._stored_damage = KnownDamage.read(self.records.engine.view())
        corrupt_ids = islice(verdicts.list_corrupt(self.records.engine.view()), QUEUE_MAX)
        self._bad_records = dict.fromkeys((*self._stored_damage.records, *corrupt_ids))
        self.unreadable = dict(self._stored_damage.chunks)
        self._bad_chunks = dict.fromkeys(self.unreadable)
        self.damage_count = int(self.has_damage)

    @property
    def has_corrupt_records(self) -> bool:
        return bool(self._bad_records or self._unrecoverable)

    @property
    def has_damage(self) -> bool:
        return self.has_corrupt_records or bool(self._bad_chunks)

    def count_corruption(self, kind: str) -> None:
        self.metrics.corruption_found(kind)

    def record_corrupt(self, bucket_id: bytes, key: bytes) -> None:
        """Queue an unreadable record for repair."""
        record_id = (bucket_id, key)
        if self._unrecoverable.get(record_id, 0.0) > self.clock.seconds():
            return
        is_known = (
            self._unrecoverable.pop(record_id, None) is not None or record_id in self._bad_records
        )
        self.damage_count += not is_known
        if record_id not in self._bad_records and len(self._bad_records) < QUEUE_MAX:
            self._bad_records[record_id] = None
            self._start_repairs()

    def chunk_corrupt(self, digest: bytes, error: StorageFault) -> None:
        """Queue a corrupt or missing chunk for repair."""
        if isinstance(error, Corrupt) and digest not in self._bad_chunks:
            log.error("A chunk is corrupt and is fetched from another node: {why}", why=error)
            self.count_corruption("chunk")
        is_new = digest not in self._bad_chunks
        if self.queue_chunk(digest, error) and is_new and digest in self._bad_chunks:
            self.vanished += isinstance(error, MissingChunks)

    def queue_chunk(self, digest: bytes, error: StorageFault) -> bool:
        """Queue a damaged chunk. Return False if no record or fragment of this node needs it."""
        is_needed = chunk_references.count_references(self.records.engine.view(), digest) > 0
        if not (is_needed or isinstance(error, Corrupt)):
            return False
        if digest not in self._bad_chunks:
            has_space = len(self._bad_chunks) < QUEUE_MAX
            # The inventory finds absent chunks by itself, and reports them again on each pass.
            self.damage_count += has_space or not isinstance(error, MissingChunks)
            if has_space:
                self._bad_chunks[digest] = None
                self._start_repairs()
        elif not isinstance(error, MissingChunks):
            self._failed_again.add(digest)
        self._note_read(digest, error)
        return is_needed

    def chunk_intact(self, digest: bytes) -> None:
        """Clear a chunk's read error after a successful read or write."""
        self.unreadable.pop(digest, None)

    def _note_read(self, digest: bytes, error: StorageFault) -> None:
        if isinstance(error, MissingChunks):
            self.unreadable.pop(digest, None)
        elif digest in self._bad_chunks:
            self.unreadable[digest] = "corrupt" if isinstance(error, Corrupt) else "error"

    async def fetch_now(self, digests: Sequence[bytes]) -> None:
        """Fetch missing chunks immediately, and queue the failures."""
        chunk_results = await gather_results([self._repair_chunk(digest) for digest in digests])
        for digest, is_done in zip(digests, chunk_results, strict=True):
            if not is_done:
                self.chunk_corrupt(digest, MissingChunks((digest,)))

    def _start_repairs(self) -> None:
        self._untried_count = max(len(self._bad_records), len(self._bad_chunks))
        if self._busy_since is None:
            self._busy_since = self.clock.seconds()
            self._repaired_before = self.repaired
        self.wake()

    def _report_if_done(self) -> None:
        """Publish an event with the number of repairs once the queues are empty."""
        if self._busy_since is None or self._bad_records or self._bad_chunks:
            return
        count = self.repaired - self._repaired_before
        started_at = self._busy_since
        self._busy_since = None
        if count:
            self.notify(copies_repaired(self.view.name, count, self.clock.seconds() - started_at))

    def progress(self) -> tuple[int, int]:
        """Return the numbers of completed and queued repairs."""
        return self.repaired, len(self._bad_records) + len(self._bad_chunks)

    def is_restoring(self) -> bool:
        return bool(self._bad_records or self._bad_chunks)

    async def step(self) -> bool:
        for record_id in list(islice(self._unrecoverable, BATCH)):
            self._unrecoverable.touch(record_id)
            if await verify_record(self.records, *record_id):
                self._unrecoverable[record_id] = 0.0
        for record_id in list(self._unrecoverable):  # Only those that are due are queued.
            self.record_corrupt(*record_id)  # A client may have replaced it, or an owner returned.
        keys = list(self._bad_records)[:BATCH]
        digests = list(self._bad_chunks)[:BATCH]
        self._untried_count = max(self._untried_count - BATCH, 0)
        record_results = await gather_results([self._repair_record(*key) for key in keys])
        has_progress = _dequeue_finished(self._bad_records, keys, record_results)
        self._failed_again.clear()
        chunk_results = await gather_results([self._repair_chunk(digest) for digest in digests])
        has_progress = _dequeue_finished(self._bad_chunks, digests, chunk_results) or has_progress
        for digest in sorted(self._failed_again.difference(self._bad_chunks)):
            self.queue_chunk(digest, MissingChunks((digest,)))
        self._report_if_done()
        await self._store_damage()
        return has_progress or self._untried_count > 0

    async def _store_damage(self) -> None:
        damage = KnownDamage.sample({*self._bad_records, *self._unrecoverable}, self.unreadable)
        if damage != self._stored_damage:
            await self.records.submit(lambda txn, _: damage.write(txn), frees_space=True)
            self._stored_damage = damage

    async def _repair_record(self, bucket_id: bytes, key: bytes) -> bool:
        """Attempt to repair a record. Return False if the repair must be retried."""
        await verify_record(self.records, bucket_id, key)  # Evicts misread pages.
        with self.records.in_flight.track():
            is_done = await self._restore_from_owners(bucket_id, key)
        if is_done:
            self._mutual_since.pop((bucket_id, key), None)
        return is_done

    async def _restore_from_owners(self, bucket_id: bytes, key: bytes) -> bool:
        """Read a key from its other owners, and restore it if enough of them reply."""
        bucket = self.records.buckets.by_id.get(bucket_id)
        if not await self._rows.store_verdict(bucket_id, key) or bucket is None:
            return True
        ranking = self.view.ring.ranking(self.view.ring.partition(bucket_id, key))
        owners = ranking[: bucket.properties.n or self.defaults.n]
        peers = [name for name in owners if name != self.view.name]
        if len(peers) == len(owners):
            # This node is a fallback. The owners that it has hints for have missed its writes.
            hint_targets = self.records.hints.targets_of(self.records.engine.view(), bucket_id, key)
            peers = [name for name in peers if name not in hint_targets] or peers
        w = bucket.properties.w or self.defaults.w
        write_quorum = majority(len(owners)) if w == "quorum" else min(w, len(owners))
        # At least `write_quorum - 1` other owners have each write. The read must reach one of them.
        tally = ReadTally(min(len(peers), len(peers) - write_quorum + 2))
        lost_peers = await self._read_replicas(tally, peers, bucket_id, key)
        silent_peers = [name for name in peers if name in tally.faults and name not in lost_peers]
        lost_peers += [name for name in silent_peers if is_abandoned(self.view, name)]
        waiting_peers = [name for name in peers if self.view.name in tally.awaiting.get(name, ())]
        if self._track_mutual_wait((bucket_id, key), bool(waiting_peers)):
            lost_peers += waiting_peers
        if len(lost_peers) == len(peers):
            tally = await self._find_originals(bucket_id, key, waiting_peers)
            if not tally.records:
                await self._give_up_record(bucket_id, key)
                return True
        reply_count = len(tally.counted_nodes())
        try:
            if reply_count < tally.needed and not (
                reply_count and reply_count + len(lost_peers) == len(peers)
            ):
                raise NotReady(tally.fault_summary())
            await self._store_record(bucket_id, key, tally, bucket.properties.conflicts == "latest")
        except DynamoError as error:
            log.debug("The record of {key} is still corrupt: {why}", key=repr(key), why=error)
            return False
        self.repaired += 1
        log.info("The record of {key} is repaired", key=repr(key))
        return True

    async def _give_up_record(self, bucket_id: bytes, key: bytes) -> None:
        if await self._rows.store_verdict(bucket_id, key, verdicts.UNRECOVERABLE):
            self._unrecoverable[bucket_id, key] = self.clock.seconds() + UNRECOVERABLE_RETRY_S
        else:
            log.warn(
                "No other owner can supply the corrupt record of {key}. It is replaced by the "
                "writes that this node has received since. Check the content of that file.",
                key=repr(key),
            )

    async def _find_originals(
        self, bucket_id: bytes, key: bytes, waiting_peers: Sequence[str]
    ) -> ReadTally:
        """Read a record from the members that wait for it. Keep only the proven copies.

        A restored or returning member may have the very record, but also an outdated one.
        """
        names = set(waiting_peers)
        if (ring := self.view.second_ring) is not None:
            copies = self.records.merkle_index.copies_of(bucket_id)
            names.update(ring.owners(ring.partition(bucket_id, key), copies))
        replies, _ = await self._query(sorted(names - {self.view.name}), bucket_id, key)
        tally = ReadTally(1)
        for name, reply in replies.items():
            if is_original(self.records.engine.view(), bucket_id, key, reply.record):
                tally.add_response(name, reply.record, ())
        return tally

    def _track_mutual_wait(self, record_id: RecordId, is_mutual: bool) -> bool:
        """Track a mutual wait between owners. Return True once it has lasted `MUTUAL_WAIT_S`."""
        if not is_mutual:
            self._mutual_since.pop(record_id, None)
            return False
        now = self.clock.seconds()
        return now - self._mutual_since.setdefault(record_id, now) >= MUTUAL_WAIT_S

    async def _read_replicas(
        self, tally: ReadTally, names: Sequence[str], bucket_id: bytes, key: bytes
    ) -> list[str]:
        """Read a record from `names` and their hint holders. Return those whose copy is corrupt."""
        corrupt_peers = []
        local_name = self.view.name
        hints = self.records.hints.counts
        for _ in range(2):
            replies, errors = await self._query(names, bucket_id, key)
            for name in names:
                if (reply := replies.get(name)) is not None:
                    # Ignore a dependency on this node's hints, which refer to the corrupt record.
                    # Without such hints, the dependency means that the member lacks data.
                    awaited_members = [
                        member
                        for member in reply.awaiting
                        if member != local_name or name not in hints
                    ]
                    tally.add_response(name, reply.record, awaited_members)
                else:
                    tally.add_fault(name, str(errors.get(name, "no response")))
                    if isinstance(errors.get(name), Corrupt) and name not in tally.hint_holders:
                        corrupt_peers.append(name)
            dependencies = sorted(
                {member for members in tally.awaiting.values() for member in members}
            )
            names = [
                member
                for member in dependencies
                if member not in tally.records and member not in tally.faults
            ]
            tally.hint_holders.update(names)
        return corrupt_peers

    async def _query(
        self, names: Iterable[str], bucket_id: bytes, key: bytes
    ) -> tuple[dict[str, peer_messages.ReadReply], dict[str, BaseException]]:
        read = peer_messages.Read(bucket_id, key, True, is_background=True)
        return await query_members(self.view, self.clock, names, read, REPLY_TIMEOUT_S)

    async def _store_record(
        self, bucket_id: bytes, key: bytes, tally: ReadTally, latest: bool
    ) -> None:
        """Restore a record from the merged replies, fetching any missing chunks."""
        record = tally.merge_records(latest)
        try:
            await self._rows.restore_record(bucket_id, key, record, latest=latest)
        except MissingChunks as error:
            local_replica = self.view.replica(self.view.name)
            lost_chunks = await send_surviving_chunks(self.view, local_replica, error.digests, self)
            if lost_chunks and not await self._is_current(bucket_id, key, tally):
                raise
            await self._rows.restore_record(
                bucket_id, key, record, latest=latest, lost_chunks=set(lost_chunks)
            )
            for digest in lost_chunks:
                self.queue_chunk(digest, MissingChunks((digest,)))

    async def _is_current(self, bucket_id: bytes, key: bytes, tally: ReadTally) -> bool:
        """Return False if a member may have freed chunks of the record since its answer."""
        replies, _ = await self._query(tally.records, bucket_id, key)
        return all(
            name in replies and replies[name].record.chunk_digests() >= record.chunk_digests()
            for name, record in tally.records.items()
        )

    async def _repair_chunk(self, digest: bytes) -> bool:
        """Attempt to repair a chunk. Return False if the repair must be retried."""
        if is_done := await self._fetch_chunk(digest):
            self.chunk_intact(digest)
        return is_done

    async def _fetch_chunk(self, digest: bytes) -> bool:
        if not chunk_references.count_references(self.records.engine.view(), digest):
            return True
        try:
            await self.records.chunks.read(digest)
            return True
        except StorageFault as error:
            self._note_read(digest, error)
        memory = await self.view.transfers.take(CHUNK_BYTES_MAX)
        try:
            with memory:
                data = await fetch_chunk(digest, other_members(self.view, self.view.name))
                await self.records.chunks.write(digest, data)
                await self.records.chunks.read(digest)  # The drive may misread the new copy too.
        except DynamoError as error:
            log.debug("Chunk {name} is not repaired yet: {why}", name=digest.hex(), why=error)
            for rebuilder in self.rebuilders:
                rebuilder.chunk_lost(digest)
            return False
        if not chunk_references.count_references(self.records.engine.view(), digest):
            self.records.free_chunks([digest])  # Its file was deleted during the repair.
        self.repaired += 1
        log.info("Chunk {name} is repaired", name=digest.hex())
        return True


def _dequeue_finished(
    queue: dict[Any, None], attempts: Sequence[Any], results: Sequence[bool]
) -> bool:
    """Dequeue finished repairs and requeue the others. Return True if any finished."""
    for repair_id, is_done in zip(attempts, results, strict=True):
        queue.pop(repair_id, None)
        if not is_done:
            queue[repair_id] = None
    return any(results)
