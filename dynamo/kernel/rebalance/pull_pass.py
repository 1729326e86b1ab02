"""Copies the differing records of one partition, with their chunks, from one member.

`dynamo.kernel.rebalance.partition_pull` schedules these passes.
"""

from collections import deque
from collections.abc import Sequence
from itertools import chain, filterfalse
from typing import Protocol

import attrs

from dynamo.api.model import Moving
from dynamo.errors import Corrupt, DynamoError, MissingChunks, PeerProtocolError, StorageFull
from dynamo.kernel.model.chunk_spans import order_chunks
from dynamo.kernel.model.record import Record, RecordId
from dynamo.kernel.rebalance.blocked_files import advise_unblocking, describe_file
from dynamo.kernel.repair.partition_sync import PartitionSync
from dynamo.kernel.replica.transfer import ChunkUnavailable
from dynamo.kernel.ring.recovery import PartitionPullTracker
from dynamo.kernel.storage.records import row_keys
from dynamo.kernel.storage.records.record_jobs import MergeRequest
from dynamo.kernel.storage.records.record_rows import RECORDS
from dynamo.kernel.storage.records.row_repair import merge_with_lost_chunks
from dynamo.kernel.storage.row_codec import RECORD_ROWS
from dynamo.kernel.wire.peer_messages import Read
from dynamo.kernel.wire.tree_messages import Pull
from dynamo.log import make_logger
from dynamo.runtime.outcomes import gather_in_batches

KEYS_AT_ONCE = 32
"""Keys per pull request, and per merge job."""

FILES_AT_ONCE = 8
"""The number of files per partition whose chunks are fetched concurrently."""

log = make_logger()


class PullScheduler(Protocol):
    """The scheduler of partition pulls, which holds their shared limits and counters."""

    state: PartitionPullTracker

    def record_granted_share(self, peer: str, share: float) -> None:
        """Record the fraction of time, from 0 to 1, that a peer allows for background work."""

    async def fetch(self, digest: bytes, peer: str) -> int:
        """Fetch a chunk unless it is intact locally. Return the number of bytes copied."""


@attrs.define(eq=False, repr=False)
class PartitionPull(PartitionSync):
    """A partition that is being copied from `peer`."""

    puller: PullScheduler = attrs.field(kw_only=True)
    leaves_at_once: int = 256
    started_at: float | None = None
    """The value of `now` at the first step."""

    size: int = 0
    """Bytes copied."""

    keys_copied: int = 0
    """Keys copied."""

    keys_listed: int = 0
    """Keys known to differ, including those that are copied already."""

    blocker: str = ""
    """The error message for the first file that could not be copied."""

    async def step(self, now: float) -> bool:
        """Copy one batch of keys. Return True if the pass is complete."""
        if self.started_at is None:
            self.started_at = now
        if self._leaves is None:
            self._leaves = self._all_leaves_if_sparse() or await self._find_differing_leaves()
        if not self._keys and self._leaves:
            self._keys.extend(await self._list_differing_keys())
            self.keys_listed = self.keys_copied + len(self._keys)
        if self.full_members:  # The keys that this node has may be deleted, which frees space.
            self._keys = deque(filterfalse(self._absent_keys.__contains__, self._keys))
        if self._keys:
            keys = [self._keys.popleft() for _ in range(min(KEYS_AT_ONCE, len(self._keys)))]
            pulled_count = await self._pull_records(keys)
            self._keys.extendleft(reversed(keys[pulled_count:]))
        return not self._keys and not self._leaves

    def _all_leaves_if_sparse(self) -> list[int]:
        """Return all leaves if most of them are empty on this node, and otherwise none.

        An almost empty node lacks nearly every key, so it need not find out which leaves differ.
        """
        leaves = self.context.records.merkle_index.leaves(self.copies, self.partition)
        filled_count = sum(1 for total in leaves if total)
        return list(range(len(leaves))) if 2 * filled_count < len(leaves) else []

    def transfer_status(self, now: float) -> Moving:
        """Return this transfer's progress for status output."""
        elapsed_s = max(now - (self.started_at or 0.0), 0.001)
        seconds_left = None
        # The number of keys is unknown until all leaves are listed.
        if self.keys_copied and not self._leaves:
            seconds_left = round(
                elapsed_s * (self.keys_listed - self.keys_copied) / self.keys_copied, 1
            )
        rate = round(self.size / elapsed_s, 1)
        local_name = self.context.view.name
        return Moving(self.peer, local_name, self.partition, self.size, rate, seconds_left)

    async def _pull_records(self, keys: list[tuple[bytes, bytes]]) -> int:
        """Pull and merge the records of `keys`. Return how many the peer's response covered."""
        reply = await self.context.send(self.peer, Pull(tuple(keys)))
        if not 0 < len(reply.records) <= len(keys):
            raise PeerProtocolError(self.peer, "did not answer with records")
        self.puller.record_granted_share(self.peer, reply.share)
        merges: list[MergeRequest] = []
        for (bucket_id, key), data in zip(keys, reply.records, strict=False):
            bucket = self.context.records.buckets.by_id.get(bucket_id)
            if bucket is None or not data:
                continue
            try:
                record = RECORD_ROWS[RECORDS].decode(row_keys.row_key(bucket_id, key), data)
            except Corrupt:
                # The peer may still repair the record, so the partition must be pulled again.
                self._record_failure((bucket_id, key), f"its record on {self.peer} is corrupt")
                continue
            merges.append((bucket_id, key, record, bucket.properties.conflicts == "latest"))
        try:
            merges = list(filter(self._claim_space, merges))
            await self._merge_all(merges)
        finally:
            for record_id in keys:
                self.context.trees.headroom.release(record_id)
        self.puller.state.keys += len(merges)
        self.keys_copied += len(reply.records)
        self._count_bytes(sum(len(data) for data in reply.records))
        return len(reply.records)

    def _claim_space(self, merging: MergeRequest, missing: MissingChunks | None = None) -> bool:
        """Return False if the file must wait for space, which keeps the pass incomplete."""
        try:
            self.context.trees.headroom.claim(merging[:2], merging[2], missing)
        except StorageFull:
            self.failed += 1
            self.full_members.add(self.context.view.name)
            return False
        return True

    def _count_bytes(self, size: int) -> None:
        self.size += size
        self.puller.state.bytes += size

    async def _merge_all(self, merges: list[MergeRequest]) -> None:
        """Merge records in one job. Then fetch the chunks that are not intact on this disk."""
        if not merges:
            return
        records = self.context.records
        outcomes = await records.merge_all(merges, is_pulled=True)
        for outcome in outcomes:
            if isinstance(outcome, DynamoError) and not isinstance(outcome, MissingChunks):
                raise outcome
        chunked_merges = [
            (merging, outcome)
            for merging, outcome in zip(merges, outcomes, strict=True)
            if not isinstance(outcome, Record) or outcome.chunk_lists()
        ]
        await gather_in_batches(
            (self._complete_merge(*pair) for pair in chunked_merges), FILES_AT_ONCE
        )

    async def _complete_merge(self, merging: MergeRequest, outcome: Record | DynamoError) -> None:
        """Fetch a record's chunks, and retry its merge if that failed with `MissingChunks`."""
        bucket_id, key, record, latest = merging
        records = self.context.records
        missing_chunks = outcome.digests if isinstance(outcome, MissingChunks) else ()
        if isinstance(outcome, MissingChunks) and not self._claim_space(merging, outcome):
            return
        try:
            if isinstance(outcome, Record):
                await self._fetch_chunks(outcome)
            elif lost_chunks := await self._fetch_chunks(record, missing_chunks):
                await self._store_damaged_record(merging, lost_chunks)
            else:
                await records.merge(bucket_id, key, record, latest=latest, is_pulled=True)
        except (ChunkUnavailable, MissingChunks, Corrupt) as error:
            self._record_failure((bucket_id, key), str(error))
        finally:
            self.context.trees.headroom.release((bucket_id, key))

    async def _store_damaged_record(self, merging: MergeRequest, lost_chunks: list[bytes]) -> None:
        """Store a record without the chunks that no member has, so that its file stays listed."""
        record_id = merging[:2]
        read = Read(*record_id, True, is_background=True)
        reply = await self.context.send(self.peer, read)
        if not reply.record.chunk_digests().issuperset(lost_chunks):
            self.failed += 1  # It was replaced or erasure-coded meanwhile. The next pass copies it.
            return
        await merge_with_lost_chunks(self.context.records, merging, lost_chunks)
        log.error(
            "The file {name} is damaged: no member has {count} of its chunks. It stays listed. "
            "Restore it from a backup, store it again, or delete it if no object lock forbids it.",
            name=describe_file(self.context, record_id),
            count=len(lost_chunks),
        )

    def _record_failure(self, record_id: RecordId, reason: str) -> None:
        self.failed += 1
        if not self.blocker:
            name = describe_file(self.context, record_id)
            advice = advise_unblocking(self.context.records.buckets, record_id, self.peer)
            self.blocker = f"The file {name} cannot be copied: {reason.rstrip('.')}. {advice}"

    async def _fetch_chunks(
        self, record: Record, missing_chunks: Sequence[bytes] = ()
    ) -> list[bytes]:
        """Fetch a record's missing or corrupt chunks, before the source drops its replica.

        The `missing_chunks` come first, so that a resumed transfer rereads the others only once.
        Return the chunks that no member has. Raises `ChunkUnavailable` if that is uncertain.
        """
        lost_chunks: list[bytes] = []

        async def fetch(digest: bytes) -> None:
            try:
                self._count_bytes(await self.puller.fetch(digest, self.peer))
            except MissingChunks:
                lost_chunks.append(digest)

        digests = order_chunks(record.chunk_lists())
        if 0 < len(missing_chunks) < len(digests):
            is_missing = set(missing_chunks).__contains__
            digests = list(chain(filter(is_missing, digests), filterfalse(is_missing, digests)))
        await gather_in_batches(map(fetch, digests))
        return lost_chunks
