"""Replicates one record with a sloppy or strict quorum and hinted handoff (Dynamo §4.6).

The record goes to the whole preference list in parallel. For an owner that fails or is slow, a
fallback stores the record with a hint. Without a fallback, any node with the record stores the
hint.

The write succeeds after W acknowledgements, and replication continues until each owner has the
record or a hint exists for it. During a ring change, both rings need W acknowledgements.
"""

from collections.abc import Iterable, Sequence
from math import inf
from statistics import median_low
from typing import Any

import attrs
import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.errors import DynamoError, MissingChunks, PeerUnreachable, QuorumNotMet, StorageFull
from dynamo.kernel.coordinator.bodies.chunk_fan_out import STRAGGLER_WAIT_S, ChunkFanOut
from dynamo.kernel.coordinator.issuer_affinity import IssuerAffinity
from dynamo.kernel.coordinator.preference_cache import PreferenceCache
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.replica_lag import LagTracker
from dynamo.kernel.coordinator.replica_selector import ReplicaSelector
from dynamo.kernel.interfaces import ClusterView
from dynamo.kernel.metrics import Metrics
from dynamo.kernel.model.chunk_spans import allow_for_counting_s
from dynamo.kernel.model.hybrid_clock import StampClock
from dynamo.kernel.model.record import EMPTY, Context, Record, RecordId
from dynamo.kernel.quorum.barriers import WorkInFlight
from dynamo.kernel.quorum.counting import WriteTally
from dynamo.kernel.quorum.hedging import JITTER_S, WRITE_HEDGE_DELAY_S, HedgeTimer, overdue_after_s
from dynamo.kernel.quorum.latency import DELAY_MAX_S, DISK_COST, LOOKUP_COST
from dynamo.kernel.quorum.retry_budget import RetryBudget
from dynamo.kernel.quorum.scatter_gather import HedgedRequest, ScatterGather
from dynamo.kernel.replica.read_dependencies import ReadDependencies
from dynamo.kernel.replica.transfer import deliver_record, notify_with_retries
from dynamo.kernel.ring.preference_list import PreferenceList, Target
from dynamo.kernel.storage.records.record_store import RecordStore
from dynamo.kernel.wire.message import PeerReply, PeerRequest
from dynamo.kernel.wire.peer_messages import Merge, MergeReply
from dynamo.log import make_logger

FALLBACK_AFTER_S = 0.3
"""Minimum seconds to wait for an owner before also sending the record to a fallback."""

log = make_logger()


@attrs.define(eq=False, repr=False)
class ReplicationContext:
    """The node components shared by all quorum reads and writes."""

    view: ClusterView
    records: RecordStore
    read_dependencies: ReadDependencies
    """Tracks which members may hold writes that this node has lost or missed."""
    clock: IReactorTime
    stamps: StampClock
    metrics: Metrics
    in_flight: WorkInFlight
    """Tracks requests in progress. After a ring change, former owners keep their replicas until all
    earlier requests have finished."""
    preferences: PreferenceCache = attrs.field(init=False)
    selector: ReplicaSelector = attrs.field(init=False)
    lag: LagTracker = attrs.field(init=False)
    read_timer: HedgeTimer = attrs.field(init=False)
    scan_timer: HedgeTimer = attrs.field(init=False)
    write_timer: HedgeTimer = attrs.field(init=False)
    fallback_timer: HedgeTimer = attrs.field(init=False)
    retry_budget: RetryBudget = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.preferences = PreferenceCache(self.view)
        self.selector = ReplicaSelector(self.view, self.clock)
        self.lag = LagTracker(self.view, self.clock, self.stamps, self.records.hints)
        self.read_timer = HedgeTimer(self.clock, JITTER_S, self.selector)
        self.scan_timer = HedgeTimer(self.clock, JITTER_S, self.selector, DISK_COST, self.view)
        self.write_timer = HedgeTimer(self.clock, WRITE_HEDGE_DELAY_S, self.selector, DISK_COST)
        self.fallback_timer = HedgeTimer(
            self.clock, FALLBACK_AFTER_S, self.selector, DISK_COST, self.view
        )
        self.retry_budget = RetryBudget(self.clock)

    def hedged_request[Reply: PeerReply](
        self,
        names: Sequence[str],
        request: PeerRequest[Reply],
        needed: int = 1,
        timer: HedgeTimer | None = None,
    ) -> HedgedRequest[Reply]:
        """Prepare a hedged request that tries `names` in order until `needed` nodes respond."""
        return HedgedRequest(
            lambda name: self.view.replica(name).call(request),
            names,
            needed,
            timer or self.read_timer,
        )

    def optional_wait_s(self, names: Sequence[str]) -> float:
        """Return how long to wait for a read from these nodes that a request can do without."""
        latencies = [self.selector.fastest_s([name], LOOKUP_COST) for name in names]
        median_s = median_low([latency_s for latency_s in latencies if latency_s] or [0.0])
        return min(max(WRITE_HEDGE_DELAY_S, overdue_after_s(median_s)), DELAY_MAX_S)


class RingWriteState:
    """The quorum and fallback state of a write in one ring."""

    def __init__(self, preference: PreferenceList, w: int) -> None:
        self.preference = preference
        self.spare_fallbacks = list(preference.spare_fallbacks)
        """Healthy nodes that are still available as fallbacks."""
        self.tally = WriteTally(min(w, len(preference.owners)), spare=len(self.spare_fallbacks))
        self.hinted_owners: set[str] = set()
        """Owners for which a hint has been stored or requested."""
        self.replaced_by: dict[str, str] = {}
        """The most recently chosen fallback for each unavailable owner."""
        for target in () if preference.all_healthy else preference.targets:
            if target.fallback_for:
                self.replace(target.fallback_for, target.name)

    def replace(self, owner: str, fallback: str) -> None:
        """Count the fallback's acknowledgement in place of the owner's."""
        self.replaced_by[owner] = fallback
        self.tally.fallback_for[fallback] = owner

    def take_fallback(self, owner: str) -> Target:
        """Assign the next available fallback to `owner`, and return it."""
        fallback = self.spare_fallbacks.pop(0)
        self.tally.spare = len(self.spare_fallbacks)
        self.replace(owner, fallback)
        self.tally.add_request(fallback)
        return Target(fallback, owner)


class ReplicaFanOut(ScatterGather[Target, MergeReply]):
    """Sends one record to all its replicas and counts their acknowledgements.

    `outcome` fires when each ring has W acknowledgements, and fails on timeout or once the quorum
    is unreachable. Cancelling it does not stop replication.

    The write is registered in `WorkInFlight`, under the request's token `epoch`, until all nodes
    respond. The caller must therefore call `start` or `give_up`.
    """

    transfer: ChunkFanOut | None = None
    """The upload of the record's chunks. A target gets the record once it has received them."""
    _has_stragglers = False
    _affinity: IssuerAffinity | None = None

    def __init__(
        self,
        replication: ReplicationContext,
        record_id: RecordId,
        quorum: QuorumOptions,
        preference: PreferenceList,
        epoch: int,
    ) -> None:
        ScatterGather.__init__(self, replication.clock, replication.fallback_timer)
        self._replication = replication
        self._record_id = record_id
        self._quorum = quorum
        self.timeout_s = quorum.timeout
        self._epoch = replication.in_flight.enter(epoch)
        self._rings = [RingWriteState(preference, quorum.w)]
        if preference.second_ring is not None:
            self._rings.append(RingWriteState(preference.second_ring, quorum.w))
        self._counted_by: dict[Target, list[RingWriteState]] = {}
        """For each target, the rings whose quorum its acknowledgement counts towards."""
        self._unhinted_owners: list[str] = []
        """Owners that need a hint as soon as any node has the record."""
        self._missing_chunks: dict[Target, Merge] = {}
        """Targets that lacked chunks at a time when the quorum did not depend on them."""
        self._is_stored = self._was_late = False
        self.record: Record | None = None
        self.acks: dict[str, Context] = {}
        """The key's causal context on each node that acknowledged, in order of arrival."""
        self.outcome: Deferred[None] = Deferred()

    def start(self, record: Record, is_stored: bool = False) -> None:
        """Send the record to all targets.

        `is_stored` means that it is already committed locally, with hints for unavailable owners.
        """
        self.record = record
        self._is_stored = is_stored
        self.timeout_s += allow_for_counting_s(record.versions)
        self._merge = Merge(*self._record_id, record, self._quorum.keeps_latest)
        local_name = self._replication.view.name if is_stored else ""
        if local_name:
            self.acks[local_name] = record.context
        for ring in self._rings:
            if local_name and (
                ring is self._rings[0] or local_name in ring.preference.names_in_ring
            ):
                ring.tally.add_ack(local_name, record.context)
            for target in ring.preference.targets:
                if target.name != local_name:
                    ring.tally.pending.add(target.name)
                    self._counted_by.setdefault(target, []).append(ring)
        if len(self._rings) > 1:
            self._deduplicate_targets()
        targets = list(self._counted_by)
        if not is_stored:
            # Write locally last, because the commit thread would delay the outgoing messages.
            targets.sort(key=lambda target: target.name == self._replication.view.name)
        for target in targets:
            self._send(target)
        for ring in () if local_name else self._rings:
            for owner in ring.preference.uncovered_owners:
                self._store_hint(owner)
        self._resolve_if_decided()
        if self.outcome.called:
            self._timeline = None  # The client does not wait for the remaining replicas.
        self.begin()

    def hold_issuer_affinity(self, affinity: IssuerAffinity) -> None:
        """Keep the key on its issuer until all nodes have responded. Call this before `start`."""
        affinity.enter(self._record_id)
        self._affinity = affinity

    def give_up(self, failure: Failure) -> None:
        """Fail a write whose record could not be created."""
        if not self.outcome.called:
            self.outcome.errback(failure)
        if not self.pending:
            self.finish()

    def _deduplicate_targets(self) -> None:
        """During a ring change, send one request to a node that both rings list in different roles.

        If it is both an owner and a fallback, it stores as an owner, and another node stores the
        hint.
        """
        roles: dict[str, Target] = {}
        for target in sorted(self._counted_by, key=lambda target: bool(target.fallback_for)):
            first_role = roles.setdefault(target.name, target)
            if first_role != target:
                self._counted_by[first_role] += self._counted_by.pop(target)
                self._store_hint(target.fallback_for)

    def _send(self, target: Target) -> None:
        merge = self._merge
        if target.fallback_for:
            merge = msgspec.structs.replace(merge, hint_for=target.fallback_for)
        view = self._replication.view
        if self.transfer is None:
            deferred = view.replica(target.name).call(merge)
        else:
            delivery = self.transfer.when_delivered(target.name)
            self._has_stragglers |= not delivery.called
            deferred = delivery.addCallback(lambda _: view.replica(target.name).call(merge))
        for version in merge.record.versions:
            if version.chunks:
                deferred.addErrback(self._supply_chunks, target, merge)
                break
        self.track(target, deferred)

    def _supply_chunks(self, failure: Failure, target: Target, merge: Merge) -> Any:
        """Handle `MissingChunks` by resending the record with the chunks that the target lacks.

        A ring change may have added the target after the upload. Otherwise, resend only if the
        quorum depends on the target, which may have restarted or hold another attempt's chunks.
        """
        failure.trap(MissingChunks)
        if len(self._rings) == 1 and not self._rings[0].tally.depends_on(target.name):
            self._missing_chunks[target] = merge
            return failure
        return self._deliver(target, merge)

    def _supply_next_target(self) -> None:
        """Retry a target that lacked chunks, because the others have failed or are slow."""
        if self._missing_chunks and not self.outcome.called:
            target = next(iter(self._missing_chunks))
            self._counted_by[target] = [self._rings[0]]
            self._rings[0].tally.add_request(target.name)
            self.track(target, self._deliver(target, self._missing_chunks.pop(target)))

    def _deliver(self, target: Target, merge: Merge) -> Deferred[MergeReply]:
        view = self._replication.view
        deferred = Deferred.fromCoroutine(deliver_record(view, view.replica(target.name), merge))
        return deferred.addCallback(lambda context: MergeReply(dict(context)))

    def on_response(self, target: Target, response: MergeReply) -> None:
        context = self._merge.record.context
        rings = self._counted_by.pop(target)
        if response.context != context and not _dominates(response.context, context):
            self._fail_as_deleted(target, rings)
            return
        self._replication.metrics.operation_ended("write", "ok")
        self.acks[target.name] = response.context
        for ring in rings:
            if target.fallback_for:
                ring.hinted_owners.add(target.fallback_for)
            ring.tally.add_ack(target.name, response.context)
        while self._unhinted_owners:
            self._store_hint(self._unhinted_owners.pop())
        if not self.outcome.called:
            self._resolve_if_decided()

    def _fail_as_deleted(self, target: Target, rings: list[RingWriteState]) -> None:
        """Fail the write because a replica reports that the bucket has been deleted."""
        reason = "the bucket was deleted, and possibly recreated"
        for ring in rings:
            ring.tally.add_fault(target.name, reason)
        if self.outcome.called:
            # The write was acknowledged, and may belong in a recreated bucket. Hinted handoff
            # decides that (`dynamo.kernel.model.isolated_writes`).
            self._store_hint(target.fallback_for or target.name)
        else:
            self.outcome.errback(QuorumNotMet("write", 0, self._quorum.w, reason))

    def on_error(self, target: Target, error: BaseException) -> None:
        self._replication.metrics.operation_ended("write", "failed")
        self.errors[target] = error
        for ring in self._counted_by.pop(target):
            ring.tally.add_fault(target.name, str(error))
            self._hand_off(target.fallback_for or target.name, ring)
        if self._rings[0].tally.verdict == "lost":
            self._supply_next_target()
        self._resolve_if_decided()

    def hedge_candidates(self) -> Iterable[str]:
        # Once the client has its response, a straggler may take as long as it usually does.
        if self.outcome.called:
            return ScatterGather.hedge_candidates(self)
        return self._rings[0].preference.names

    def on_hedge_timeout(self, remaining_s: float) -> float:
        """At the first timeout, add fallbacks for slow owners. At the second, fail the write."""
        if self._was_late:
            self._resolve_if_decided(is_late=True)
            return inf
        if self._has_stragglers and self.outcome.called and self.waited_s < STRAGGLER_WAIT_S:
            return STRAGGLER_WAIT_S  # A hint would make a second transfer race against the first.
        self._was_late = True
        for ring in self._rings:
            for target in ring.preference.targets:
                if target.name in ring.tally.pending and not target.fallback_for:
                    self._replication.metrics.operation_ended("write", "late")
                    self._hand_off(target.name, ring, is_late=True)
        self._supply_next_target()
        return inf if self.outcome.called else max(self.timeout_s - self.waited_s, 0)

    def finish(self) -> None:
        if not self.outcome.called:
            self._resolve_if_decided(is_late=True)
        if self._unhinted_owners:
            # No node acknowledged, but an unresponsive one may have stored the record.
            silent_nodes = [
                target.name
                for target, error in self.errors.items()
                if isinstance(error, PeerUnreachable) and error.sent
            ]
            self._request_hints_later(silent_nodes, self._unhinted_owners)
        if self._affinity is not None:
            self._affinity.leave(self._record_id)
        self._replication.in_flight.leave(self._epoch)

    def _hand_off(self, owner: str, ring: RingWriteState, *, is_late: bool = False) -> None:
        """Send the record to a fallback, or store a hint, for an owner that has not acknowledged.

        If a fallback request is already pending, add another only after a timeout (`is_late`).
        """
        if owner in ring.hinted_owners:
            return
        if ring.replaced_by.get(owner) in ring.tally.pending and not is_late:
            return
        if ring.spare_fallbacks and not self._quorum.strict:
            fallback = ring.take_fallback(owner)
            self._counted_by.setdefault(fallback, []).append(ring)
            if fallback not in self.pending:  # The other ring may have chosen the same one.
                self._send(fallback)
            return
        ring.hinted_owners.add(owner)
        self._store_hint(owner)

    def _store_hint(self, owner: str) -> None:
        """Store a hint for `owner`: locally if the record is here, else on a node that has it."""
        replication = self._replication
        if self._is_stored:
            is_delete = replication.records.may_use_reserve(self._merge.record.versions)
            local_store = replication.records.store_hint(
                owner, *self._record_id, is_delete=is_delete
            )
            local_store.addErrback(self._on_hint_failure, owner)
        elif not self.acks:
            self._unhinted_owners.append(owner)
        elif owner not in self.acks:
            replication.in_flight.enter(self._epoch)
            remote_store = Deferred.fromCoroutine(self._request_hint(owner))
            remote_store.addErrback(self._on_hint_failure, owner)
            remote_store.addBoth(lambda _: replication.in_flight.leave(self._epoch))

    def _on_hint_failure(self, failure: Failure, owner: str) -> None:
        self._replication.records.hints.failed_stores += 1
        log.error(
            "{owner} missed a write, and no node could store a hint for it: {why}. Anti-entropy "
            "will copy the write to {owner} later.",
            owner=owner,
            why=failure.getErrorMessage(),
        )

    async def _request_hint(self, owner: str) -> None:
        """Try the nodes that acknowledged the write in turn, until one stores a hint for
        `owner`."""
        merge = msgspec.structs.replace(self._merge, hint_for=owner)
        error = None
        for name in list(self.acks):
            try:
                await self._replication.view.replica(name).call(merge)
                return
            except DynamoError as peer_error:
                error = peer_error
        if not isinstance(error, PeerUnreachable):
            raise error or QuorumNotMet("hint", 0, 1)
        self._request_hints_later(self.acks, [owner])

    def _request_hints_later(self, names: Iterable[str], owners: list[str]) -> None:
        """Keep asking currently unreachable nodes to store hints for `owners`.

        The request carries no record, so a late delivery cannot apply a write that failed.
        """
        view = self._replication.view
        clock = self._replication.clock
        for name in dict.fromkeys(names):
            for owner in dict.fromkeys(owners):
                if owner != name:
                    self._replication.records.hints.failed_stores += 1
                    merge = msgspec.structs.replace(self._merge, record=EMPTY, hint_for=owner)
                    notify_with_retries(view, name, merge, clock)

    def _resolve_if_decided(self, *, is_late: bool = False) -> None:
        """Fire `outcome` if the write has succeeded, can no longer succeed, or `is_late`."""
        if self.outcome.called:
            return
        is_won = True
        for ring in self._rings:
            verdict = ring.tally.verdict
            if verdict == "lost" or (is_late and verdict == "pending"):
                self.detach_request_trace()
                self.outcome.errback(self._quorum_error(ring.tally))
                return
            is_won = is_won and verdict == "won"
        if is_won:
            self.detach_request_trace()
            self.outcome.callback(None)

    def _quorum_error(self, tally: WriteTally) -> DynamoError:
        """Return the client's error for a ring that missed its write quorum."""
        if any(isinstance(error, StorageFull) for error in self.errors.values()):
            return StorageFull(
                f"Too few nodes have enough free space for this write ({tally.fault_summary()})."
            )
        return QuorumNotMet("write", len(tally.acks), tally.needed, tally.fault_summary())


def _dominates(context: Context, other: Context) -> bool:
    """Return True if the version vector `context` dominates or equals `other`."""
    return all(context.get(actor, 0) >= n for actor, n in other.items())
