"""Has an owner read back many records and their chunks, in few requests.

Nothing is sent or repaired here. A record that is not confirmed, for whatever reason, is left to
`verification`.
"""

from collections.abc import Mapping, Sequence
from itertools import chain
from typing import Protocol

import attrs

from dynamo.errors import DynamoError, PeerProtocolError
from dynamo.kernel.handover.verification import CopyVerifier, VerifiedCopy
from dynamo.kernel.model.chunk_spans import order_chunks
from dynamo.kernel.model.record import Record, RecordId
from dynamo.kernel.replica.chunk_verification import VERIFY_BATCH, find_unverified
from dynamo.kernel.wire.peer_messages import RecordsVerify
from dynamo.runtime.locks import Semaphore
from dynamo.runtime.outcomes import gather_in_batches


class BudgetKeeper(Protocol):
    def record_granted_share(self, peer: str, share: float, /) -> None:
        """Note the background time budget that a peer has reported."""


@attrs.frozen
class BulkVerifier:
    """Verifies pages of replicas, within the time budgets of their owners."""

    _verifier: CopyVerifier
    _slots: Semaphore
    _budgets: BudgetKeeper

    async def confirm(
        self, owner: str, records: Mapping[RecordId, Record], *, latest: bool
    ) -> list[VerifiedCopy]:
        """Return the records that `owner` has, or has superseded, with all their chunks."""
        try:
            replicas = await self._read_back(owner, list(records))
            chunks = {
                record_id: record.chunk_lists()
                for (record_id, record), replica in zip(records.items(), replicas, strict=True)
                if replica.covers(record.strip(), latest=latest)
                and not (any(v.coded for v in replica.versions) and record.chunk_lists())
            }
            unverified = await self._find_unverified(owner, order_chunks(chain(*chunks.values())))
        except DynamoError:
            return []
        return [
            VerifiedCopy(record_id, records[record_id], self._verifier.layout, (owner,))
            for record_id in chunks
            if unverified.isdisjoint(chain(*chunks[record_id]))
        ]

    async def _read_back(self, owner: str, record_ids: Sequence[RecordId]) -> list[Record]:
        replicas: list[Record] = []
        while keys := tuple(record_ids[len(replicas) :]):
            await self._verifier.throttle()
            reply = await self._verifier.view.replica(owner).call(RecordsVerify(keys))
            if not 0 < len(reply.records) <= len(keys):
                raise PeerProtocolError(owner, "did not answer with records")
            self._budgets.record_granted_share(owner, reply.share)
            replicas += reply.records
        return replicas

    async def _find_unverified(self, owner: str, digests: Sequence[bytes]) -> set[bytes]:
        target = self._verifier.view.replica(owner)
        unverified: set[bytes] = set()

        async def verify(batch: Sequence[bytes]) -> None:
            async with self._slots:
                await self._verifier.throttle()
                unverified.update(await find_unverified(target, batch))
            self._verifier.chunks_read += len(batch)

        starts = range(0, len(digests), VERIFY_BATCH)
        await gather_in_batches(verify(digests[start : start + VERIFY_BATCH]) for start in starts)
        return unverified
