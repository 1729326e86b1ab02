"""Reads of one key: ask R replicas, merge their records, and return the merge.

Any node can read any key. If it has a copy itself, it reads that first, because that costs nothing.
To save traffic, only one replica is asked for a whole record. The others send their versions
without the file contents. If a replica is late or fails, the next node on the preference list is
asked as well. If the merge shows a version whose content nobody sent, it is fetched at the end.

While this node's disk is slow, the contents come from the first owner of the key, which may be
another node. Each node then has to keep only its part of the files in memory. So together they have
to read far less from their disks.

An answer does not always count towards R. A node may still wait for hints, or may have lost data
with its disk. Its answer then counts only together with those of the nodes that know what it missed
(`dynamo.core.quorum.ReadTally`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import attrs
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.python.failure import Failure

from dynamo.coordinator.node_inquiry import ASK_NEXT_AFTER_S, NodeInquiry
from dynamo.coordinator.preference_cache import PreferenceCache
from dynamo.coordinator.requests import QuorumOptions
from dynamo.core.quorum import NOBODY, ReadTally
from dynamo.core.versions.record import Context, Record
from dynamo.errors import Corrupt, DynamoError, QuorumNotMet
from dynamo.interfaces import ClusterView
from dynamo.log import make_logger
from dynamo.replica.timeout_queue import Timeout, TimeoutQueue
from dynamo.storage.records.background_reads import BegunRead
from dynamo.storage.records.record_store import RecordStore
from dynamo.wire import peer_messages
from dynamo.wire.peer_messages import PeerReply

PATIENCE_S = 1.0
"""Seconds of silence after which an owner counts as down, so that fallbacks count instead."""
LOOK_S = 2.0
"""Seconds for which a delete waits to learn what it has to delete."""

log = make_logger()


@attrs.frozen
class ReplicaAnswers:
    """The result of a read."""

    record: Record
    """The merge of all answers."""
    replicas: tuple[str, ...]
    """The nodes whose answers count towards R, in the order of their answers."""
    records: Mapping[str, Record]
    """The record that each node sent."""

    @property
    def are_equal(self) -> bool:
        """Return True if no node lacks anything that another one has."""
        record = self.record
        for known in self.records.values():
            if known is not record and not known.has_same_versions(record):
                return False
        return True


@attrs.define(eq=False)
class ReadCoordinator:
    """The part of a node that reads keys for its clients."""

    view: ClusterView
    preferences: PreferenceCache
    records: RecordStore
    """This node's own records."""
    members_awaited: Callable[[bytes, bytes, bool], tuple[str, ...]]
    """A function that names the members which must answer too before this node's own record counts.
    Its arguments are the bucket id, the key, and True for a strict quorum
    (`dynamo.replica.read_dependencies`)."""
    clock: IReactorTime
    counted: Callable[[str, str], None]
    """A function that counts an operation and its outcome in the metrics."""
    lateness: TimeoutQueue = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.lateness = TimeoutQueue(self.clock, ASK_NEXT_AFTER_S)

    async def read(
        self, bucket_id: bytes, key: bytes, terms: QuorumOptions, full: bool
    ) -> ReplicaAnswers:
        """Ask R replicas for a key and merge their records.

        If `full` is true, the versions that a client sees come with their bytes. Raises
        `QuorumNotMet`.
        """
        read = QuorumRead(self, bucket_id, key, terms)
        await read.run()
        counted, records = read.tally.counted(), read.tally.records
        record = read.tally.merged(terms.keeps_latest)
        if full and any(v.stripped for v in record.versions):
            # Late answers still change the tally while bytes are fetched. Keep what was merged.
            records = dict(records)
            record = await self._fill(bucket_id, key, record, read, terms)
        return ReplicaAnswers(record, counted, records)

    async def read_stripped(self, bucket_id: bytes, key: bytes, terms: QuorumOptions) -> Record:
        """Ask R replicas for a key and merge their records, without the contents of its versions.

        Raises `QuorumNotMet`.
        """
        read = QuorumRead(self, bucket_id, key, terms, with_bytes=False)
        await read.run()
        return read.tally.merged(terms.keeps_latest)

    async def read_versions(
        self, bucket_id: bytes, key: bytes, terms: QuorumOptions
    ) -> ReplicaAnswers:
        """Ask R replicas for a key, and return the answers of all nodes that answered in time.

        This is for a write that the client repeats. The records have no content. With a strict
        quorum, raise `QuorumNotMet` if too few answers count.
        """
        read = QuorumRead(self, bucket_id, key, terms, with_bytes=False, replaces=True)
        try:
            await read.run()
        except QuorumNotMet:
            if terms.strict:
                raise
        tally = read.tally
        return ReplicaAnswers(
            tally.merged(terms.keeps_latest), tally.counted(), dict(tally.records)
        )

    async def shown_context(
        self, bucket_id: bytes, key: bytes, terms: QuorumOptions
    ) -> Context | None:
        """Return a context that covers all versions which a read shows, for a delete without one.

        The record of a single node is not enough for that, because the node may have missed the
        last write. If too few nodes answer in time, return None. With a strict quorum, raise
        `QuorumNotMet` instead.
        """
        terms = attrs.evolve(terms, timeout=min(terms.timeout, LOOK_S))
        read = QuorumRead(self, bucket_id, key, terms, with_bytes=False, replaces=True)
        try:
            await read.run()
            # If a record was lost, its context is too. The node that gives the dot knows that.
            return read.tally.merged(terms.keeps_latest).context or None
        except QuorumNotMet:
            if terms.strict:
                raise
            return None

    async def _fill(
        self, bucket_id: bytes, key: bytes, record: Record, read: QuorumRead, terms: QuorumOptions
    ) -> Record:
        """Fetch the bytes that the visible versions of a record still lack.

        If a version was replaced since the nodes sent it, the newer one takes its place.
        """

        def ask(name: str) -> Deferred[PeerReply]:
            return self.view.replica(name).call(peer_messages.Read(bucket_id, key, True))

        names, known = read.chunk_holders(), read.tally.records
        until = self.clock.seconds() + terms.timeout
        while lacking := {v.id for v in record.siblings() if v.stripped}:
            names = [n for n in names if n not in known or _has_any(known[n], lacking)]
            inquiry = NodeInquiry(ask, names, 1, self.lateness, until - self.clock.seconds())
            await inquiry.start()
            if not inquiry.replies:
                why = str(inquiry.error or "no replica could send the file's bytes")
                raise QuorumNotMet("read", 0, 1, why)
            for name, reply in inquiry.replies.items():
                assert isinstance(reply, peer_messages.ReadReply)
                names.remove(name)
                record = record.merge(reply.record, latest=terms.keeps_latest)
        return record.newest() if terms.keeps_latest else record


class QuorumRead:
    """A read in progress: the nodes to ask, and the answers so far.

    `done` fires when the answers of R replicas count, and fails with `QuorumNotMet` when that can
    no longer happen. Without `with_bytes`, no replica sends the contents of files. `replaces` is
    explained at `peer_messages.Read`.
    """

    def __init__(
        self,
        reader: ReadCoordinator,
        bucket_id: bytes,
        key: bytes,
        terms: QuorumOptions,
        *,
        with_bytes: bool = True,
        replaces: bool = False,
    ) -> None:
        self._reader = reader
        self._bucket_id = bucket_id
        self._key = key
        self._terms = terms
        self._replaces = replaces
        view = reader.view
        preference = reader.preferences.preference_list(bucket_id, key, terms.n, terms.strict)
        names = [t.name for t in preference.targets]
        # The first node that is asked sends the contents.
        first = names[0] if names and terms.r > 1 and reader.records.preloader.is_needed else ""
        waits = bool(reader.members_awaited(bucket_id, key, terms.strict))
        cost = _costs(view, first, waits, preference.owners[terms.kept :])
        if preference.all_healthy:
            fallbacks, well = NOBODY, len(names)
            names.sort(key=cost)
        else:
            fallbacks = frozenset(t.name for t in preference.targets if t.fallback_for)
            well = sum(name not in fallbacks and view.is_healthy(name) for name in names)
            # Healthy owners first, fallbacks last. Equal nodes stay in ring order.
            names.sort(key=lambda n: (n in fallbacks, not view.is_healthy(n), cost(n)))
        self._order = names
        # Owners that seem to be down are asked last. A late answer is better than none.
        self._gone = [o for o in preference.owners if o not in names]
        self._all = (*names, *self._gone)
        self._at_once = terms.r if well >= terms.r else len(names)
        self._have_bytes = not with_bytes
        """True if no further replica has to send the contents."""
        self._begun: BegunRead | None = None
        """The read of this node's own copy while its disk is at work."""
        self._timer: IDelayedCall | Timeout | None = None
        self._deadline = 0.0
        self.tally = ReadTally(
            terms.r,
            spare=len(self._all),
            unasked=len(names),
            fallbacks=fallbacks,
            gone=frozenset(self._gone) if self._gone else NOBODY,
        )
        self.done: Deferred[None] = Deferred()

    async def run(self) -> None:
        """Ask replicas until the answers of R of them count. Raises `QuorumNotMet`."""
        self.start()
        await self.done

    def start(self) -> None:
        """Ask the first replicas. That may be enough already, as with R=1 and a copy on this
        node."""
        for _ in range(max(self._at_once, self._terms.r)):
            self._ask_next()
        self._judge()
        # This node's own answer may not count alone, and nobody else may have been asked yet.
        while not self.done.called and not self.tally.open and self._ask_next():
            self._judge()
        if self.done.called:
            return
        clock = self._reader.clock
        self._deadline = clock.seconds() + self._terms.timeout
        if self._terms.timeout < ASK_NEXT_AFTER_S:
            self._timer = clock.callLater(self._terms.timeout, self._late)
        else:
            self._timer = self._reader.lateness.start_timeout(self._late)

    def chunk_holders(self) -> list[str]:
        """Return the nodes that may have the bytes of a version, those that answered first."""
        known = list(self.tally.records)
        return known + [name for name in self._all if name not in self.tally.records]

    def _ask_aside(self, awaiting: tuple[str, ...]) -> None:
        """Ask nodes outside the preference list that keep hints for a replica.

        They are asked even if this node believes they are down, because the replica may know
        better.
        """
        view = self._reader.view
        for name in awaiting:
            if name not in self._all and name not in self.tally.aside:
                self.tally.aside.add(name)
                if name == view.name:
                    self._ask_here(name)
                else:
                    self._ask(name)

    def _ask_next(self) -> bool:
        """Ask one more node. Return False if there is none left.

        A node goes first if an earlier answer counts only together with its answer.
        """
        order = self._order or self._gone
        if not order:
            return False
        name, awaiting = order[0], self.tally.awaiting.values()
        if any(awaiting):
            awaited = {a for names in awaiting for a in names}
            name = next((n for n in order if n in awaited), name)
        order.remove(name)
        self.tally.unasked = len(self._order)
        self.tally.spare = len(self._order) + len(self._gone)
        view = self._reader.view
        if name == view.name:
            self._ask_here(name)
        else:
            self._ask(name)
        return True

    def _ask(self, name: str) -> None:
        self.tally.add_question(name)
        # Only the first replica is asked for the bytes, the others only for their versions.
        full, self._have_bytes = not self._have_bytes, True
        read = peer_messages.Read(
            self._bucket_id, self._key, full, self._terms.strict, self._replaces
        )
        asked = self._reader.view.replica(name).call(read)
        asked.addBoth(self._answered, name)

    def _ask_here(self, name: str) -> None:
        """Read this node's own record. If the disk is slow, another thread reads it first.

        If other nodes have to answer too, a fast disk reads the body until then.
        """
        full, records = not self._have_bytes, self._reader.records
        if full and self._terms.r > 1 and not self._replaces:
            begun = records.background_reads.begin(self._bucket_id, self._key)
            # If this copy counts only together with others, they have to be asked at once.
            if begun is not None and not self._members_awaited():
                self._begun, self._have_bytes = begun, True
                self.tally.add_question(name)
                return
        if not records.must_load(self._bucket_id, self._key, whole=full):
            self._read_here(name, full)
            return
        self._have_bytes = True
        self.tally.add_question(name)
        loaded = records.load([(self._bucket_id, self._key)], whole=full)
        loaded.addCallback(lambda _: self._loaded(name, full)).addErrback(_unexpected)

    def _finish_begun(self) -> None:
        """Use this node's own copy, whose body the disk was reading meanwhile."""
        begun, self._begun = self._begun, None
        if begun is None:
            return
        name = self._reader.view.name
        try:
            record = begun.finish()
        except Corrupt:
            # An ordinary read finds what has replaced the body, or reports the damage.
            self._read_here(name, True)
        else:
            self._add_own(name, True, record)

    def _loaded(self, name: str, full: bool) -> None:
        if not self.done.called:
            self._read_here(name, full)
            self._go_on()

    def _read_here(self, name: str, full: bool) -> None:
        records = self._reader.records
        try:
            if self._replaces:
                record, _ = records.read_replaced(self._bucket_id, self._key, whole=full)
            else:
                record = records.read(self._bucket_id, self._key, whole=full)
        except Corrupt as error:
            self.tally.add_fault(name, str(error))
            self._have_bytes = self._have_bytes and not full
            if name not in self.tally.aside:
                self._ask_next()
            return
        self._add_own(name, full, record, self._members_awaited())

    def _members_awaited(self) -> tuple[str, ...]:
        return self._reader.members_awaited(self._bucket_id, self._key, self._terms.strict)

    def _add_own(
        self, name: str, full: bool, record: Record, awaiting: tuple[str, ...] = ()
    ) -> None:
        """Take this node's own record into account, like the answer of another node."""
        if full:
            self._have_bytes = bool(record.versions)
        self.tally.add_answer(name, record, awaiting)
        self._ask_aside(awaiting)

    def _answered(self, reply: PeerReply | Failure, name: str) -> None:
        try:
            if self._begun is not None and not self.done.called:
                self._finish_begun()
            if isinstance(reply, Failure):
                self._failed(reply, name)
                return
            assert isinstance(reply, peer_messages.ReadReply)
            self._reader.counted("read", "ok")
            self.tally.add_answer(name, reply.record, reply.awaiting)
            if reply.awaiting and not self.done.called:
                self._ask_aside(reply.awaiting)
            self._go_on()
        except Exception:
            # An errback for this would cost time with every answer.
            _unexpected(Failure())

    def _go_on(self) -> None:
        """Ask another node if the answers so far are not enough and no other is on its way."""
        if self._judge() or self.tally.open:
            return
        self._ask_next()
        self._judge()

    def _failed(self, failure: Failure, name: str) -> None:
        failure.trap(DynamoError, CancelledError)
        self._reader.counted("read", "failed")
        self.tally.add_fault(name, failure.getErrorMessage())
        if not self.done.called:
            self._ask_next()
            self._judge()

    def _late(self) -> None:
        """Ask another node because some are silent, or fail at the deadline."""
        if self._begun is not None:
            self._finish_begun()
            if self._judge():
                return
        left = self._deadline - self._reader.clock.seconds()
        if left <= 0:
            self._judge(final=True)
            return
        self._reader.counted("read", "late")
        self.tally.patient = left > self._terms.timeout - PATIENCE_S
        self._ask_next()
        if not self._judge():
            self._timer = self._reader.clock.callLater(min(ASK_NEXT_AFTER_S, left), self._late)

    def _judge(self, final: bool = False) -> bool:
        """Fire `done` if the read has succeeded, or can no longer succeed.

        `final` is true at the deadline. Return True if `done` has fired.
        """
        verdict = self.tally.verdict
        if self.done.called or (verdict == "pending" and not final):
            return self.done.called
        timer, self._timer = self._timer, None
        if timer is not None and timer.active():
            timer.cancel()
        if verdict == "won":
            self.done.callback(None)
        else:
            counted = len(self.tally.counted())
            self.done.errback(
                QuorumNotMet("read", counted, self.tally.needed, self.tally.fault_summary())
            )
        return True


def _costs(
    view: ClusterView, first: str, waits: bool, surplus: Sequence[str]
) -> Callable[[str], int]:
    """Return a function that says how much it costs to ask a node. The node `first` costs nothing.

    This node's own record costs nothing either, unless it counts only together with others, which
    `waits` says. A request that joins a waiting batch costs little. The nodes in `surplus` come
    last, because they may lack the file (`QuorumOptions.kept`).
    """

    def cost(name: str) -> int:
        if name == first:
            return 0
        if name in surplus:
            return 4
        if name == view.name:
            return 3 if waits else 0
        return 2 - view.replica(name).is_batching

    return cost


def _unexpected(failure: Failure) -> None:
    log.failure(
        "A bug in this program stopped the handling of a replica's answer to a read. The read may "
        "fail with a time-out",
        failure=failure,
    )


def _has_any(record: Record, ids: set[str]) -> bool:
    return any(version.id in ids for version in record.versions)
