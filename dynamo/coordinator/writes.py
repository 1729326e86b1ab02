"""Writes of one key: give the version a dot, then send it to all replicas.

A write must take effect once, even if messages arrive late or twice. So only the *entry node*,
which the client talks to, decides what the new version is. All replicas get the same version, and
merging it twice changes nothing. The version gets its dot in one of two ways:

- If the entry node is an owner, it stores the version with a dot of its own, and sends it only
  after that. So a crash can never make it use the same dot twice. A fallback does the same if the
  client sent a context.
- Any other entry node asks an owner to reserve a dot (`dynamo.core.versions.reservations`). A
  reservation changes no record. So if the owner is silent for a moment, the next one can be asked,
  and the first answer is used.

In a bucket with `conflicts: latest` the version with the highest stamp wins. There the entry node
first asks most owners for their highest stamp, and takes a higher one.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from functools import partial
from typing import NamedTuple

import attrs
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.coordinator.client_retries import ClientRetries
from dynamo.coordinator.first_release import (
    forward_or_reserve,
    has_later_fields,
    require_later_release,
)
from dynamo.coordinator.node_inquiry import ASK_NEXT_AFTER_S, NodeInquiry
from dynamo.coordinator.preference_cache import PreferenceCache
from dynamo.coordinator.reads import ReadCoordinator
from dynamo.coordinator.replication import ReplicaFanOut, ReplicationContext
from dynamo.coordinator.requests import Attempt, WriteOrder, WriteResult, require_client
from dynamo.coordinator.stamp_inquiries import StampInquiries, find_audience
from dynamo.core.ring.preference_list import PreferenceList
from dynamo.core.versions import isolated_writes
from dynamo.core.versions.hybrid_clock import HybridClock
from dynamo.core.versions.record import EMPTY, Record
from dynamo.core.versions.size_limits import VERSIONS_MAX, VERSIONS_NOTED, check_growth
from dynamo.errors import (
    DynamoError,
    NotReady,
    Overloaded,
    QuorumNotMet,
    StorageFault,
    StorageFull,
)
from dynamo.log import make_logger
from dynamo.replica.timeout_queue import TimeoutQueue
from dynamo.storage.state.dot_reservations import Disowned, DotReserver
from dynamo.wire import peer_messages
from dynamo.wire.peer_messages import Reserve, ReserveReply

RENEWAL_S = 60.0
"""Least seconds between two new actor names that a node takes because too many dots are open."""

RETRIED_S = 0.5
"""Seconds after which a client may repeat a request that it got no answer to."""

log = make_logger()


class OtherTryStored(Exception):
    """Another try of a request that the client repeats was stored already."""


class _StoredWrite(NamedTuple):
    """A write that this node has on disk, after the other replicas have answered."""

    spread: ReplicaFanOut
    record: Record
    failure: Failure | None
    """The reason why too few replicas have acknowledged, or None."""


@attrs.define(eq=False)
class WriteCoordinator:
    """The part of a node that writes for its clients and reserves dots for other nodes."""

    replication: ReplicationContext
    preferences: PreferenceCache
    reader: ReadCoordinator
    """Finds the earlier tries of a request that a client repeats."""
    reserver: DotReserver
    hybrid: HybridClock
    """The clock that stamps versions."""
    wall_ms: Callable[[], int]
    """The wall clock, in milliseconds since 1970."""
    owners_with_missed_writes: Callable[[bytes, bytes], tuple[str, ...]]
    """A function from bucket id and key to the owners that may know of writes which this node has
    lost or missed (`dynamo.replica.read_dependencies`)."""
    doubtful_buckets: Container[bytes] = ()
    """The ids of the buckets that an earlier deletion may still end."""
    retries: ClientRetries = attrs.field(init=False)
    _lateness: TimeoutQueue = attrs.field(init=False)
    _stamps: StampInquiries = attrs.field(init=False)
    _renewed_at: float = -RENEWAL_S
    """Time at which the node last took a new actor name because too many dots were open."""

    def __attrs_post_init__(self) -> None:
        self._lateness = TimeoutQueue(self.clock, ASK_NEXT_AFTER_S)
        self.retries = ClientRetries(self.replication, self.reader, self._lateness)
        committer = self.replication.records.committer
        self._stamps = StampInquiries(self.replication.view, committer, self.clock, self._lateness)

    @property
    def clock(self) -> IReactorTime:
        return self.replication.clock

    async def write(self, order: WriteOrder) -> WriteResult:
        """Store a version or delete a file, and return when W replicas have acknowledged.

        Raises `QuorumNotMet`, or `StorageFull` if full disks are the reason. Raises `Replaced` if
        the client repeats a write that a newer one has replaced.
        """
        since = self.replication.grace.enter()
        try:
            return await self._write(order, since)
        finally:
            self.replication.grace.leave(since)

    async def _write(self, order: WriteOrder, since: int) -> WriteResult:
        terms = order.terms
        if has_later_fields(order):
            await require_later_release(self.replication.view.protocol, "this kind of file")
        preference = self.preferences.preference_list(
            order.bucket_id, order.key, terms.n, terms.strict
        )
        if self.preferences.is_isolated or order.bucket_id in self.doubtful_buckets:
            # The others may have deleted the bucket and made it again, or an earlier deletion may
            # arrive late.
            order = self._mark_isolated(order)
        if order.attempt is not None and not order.attempt.first:
            answer = await self.retries.earlier_answer(order, preference, since)
            if answer is not None:
                return answer
        try:
            return await self._carry_out(order, preference, since)
        except OtherTryStored:
            answer = await self.retries.earlier_answer(order, preference, since)
            if answer is None:
                raise NotReady("Another try of this request is being stored. Try again.") from None
            return answer

    def _mark_isolated(self, order: WriteOrder) -> WriteOrder:
        """Return the order so that its record shows that, and when, its bucket was in doubt."""
        if order.draft is not None:
            return attrs.evolve(order, draft=isolated_writes.mark(order.draft))
        if order.attempt is not None:
            return order
        # A deleted file has no notes, but its record remembers the time of a delete with an id.
        stamp = self.hybrid.tick(self.wall_ms())
        write = isolated_writes.make_write_id(self.replication.view.name, stamp)
        return attrs.evolve(order, attempt=Attempt(write, first=True))

    async def _carry_out(
        self, order: WriteOrder, preference: PreferenceList, since: int
    ) -> WriteResult:
        """Give the version its dot and store it. Raises `OtherTryStored`."""
        view = self.replication.view
        stamp = self.hybrid.tick(self.wall_ms(), after=order.after)
        refusal: DynamoError | None = None
        names = self._nodes_for_dot(order, preference)
        if names and names[0] == view.name:
            try:
                stored = await self._store(order, preference, stamp, since)
            except (StorageFault, Overloaded) as error:
                refusal = error  # Another node may still be able to give a dot.
            else:
                if stored.failure is not None:
                    stored.failure.raiseException()
                return order.result(stored.spread, stored.record, view.name)
            names = names[1:]
        began = self.clock.seconds()
        reserve = partial(self._reserve, stamp=stamp, refusal=refusal)
        found = await forward_or_reserve(view, self.clock, order, names, stamp, reserve)
        if isinstance(found, WriteResult):
            return found
        node, reserved = found
        may_be_repeated = order.attempt is not None and self.clock.seconds() - began > RETRIED_S
        if may_be_repeated and reserved.record.may_have_forgotten(stamp):
            # The file remembers only newer writes, and may have forgotten another try of this one.
            raise NotReady("The file was written too often since this request began. Try again.")
        return await self._publish(order, preference, stamp, since, node, reserved)

    async def _publish(
        self,
        order: WriteOrder,
        preference: PreferenceList,
        stamp: int,
        since: int,
        node: str,
        reserved: ReserveReply,
    ) -> WriteResult:
        """Send the version to all replicas with the dot that `node` has reserved."""
        if order.write in reserved.record.replaced:
            # The reply lacks all versions, also those that are newer than the other try. To publish
            # it would delete them.
            raise OtherTryStored
        stamp = max(stamp, reserved.stamp + 1)
        if order.terms.keeps_latest:
            stamp = await self._raise_stamp(order, preference, stamp, node)
        require_client(order.left)
        record = reserved.record.put(
            order.draft,
            actor=reserved.actor,
            counter=reserved.counter,
            stamp=stamp,
            context=order.context,
            latest=order.terms.keeps_latest,
            write=order.write,
        )
        check_growth(reserved.record, record)
        spread = ReplicaFanOut(
            self.replication, order.replica_write(record, stored=False), preference, since
        )
        spread.start()
        _warn_of_siblings(order, record)
        await spread.answered
        return order.result(spread, record, node if reserved.actor else self.replication.view.name)

    def _nodes_for_dot(self, order: WriteOrder, preference: PreferenceList) -> list[str]:
        """Return the nodes that may give the version its dot, in the order in which to ask them.

        This node comes first if it is a target, because its own dot costs no message. A write
        without a context is an exception. It replaces what the node that gives the dot holds, and a
        fallback may hold nothing. A delete would then report success and delete nothing, so
        fallbacks come last, and so do nodes whose copies do not stay (`QuorumOptions.kept`).
        """
        me = self.replication.view.name
        names = [target.name for target in preference.targets]
        if order.context is None:
            blind = [target.name for target in preference.targets if target.fallback_for]
            blind += preference.owners[order.terms.kept :]
            if blind:
                names.sort(key=lambda name: (name in blind, name != me))
                return names
        if me in names:
            names.remove(me)
            names.insert(0, me)
        return names

    async def _store(
        self, order: WriteOrder, preference: PreferenceList, stamp: int, since: int
    ) -> _StoredWrite:
        """Store the version here with a dot of this node, and send it to the other replicas.

        Return when enough of them have answered. Raises an error only if nothing was stored here.
        """
        replication, terms, place = self.replication, order.terms, (order.bucket_id, order.key)
        me, grace = replication.view.name, replication.grace
        context, lacked = order.context, self.owners_with_missed_writes(*place)
        # A write without a context replaces all versions, also those that this node lost or missed.
        if lacked and (context is None or terms.keeps_latest):
            lost = await self._read_from_others(
                order.bucket_id, order.key, lacked, terms.keeps_latest
            )
            mine = replication.records.read(*place, whole=False)
            known = lost.merge(mine, latest=terms.keeps_latest)
            if order.attempt is not None and known.has_write(order.write):
                raise OtherTryStored  # This try would replace the other one.
            stamp = max([stamp, *(version.stamp + 1 for version in known.versions)])
            context = known.context if context is None else context
        if terms.keeps_latest:
            stamp = await self._raise_stamp(order, preference, stamp, me)
        require_client(order.left)
        stored = replication.records.store_client_write(
            *place,
            order.draft,
            actor=self.reserver.actor(),
            stamp=stamp,
            context=context,
            claims=self.reserver.reservations.claims(place, order.write),
            latest=terms.keeps_latest,
            write=order.write,
            owner=preference.owned_by(me),
            missed_by=preference.owners_to_hint(me),
        )
        # From here on the version may be on disk. Then it has to reach the other replicas, even if
        # the client goes and `done` is cancelled.
        grace.enter(since)
        done: Deferred[_StoredWrite] = Deferred()
        stored.addBoth(self._spread, order, preference, since, done)
        return await done

    def _spread(
        self,
        stored: Record | Failure,
        order: WriteOrder,
        preference: PreferenceList,
        since: int,
        done: Deferred[_StoredWrite],
    ) -> None:
        """Send the stored record to the other replicas, and fire `done` when they have answered."""
        try:
            if isinstance(stored, Failure):
                done.errback(stored)
                return
            spread = ReplicaFanOut(
                self.replication, order.replica_write(stored, stored=True), preference, since
            )
            spread.answered.addBoth(
                lambda outcome: done.callback(_StoredWrite(spread, stored, outcome))
            )
            spread.start()
            _warn_of_siblings(order, stored)
        except Exception:
            done.errback(Failure())
        finally:
            self.replication.grace.leave(since)

    async def _reserve(
        self, order: WriteOrder, names: Sequence[str], stamp: int, refusal: DynamoError | None
    ) -> tuple[str, ReserveReply]:
        """Have one of the nodes in `names` reserve a dot. Return the node's name and its reply.

        A delete with a context needs no dot, unless the bucket is `latest`. There a delete is a
        version of its own. `refusal` says why this node could not give a dot. It is raised only if
        no other node gives a reason.
        """
        terms = order.terms
        write = b"" if order.draft is None else order.draft.write
        if order.draft is None and terms.keeps_latest:
            write = order.write or f"delete {self.replication.view.name} {stamp}".encode()
        if not write and order.context is not None:
            return "", ReserveReply("", 0, 0, Record(dict(order.context)))
        context = None if order.context is None else dict(order.context)
        op = Reserve(order.bucket_id, order.key, write, context, terms.keeps_latest)
        view = self.replication.view
        inquiry = NodeInquiry(
            lambda name: view.replica(name).call(op), names, 1, self._lateness, terms.timeout
        )
        await inquiry.start()
        for name, reply in inquiry.replies.items():
            assert isinstance(reply, ReserveReply)
            return name, reply
        error = inquiry.error or refusal
        if isinstance(error, StorageFull | Overloaded):
            raise error
        raise QuorumNotMet("write", 0, terms.w, str(error or "no node answered"))

    async def reserve(self, op: Reserve) -> ReserveReply:
        """Reserve a dot for a write that another node coordinates. This handles `Reserve`.

        Raises `NotReady` if this node has no actor name yet.
        """
        if not self.replication.view.joined:
            raise NotReady(self.replication.view.why_not_joined())
        await self.reserver.ready()
        place, lost, records = (op.bucket_id, op.key), None, self.replication.records
        if records.must_load(*place, whole=False):
            await records.load([place], whole=False)
        lacked = self.owners_with_missed_writes(*place)
        if lacked and (op.context is None or op.latest):
            lost = await self._read_from_others(op.bucket_id, op.key, lacked, op.latest, whole=True)

        def reserve() -> ReserveReply:
            now = self.hybrid.tick(self.wall_ms())
            return self.reserver.reserve(
                place, op.write, op.context, now=now, more=lost, latest=op.latest
            )

        try:
            return reserve()
        except Disowned as error:
            log.error(
                "{why} To keep dots unique, this node uses a new actor name from now on.", why=error
            )
        except Overloaded:
            # Some of the open dots may never be used. A new actor name sets all of them free.
            if self.clock.seconds() < self._renewed_at + RENEWAL_S:
                raise
            self._renewed_at = self.clock.seconds()
        await self.reserver.renew()
        return reserve()

    async def _read_from_others(
        self,
        bucket_id: bytes,
        key: bytes,
        lacked: Sequence[str],
        latest: bool,
        *,
        whole: bool = False,
    ) -> Record:
        """Return what other owners hold of a key that this node may have lost or missed.

        With `whole`, the versions come with their content.
        """
        calls = []
        for name in lacked:
            asked = self.replication.view.replica(name).call(
                peer_messages.Read(bucket_id, key, whole)
            )
            calls.append(asked.addTimeout(2 * ASK_NEXT_AFTER_S, self.clock))
        known = EMPTY
        for ok, reply in await DeferredList(calls, consumeErrors=True):
            if ok and isinstance(reply, peer_messages.ReadReply):
                known = known.merge(reply.record, latest=latest)
        return known

    async def _raise_stamp(
        self, order: WriteOrder, preference: PreferenceList, stamp: int, asked: str
    ) -> int:
        """Return a stamp that is higher than those that most owners hold of the key.

        The stamps of the node `asked` are included already. With a sloppy quorum, the write goes on
        even if too few owners answer. Raises `OtherTryStored`, because with a higher stamp this try
        would replace what was written since.
        """
        terms = order.terms
        audience = find_audience(preference.owners, asked, terms.strict, terms.timeout)
        if audience is None:
            return stamp
        is_stored_here = asked == self.replication.view.name
        ask = self._stamps.ask_between_commits if is_stored_here else self._stamps.ask
        write = b"" if order.attempt is None else order.write
        highest, knows_write = await ask(audience, (order.bucket_id, order.key, write))
        if knows_write:
            raise OtherTryStored
        return max(stamp, highest + 1)


def _warn_of_siblings(order: WriteOrder, record: Record) -> None:
    """Warn the operator of a file whose clients do not send the context of their last read."""
    if len(record.versions) == VERSIONS_NOTED and order.draft is not None:
        log.warn(
            "The file {key} has {count} concurrent versions. At {limit}, writes that add another "
            "are refused. To avoid that, clients must send the context of their last read",
            key=repr(order.key[:80]),
            count=VERSIONS_NOTED,
            limit=VERSIONS_MAX,
        )
