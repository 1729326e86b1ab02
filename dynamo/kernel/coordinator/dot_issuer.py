"""The owner's side of a dot reservation (`dynamo.kernel.model.reservations`)."""

import attrs
from msgspec.structs import replace

from dynamo.errors import NotReady, Overloaded
from dynamo.kernel.coordinator.catch_up_reads import read_and_merge
from dynamo.kernel.coordinator.replication import ReplicationContext
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.state.dot_reservations import DotReserver, UnissuedDot
from dynamo.kernel.wire.peer_messages import Reserve, ReserveReply
from dynamo.log import make_logger

RENEWAL_S = 60.0
"""Minimum seconds between actor id changes caused by too many outstanding dot reservations."""

log = make_logger()


@attrs.define(eq=False, repr=False)
class DotIssuer:
    """Issues dots for versions that their coordinators create and replicate."""

    replication: ReplicationContext
    reserver: DotReserver
    _renewed_at: float = -RENEWAL_S
    """When too many outstanding reservations last forced a new actor id."""

    async def reserve(self, op: Reserve) -> ReserveReply:
        """Handle `Reserve`. Raises `NotReady` if this node has no actor id yet."""
        replication = self.replication
        if not replication.view.joined:
            raise NotReady(replication.view.not_joined_reason())
        await self.reserver.persist_crash_marker()
        await replication.records.wait_until_loaded(op.bucket_id, op.key)
        missed_record = await self._read_missed_writes(op)
        try:
            return self._issue_dot(op, missed_record)
        except UnissuedDot as error:
            log.error("{why} To keep dots unique, this node switches to a new actor id.", why=error)
        except Overloaded:
            # Some reserved dots may never be used. A new actor id releases them all.
            if replication.clock.seconds() < self._renewed_at + RENEWAL_S:
                raise
            self._renewed_at = replication.clock.seconds()
        await self.reserver.renew_epoch()
        return self._issue_dot(op, missed_record)

    async def _read_missed_writes(self, op: Reserve) -> Record | None:
        """Return the other owners' record, if the write must supersede what this node missed."""
        record_id = (op.bucket_id, op.key)
        sources = self.replication.read_dependencies.owners_with_missed_writes(*record_id)
        if not sources or (op.context is not None and not op.latest):
            return None
        return await read_and_merge(
            self.replication, record_id, sources, keeps_latest=op.latest, with_body=True
        )

    def _issue_dot(self, op: Reserve, missed_record: Record | None) -> ReserveReply:
        reply = self.reserver.reserve(
            (op.bucket_id, op.key),
            op.write,
            op.context,
            peer_record=missed_record,
            latest=op.latest,
        )
        return replace(reply, is_current=not self.replication.read_dependencies.has_missed_writes)
