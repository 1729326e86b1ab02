"""Blocking read repair: writes a record to a majority of owners before a read returns it.

A pending or failed write may be on only a minority. Returning it from one read but not the next
would violate linearizability (Attiya, Bar-Noy and Dolev, "Sharing Memory Robustly in
Message-Passing Systems", 1995). Nothing is written if all responses agree.
"""

from collections.abc import Container, Mapping, Sequence

import attrs
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from dynamo.errors import StorageFull
from dynamo.kernel.coordinator.bodies.uploads import INLINE_MAX
from dynamo.kernel.coordinator.majority import MajorityRequest
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.reads import fetch_contents
from dynamo.kernel.coordinator.replication import ReplicationContext
from dynamo.kernel.model.hybrid_clock import wall_ms_of
from dynamo.kernel.model.record import Record, RecordId
from dynamo.kernel.quorum.scatter_gather import ScatterGather
from dynamo.kernel.replica.transfer import deliver_record
from dynamo.kernel.ring.preference_list import PreferenceList
from dynamo.kernel.wire.peer_messages import Merge, PullAgain, PullAgainReply, Read, ReadReply

SETTLED_MS = 60_000
"""During a ring change, reads do not copy large files older than this to their future owners.
Rebalancing does that instead."""


@attrs.define(eq=False, repr=False)
class MajorityWriteBack:
    """Ensures that a majority of owners stores the record that a request has read."""

    replication: ReplicationContext

    async def ensure_majority(
        self,
        record_id: RecordId,
        record: Record,
        copies: Mapping[str, Record],
        quorum: QuorumOptions,
        epoch: int,
    ) -> tuple[str, ...]:
        """Wait until a majority of each ring has `record`, the merge of `copies`.

        Return the nodes that it had to be sent to. Raises `QuorumNotMet`.
        """
        if not record.has_history() or any(version.is_settled for version in record.versions):
            return ()  # No owner has anything older.
        view = self.replication.view
        deadline = self.replication.clock.seconds() + quorum.timeout
        owners = self._find_owners(record_id, record, quorum)
        keeps_latest = quorum.keeps_latest
        layout_version = view.layout.version
        holders = [
            name for name, copy in copies.items() if _has_all_versions(copy, record, keeps_latest)
        ]
        if owners.majorities.is_met(set(holders)):
            return ()
        holders += await self._find_copies(record_id, record, owners, copies, holders, keeps_latest)
        if owners.majorities.is_met(set(holders)):
            return ()
        full_record = await fetch_contents(self.replication, record_id, record, copies, quorum)
        merge = Merge(*record_id, full_record, keeps_latest)
        can_be_pulled = attrs.evolve(owners, second_ring=None).majorities.is_met(set(holders))

        def send(name: str) -> Deferred[object]:
            if can_be_pulled and name not in owners.owners:
                return Deferred.fromCoroutine(self._send_or_defer(name, merge, layout_version))
            return Deferred.fromCoroutine(deliver_record(view, view.replica(name), merge))

        request = MajorityRequest(self.replication, send, owners, epoch, counted=holders)
        await request.run("read", deadline)
        return tuple(request.responses)

    async def _send_or_defer(self, name: str, merge: Merge, layout_version: int) -> None:
        """During a ring change, replicate a majority-committed record to one of its future owners.

        If that would take the node's headroom, it may instead agree to pull the record before it
        serves reads.
        """
        view = self.replication.view
        try:
            await deliver_record(view, view.replica(name), replace(merge, is_background=True))
        except StorageFull:
            if await view.replica(name).call(PullAgain(layout_version)) != PullAgainReply(True):
                raise

    def _find_owners(
        self, record_id: RecordId, record: Record, quorum: QuorumOptions
    ) -> PreferenceList:
        """Return the owners in the rings that must have a record."""
        owners = self.replication.preferences.preference_list(*record_id, quorum.copies, True)
        if owners.second_ring is None or all(v.size <= INLINE_MAX for v in record.versions):
            return owners
        is_old = wall_ms_of(record.newest_stamp()) < self.replication.stamps.wall_ms() - SETTLED_MS
        return attrs.evolve(owners, second_ring=None) if is_old else owners

    async def _find_copies(
        self,
        record_id: RecordId,
        record: Record,
        owners: PreferenceList,
        queried_names: Container[str],
        holders: Sequence[str],
        keeps_latest: bool,
    ) -> list[str]:
        """Query the owners that the read skipped, and return those that already store the record.

        Checking is cheaper than writing, and also works on full disks.
        """
        view = self.replication.view
        requests = ScatterGather[str, ReadReply](self.replication.clock)

        def new_holders() -> list[str]:
            replies = requests.responses.items()
            return [n for n, r in replies if _has_all_versions(r.record, record, keeps_latest)]

        slow_names = self.replication.selector.find_slow(owners.all_owners)
        for name in owners.all_owners:
            if name not in queried_names and name not in slow_names and view.is_healthy(name):
                requests.track(name, view.replica(name).call(Read(*record_id, False)))
        timeout_s = self.replication.optional_wait_s(owners.all_owners)
        await requests.wait(timeout_s, lambda: owners.majorities.is_met({*holders, *new_holders()}))
        return new_holders()


def _has_all_versions(copy: Record, record: Record, keeps_latest: bool) -> bool:
    return copy.has_same_versions(record) or copy.covers(record, latest=keeps_latest)
