"""Purges tombstones once no node can resurrect the deleted file.

No timeout is safe, because a member may be down for a year with an older version (riak_kv issue
679). So each key's primary owner queues its tombstone for a round with all members
(`purge_rounds`). In large clusters, one member collects all partial batches. Failed rounds are
retried, and anti-entropy undoes a partial purge.

Last-write-wins buckets need two rounds (`dynamo.kernel.storage.records.purge.needs_settling`). The
same rounds prune long causal contexts.
"""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Protocol

import attrs
from twisted.internet.defer import Deferred

from dynamo.errors import Corrupt, DynamoError, NotReady
from dynamo.kernel.background.task import Task
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.membership.cluster_clock import AgreedClock
from dynamo.kernel.merkle import fingerprint
from dynamo.kernel.model.hybrid_clock import DRIFT_MS_MAX, LOGICAL_BITS
from dynamo.kernel.model.record import RETRIED_MS, Record
from dynamo.kernel.repair.purge_rounds import PurgeRounds
from dynamo.kernel.storage.records import tombstone_index
from dynamo.kernel.storage.records.key_index import index_row
from dynamo.kernel.storage.records.record_rows import load_owned
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.control_messages import (
    PurgeCandidate,
    TombstoneCandidates,
    TombstoneCandidatesReply,
    TombstoneCheck,
    TombstonePurge,
)
from dynamo.log import make_logger

BATCH = 128
"""Tombstones per round. Each member checks them in one commit job."""

SMALL_CLUSTER = 5
"""With at most this many members, rounds are cheap and start without delay."""

DELAY_PER_MEMBER_S = 4.0
DELAY_MAX_S = 600.0
"""The delay of a partial purge batch per member above `SMALL_CLUSTER`, and its upper limit."""

ROWS_AT_ONCE = 1024
"""Tombstone index rows scanned per step."""

log = make_logger()


class TombstoneKeeper(Protocol):
    """A feature that needs some tombstones for longer than the kernel does.

    Implemented by `dynamo.features.feed.retention.LogTrimmer` and
    `dynamo.features.mirrors.tombstones.MirrorTombstonePolicy`.
    """

    def needs_tombstone(self, bucket_id: bytes, key: bytes, tombstone: Record, now_ms: int) -> bool:
        """Return True if the tombstone must not be purged yet. Called on the primary owner."""


@attrs.define(eq=False, repr=False)
class TombstoneCollector(Task):
    name = "tombstones"
    idle_s = 2.0
    wakes_on = ("ring",)

    view: ClusterView
    records: RecordStore
    rounds: PurgeRounds
    agreed_clock: AgreedClock
    keepers: Sequence[TombstoneKeeper]

    wait_reason: str = ""
    """Why purging is blocked, or ""."""

    purged: int = 0
    """Local tombstones purged in rounds that this node has led."""
    _cursor: bytes = b""
    _queue: dict[tuple[bytes, bytes], None] = attrs.field(factory=dict)
    """The bucket ids and keys that wait for a round. They are checked again before use."""

    _queued_at: float = 0.0
    _is_leading: bool = False
    """True while this node purges the candidates of other members."""

    _failure: str = ""
    """Why the last round failed, or ""."""

    async def step(self) -> bool:
        """Queue candidates, and purge them when due. Return True if any were purged."""
        if not self.pending():
            self._queue.clear()
            self._failure = ""
            self._set_wait_reason("")
            return False
        names = self.rounds.participants()
        if reason := self.rounds.wait_reason(names):
            self._set_wait_reason(reason)
            return False
        if self.records.preloader.is_needed:
            await self.records.preload([row[1:] for row in self._next_rows()], with_body=False)
        if not self._queue:
            self._queued_at = self.rounds.clock.seconds()
        self._queue.update(dict.fromkeys(candidate[:2] for candidate in self.next_batch()))
        try:
            return await self._purge_if_due(names) > 0
        except DynamoError as error:
            self._failure = str(error)
            return False
        finally:
            self._set_wait_reason(self._failure)

    def offer_candidates(self, op: TombstoneCandidates) -> Deferred[TombstoneCandidatesReply]:
        """Return this node's queued tombstones for another member to purge, and postpone this
        node's own purge round."""
        if self._is_leading and op.sender > self.view.name:
            raise NotReady(f"{self.view.name} is already purging tombstones")
        self._queued_at = self.rounds.clock.seconds()
        if op.sender != self.view.name:
            self._failure = ""
        queue_check = Deferred.fromCoroutine(self._prune_queue())
        return queue_check.addCallback(lambda batch: TombstoneCandidatesReply(tuple(batch)))

    async def _purge_if_due(self, names: Sequence[str]) -> int:
        """Run rounds if the queue is full or has waited long enough. Return the number purged."""
        delay_s = min(DELAY_PER_MEMBER_S * (len(names) - SMALL_CLUSTER), DELAY_MAX_S)
        is_prompt = delay_s <= 0 or self.is_hurried()
        is_due = is_prompt or self.rounds.clock.seconds() >= self._queued_at + delay_s
        batch = await self._prune_queue() if is_due or len(self._queue) >= BATCH else []
        is_full = len(batch) >= BATCH
        if not self._queue and not is_prompt:
            self._failure = ""
        if not batch or not (is_due or is_full):
            return 0
        if not (is_prompt or is_full):
            return await self._purge_all_member_queues(names)
        self._queue.clear()  # A later scan finds the keys that fail.
        purged_count = await self.purge_everywhere(names, batch)
        # The tombstones that the first round has changed need a second round.
        settled_candidates = [
            new for old in batch if (new := self._load_candidate(*old[:2])) and new != old
        ]
        return purged_count + (
            await self.purge_everywhere(names, settled_candidates) if settled_candidates else 0
        )

    async def _purge_all_member_queues(self, names: Sequence[str]) -> int:
        """Purge the queues of all members in shared rounds. Return the number purged here."""
        self._is_leading = True
        try:
            candidates = await self._collect_candidates(names)
            purged_count = await self._purge_batches(names, candidates)
            by_key = {candidate[:2]: candidate for candidate in candidates}
            settled_candidates = [
                candidate
                for candidate in await self._collect_candidates(names)
                if by_key.get(candidate[:2], candidate) != candidate
            ]
            return purged_count + await self._purge_batches(names, settled_candidates)
        finally:
            self._is_leading = False

    async def _collect_candidates(self, names: Sequence[str]) -> list[PurgeCandidate]:
        replies = await self.rounds.collect_replies(names, TombstoneCandidates(self.view.name))
        return [candidate for reply in replies for candidate in reply.candidates]

    async def _purge_batches(self, names: Sequence[str], candidates: list[PurgeCandidate]) -> int:
        purged_count = 0
        for start in range(0, len(candidates), BATCH):
            await self.throttle()
            purged_count += await self.purge_everywhere(names, candidates[start : start + BATCH])
        return purged_count

    async def _prune_queue(self) -> list[PurgeCandidate]:
        """Drop the queued keys that are no longer purgeable, and return the others."""
        if self._queue and self.records.preloader.is_needed:
            await self.records.preload(list(self._queue), with_body=False)
        candidates = [
            self._load_candidate(*record_id)
            for record_id in self._queue
            if self._is_primary(*record_id)
        ]
        batch = list(filter(None, candidates))
        self._queue = dict.fromkeys(candidate[:2] for candidate in batch)
        return batch

    def _is_primary(self, bucket_id: bytes, key: bytes) -> bool:
        """Return True if the bucket exists and this node is the key's primary owner."""
        if bucket_id not in self.records.buckets.live:
            return False
        ring = self.view.ring
        copies = self.records.merkle_index.copies_of(bucket_id)
        return ring.owners(ring.partition(bucket_id, key), copies)[:1] == (self.view.name,)

    def progress(self) -> tuple[int, int]:
        """Return the numbers of purged and remaining tombstones."""
        return self.purged, self.pending()

    def pending(self) -> int:
        """Return how many tombstones this node holds as an owner."""
        return tombstone_index.count_tombstones(self.records.engine.view())

    def _next_rows(self) -> Iterator[tuple[bytes, bytes, bytes]]:
        return islice(
            tombstone_index.walk_tombstones(self.records.engine.view(), self._cursor), ROWS_AT_ONCE
        )

    def next_batch(self) -> list[PurgeCandidate]:
        """Scan for unqueued tombstones whose primary owner is this node."""
        batch = []
        rows = self._next_rows()
        self._cursor = b""
        for row_count, (position, bucket_id, key) in enumerate(rows, start=1):
            is_new = (bucket_id, key) not in self._queue and self._is_primary(bucket_id, key)
            if is_new and (candidate := self._load_candidate(bucket_id, key)):
                batch.append(candidate)
            if len(batch) + len(self._queue) >= BATCH or row_count >= ROWS_AT_ONCE:
                self._cursor = position
                break
        return batch

    def _load_candidate(self, bucket_id: bytes, key: bytes) -> PurgeCandidate | None:
        """Return the key's purge candidate, or None if it cannot be purged now."""
        try:
            record = load_owned(self.records.engine.view(), bucket_id, key)
        except Corrupt as error:
            log.error("A tombstone is corrupt and stays until it is repaired: {why}", why=error)
            return None
        if not record.is_purgeable() or (
            record.is_tombstone() and self._is_needed(bucket_id, key, record)
        ):
            return None
        return bucket_id, key, fingerprint(index_row(bucket_id, key), record)

    def _is_needed(self, bucket_id: bytes, key: bytes, tombstone: Record) -> bool:
        """Return True if a feature, a client's retry or a postdated version needs the tombstone."""
        now_ms = self.agreed_clock.wall_ms()
        if tombstone.newest_repeatable() > (now_ms - RETRIED_MS) << LOGICAL_BITS:
            return True
        stamp = tombstone_index.read_deleted_stamp(self.records.engine.view(), bucket_id, key)
        if stamp > (now_ms + DRIFT_MS_MAX) << LOGICAL_BITS:
            return True  # Rounds would fail until then, and be reported as a problem.
        return any(
            keeper.needs_tombstone(bucket_id, key, tombstone, now_ms) for keeper in self.keepers
        )

    async def purge_everywhere(self, names: Sequence[str], batch: list[PurgeCandidate]) -> int:
        """Run one purge round. Return the number of tombstones deleted locally."""
        result = await self.rounds.run(names, batch, TombstoneCheck, TombstonePurge)
        if result is None:
            self._failure = "replicas still differ, or hints are pending"
        if result is None or not result.agreed:
            return 0
        purged_count = len(result.votes[-1])
        self._failure = ""
        self.purged += purged_count
        log.debug("{n} tombstones were deleted on all members", n=purged_count)
        return purged_count

    def _set_wait_reason(self, reason: str) -> None:
        """Record why purging is blocked. A lasting reason is reported in `/v1/problems`."""
        if reason != self.wait_reason:
            self.wait_reason = reason
            if reason:
                log.debug("Tombstones of deleted files are kept for now: {why}", why=reason)
