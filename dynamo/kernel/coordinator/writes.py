"""Quorum writes: assign a dot (actor, counter) to a new version, then replicate it.

Only the coordinator creates the version, and merging is idempotent, so delayed or duplicated
messages cannot apply a write twice. The dot has one of two sources:

- A coordinator that owns the key commits the version locally before sending it, so a crash cannot
  cause dot reuse. So does a fallback, if the client sent a context. `local_writes` handles a
  stalled disk.
- Any other coordinator reserves a dot from an owner (`dynamo.kernel.model.reservations`).
  Reservations change no record, so the request can be hedged.

In a last-write-wins bucket, the coordinator first reads the key's timestamps from a majority of
owners and picks a higher one. A lightly loaded owner also reserves its dot there, so that all
replicas sync in parallel.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from functools import partial

import attrs
from msgspec.structs import replace

from dynamo.errors import DynamoError, NotReady, Overloaded, QuorumNotMet, StorageFault, StorageFull
from dynamo.kernel.coordinator.client_disconnects import require_client
from dynamo.kernel.coordinator.client_retries import ClientRetries
from dynamo.kernel.coordinator.local_writes import DiskStalled, LocalWrite, LocalWrites
from dynamo.kernel.coordinator.older_members import OlderMembers
from dynamo.kernel.coordinator.reads import ReadCoordinator
from dynamo.kernel.coordinator.replication import ReplicaFanOut, ReplicationContext
from dynamo.kernel.coordinator.requests import Attempt, WriteResult
from dynamo.kernel.coordinator.timestamp_reads import StampInquiry
from dynamo.kernel.coordinator.write_request import WriteRequest, require_reachable
from dynamo.kernel.model import isolated_writes
from dynamo.kernel.model.record import EMPTY, Context, Record, RecordId, join_contexts
from dynamo.kernel.model.size_limits import SIBLINGS_LOGGED, VERSIONS_MAX, check_growth
from dynamo.kernel.quorum.poll import HEDGE_DELAY_S, Poll
from dynamo.kernel.ring.preference_list import PreferenceList
from dynamo.kernel.storage.state.dot_reservations import DotReserver, UnissuedDot
from dynamo.kernel.wire import peer_messages
from dynamo.kernel.wire.peer_messages import Reserve, ReserveReply
from dynamo.log import make_logger
from dynamo.runtime.timeline import waiting_for

RENEWAL_S = 60.0
"""Minimum seconds between actor id changes caused by too many outstanding dot reservations."""

FEW_WRITES = 4
"""Up to this many concurrent writes, latency is dominated by disk syncs rather than CPU."""

log = make_logger()


class OtherAttemptStored(Exception):
    """Another attempt of the same retried request has already been stored."""


@attrs.define(eq=False)
class WriteCoordinator:
    """Coordinates client writes, and reserves dots for other coordinators."""

    replication: ReplicationContext
    reserver: DotReserver
    doubtful_buckets: Container[bytes] = ()
    """Ids of buckets for which an unresolved deletion may still take effect."""
    has_feed_consumers: Callable[[bytes], bool] = lambda bucket_id: False
    """Returns True if the change feed of the bucket with this id has consumers."""
    older: OlderMembers | None = None
    reader: ReadCoordinator = attrs.field(init=False)
    retries: ClientRetries = attrs.field(init=False)
    _own: LocalWrites = attrs.field(init=False)
    _renewed_at: float = -RENEWAL_S
    """When too many outstanding reservations last forced a new actor id."""
    _writes: int = 0
    """Number of client writes in progress."""

    def __attrs_post_init__(self) -> None:
        self.reader = ReadCoordinator(self.replication)
        self.retries = ClientRetries(self.replication, self.reader)
        self._own = LocalWrites(self.reserver, self.replication.clock)

    async def write(self, order: WriteRequest) -> WriteResult:
        """Store a version or delete a file, and return once W replicas have acknowledged.

        Raises `QuorumNotMet`, `StorageFull`, or `Replaced` for a retry of a superseded write.
        """
        replication, quorum = self.replication, order.quorum
        preferences = replication.preferences
        if self.older is not None and self.older.would_damage(order):
            await self.older.shut_out("this kind of file")
        stamp = replication.stamps.tick(after=order.after)
        since = replication.in_flight.enter()
        self._writes += 1
        try:
            if order.draft is None and order.context is None and not quorum.keeps_latest:
                order = await self._with_shown_context(order)
            preference = preferences.preference_list(*order.record_id, quorum.n, quorum.strict)
            if order.draft is not None and not (
                preference.all_healthy and len(preference.by_ring) == 1
            ):
                require_reachable(preference, quorum.w)
            if preferences.is_isolated or order.bucket_id in self.doubtful_buckets:
                # The bucket may have been recreated across a partition, or a deletion may be
                # pending.
                order = self._mark_isolated(order)
            elif order.draft is None and self.has_feed_consumers(order.bucket_id):
                order = self._with_time(order)  # Retain the tombstone for feed consumers.
            names, stamps = self._nodes_for_dot(order, preference), None
            if order.needs_timestamp_read and names:
                # The first node almost always issues the dot, and adds its own timestamp.
                stamps = self._ask_for_stamps(order, preference, names[0])
            if order.transfer is not None:
                await order.transfer.complete()
            if order.attempt is not None and not order.attempt.first:
                found = await self.retries.look(order, preference)
                if found.record.has_write(order.write):
                    return await self.retries.earlier_result(order, preference, since, found)
            gives_dot = names and names[0] == replication.view.name
            if gives_dot and self._is_stored_first(order, preference):
                return await self._store(order, preference, stamp, stamps, since, names[1:])
            return await self._publish(order, preference, stamp, stamps, since, names)
        except OtherAttemptStored:
            found = await self.retries.look(order, preference)
            if not found.record.has_write(order.write):
                raise NotReady(
                    "An earlier attempt of this request is in progress. Retry."
                ) from None
            return await self.retries.earlier_result(order, preference, since, found)
        finally:
            self._writes -= 1
            replication.in_flight.leave(since)

    async def _with_shown_context(self, order: WriteRequest) -> WriteRequest:
        """Set a delete's causal context from a quorum read, so that it removes all visible
        versions."""
        shown = await self.reader.read_shown(order.bucket_id, order.key, order.quorum)
        # A lost record has no context. Leave that case to the node that issues the dot.
        return replace(order, context=shown.context or None)

    def _mark_isolated(self, order: WriteRequest) -> WriteRequest:
        """Flag and timestamp a write whose bucket may have been deleted without this node's
        knowledge, so that repair can preserve it."""
        if order.draft is not None:
            return replace(order, draft=isolated_writes.mark(order.draft))
        return self._with_time(order)

    def _with_time(self, order: WriteRequest) -> WriteRequest:
        """Assign a write id to a delete, so that its tombstone records when it happened."""
        if order.attempt is not None:
            return order
        stamp = self.replication.stamps.tick()
        write = isolated_writes.make_write_id(self.replication.view.name, stamp)
        return replace(order, attempt=Attempt(write, first=True))

    def _nodes_for_dot(self, order: WriteRequest, preference: PreferenceList) -> list[str]:
        """Return the nodes that may issue the version's dot, in order of preference.

        This node is preferred, since it needs no message. However, a write without a context
        supersedes only what the issuer holds. Fallbacks and temporary replicas
        (`QuorumOptions.kept`) may hold nothing, so they come last for such writes.
        """
        me, names = self.replication.view.name, list(preference.names_in_ring)
        blind = preference.owners[order.quorum.kept :]
        if not preference.all_healthy:
            blind += tuple(target.name for target in preference.targets if target.fallback_for)
        if self._own.is_stalled:
            names.sort(key=lambda name: (name in blind, name == me))
        elif blind and order.context is None:
            names.sort(key=lambda name: (name in blind, name != me))
        elif me in names:
            names.remove(me)
            names.insert(0, me)
        return names

    def _is_stored_first(self, order: WriteRequest, preference: PreferenceList) -> bool:
        """Return True if the coordinator should commit a write locally before replicating it.

        Otherwise it reserves a dot in memory, and all disks sync in parallel. That costs more CPU,
        and in buckets with siblings it would double the size of clients' vector clocks.
        """
        if self._own.is_stalled:
            return False
        quorum = order.quorum
        gains = quorum.keeps_latest and quorum.w > 1 and preference.all_healthy
        return not gains or self._writes > FEW_WRITES or order.depends_on_local_commit

    async def _store(
        self,
        order: WriteRequest,
        preference: PreferenceList,
        stamp: int,
        stamps: StampInquiry | None,
        since: int,
        others: Sequence[str],
    ) -> WriteResult:
        """Commit the version locally with a local dot, then replicate it.

        If the local commit fails, reserve a dot from one of `others` instead.
        """
        replication, quorum, record_id = self.replication, order.quorum, order.record_id
        me, fan_out = replication.view.name, None
        context = order.context
        lacked = replication.read_dependencies.owners_with_missed_writes(*record_id)
        try:
            # A write without a context must also supersede versions that this node missed.
            if lacked and (context is None or order.needs_timestamp_read):
                known = await self._known_with_others(order, lacked)
                stamp = max(stamp, _highest_stamp(known) + 1)
                context = known.context if context is None else context
            if stamps is not None:
                stamp = await self._raise_stamp(order, preference, stamp, stamps)
            require_client(order.client_left)
            if self._own.is_stalled:
                raise DiskStalled
            # Once committed, the version must be replicated even if the client disconnects.
            fan_out = ReplicaFanOut(replication, record_id, quorum, preference, since)
            self._submit(order, preference, stamp, context, fan_out)
            await fan_out.answered
        except (StorageFault, Overloaded) as error:
            if fan_out is not None and fan_out.record is not None:
                raise
            if isinstance(error, DiskStalled):
                others = [*others, me]  # This node may be the only owner, and merely slow.
            return await self._publish(order, preference, stamp, None, since, others, error)
        assert fan_out.record is not None
        return _result(order, fan_out.record, fan_out, me)

    def _submit(
        self,
        order: WriteRequest,
        preference: PreferenceList,
        stamp: int,
        context: Context | None,
        fan_out: ReplicaFanOut,
    ) -> None:
        """Queue the local commit of a write. Its outcome starts or fails the replication."""
        replication, me = self.replication, self.replication.view.name
        own = LocalWrite(fan_out)
        stored = replication.records.store_client_write(
            *order.record_id,
            order.draft,
            actor=self.reserver.actor(),
            stamp=stamp,
            context=context,
            claims=self.reserver.reservations.claims(order.record_id, order.write),
            latest=order.quorum.keeps_latest,
            write=order.write,
            author=order.author,
            owner=me in preference.all_owners,
            missed_by=preference.owners_to_hint(me),
            on_made=partial(self._own.save_record, own),
        )
        if len(replication.view.ring.hosts) > 1:
            self._own.watch(own)
        waiting_for(me, stored).addBoth(self._own.end, own)

    async def _known_with_others(self, order: WriteRequest, lacked: Sequence[str]) -> Record:
        """Merge the local record with those of the owners that hold writes this node missed."""
        record_id, latest = order.record_id, order.quorum.keeps_latest
        lost = await self._read_from_others(record_id, lacked, latest)
        known = lost.merge(self.replication.records.read(*record_id, whole=False), latest=latest)
        if order.attempt is not None and known.has_write(order.write):
            raise OtherAttemptStored  # This attempt would supersede the stored one.
        return known

    async def _publish(
        self,
        order: WriteRequest,
        preference: PreferenceList,
        stamp: int,
        stamps: StampInquiry | None,
        since: int,
        names: Sequence[str],
        refusal: DynamoError | None = None,
    ) -> WriteResult:
        """Reserve a dot from one of `names`, and send the version to all replicas.

        `refusal` is the error that prevented a local commit, if any.
        """
        view = self.replication.view
        reserve = partial(self._reserve, stamp=stamp, refusal=refusal)
        found = await (
            reserve(order, names)
            if self.older is None
            else self.older.forward_or_reserve(order, names, stamp, reserve)
        )
        if isinstance(found, WriteResult):
            return found
        node, reserved = found
        if order.write in reserved.record.replaced:
            # The reply omits all versions, including those newer than the stored attempt, so
            # replicating it would delete them.
            raise OtherAttemptStored
        stamp = max(stamp, reserved.stamp + 1)
        if order.needs_timestamp_read:
            if stamps is None or stamps.known != node:
                stamps = self._ask_for_stamps(order, preference, node)
            stamp = await self._raise_stamp(order, preference, stamp, stamps)
        require_client(order.client_left)
        record = reserved.record.put(
            order.draft,
            actor=reserved.actor,
            counter=reserved.counter,
            stamp=stamp,
            context=order.context,
            latest=order.quorum.keeps_latest,
            write=order.write,
            author=order.author,
        )
        check_growth(reserved.record, record)
        fan_out = ReplicaFanOut(self.replication, order.record_id, order.quorum, preference, since)
        fan_out.start(record)
        await fan_out.answered
        return _result(order, record, fan_out, node if reserved.actor else view.name)

    async def _reserve(
        self, order: WriteRequest, names: Sequence[str], stamp: int, refusal: DynamoError | None
    ) -> tuple[str, ReserveReply]:
        """Reserve a dot from one of `names`, and return that node's name and reply.

        A delete with a context needs a dot only in a last-write-wins bucket. `refusal`, the local
        error, is reported if no other node returns one.
        """
        quorum = order.quorum
        write = b"" if order.draft is None else order.draft.write
        if order.draft is None and quorum.keeps_latest:
            write = order.write or f"delete {self.replication.view.name} {stamp}".encode()
        if not write and order.context is not None:
            return "", ReserveReply("", 0, 0, Record(dict(order.context)))
        context = None if order.context is None else dict(order.context)
        op = Reserve(order.bucket_id, order.key, write, context, quorum.keeps_latest)
        inquiry = self.replication.inquire(names, op)
        await inquiry.start(quorum.timeout)
        for name, reply in inquiry.answers.items():
            return name, reply
        error = inquiry.error or refusal
        if isinstance(error, StorageFull | Overloaded):
            raise error
        raise QuorumNotMet("write", 0, quorum.w, str(error or "no node responded"))

    async def reserve(self, op: Reserve) -> ReserveReply:
        """Handle `Reserve`: issue a dot for a version that the coordinator will replicate.

        Raises `NotReady` if this node has no actor id yet.
        """
        if not self.replication.view.joined:
            raise NotReady(self.replication.view.why_not_joined())
        await self.reserver.ready()
        record_id, lost, records = (op.bucket_id, op.key), None, self.replication.records
        await records.wait_until_loaded(*record_id)
        lacked = self.replication.read_dependencies.owners_with_missed_writes(*record_id)
        if lacked and (op.context is None or op.latest):
            lost = await self._read_from_others(record_id, lacked, op.latest, whole=True)

        def reserve() -> ReserveReply:
            return self.reserver.reserve(
                record_id, op.write, op.context, more=lost, latest=op.latest
            )

        try:
            return reserve()
        except UnissuedDot as error:
            log.error("{why} To keep dots unique, this node switches to a new actor id.", why=error)
        except Overloaded:
            # Some reserved dots may never be used. A new actor id releases them all.
            if self.replication.clock.seconds() < self._renewed_at + RENEWAL_S:
                raise
            self._renewed_at = self.replication.clock.seconds()
        await self.reserver.renew()
        return reserve()

    async def _read_from_others(
        self,
        record_id: RecordId,
        lacked: Sequence[str],
        latest: bool,
        *,
        whole: bool = False,
        wanted: Context | None = None,
    ) -> Record:
        """Read a key from the given nodes (`lacked`), and merge the records that arrive in time.

        `whole` includes the content. Stop early if a response covers the causal context `wanted`.
        """

        def has_wanted() -> bool:
            contexts = (reply.record.context for reply in poll.answers.values())
            return wanted is not None and any(join_contexts(c, wanted) == c for c in contexts)

        poll = Poll[str, peer_messages.ReadReply](self.replication.clock)
        op = peer_messages.Read(*record_id, whole)
        for name in lacked:
            poll.ask(name, self.replication.view.replica(name).call(op))
        await poll.wait(2 * HEDGE_DELAY_S, has_wanted)
        known = EMPTY
        for reply in poll.answers.values():
            known = known.merge(reply.record, latest=latest)
        return known

    def _ask_for_stamps(
        self, order: WriteRequest, preference: PreferenceList, asked: str
    ) -> StampInquiry:
        """Start a majority read of the key's timestamp. The node `asked` counts without a query."""
        write = b"" if order.attempt is None else order.write
        question = peer_messages.StampRead(order.bucket_id, order.key, write)
        return StampInquiry(self.replication, question, preference.owners, asked, order.quorum)

    async def _raise_stamp(
        self, order: WriteRequest, preference: PreferenceList, stamp: int, stamps: StampInquiry
    ) -> int:
        """Return a timestamp above the key's timestamps on a majority of owners.

        `stamp` exceeds those on `stamps.known`. Raise `OtherAttemptStored` if an owner knows
        this write, since a retry with a new timestamp would overwrite later writes.
        """
        quorum = order.quorum
        if order.context and not quorum.strict:
            stamp = max(stamp, await self._stamp_of_seen(order, preference) + 1)
        found = await stamps.highest()
        if found.knows_write:
            raise OtherAttemptStored
        return max(stamp, found.stamp + 1)

    async def _stamp_of_seen(self, order: WriteRequest, preference: PreferenceList) -> int:
        """Return a timestamp at least as high as that of the version the client read.

        With a sloppy quorum, a majority of owners may lack that version.
        """
        known = await self._read_from_others(
            order.record_id, preference.names, True, wanted=order.context
        )
        if order.attempt is not None and known.has_write(order.write):
            raise OtherAttemptStored
        return _highest_stamp(known)


def _highest_stamp(record: Record) -> int:
    return max((version.stamp for version in record.versions), default=0)


def _result(order: WriteRequest, record: Record, fan_out: ReplicaFanOut, node: str) -> WriteResult:
    """Build the write's result, and log a warning if the file is accumulating siblings."""
    if len(record.versions) == SIBLINGS_LOGGED and order.draft is not None:
        log.warn(
            "The file {key} has {count} siblings. At {limit}, writes that add another "
            "are rejected. To avoid that, clients must send the context of their last read",
            key=repr(order.key[:80]),
            count=SIBLINGS_LOGGED,
            limit=VERSIONS_MAX,
        )
    return order.result(record, fan_out.acks, node)
