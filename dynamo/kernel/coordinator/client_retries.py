"""Answers to writes that a client sends a second time because it got no answer.

All tries carry the same retry key, and records remember the writes of such requests
(`dynamo.kernel.model.record`). So a read of most owners tells whether an earlier try was stored.
If a quorum acknowledged it, at least one of them knows it. An owner that lost or missed writes does
not count alone, as in any other read (`dynamo.kernel.coordinator.reads`).
"""

from __future__ import annotations

from collections.abc import Sequence

import attrs
from msgspec.structs import replace

from dynamo.errors import QuorumNotMet, Replaced
from dynamo.kernel.coordinator.reads import ReadCoordinator, ReplicaAnswers
from dynamo.kernel.coordinator.replication import ReplicaFanOut, ReplicationContext
from dynamo.kernel.coordinator.requests import WriteResult
from dynamo.kernel.coordinator.write_order import WriteOrder
from dynamo.kernel.model.actors import node_of
from dynamo.kernel.model.record import Record
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.ring.preference_list import PreferenceList
from dynamo.kernel.wire import peer_messages


@attrs.define(eq=False)
class ClientRetries:
    """The answers to repeated writes, found in the records of the replicas."""

    replication: ReplicationContext
    reader: ReadCoordinator

    async def look(self, order: WriteOrder, preference: PreferenceList) -> ReplicaAnswers:
        """Return what most replicas hold of the key, or as many as answer in time."""
        asked = attrs.evolve(order.quorum, r=majority(len(preference.owners)))
        return await self.reader.read_versions(order.bucket_id, order.key, asked)

    async def earlier_answer(
        self, order: WriteOrder, preference: PreferenceList, since: int, answers: ReplicaAnswers
    ) -> WriteResult:
        """Return the answer that an earlier try of the write earned. The `answers` know of it.

        The record is sent to all replicas again, because the earlier try may have reached too few.
        `since` is described at `ReplicaFanOut`. Raises `Replaced` if a newer write has replaced the
        result, and `QuorumNotMet` if the nodes that know it no longer answer.
        """
        _require_newest(order, answers.record)
        knowing = [name for name, held in answers.records.items() if held.has_write(order.write)]
        record = await self._fetch(order, knowing)
        _require_newest(order, record)
        version = record.version_of(order.write)
        spread = ReplicaFanOut(self.replication, order.record_id, order.quorum, preference, since)
        spread.start(record)
        await spread.answered
        node = node_of(version.actor) if version else self.replication.view.name
        return replace(order.result(record, spread.acks, node), is_repeated=True)

    async def _fetch(self, order: WriteOrder, names: Sequence[str]) -> Record:
        """Return the record of a node in `names` that knows the write, with its content."""
        quorum = order.quorum
        inquiry = self.replication.inquire(names, peer_messages.Read(*order.record_id, True))
        await inquiry.start(quorum.timeout)
        for reply in inquiry.answers.values():
            return reply.record
        raise QuorumNotMet("write", 0, quorum.w, str(inquiry.error or f"no answer from {names[0]}"))


def _require_newest(order: WriteOrder, record: Record) -> None:
    """Raise `Replaced` if a newer write has replaced or deleted the result of an earlier try."""
    made, is_delete = record.version_of(order.write), order.draft is None or order.draft.deleted
    if made is not None and (is_delete or not made.deleted):
        return
    done = record.replaced.get(order.write, 0)
    # A repeated delete succeeds again, unless the file was written after the first try.
    if order.draft is not None or any(held.stamp > done for held in record.siblings()):
        raise Replaced
