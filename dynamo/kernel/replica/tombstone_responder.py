"""The participant side of the tombstone purge protocol.

A tombstone can be purged once no older version of its key exists on any disk or in any message. Its
primary owner (`dynamo.kernel.repair.tombstone_collector`) runs four phases with all members:

1. `TombstoneCheck`: confirm that nothing but this tombstone is stored, and start watching the key.
2. `TombstoneDrain`: add the round to the journal, store its generation, confirm that the work in
   flight during the check has finished, and return a fence, the number of this node's next request.
3. `TombstoneFence`: reject merges from before the fences, and confirm that the key is untouched.
4. `TombstonePurge`: delete the tombstone.

A layout change during the first three phases aborts the round. The check also fails during a ring
change, because a member being removed may return with an older version. The proof is in
docs/internals/kernel/tombstones.md.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import attrs
from twisted.internet.defer import Deferred

from dynamo.errors import BadRequest, NotReady
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.hybrid_clock import StampClock
from dynamo.kernel.model.record import RecordId
from dynamo.kernel.replica.fences import RequestFenceTable
from dynamo.kernel.replica.incoming_backlog import IncomingBacklog
from dynamo.kernel.storage.records import purge, purge_journal
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.kernel.storage.state.standing_store import PurgeStandingStore
from dynamo.kernel.wire import control_messages
from dynamo.kernel.wire.message import AnyRequest, PeerReply
from dynamo.runtime.outcomes import gather_results

TOMBSTONES_MAX = 1024
"""The limit on tombstones per request."""


def ring_id(view: ClusterView) -> str:
    """Return the identifier of the ring and layout that purge requests carry."""
    return f"{view.ring.version}/{view.layout.version}"


@attrs.define(eq=False, repr=False)
class TombstonePurgeResponder:
    """Handles the requests of the tombstone purge protocol."""

    records: RecordStore
    view: ClusterView
    node_state: NodeState
    standing: PurgeStandingStore
    clock: StampClock
    backlog: IncomingBacklog

    fences: RequestFenceTable = attrs.field(factory=RequestFenceTable)
    purged_count: int = 0
    """Tombstones deleted from this disk."""

    def handlers(self) -> dict[type[AnyRequest], Callable[..., Awaitable[PeerReply]]]:
        return {
            control_messages.TombstoneCheck: self._check_tombstones,
            control_messages.TombstoneDrain: self._handle_drain,
            control_messages.TombstoneFence: self._handle_fence,
            control_messages.TombstonePurge: self._handle_purge,
            control_messages.JournalRead: self._read_journal,
        }

    def begin_purge_round(
        self, sender: str, ring: str, round_number: int, keys: Sequence[RecordId]
    ) -> None:
        """Start watching a purge round's keys. Call this before reading them, to miss no write.

        Raises `NotReady` if the sender has a different layout.
        """
        self._require_same_ring(ring, len(keys))
        self.records.watches.watch(sender, round_number, keys)

    def _check_tombstones(self, op: control_messages.TombstoneCheck) -> Deferred[PeerReply]:
        if self.view.layout.stage != "steady":
            raise NotReady("The ring is changing.")
        if self.backlog.check_shrinking():
            raise NotReady(f"{self.view.name} is still receiving the writes that it missed")
        self.begin_purge_round(op.sender, op.ring, op.number, [(i, key) for i, key, _ in op.graves])
        return Deferred.fromCoroutine(self._inspect_candidates(op.graves))

    async def _inspect_candidates(
        self, candidates: Sequence[control_messages.PurgeCandidate]
    ) -> PeerReply:
        jobs: list[Deferred[Any]] = [
            purge.check_purgeable(
                self.records, candidates, self.clock.wall_ms(), self.clock.tick()
            ),
            purge.collect_evidence(self.records, candidates),
        ]
        verdicts, evidence = await gather_results(jobs)
        return control_messages.TombstoneCheckReply(
            tuple(verdicts), self.standing.current.prepared, evidence, self.clock.tick()
        )

    async def _store_round(self, op: control_messages.TombstoneDrain) -> None:
        if not op.generation:
            return
        journal_commit = (
            purge.store_gap(self.records, op.generation, self.clock.tick())
            if op.journal_round is None
            else Deferred.fromCoroutine(purge.store_round(self.records, op.journal_round))
        )
        await gather_results([journal_commit, self.standing.prepare(op.generation)])

    async def _handle_drain(self, op: control_messages.TombstoneDrain) -> PeerReply:
        await self._store_round(op)
        self._require_same_ring(op.ring, 0)
        fence = self.view.fence()
        if fence is None:
            raise NotReady("This node has just started and cannot number its requests yet.")
        is_drained = not op.mark or self.records.in_flight.has_passed(op.mark)
        return control_messages.TombstoneDrainReply(
            is_drained, self.records.in_flight.advance_epoch(), fence
        )

    def _handle_fence(self, op: control_messages.TombstoneFence) -> Deferred[PeerReply]:
        self._require_same_ring(op.ring, len(op.keys))
        for fence in op.fences:
            self.fences.raise_fence(fence)
        verdicts = [self.records.watches.is_untouched(op.sender, op.number, key) for key in op.keys]
        reply = control_messages.TombstoneCheckReply(tuple(verdicts))
        return self.standing.record_purge(op.generation).addCallback(lambda _: reply)

    async def _handle_purge(self, op: control_messages.TombstonePurge) -> PeerReply:
        tombstones = [
            (bucket_id, key, mark)
            for bucket_id, key, mark in op.graves[:TOMBSTONES_MAX]
            if self.records.watches.is_untouched(op.sender, op.number, (bucket_id, key))
        ]
        count = await purge.purge_tombstones(self.records, self.node_state.actor, tombstones)
        self.purged_count += count
        return control_messages.TombstoneCheckReply((True,) * count)

    def _read_journal(self, op: control_messages.JournalRead) -> Deferred[PeerReply]:
        def read() -> PeerReply:
            view = self.records.engine.view()
            if op.start is None:
                return control_messages.JournalReply(purge_journal.read_header(view).coverage)
            return control_messages.JournalReply(*purge_journal.read_page(view, op.start))

        return self.records.preloader.call(read)

    def _require_same_ring(self, ring: str, key_count: int) -> None:
        if ring != ring_id(self.view):
            raise NotReady("This node has a different ring layout.")
        if self.view.min_layout < self.view.layout.version:
            # A member that just left takes no part, so its requests must already be rejected.
            raise NotReady("Some members may still use an earlier ring layout.")
        if key_count > TOMBSTONES_MAX:
            raise BadRequest("bad_graves", f"One request may name at most {TOMBSTONES_MAX} keys.")
