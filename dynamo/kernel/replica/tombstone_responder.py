"""Answers the requests by which all members agree to delete a tombstone.

A tombstone may go when no older version of its key is left, on any disk or in any message. Its
first owner finds that out (`dynamo.kernel.repair.tombstone_collector`). It sends four requests to
every member, and each only after all have answered the one before:

1. `TombstoneCheck`: does this node hold anything of the key besides this very tombstone? From now
   on the node watches the key, and notes if anything is stored for it.
2. `TombstoneDrain`: has all work ended that was in progress during the check and may carry an older
   version? The node also returns a fence, which is the number of its next request.
3. `TombstoneFence`: refuse all merges from before these fences. Was nothing stored for the key
   since the check?
4. `TombstonePurge`: delete the tombstone.

docs/internals/kernel/tombstones.md explains why that is enough. The first three requests name their
layout, so a new layout between two of them ends the attempt. `TombstoneCheck` also fails during a
ring change, because a member that is being removed may still return with an older version.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import attrs
from twisted.internet.defer import Deferred

from dynamo.errors import BadRequest, NotReady
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.model.record import RecordId
from dynamo.kernel.replica.fences import RequestFences
from dynamo.kernel.storage.records import purge
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.storage.state.node_state import NodeState
from dynamo.kernel.wire import control_messages
from dynamo.kernel.wire.message import AnyRequest, PeerReply

GRAVES_MAX = 1024
"""Keys in one request."""


def ring_of(view: ClusterView) -> str:
    """Return a text that names the ring and the layout. Requests about tombstones carry it."""
    return f"{view.ring.version}/{view.layout.version}"


@attrs.define(eq=False)
class TombstoneResponder:
    """The handlers of requests about tombstones, and what this node remembers between them."""

    records: RecordStore
    view: ClusterView
    node_state: NodeState
    wall_ms: Callable[[], int]
    """Return milliseconds since the epoch."""

    fences: RequestFences = attrs.field(factory=RequestFences)
    reaped: int = 0
    """Tombstones deleted from this disk."""

    def handlers(self) -> dict[type[AnyRequest], Callable[..., PeerReply | Deferred[PeerReply]]]:
        """Return the handler of each request, for `LocalReplica.handlers`."""
        return {
            control_messages.TombstoneCheck: self._check_tombstones,
            control_messages.TombstoneDrain: self._drain,
            control_messages.TombstoneFence: self._fence,
            control_messages.TombstonePurge: self._purge,
        }

    def begin_round(self, sender: str, ring: str, number: int, keys: Sequence[RecordId]) -> None:
        """Begin to answer the first question. Call this before looking at the keys, so that no
        write can slip in between. Raises `NotReady` if the sender has another layout."""
        self._require_same_ring(ring, len(keys))
        self.records.watches.watch(sender, number, keys)

    def _check_tombstones(self, op: control_messages.TombstoneCheck) -> Deferred[PeerReply]:
        if self.view.layout.stage != "steady":
            raise NotReady("The ring is changing.")
        self.begin_round(op.sender, op.ring, op.number, [(i, key) for i, key, _ in op.graves])
        looked = purge.can_purge(self.records, op.graves, self.wall_ms())
        return looked.addCallback(lambda clean: control_messages.TombstoneCheckReply(tuple(clean)))

    def _drain(self, op: control_messages.TombstoneDrain) -> PeerReply:
        self._require_same_ring(op.ring, 0)
        fence = self.view.fence()
        if fence is None:
            raise NotReady("This node has just started and cannot number its requests yet.")
        ended = not op.mark or self.records.in_flight.has_passed(op.mark)
        return control_messages.TombstoneDrainReply(
            ended, self.records.in_flight.mark_moment(), fence
        )

    def _fence(self, op: control_messages.TombstoneFence) -> PeerReply:
        self._require_same_ring(op.ring, len(op.keys))
        for fence in op.fences:
            self.fences.raise_fence(fence)
        intact = [self.records.watches.is_untouched(op.sender, op.number, key) for key in op.keys]
        return control_messages.TombstoneCheckReply(tuple(intact))

    def _purge(self, op: control_messages.TombstonePurge) -> Deferred[PeerReply]:
        ready = [
            (bucket_id, key, mark)
            for bucket_id, key, mark in op.graves[:GRAVES_MAX]
            if self.records.watches.is_untouched(op.sender, op.number, (bucket_id, key))
        ]
        buried = purge.purge_tombstones(self.records, self.node_state.actor, ready)
        return buried.addCallback(self._purged)

    def _purged(self, gone: int) -> PeerReply:
        self.reaped += gone
        return control_messages.TombstoneCheckReply((True,) * gone)

    def _require_same_ring(self, ring: str, number: int) -> None:
        if ring != ring_of(self.view):
            raise NotReady("This node has another list of members.")
        if self.view.min_layout < self.view.layout.version:
            # A member that has just left the ring is not asked. Its old requests must be refused.
            raise NotReady("Some members may still use an earlier list of members.")
        if number > GRAVES_MAX:
            raise BadRequest("bad_graves", f"One request may name at most {GRAVES_MAX} keys.")
