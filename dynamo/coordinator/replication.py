"""Sending one record to all its replicas.

Every node on the preference list gets the record at once. If an owner fails or is late, a fallback
gets the record too, with a hint for the owner (Dynamo §4.6). If no fallback is left, a node that
has the record keeps the hint.

The client is answered after W acknowledgements, but the work goes on. In the end every owner has
the record, or another node has a hint for it. While the ring changes, all this happens for both
rings, and each of them needs W acknowledgements (`dynamo.core.layout.layout`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from dynamo.core.barriers import GracePeriods
from dynamo.core.quorum import WriteTally
from dynamo.core.ring.preference_list import PreferenceList, Target
from dynamo.core.versions.record import Context, Record
from dynamo.errors import DynamoError, MissingChunks, QuorumNotMet, StorageFull
from dynamo.interfaces import ClusterView, Replica
from dynamo.log import make_logger
from dynamo.replica.delivery import deliver_record
from dynamo.replica.timeout_queue import Timeout, TimeoutQueue
from dynamo.storage.records.record_store import RecordStore
from dynamo.wire import peer_messages
from dynamo.wire.peer_messages import PeerReply

FALLBACK_AFTER_S = 0.3
"""Seconds of silence after which a fallback gets the record too."""

log = make_logger()


@attrs.frozen(kw_only=True)
class ReplicaWrite:
    """A record to send to its replicas, and the acknowledgements it needs."""

    bucket_id: bytes
    key: bytes
    record: Record
    w: int
    """The number of replicas that must acknowledge."""
    strict: bool
    """True if only owners may store it, and no fallbacks."""
    latest: bool
    """True if the bucket keeps only the newest version."""
    timeout: float
    """Seconds until the write fails."""
    stored: bool
    """True if this node has the record on disk already."""


@attrs.define(eq=False)
class ReplicationContext:
    """The parts of this node that a `ReplicaFanOut` uses."""

    view: ClusterView
    records: RecordStore
    clock: IReactorTime
    counted: Callable[[str, str], None]
    """A function that counts an operation and its outcome in the metrics."""
    grace: GracePeriods
    """The requests in progress. Previous owners keep data that one of them may still need."""
    lateness: TimeoutQueue = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.lateness = TimeoutQueue(self.clock, FALLBACK_AFTER_S)


@attrs.define(eq=False)
class RingWrite:
    """The part of a write that concerns one ring."""

    preference: PreferenceList
    tally: WriteTally
    more_fallbacks: list[str]
    """Healthy nodes that can still be asked in place of an owner."""
    hinted: set[str] = attrs.field(factory=set)
    """Owners for which another node keeps a hint, or has been asked to."""
    replaced_by: dict[str, str] = attrs.field(factory=dict)
    """The fallback that was asked last in place of each absent owner."""

    @classmethod
    def for_ring(cls, preference: PreferenceList, w: int) -> RingWrite:
        spares = list(preference.more_fallbacks)
        tally = WriteTally(min(w, len(preference.owners)), spare=len(spares))
        ring_write = cls(preference, tally, spares)
        if not preference.all_healthy:
            for target in preference.targets:
                if target.fallback_for:
                    ring_write.replace(target.fallback_for, target.name)
        return ring_write

    def replace(self, owner: str, fallback: str) -> None:
        """Count the fallback's answer as that of an absent owner."""
        self.replaced_by[owner] = fallback
        self.tally.fallback_for[fallback] = owner

    def take_fallback(self) -> str:
        """Remove the next fallback from the list and return it."""
        fallback = self.more_fallbacks.pop(0)
        self.tally.spare = len(self.more_fallbacks)
        return fallback


class ReplicaFanOut:
    """A record on its way to all replicas.

    `answered` fires when each ring has W acknowledgements. It fails at the time-out, or earlier if
    too few nodes can still acknowledge. `since` is the moment at which the request began, from
    `GracePeriods.enter`. The request counts as in progress until all nodes have answered, even
    after the client got its answer.
    """

    def __init__(
        self,
        replication: ReplicationContext,
        change: ReplicaWrite,
        preference: PreferenceList,
        since: int,
    ) -> None:
        self._replication = replication
        self._change = change
        self._since = since
        self._ring_writes = [RingWrite.for_ring(part, change.w) for part in preference.by_ring]
        self._unhinted: list[str] = []
        self._timer: IDelayedCall | Timeout | None = None
        self._full = False
        self._has_chunks = any(version.chunks for version in change.record.versions)
        self.answered: Deferred[None] = Deferred()

    @property
    def acks(self) -> dict[str, Context]:
        """Return the nodes that acknowledged, in that order, each with its context for the key."""
        return {
            name: held
            for ring_write in self._ring_writes
            for name, held in ring_write.tally.acks.items()
        }

    def start(self) -> None:
        """Send the record to every target that does not have it yet."""
        me = self._replication.view.name if self._change.stored else ""
        for ring_write in self._ring_writes:
            if me and (
                ring_write is self._ring_writes[0] or ring_write.preference.target(me) is not None
            ):
                ring_write.tally.add_ack(me, self._change.record.context)
        targets = self._targets(me)
        for target, ring_writes in targets:
            for ring_write in ring_writes:
                ring_write.tally.add_question(target.name)
        for target, ring_writes in targets:
            self._send(target, ring_writes)
        if not me:  # Else the commit that stored the record here has also stored these hints.
            for ring_write in self._ring_writes:
                for owner in ring_write.preference.missed:
                    self._keep_hint(owner)
        self._judge()
        if self._is_awaited:
            self._timer = self._replication.lateness.start_timeout(self._late)

    def _targets(self, me: str) -> list[tuple[Target, list[RingWrite]]]:
        """Return the nodes to send to, except `me`, each with the rings that count its answer.

        A node may own the key in one ring and be a fallback in the other. It then stores the record
        as an owner, and another node keeps the hint.
        """
        found: dict[str, tuple[Target, list[RingWrite]]] = {}
        for ring_write in self._ring_writes:
            for target in ring_write.preference.targets:
                if target.name == me:
                    continue
                known = found.get(target.name)
                if known is None:
                    found[target.name] = (target, [ring_write])
                    continue
                known[1].append(ring_write)
                if known[0].fallback_for == target.fallback_for:
                    continue
                owns = Target(target.name) if not target.fallback_for else known[0]
                for owner in (known[0].fallback_for, target.fallback_for):
                    if owner and owner != owns.fallback_for:
                        self._keep_hint(owner)
                found[target.name] = (owns, known[1])
        return list(found.values())

    def _merge(self, hint_for: str) -> peer_messages.Merge:
        change = self._change
        return peer_messages.Merge(
            change.bucket_id, change.key, change.record, change.latest, hint_for
        )

    def _send(self, target: Target, ring_writes: list[RingWrite]) -> None:
        replication, merge = self._replication, self._merge(target.fallback_for)
        replication.grace.enter(self._since)
        replica = replication.view.replica(target.name)
        sent = replica.call(merge)
        if self._has_chunks:
            sent.addErrback(self._supply, replica, merge, ring_writes)
        sent.addBoth(self._ended, target, ring_writes)

    def _ended(
        self, result: PeerReply | Failure, target: Target, ring_writes: list[RingWrite]
    ) -> None:
        try:
            if isinstance(result, Failure):
                self._failed(result, target, ring_writes)
            else:
                self._acked(result, target, ring_writes)
        except Exception:
            # An errback for this would cost time with every answer.
            _unexpected(Failure())
        finally:
            self._replication.grace.leave(self._since)

    def _supply(
        self,
        failure: Failure,
        replica: Replica,
        merge: peer_messages.Merge,
        ring_writes: list[RingWrite],
    ) -> Any:
        """Send the record again, together with the chunks that the target lacks.

        The ring may have changed since the chunks were sent, and added this target. In a single
        ring, only a target that the write cannot do without gets them now. It may have been
        restarted during a long upload, or an earlier try of the request had other chunks.
        """
        failure.trap(MissingChunks)
        if len(self._ring_writes) == 1 and not ring_writes[0].tally.depends_on(replica.name):
            return failure
        supplied = Deferred.fromCoroutine(deliver_record(self._replication.view, replica, merge))
        return supplied.addCallback(lambda known: peer_messages.MergeReply(dict(known)))

    def _acked(self, reply: PeerReply, target: Target, ring_writes: list[RingWrite]) -> None:
        assert isinstance(reply, peer_messages.MergeReply)
        if not _covers(reply.context, self._change.record.context):
            self._refused_as_deleted(target, ring_writes)
            return
        self._replication.counted("write", "ok")
        for ring_write in ring_writes:
            if target.fallback_for:
                ring_write.hinted.add(target.fallback_for)
            ring_write.tally.add_ack(target.name, reply.context)
        while self._unhinted:
            self._keep_hint(self._unhinted.pop())
        self._judge()

    def _refused_as_deleted(self, target: Target, ring_writes: list[RingWrite]) -> None:
        """End the write because a replica knows that the bucket was deleted, and stores nothing.

        This node has not heard of that yet. The bucket may also have been made again since.
        """
        why = "the bucket was deleted, and possibly made again"
        for ring_write in ring_writes:
            ring_write.tally.add_fault(target.name, why)
        if self.answered.called:
            # The client may know that the file is stored. It may belong to the new bucket, which
            # the hint says (`dynamo.core.versions.isolated_writes`).
            self._keep_hint(target.fallback_for or target.name)
        else:
            self.answered.errback(QuorumNotMet("write", 0, self._change.w, why))
        self._judge()

    def _failed(self, failure: Failure, target: Target, ring_writes: list[RingWrite]) -> None:
        failure.trap(DynamoError, CancelledError)
        self._replication.counted("write", "failed")
        self._full = self._full or failure.check(StorageFull) is not None
        for ring_write in ring_writes:
            ring_write.tally.add_fault(target.name, failure.getErrorMessage())
            self._help(ring_write, target.fallback_for or target.name)
        self._judge()

    def _help(self, ring_write: RingWrite, owner: str, *, late: bool = False) -> None:
        """Have another node keep the record or a hint for an owner that did not take the record.

        If a fallback was asked already, its answer is awaited, unless that is `late` too.
        """
        if owner in ring_write.hinted:
            return
        if ring_write.replaced_by.get(owner) in ring_write.tally.open and not late:
            return
        if ring_write.more_fallbacks and not self._change.strict:
            fallback = ring_write.take_fallback()
            ring_write.replace(owner, fallback)
            ring_write.tally.add_question(fallback)
            self._send(Target(fallback, owner), [ring_write])
            return
        ring_write.hinted.add(owner)
        self._keep_hint(owner)

    def _keep_hint(self, owner: str) -> None:
        """Have a node that holds the record keep a hint for `owner`.

        This is the present node if it has the record, else the first one that acknowledges.
        """
        change, replication = self._change, self._replication
        if change.stored:
            noted = replication.records.store_hint(owner, change.bucket_id, change.key)
            noted.addErrback(_not_hinted, owner)
        elif not self.acks:
            self._unhinted.append(owner)
        elif owner not in self.acks:
            replication.grace.enter(self._since)
            asked = Deferred.fromCoroutine(self._hint(owner))
            asked.addErrback(_not_hinted, owner)
            asked.addBoth(lambda _: replication.grace.leave(self._since))

    async def _hint(self, owner: str) -> None:
        """Ask the nodes that acknowledged, one after the other, until one keeps the hint."""
        merge, error = self._merge(owner), None
        for name in list(self.acks):
            try:
                await self._replication.view.replica(name).call(merge)
                return
            except DynamoError as failed:
                error = failed
        raise error or QuorumNotMet("hint", 0, 1)

    def _late(self) -> None:
        """Send the record to a fallback for each owner that has not answered yet."""
        for ring_write in self._ring_writes:
            for target in ring_write.preference.targets:
                if target.name in ring_write.tally.open and not target.fallback_for:
                    self._replication.counted("write", "late")
                    self._help(ring_write, target.name, late=True)
        if not self.answered.called:
            left = max(self._change.timeout - FALLBACK_AFTER_S, 0)
            self._timer = self._replication.clock.callLater(left, self._judge, True)

    @property
    def _is_awaited(self) -> bool:
        """Return True if a node was asked that has not answered."""
        return any(ring_write.tally.open for ring_write in self._ring_writes)

    def _judge(self, final: bool = False) -> None:
        """Fire `answered` if the write has succeeded, or can no longer succeed.

        `final` is true at the deadline.
        """
        if not self.answered.called:
            verdicts = {ring_write.tally.verdict for ring_write in self._ring_writes}
            if verdicts == {"won"}:
                self.answered.callback(None)
            elif "lost" in verdicts or final:
                self.answered.errback(self._lost())
        timer = self._timer
        if timer is not None and (not self._is_awaited or (self.answered.called and final)):
            self._timer = None
            if timer.active():
                timer.cancel()

    def _lost(self) -> DynamoError:
        """Return the error for the client, from a ring that did not get its acknowledgements."""
        ring_writes = [
            ring_write for ring_write in self._ring_writes if ring_write.tally.verdict != "won"
        ]
        tally = (ring_writes or self._ring_writes)[0].tally
        if self._full:
            return StorageFull(f"Too few nodes have room for this write ({tally.fault_summary()}).")
        return QuorumNotMet("write", len(tally.acks), tally.needed, tally.fault_summary())


def _covers(context: Context, other: Context) -> bool:
    """Return True if a context has everything that the other one has."""
    return context == other or all(context.get(actor, 0) >= n for actor, n in other.items())


def _unexpected(failure: Failure) -> None:
    log.failure(
        "A bug in this program stopped the handling of a replica's answer to a write. The write "
        "may fail with a time-out",
        failure=failure,
    )


def _not_hinted(failure: Failure, owner: str) -> None:
    log.warn(
        "{owner} missed a write, and no node could store a hint for it: {why}. Anti-entropy will "
        "copy the write to {owner} later.",
        owner=owner,
        why=failure.getErrorMessage(),
    )
