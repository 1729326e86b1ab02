"""Has other members verify a record and its content, and sends them whatever they lack.

A merge only checks that chunk files exist, and an owner's flag `coded` shows only that fragments
once existed. In either case this member may have the last readable copy.
"""

from collections.abc import Sequence
from contextlib import suppress
from itertools import chain

import attrs
from msgspec.structs import replace

from dynamo.errors import Corrupt, MissingChunks, NotReady, StorageFault
from dynamo.kernel.coordinator.extension_points import ErasureCodedReader
from dynamo.kernel.handover.owners import list_all_owners, list_future_owners, needs_owner
from dynamo.kernel.interfaces import ClusterView, Replica
from dynamo.kernel.model.chunk_spans import order_chunks
from dynamo.kernel.model.record import Context, Record, RecordId, Version
from dynamo.kernel.replica.chunk_verification import VERIFY_BATCH, find_unverified
from dynamo.kernel.replica.transfer import (
    ChunkUnavailable,
    FetchChunk,
    TransferThrottle,
    deliver_record,
    send_surviving_chunks,
)
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.chunk_batches import CHUNK_BYTES_MAX
from dynamo.kernel.wire.peer_messages import Merge, MergeDamaged, Read
from dynamo.runtime.outcomes import gather_results

CONFIRMED_AT_ONCE = 4 * VERIFY_BATCH
"""Chunks of a hinted file that its target verifies in one call."""

HINT_ROUNDS_MAX = 1000
"""Rounds in which the chunks of a hinted file are sent, and again verified. Each round decodes the
whole chunk list, so a huge file gets larger rounds rather than more."""


@attrs.frozen
class VerifiedCopy:
    """A state of a key that these owners have verified under `layout`. It may need none."""

    record_id: RecordId
    record: Record
    layout: Layout
    owners: Sequence[str]

    other_owners: Sequence[str] = ()
    """Those that need not stay up: future owners that have it too, or owners with a hint here."""


@attrs.frozen
class PartialCopy:
    """A state of a key whose first chunks an owner has verified."""

    context: Context
    chunk_count: int


def require_layout(view: ClusterView, layout: Layout) -> None:
    """Raise `NotReady` if `layout` is no longer in use, because the owners may be others."""
    if view.layout is not layout and view.layout != layout:
        raise NotReady("The ring has changed.")


@attrs.define(eq=False)
class CopyVerifier:
    """Verifies copies under one layout. Its methods raise `DynamoError` unless they succeed."""

    view: ClusterView
    _records: RecordStore
    _coded: ErasureCodedReader | None
    layout: Layout
    _pace: TransferThrottle | None

    _is_departure: bool
    """True if this member leaves instead of dropping its copies, and so keeps its quarantine."""

    chunks_read: int = attrs.field(default=0, init=False)
    repaired_owners: set[str] = attrs.field(factory=set, init=False)
    """The owners that were sent a chunk in place of a missing or corrupt one."""

    async def throttle(self) -> None:
        """Pause as throttling requires. Raises `NotReady` if the layout is no longer in use."""
        if self._pace is not None:
            await self._pace.throttle()
        require_layout(self.view, self.layout)

    async def read_back(self, merge: Merge, owners: Sequence[str]) -> VerifiedCopy:
        """Have the first owner read this record or a newer one from disk, and all its content."""
        with self._records.in_flight.track():
            await self._confirm_record(merge, owners[0])
        if digests := order_chunks(merge.record.chunk_lists()):
            await self._verify_content(owners, merge, digests)
        return self._confirm(merge, *owners)

    async def deliver(
        self, merge: Merge, *owners: str, source: FetchChunk | None = None
    ) -> VerifiedCopy:
        """Have owners commit a record and verify its content."""
        for owner in owners:
            await self._commit(merge, owner, source)
        if digests := order_chunks(merge.record.chunk_lists()):
            await self._verify_content(owners, merge, digests)
        return self._confirm(merge, *owners)

    async def deliver_to_owners(self, merge: Merge, source: FetchChunk | None) -> VerifiedCopy:
        """Deliver a record to its owners in both rings. Those that are down get a hint."""
        view = self.view
        owners = list_all_owners(view, self._records, (merge.bucket_id, merge.key))
        live_owners = [owner for owner in owners if owner == view.name or view.is_healthy(owner)]
        copy = await self.deliver(merge, *live_owners, source=source)
        if not merge.record.has_history():
            return copy
        down_owners = tuple(owner for owner in owners if owner not in live_owners)
        for owner in down_owners:
            await self._commit(replace(merge, hint_for=owner), view.name, source)
        return attrs.evolve(copy, other_owners=down_owners)

    async def deliver_to_future_owners(self, merge: Merge, copy: VerifiedCopy) -> VerifiedCopy:
        """Extend the copy of a hint's target to the key's owners after a ring change.

        One of them may have pulled the partition before the target had the record.
        """
        view = self.view
        owners = list_future_owners(view, self._records, copy.record_id)
        down_owners = []
        for owner in owners:
            if owner == view.name or view.is_healthy(owner):
                await self.deliver(merge, owner)
            else:
                down_owners.append(owner)
        if down_owners:
            raise NotReady(f"{', '.join(down_owners)} must be up, as a future owner of the key.")
        return attrs.evolve(copy, other_owners=owners)

    async def deliver_hint(
        self, merge: Merge, owner: str, progress: PartialCopy | None
    ) -> VerifiedCopy | PartialCopy:
        """Like `deliver`, but verify only the next chunks, and only for a fallback replica."""
        context = merge.record.context
        start = progress.chunk_count if progress and progress.context == context else 0
        # Sorting hundreds of thousands of digests for each piece would take most of the time.
        digests = [digest for chunks in merge.record.chunk_lists() for digest in chunks]
        stop = start + max(CONFIRMED_AT_ONCE, len(digests) // HINT_ROUNDS_MAX)
        if not start or stop >= len(digests):
            await self._commit(merge, owner, None)
        if not digests:
            return self._confirm(merge, owner)
        record_id = (merge.bucket_id, merge.key)
        fallback = self._records.read_owned_and_fallback(*record_id, with_body=False)[1]
        if not fallback.versions:  # An owner keeps its own copy.
            return VerifiedCopy(record_id, fallback, self.layout, (owner,))
        if stop < len(digests):
            await self._verify_chunks(owner, merge, digests[start:stop])
            return PartialCopy(context, stop)
        await self._verify_content([owner], merge, digests[start:])
        return self._confirm(merge, owner)

    def confirm_unneeded(self, record_id: RecordId, record: Record) -> VerifiedCopy:
        """Confirm that a record needs no owner, because it is empty or its bucket is gone."""
        if needs_owner(self._records, record_id, record):
            raise NotReady("Its bucket exists again.")
        return VerifiedCopy(record_id, record, self.layout, ())

    async def send_surviving(self, merge: Merge, owner: str) -> None:
        """Send a record with every chunk that still exists. This verifies nothing.

        Raises `ChunkUnavailable` if a member cannot tell whether it has a chunk.
        """
        target = self.view.replica(owner)
        with suppress(MissingChunks):
            await deliver_record(self.view, target, merge, self)
            return
        digests = order_chunks(merge.record.chunk_lists())
        lost_chunks = tuple(await send_surviving_chunks(self.view, target, digests, self))
        record_id = (merge.bucket_id, merge.key)
        if not self._records.read(*record_id).chunk_digests().issuperset(lost_chunks):
            raise NotReady("The file changed while it was being copied.")
        await target.call(MergeDamaged(*record_id, merge.record, merge.latest, lost_chunks))

    def _confirm(self, merge: Merge, *owners: str) -> VerifiedCopy:
        return VerifiedCopy((merge.bucket_id, merge.key), merge.record, self.layout, owners)

    async def _commit(self, merge: Merge, owner: str, source: FetchChunk | None) -> None:
        context = await deliver_record(self.view, self.view.replica(owner), merge, self, source)
        is_ignored = merge.record.context and not context
        if is_ignored and merge.bucket_id not in self._records.buckets.retained:
            raise NotReady("The bucket was deleted, and this node has not heard of it yet.")

    async def _confirm_record(self, merge: Merge, owner: str) -> None:
        with suppress(Corrupt):
            if await self._has_record(owner, merge):
                return
        await self.send_surviving(merge, owner)
        if not await self._has_record(owner, merge):
            raise NotReady(f"{owner} has not stored the record.")

    async def _has_record(self, owner: str, merge: Merge) -> bool:
        read = Read(merge.bucket_id, merge.key, True, is_background=True)
        reply = await self.view.replica(owner).call(read)
        return reply.record.covers(merge.record, latest=merge.latest)

    async def _verify_content(
        self, owners: Sequence[str], merge: Merge, digests: Sequence[bytes]
    ) -> None:
        """Verify a record's remaining chunks, and the fragments of what any owner has encoded."""
        record_id = (merge.bucket_id, merge.key)

        async def verify(owner: str) -> Sequence[Version]:
            record = await self._verify_chunks(owner, merge, digests)
            # An owner that has encoded the file may still have chunks that it is about to free.
            if record is None and self._coded and self._coded.has_code(merge.bucket_id):
                record = (await self.view.replica(owner).call(Read(*record_id, True))).record
            return record.versions if record else ()

        full_copies = merge.record.chunk_lists()
        for version in chain.from_iterable(await gather_results(map(verify, owners))):
            if version.coded and version.chunks in full_copies:
                full_copies.remove(version.chunks)
                await self._require_fragments(record_id, version)

    async def _verify_chunks(
        self, owner: str, merge: Merge, digests: Sequence[bytes]
    ) -> Record | None:
        """Have an owner read chunks. If any fail, repair them, and return its record."""
        target = self.view.replica(owner)
        bad_digests: set[bytes] = set()
        for start in range(0, len(digests), VERIFY_BATCH) if owner != self.view.name else ():
            await self.throttle()
            batch = digests[start : start + VERIFY_BATCH]
            bad_digests.update(await find_unverified(target, batch))
            self.chunks_read += len(batch)
        if not bad_digests:
            return None
        record = (await target.call(Read(merge.bucket_id, merge.key, True))).record
        for digest in sorted(record.chunk_digests() & bad_digests):
            await self._repair_chunk(target, digest)
        return record

    async def _require_fragments(self, record_id: RecordId, version: Version) -> None:
        if self._coded is None or await self._coded.count_spare_hosts(record_id, version, self) < 0:
            raise ChunkUnavailable("too few of the file's fragments are on the nodes that are up")

    async def _repair_chunk(self, target: Replica, digest: bytes) -> None:
        await self.throttle()
        with await self.view.transfers.take(CHUNK_BYTES_MAX):
            try:
                data = await self.view.replica(self.view.name).read_chunk(digest)
            except MissingChunks:
                return  # There is no local copy to lose. The target repairs from other nodes.
            except Corrupt:  # A quarantined chunk may yet prove intact.
                if self._is_departure:
                    return
                raise
            self.repaired_owners.add(target.name)
            await target.write_chunk(digest, data)
        if await find_unverified(target, [digest]):
            raise StorageFault(f"{target.name} cannot read a chunk that it has just stored.")
