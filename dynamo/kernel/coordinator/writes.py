"""Writes of one key: give the version a dot, then send it to all replicas.

A try must take effect once, even if messages arrive late or twice. So only the *entry node*,
which the client talks to, decides what the new version is. All replicas get the same version, and
merging it twice changes nothing. The version gets its dot in one of two ways:

- If the entry node is an owner, it stores the version with a dot of its own, and sends it only
  after that. So a crash can never make it use the same dot twice. A fallback does the same if the
  client sent a context. If the disk stalls, the write goes on without it (`own_writes`).
- Any other entry node asks an owner to reserve a dot (`dynamo.kernel.model.reservations`). A
  reservation changes no record. So if the owner is silent for a moment, the next one can be asked,
  and the first answer is used.

In a bucket with `conflicts: latest` the version with the highest stamp wins. There the entry node
first asks most owners for their highest stamp, and takes a higher one. An owner with few writes
also reserves a dot for itself there, so that its client waits for one sync instead of two.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from functools import partial

import attrs
from msgspec.structs import replace

from dynamo.errors import DynamoError, NotReady, Overloaded, QuorumNotMet, StorageFault, StorageFull
from dynamo.kernel.coordinator.client_disconnects import require_client
from dynamo.kernel.coordinator.client_retries import ClientRetries
from dynamo.kernel.coordinator.local_writes import DiskStalls, OwnWrite, OwnWrites
from dynamo.kernel.coordinator.older_members import OlderMembers
from dynamo.kernel.coordinator.reads import ReadCoordinator
from dynamo.kernel.coordinator.replication import ReplicaFanOut, ReplicationContext
from dynamo.kernel.coordinator.requests import Attempt, WriteResult
from dynamo.kernel.coordinator.timestamp_reads import StampInquiry
from dynamo.kernel.coordinator.write_order import WriteOrder, require_reachable
from dynamo.kernel.model import isolated_writes
from dynamo.kernel.model.record import EMPTY, Context, Record, RecordId, join_contexts
from dynamo.kernel.model.size_limits import VERSIONS_MAX, VERSIONS_NOTED, check_growth
from dynamo.kernel.quorum.poll import ASK_NEXT_AFTER_S, Poll
from dynamo.kernel.ring.preference_list import PreferenceList
from dynamo.kernel.storage.state.dot_reservations import Disowned, DotReserver
from dynamo.kernel.wire import peer_messages
from dynamo.kernel.wire.peer_messages import Reserve, ReserveReply
from dynamo.log import make_logger
from dynamo.runtime.timeline import waiting_for

RENEWAL_S = 60.0
"""Least seconds between two new actor names that a node takes because too many dots are open."""

FEW_WRITES = 4
"""While a node coordinates at most so many writes, their clients wait for the disks and not for the
processor."""

log = make_logger()


class OtherTryStored(Exception):
    """Another try of a request that the client repeats was stored already."""


@attrs.define(eq=False)
class WriteCoordinator:
    """The part of a node that writes for its clients and reserves dots for other nodes."""

    replication: ReplicationContext
    reserver: DotReserver
    doubtful_buckets: Container[bytes] = ()
    """The ids of the buckets that an earlier deletion may still end."""
    is_listened: Callable[[bytes], bool] = lambda bucket_id: False
    """A function that returns True for the id of a bucket whose feed somebody reads."""
    older: OlderMembers | None = None
    reader: ReadCoordinator = attrs.field(init=False)
    retries: ClientRetries = attrs.field(init=False)
    _own: OwnWrites = attrs.field(init=False)
    _renewed_at: float = -RENEWAL_S
    """Time at which the node last took a new actor name because too many dots were open."""
    _writes: int = 0
    """The writes whose clients wait for an answer."""

    def __attrs_post_init__(self) -> None:
        self.reader = ReadCoordinator(self.replication)
        self.retries = ClientRetries(self.replication, self.reader)
        self._own = OwnWrites(self.reserver, self.replication.clock)

    async def write(self, order: WriteOrder) -> WriteResult:
        """Store a version or delete a file, and return when W replicas have acknowledged.

        Raises `QuorumNotMet`, or `StorageFull` if full disks are the reason. Raises `Replaced` if
        the client repeats a write that a newer one has replaced.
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
                # The others may have deleted the bucket and made it again, or an earlier deletion
                # may arrive late.
                order = self._mark_isolated(order)
            elif order.draft is None and self.is_listened(order.bucket_id):
                order = self._with_time(order)  # The tombstone has to stay for the readers.
            if order.attempt is not None and not order.attempt.first:
                found = await self.retries.look(order, preference)
                if found.record.has_write(order.write):
                    return await self.retries.earlier_answer(order, preference, since, found)
            names = self._nodes_for_dot(order, preference)
            gives_dot = names and names[0] == replication.view.name
            if gives_dot and self._is_stored_first(order, preference):
                return await self._store(order, preference, stamp, since, names[1:])
            return await self._publish(order, preference, stamp, since, names)
        except OtherTryStored:
            found = await self.retries.look(order, preference)
            if not found.record.has_write(order.write):
                raise NotReady("Another try of this request is being stored. Try again.") from None
            return await self.retries.earlier_answer(order, preference, since, found)
        finally:
            self._writes -= 1
            replication.in_flight.leave(since)

    async def _with_shown_context(self, order: WriteOrder) -> WriteOrder:
        """Return a delete with the context of all versions that a read shows, if there are any."""
        shown = await self.reader.read_shown(order.bucket_id, order.key, order.quorum)
        # If a record was lost, its context is too. The node that gives the dot knows that.
        return replace(order, context=shown.context or None)

    def _mark_isolated(self, order: WriteOrder) -> WriteOrder:
        """Return the order so that its record shows that, and when, its bucket was in doubt."""
        if order.draft is not None:
            return replace(order, draft=isolated_writes.mark(order.draft))
        return self._with_time(order)

    def _with_time(self, order: WriteOrder) -> WriteOrder:
        """Return a delete with an id, because a record remembers only the time of such a one."""
        if order.attempt is not None:
            return order
        stamp = self.replication.stamps.tick()
        write = isolated_writes.make_write_id(self.replication.view.name, stamp)
        return replace(order, attempt=Attempt(write, first=True))

    def _nodes_for_dot(self, order: WriteOrder, preference: PreferenceList) -> list[str]:
        """Return the nodes that may give the version its dot, in the order in which to ask them.

        This node comes first if it is a target, because its own dot costs no message. A write
        without a context is an exception. It replaces what the node that gives the dot holds, and a
        fallback may hold nothing. A delete would then report success and delete nothing, so
        fallbacks come last, and so do nodes whose copies do not stay (`QuorumOptions.kept`).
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

    def _is_stored_first(self, order: WriteOrder, preference: PreferenceList) -> bool:
        """Return True if this node's own dot is stored, and False if it is reserved.

        With a reserved dot all disks sync at the same time, but the node has more work. Where
        siblings are kept, it would also double the actors in the contexts that clients carry.
        """
        if self._own.is_stalled:
            return False
        quorum = order.quorum
        gains = quorum.keeps_latest and quorum.w > 1 and preference.all_healthy
        return not gains or self._writes > FEW_WRITES or order.may_meet_others

    async def _store(
        self,
        order: WriteOrder,
        preference: PreferenceList,
        stamp: int,
        since: int,
        others: Sequence[str],
    ) -> WriteResult:
        """Store the version here with a dot of this node, and send it to the other replicas.

        If this node's disk does not take it, one of the `others` gives the dot.
        """
        replication, quorum, record_id = self.replication, order.quorum, order.record_id
        me, spread = replication.view.name, None
        context = order.context
        lacked = replication.read_dependencies.owners_with_missed_writes(*record_id)
        try:
            # A write without a context replaces all versions, also those that this node has missed.
            if lacked and (context is None or order.competes_by_stamp):
                known = await self._known_with_others(order, lacked)
                stamp = max(stamp, _highest_stamp(known) + 1)
                context = known.context if context is None else context
            if order.competes_by_stamp:
                stamps = self._ask_for_stamps(order, preference, me)
                stamp = await self._raise_stamp(order, preference, stamp, stamps)
            require_client(order.client_left)
            if self._own.is_stalled:
                raise DiskStalls
            # Once on disk, the version has to reach the other replicas, even if the client goes.
            spread = ReplicaFanOut(replication, record_id, quorum, preference, since)
            self._submit(order, preference, stamp, context, spread)
            await spread.answered
        except (StorageFault, Overloaded) as error:
            if spread is not None and spread.record is not None:
                raise
            if isinstance(error, DiskStalls):
                others = [*others, me]  # It may be the only owner, and its disk only slow.
            return await self._publish(order, preference, stamp, since, others, error)
        assert spread.record is not None
        return _result(order, spread.record, spread, me)

    def _submit(
        self,
        order: WriteOrder,
        preference: PreferenceList,
        stamp: int,
        context: Context | None,
        spread: ReplicaFanOut,
    ) -> None:
        """Hand a write to this node's disk. `spread` then sends its record, or fails."""
        replication, me = self.replication, self.replication.view.name
        own = OwnWrite(spread)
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
            on_made=partial(self._own.note_record, own),
        )
        if len(replication.view.ring.hosts) > 1:
            self._own.watch(own)
        waiting_for(me, stored).addBoth(self._own.end, own)

    async def _known_with_others(self, order: WriteOrder, lacked: Sequence[str]) -> Record:
        """Return this node's record merged with those of the owners that may know more."""
        record_id, latest = order.record_id, order.quorum.keeps_latest
        lost = await self._read_from_others(record_id, lacked, latest)
        known = lost.merge(self.replication.records.read(*record_id, whole=False), latest=latest)
        if order.attempt is not None and known.has_write(order.write):
            raise OtherTryStored  # This try would replace the other one.
        return known

    async def _publish(
        self,
        order: WriteOrder,
        preference: PreferenceList,
        stamp: int,
        since: int,
        names: Sequence[str],
        refusal: DynamoError | None = None,
    ) -> WriteResult:
        """Have one of the nodes in `names` reserve a dot, and send the version to all replicas.

        `refusal` says why this node could not give a dot itself.
        """
        view, stamps = self.replication.view, None
        if order.competes_by_stamp and names:
            # The first node nearly always gives the dot, and its stamps come with that.
            stamps = self._ask_for_stamps(order, preference, names[0])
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
            # The reply lacks all versions, also those that are newer than the other try. To publish
            # it would delete them.
            raise OtherTryStored
        stamp = max(stamp, reserved.stamp + 1)
        if order.competes_by_stamp:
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
        spread = ReplicaFanOut(self.replication, order.record_id, order.quorum, preference, since)
        spread.start(record)
        await spread.answered
        return _result(order, record, spread, node if reserved.actor else view.name)

    async def _reserve(
        self, order: WriteOrder, names: Sequence[str], stamp: int, refusal: DynamoError | None
    ) -> tuple[str, ReserveReply]:
        """Have one of the nodes in `names` reserve a dot. Return the node's name and its reply.

        A delete with a context needs no dot, unless the bucket is `latest`. There a delete is a
        version of its own. `refusal` says why this node could not give a dot. It is raised only if
        no other node gives a reason.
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
        raise QuorumNotMet("write", 0, quorum.w, str(error or "no node answered"))

    async def reserve(self, op: Reserve) -> ReserveReply:
        """Reserve a dot for a write that is published before it is stored. This handles `Reserve`.

        Raises `NotReady` if this node has no actor name yet.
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
        except Disowned as error:
            log.error(
                "{why} To keep dots unique, this node uses a new actor name from now on.", why=error
            )
        except Overloaded:
            # Some of the open dots may never be used. A new actor name sets all of them free.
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
        """Return what other owners hold of a key that this node may have lost or missed.

        With `whole`, the versions come with their content. One answer that covers the context
        `wanted` is enough.
        """

        def has_wanted() -> bool:
            contexts = (reply.record.context for reply in poll.answers.values())
            return wanted is not None and any(join_contexts(c, wanted) == c for c in contexts)

        poll = Poll[str, peer_messages.ReadReply](self.replication.clock)
        op = peer_messages.Read(*record_id, whole)
        for name in lacked:
            poll.ask(name, self.replication.view.replica(name).call(op))
        await poll.wait(2 * ASK_NEXT_AFTER_S, has_wanted)
        known = EMPTY
        for reply in poll.answers.values():
            known = known.merge(reply.record, latest=latest)
        return known

    def _ask_for_stamps(
        self, order: WriteOrder, preference: PreferenceList, asked: str
    ) -> StampInquiry:
        """Ask the owners that make a majority together with the node `asked`."""
        write = b"" if order.attempt is None else order.write
        question = peer_messages.StampRead(order.bucket_id, order.key, write)
        return StampInquiry(self.replication, question, preference.owners, asked, order.quorum)

    async def _raise_stamp(
        self, order: WriteOrder, preference: PreferenceList, stamp: int, stamps: StampInquiry
    ) -> int:
        """Return a stamp that is higher than those that most owners hold of the key.

        `stamp` is above those of the node `stamps.known` already. Raises `OtherTryStored`, because
        with a higher stamp this try would replace what was written since.
        """
        quorum = order.quorum
        if order.context and not quorum.strict:
            stamp = max(stamp, await self._stamp_of_seen(order, preference) + 1)
        found = await stamps.highest()
        if found.knows_write:
            raise OtherTryStored
        return max(stamp, found.stamp + 1)

    async def _stamp_of_seen(self, order: WriteOrder, preference: PreferenceList) -> int:
        """Return a stamp that is at least that of the version which the client has read.

        With a sloppy quorum, most owners may lack that version.
        """
        known = await self._read_from_others(
            order.record_id, preference.names, True, wanted=order.context
        )
        if order.attempt is not None and known.has_write(order.write):
            raise OtherTryStored
        return _highest_stamp(known)


def _highest_stamp(record: Record) -> int:
    return max((version.stamp for version in record.versions), default=0)


def _result(order: WriteOrder, record: Record, spread: ReplicaFanOut, node: str) -> WriteResult:
    """Return the answer for the client. Warn the operator of a file whose clients do not send the
    context of their last read."""
    if len(record.versions) == VERSIONS_NOTED and order.draft is not None:
        log.warn(
            "The file {key} has {count} concurrent versions. At {limit}, writes that add another "
            "are refused. To avoid that, clients must send the context of their last read",
            key=repr(order.key[:80]),
            count=VERSIONS_NOTED,
            limit=VERSIONS_MAX,
        )
    return order.result(record, spread.acks, node)
