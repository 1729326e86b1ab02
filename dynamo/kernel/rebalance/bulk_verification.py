"""Has an owner read back many records and their chunks, in few requests.

Nothing is sent or repaired here. A record that is not confirmed, for whatever reason, is left to
`handover`. That includes all records if the owner runs a release before 0.7.0.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import attrs

from dynamo.errors import DynamoError, NotReady, PeerProtocolError
from dynamo.kernel.model.record import Record, RecordId
from dynamo.kernel.rebalance.partition_pull import PartitionPuller
from dynamo.kernel.replica.chunk_verification import VERIFY_BATCH, find_unverified
from dynamo.kernel.ring.layout.layout import Layout
from dynamo.kernel.wire.peer_messages import RecordsVerify
from dynamo.runtime.outcomes import gather_in_batches


@attrs.define(eq=False)
class BulkVerifier:
    """Verifies replicas under `layout`, within the time budgets that `puller` keeps."""

    puller: PartitionPuller
    layout: Layout

    chunks_read: int = attrs.field(default=0, init=False)

    async def confirm(
        self, owner: str, records: Mapping[RecordId, Record], *, latest: bool
    ) -> list[RecordId]:
        """Return the keys for which `owner` has this record or a newer one, and all its chunks."""
        try:
            replicas = await self._read_back(owner, list(records))
            chunks = {
                record_id: record.chunk_digests()
                for (record_id, record), replica in zip(records.items(), replicas, strict=True)
                if replica.covers(record.strip(), latest=latest)
            }
            unverified = await self._find_unverified(owner, sorted(set().union(*chunks.values())))
        except DynamoError:
            return []
        return [record_id for record_id in chunks if unverified.isdisjoint(chunks[record_id])]

    async def throttle(self) -> None:
        """Pause as throttling requires. Raises `NotReady` if the layout is no longer in use."""
        await self.puller.pace.throttle()
        if self.puller.context.view.layout != self.layout:
            raise NotReady("The ring has changed.")

    async def _read_back(self, owner: str, record_ids: Sequence[RecordId]) -> list[Record]:
        replicas: list[Record] = []
        while keys := tuple(record_ids[len(replicas) :]):
            await self.throttle()
            reply = await self.puller.context.send(owner, RecordsVerify(keys))
            if not 0 < len(reply.records) <= len(keys):
                raise PeerProtocolError(owner, "did not answer with records")
            self.puller.record_granted_share(owner, reply.share)
            replicas += reply.records
        return replicas

    async def _find_unverified(self, owner: str, digests: Sequence[bytes]) -> set[bytes]:
        context = self.puller.context
        unverified: set[bytes] = set()

        async def verify(batch: Sequence[bytes]) -> None:
            async with context.slots:
                await self.throttle()
                unverified.update(await find_unverified(context.view.replica(owner), batch))
            self.chunks_read += len(batch)

        starts = range(0, len(digests), VERIFY_BATCH)
        await gather_in_batches(verify(digests[start : start + VERIFY_BATCH]) for start in starts)
        return unverified
