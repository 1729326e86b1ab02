"""Deduplicates retried writes by their idempotency key.

Records remember the ids of such writes, so a majority read finds any earlier attempt that a
majority acknowledged. As in all reads, an owner that is catching up does not count by itself.
"""

from collections.abc import Sequence

import attrs
from msgspec.structs import replace

from dynamo.errors import QuorumNotMet
from dynamo.kernel.coordinator.reads import ReadCoordinator, ReplicaResponses
from dynamo.kernel.coordinator.replication import ReplicaFanOut, ReplicationContext
from dynamo.kernel.coordinator.requests import WriteResult, reject_replaced_retry
from dynamo.kernel.coordinator.write_request import WriteRequest
from dynamo.kernel.model.actors import node_of
from dynamo.kernel.model.record import Record
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.ring.preference_list import PreferenceList
from dynamo.kernel.wire import peer_messages


class OtherAttemptStored(Exception):
    """Another attempt of the same request has already been stored.

    `responses` is the majority read that found it, or None if a different step did.
    """

    def __init__(self, responses: ReplicaResponses | None = None) -> None:
        super().__init__()
        self.responses = responses


@attrs.define(eq=False, repr=False)
class RetryDeduplicator:
    """Finds the earlier attempt of a retried write, and reconstructs its result."""

    replication: ReplicationContext
    reader: ReadCoordinator

    def is_new_locally(self, request: WriteRequest) -> bool:
        """Return True if the local replica is up to date and lacks this write.

        Return False if finding out could block on a slow disk. Raises `Corrupt`.
        """
        records = self.replication.records
        if records.preloader.is_needed or self.replication.read_dependencies.has_missed_writes:
            return False
        record, _ = records.read_before_overwrite(request.bucket_id, request.key, with_body=False)
        return not record.has_write(request.write_id)

    async def read_majority(
        self, request: WriteRequest, preference: PreferenceList
    ) -> ReplicaResponses:
        """Read the key's metadata from a majority of replicas, or from those that respond in
        time."""
        majority_quorum = attrs.evolve(request.quorum, r=majority(len(preference.owners)))
        return await self.reader.read_before_retry(request.bucket_id, request.key, majority_quorum)

    async def earlier_result(
        self,
        request: WriteRequest,
        preference: PreferenceList,
        epoch: int,
        responses: ReplicaResponses,
    ) -> WriteResult:
        """Return the result of the earlier attempt found in `responses`.

        The record is replicated again, since that attempt may have missed its quorum. Raises
        `ResultReplaced` if it was superseded, and `QuorumNotMet` if its replicas no longer respond.
        """
        _require_newest(request, responses.record)
        holders = [
            name for name, copy in responses.records.items() if copy.has_write(request.write_id)
        ]
        record = await self._fetch_record(request, holders)
        _require_newest(request, record)
        version = record.version_of(request.write_id)
        fan_out = ReplicaFanOut(
            self.replication, request.record_id, request.quorum, preference, epoch
        )
        fan_out.start(record)
        await fan_out.outcome
        node = node_of(version.actor) if version else self.replication.view.name
        return replace(request.make_result(record, fan_out.acks, node), is_repeated=True)

    async def _fetch_record(self, request: WriteRequest, names: Sequence[str]) -> Record:
        """Fetch the full record from the first of `names` to respond."""
        quorum = request.quorum
        read = self.replication.hedged_request(names, peer_messages.Read(*request.record_id, True))
        await read.start(quorum.timeout)
        for reply in read.responses.values():
            return reply.record
        raise QuorumNotMet("write", 0, quorum.w, str(read.error or f"no answer from {names[0]}"))


def _require_newest(request: WriteRequest, record: Record) -> None:
    """Call `reject_replaced_retry` if the earlier attempt's version has been overwritten or
    deleted."""
    version = record.version_of(request.write_id)
    is_delete = request.draft is None or request.draft.deleted
    if version is not None and (is_delete or not version.deleted):
        return
    replaced_stamp = record.replaced.get(request.write_id, 0)
    # A retried delete succeeds unless the file was written after the first attempt.
    if request.draft is not None or any(
        sibling.stamp > replaced_stamp for sibling in record.siblings()
    ):
        reject_replaced_retry(request.attempt)
