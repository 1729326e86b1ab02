"""Quorum reads: query R replicas for a key and merge their records.

The local replica is read first, unless it lags. One replica returns content, and the others only
metadata. Slow or failed requests are hedged with the next replica (`replica_selector`). Content
that is missing after the merge is fetched last. While the local disk is slow, content comes from
the key's first owner in this zone, so that each node's page cache holds different files.

A replica that awaits hints or has lost data counts towards R only together with the nodes that hold
its missing writes (`ReadTally`). If one of those has just failed, the read is *blocked*, and is
retried until the replica learns of the failure or the request times out.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

import attrs
import msgspec
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from dynamo.errors import Corrupt, NotReady, PeerUnreachable, QuorumNotMet
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.replica_lag import LaggingHosts
from dynamo.kernel.coordinator.replication import ReplicationContext
from dynamo.kernel.hosts import host_of
from dynamo.kernel.model.chunk_spans import is_huge
from dynamo.kernel.model.record import EMPTY, Record, RecordId, Version
from dynamo.kernel.quorum.counting import NO_NODES, ReadTally, Verdict
from dynamo.kernel.quorum.hedging import WRITE_HEDGE_DELAY_S
from dynamo.kernel.quorum.retry_budget import INTERVAL_MIN_S
from dynamo.kernel.quorum.scatter_gather import ScatterGather
from dynamo.kernel.replica.read_dependencies import may_be_up
from dynamo.kernel.ring.preference_list import PreferenceList
from dynamo.kernel.storage.records.record_reader import PrefetchedRead
from dynamo.kernel.wire import peer_messages
from dynamo.log import make_logger

OWNER_TIMEOUT_S = 1.0
"""Seconds that a read waits for an unresponsive owner before fallbacks count in its place."""
SLOPPY_READ_TIMEOUT_S = 2.0
"""Timeout in seconds for the read that precedes a sloppy-quorum write."""

log = make_logger()


class ReplicaResponses(msgspec.Struct, frozen=True):
    record: Record
    """The merge of all replicas' records."""
    replicas: tuple[str, ...]
    """The nodes that count towards R, in order of arrival."""
    records: Mapping[str, Record]
    """The record that each node sent."""
    are_equal: bool
    """True if all responding replicas have the same versions."""


@attrs.define(eq=False, repr=False)
class ReadCoordinator:
    replication: ReplicationContext

    async def read(
        self, bucket_id: bytes, key: bytes, quorum: QuorumOptions, full: bool, brief: bool = False
    ) -> ReplicaResponses:
        """Read a key from R replicas and merge their records. Raises `QuorumNotMet`.

        `full` includes the content of live versions. `brief` allows omitting chunk lists, unless
        read repair needs them. A huge file is left to hinted handoff and anti-entropy.
        """
        read = QuorumRead(self.replication, bucket_id, key, quorum, brief=brief)
        await read.start()
        if read.is_blocked:
            read = await read.repeat_while_blocked()
        responses = read.result()
        for version in responses.record.versions if full else ():
            is_listed_later = version.chunk_size and (responses.are_equal or is_huge(version))
            if version.stripped and not (brief and is_listed_later):
                record = await fetch_contents(
                    self.replication,
                    (bucket_id, key),
                    responses.record,
                    responses.records,
                    quorum,
                    spare_nodes=read.unresponsive_replicas(),
                    select_versions=Record.siblings,
                )
                are_equal = responses.are_equal and record.has_same_versions(responses.record)
                return msgspec.structs.replace(responses, record=record, are_equal=are_equal)
        return responses

    async def read_stripped(self, bucket_id: bytes, key: bytes, quorum: QuorumOptions) -> Record:
        """Read only a key's metadata from R replicas, and merge it. Raises `QuorumNotMet`."""
        read = QuorumRead(self.replication, bucket_id, key, quorum, with_bytes=False)
        await read.start()
        return (await read.repeat_while_blocked()).result().record

    async def read_before_retry(
        self, bucket_id: bytes, key: bytes, quorum: QuorumOptions
    ) -> ReplicaResponses:
        """Read a key's metadata before a retried write, and return all timely responses.

        Only a strict quorum raises `QuorumNotMet`.
        """
        read = await self._read_for_write(bucket_id, key, quorum)
        return read.result(needs_quorum=quorum.strict)

    async def read_versions_to_delete(
        self, bucket_id: bytes, key: bytes, quorum: QuorumOptions
    ) -> Record:
        """Read the metadata of the versions that a delete without a context must remove.

        A single replica might have missed the last write. Without R responses, return `EMPTY`, or
        raise `QuorumNotMet` if the quorum is strict.
        """
        read = await self._read_for_write(bucket_id, key, quorum)
        if read.tally.verdict != "won" and not quorum.strict:
            return EMPTY
        return read.result().record

    async def _read_for_write(
        self, bucket_id: bytes, key: bytes, quorum: QuorumOptions
    ) -> QuorumRead:
        """Run the read that precedes a write, with a shorter timeout if the quorum is sloppy."""
        if not quorum.strict:
            quorum = attrs.evolve(quorum, timeout=min(quorum.timeout, SLOPPY_READ_TIMEOUT_S))
        read = QuorumRead(self.replication, bucket_id, key, quorum, with_bytes=False, replaces=True)
        await read.start()
        return await read.repeat_while_blocked() if read.is_blocked and quorum.strict else read


class QuorumRead(ScatterGather[str, peer_messages.ReadReply]):
    """The state of one quorum read, which ends once R responses count or no longer can.

    Without `with_bytes`, only metadata is read. See `peer_messages.Read` for `replaces` and
    `brief`.
    """

    is_blocked = False
    """True if the read lacks a quorum because the nodes that hold a stale replica's missing writes
    are unreachable."""

    _long_down: tuple[tuple[str, tuple[str, ...]], ...] = ()
    """The replicas that depend on members, each with its `ReadReply.long_down`."""

    def __init__(
        self,
        replication: ReplicationContext,
        bucket_id: bytes,
        key: bytes,
        quorum: QuorumOptions,
        *,
        with_bytes: bool = True,
        replaces: bool = False,
        brief: bool = False,
    ) -> None:
        # A hedge must not readily let temporary replicas, which may lack the file, outrun owners.
        timer = replication.write_timer if quorum.n > quorum.permanent_n else replication.read_timer
        ScatterGather.__init__(self, replication.clock, timer)
        self._replication = replication
        self._record_id = (bucket_id, key)
        self._quorum = quorum
        self._replaces = replaces
        self._brief = brief
        preference = replication.preferences.preference_list(
            bucket_id, key, quorum.n, quorum.strict
        )
        self._candidates = names = self._rank_replicas(preference)
        self._down_owners: list[str] = []
        """Owners believed to be down, which are queried as a last resort."""
        fallbacks = NO_NODES
        self._initial_count = quorum.r
        if not preference.all_healthy:
            is_healthy = replication.view.is_healthy
            fallbacks = frozenset(t.name for t in preference.targets if t.fallback_for)
            # Stable sort: healthy owners first, fallbacks last.
            names.sort(key=lambda name: (name in fallbacks, not is_healthy(name)))
            self._down_owners = [owner for owner in preference.owners if owner not in names]
            if sum(name not in fallbacks and is_healthy(name) for name in names) < quorum.r:
                self._initial_count = max(len(names), quorum.r)
        self._all_replicas = (*names, *self._down_owners)
        self._with_bytes = with_bytes
        self._has_bytes = not with_bytes
        """True if no further replica has to send the contents."""
        self._prefetch: PrefetchedRead | None = None
        """The local read whose content the disk is still prefetching."""
        self._verdict: Verdict = "pending"
        self.tally = ReadTally(
            quorum.r,
            pending=self.pending,
            spare=len(self._all_replicas),
            unqueried=len(names),
            fallbacks=fallbacks,
            down_owners=frozenset(self._down_owners) if self._down_owners else NO_NODES,
        )

    def _rank_replicas(self, preference: PreferenceList) -> list[str]:
        """Order the replicas by the cost of querying them.

        Current replicas come first, beginning with the local one. Temporary replicas
        (`QuorumOptions.permanent_n`) may lack the file, and come last.
        """
        replication = self._replication
        selector = replication.selector
        local_name = replication.view.name
        names = selector.rank(preference.names_in_ring)
        if self._quorum.r > 1 and replication.records.preloader.is_needed:
            primary = next(filter(selector.is_in_own_zone, preference.names_in_ring), None)
            if primary not in selector.find_slow(names):
                names.sort(key=lambda name: name != primary)  # The first node returns the content.
        lagging = replication.lag.find_lagging()
        if local_name in names and self._members_awaited():
            lagging = LaggingHosts(lagging.backlogged, (host_of(local_name), *lagging.dependent))
        selector.prefer_current(names, lagging)
        if temporary_owners := preference.owners[self._quorum.permanent_n :]:
            names.sort(key=temporary_owners.__contains__)
        return names

    def start(self) -> Deferred[None]:
        """Query the first replicas, and return a Deferred that fires when the read ends."""
        for _ in range(self._initial_count):
            self.query_next()
        return self.wait(self._quorum.timeout)

    async def repeat_while_blocked(self) -> QuorumRead:
        """Retry a read that failed only because a stale replica's hint holders were unreachable.

        Stop at the timeout or once it is stranded, and return the last attempt. Responses are not
        reused between attempts.
        """
        read = self
        clock = self.clock
        deadline = min(self._deadline, clock.seconds() + self._quorum.timeout)
        while read.is_blocked and clock.seconds() + 2 * INTERVAL_MIN_S < deadline:
            if read.is_stranded():
                break
            await self._replication.retry_budget.wait(deadline)
            read = QuorumRead(
                self._replication,
                *self._record_id,
                attrs.evolve(self._quorum, timeout=deadline - clock.seconds()),
                with_bytes=self._with_bytes,
                replaces=self._replaces,
                brief=self._brief,
            )
            await read.start()
        return read

    def is_stranded(self) -> bool:
        """Return True if the quorum needs replicas that depend on members that stay down."""
        unreachable_names = self._find_unreachable()
        lost_names = set[str]()
        for name, long_down in self._long_down:
            if down_names := unreachable_names.intersection(long_down):
                lost_names |= {name, *down_names}
        return bool(lost_names) and len({*self._all_replicas} - lost_names) < self.tally.needed

    def result(self, *, needs_quorum: bool = True) -> ReplicaResponses:
        """Return the merged responses. Raises `QuorumNotMet` if fewer than R count."""
        tally = self.tally
        counted_names = tally.counted_nodes()
        if needs_quorum and self._verdict != "won":
            raise QuorumNotMet("read", len(counted_names), tally.needed, tally.fault_summary())
        record = tally.merge_records(self._quorum.keeps_latest)
        are_equal = True
        for copy in tally.records.values():
            are_equal = are_equal and (copy is record or copy.has_same_versions(record))
        if not are_equal:
            n = self._quorum.permanent_n
            self._replication.lag.note_copies(self._record_id, n, record, tally.records)
        return ReplicaResponses(record, counted_names, dict(tally.records), are_equal)

    def unresponsive_replicas(self) -> list[str]:
        """Return the candidate replicas that have not returned a record."""
        return [name for name in self._all_replicas if name not in self.tally.records]

    def _query_hint_holders(self, awaiting: tuple[str, ...]) -> None:
        """Query the nodes outside the preference list that hold hints for a replica.

        Include nodes believed to be down, since the replica's view may be more recent.
        """
        view = self._replication.view
        for name in awaiting:
            if name not in self._all_replicas and name not in self.tally.hint_holders:
                self.tally.hint_holders.add(name)
                if name == view.name:
                    self._query_local(name)
                else:
                    self._query_remote(name)

    def query_next(self) -> bool:
        """Query one more node, or return False if none is left.

        Prefer a node that holds the missing writes of a replica that has responded.
        """
        candidates = self._candidates or self._down_owners
        if not candidates:
            return False
        name = candidates[0]
        awaiting = self.tally.awaiting.values()
        if any(awaiting):
            awaited_names = {a for names in awaiting for a in names}
            name = next((n for n in candidates if n in awaited_names), name)
        candidates.remove(name)
        self.tally.unqueried = len(self._candidates)
        self.tally.spare = len(self._candidates) + len(self._down_owners)
        view = self._replication.view
        if name == view.name:
            self._query_local(name)
        else:
            self._query_remote(name)
        return True

    def _query_remote(self, name: str) -> None:
        # Only the first replica returns content; the others return metadata.
        full = not self._has_bytes
        self._has_bytes = True
        read = peer_messages.Read(
            *self._record_id, full, self._quorum.strict, self._replaces, brief=self._brief
        )
        self.track(name, self._replication.view.replica(name).call(read))

    def _query_local(self, name: str) -> None:
        """Read the local replica, overlapping the disk access with remote requests if possible."""
        full = not self._has_bytes
        records = self._replication.records
        if full and self._quorum.r > 1 and not self._replaces:
            prefetch = records.prefetch(*self._record_id)
            # A replica that is catching up must trigger its further queries immediately.
            if prefetch is not None and not self._members_awaited():
                self._prefetch = prefetch
                self._has_bytes = True
                self.pending.add(name)
                return
        self._read_local(name, full)

    def _finish_prefetch(self) -> None:
        """Complete the prefetched local read, and count it towards the quorum."""
        prefetch, self._prefetch = self._prefetch, None
        if prefetch is None:
            return
        name = self._replication.view.name
        try:
            record = prefetch.finish()
        except Corrupt:
            # A normal read finds the newer version, or reports the corruption.
            self._read_local(name, True)
        else:
            self._has_bytes = bool(record.versions)
            self.tally.add_response(name, record)

    def _read_local(self, name: str, full: bool) -> None:
        try:
            outcome = self._replication.records.fetch(
                *self._record_id, with_body=full, replaces=self._replaces, brief=self._brief
            )
        except Corrupt as error:
            self._on_local_corrupt(str(error), name, full)
            return
        if isinstance(outcome, Record):
            self._on_local_record(outcome, name, full)
            return
        self._has_bytes = True
        self.pending.add(name)
        outcome.addBoth(self._on_local_loaded, name, full).addErrback(_log_load_failure)

    def _on_local_loaded(self, outcome: Record | Failure, name: str, full: bool) -> None:
        if isinstance(outcome, Failure):
            outcome.trap(Corrupt)
        if self.is_over:
            return
        if isinstance(outcome, Failure):
            self._on_local_corrupt(str(outcome.value), name, full)
        else:
            self._on_local_record(outcome, name, full)
        self.advance()

    def _on_local_corrupt(self, reason: str, name: str, full: bool) -> None:
        self.tally.add_fault(name, reason)
        self._has_bytes = self._has_bytes and not full
        if name not in self.tally.hint_holders:
            self.query_next()

    def _on_local_record(self, record: Record, name: str, full: bool) -> None:
        if full:
            self._has_bytes = bool(record.versions)
        awaiting = self._members_awaited()
        self.tally.add_response(name, record, awaiting)
        if awaiting:
            long_down = self._replication.read_dependencies.select_long_down(awaiting)
            self._long_down += ((name, long_down),)
            self._query_hint_holders(awaiting)

    def _members_awaited(self) -> tuple[str, ...]:
        return self._replication.read_dependencies.members_awaited(
            *self._record_id, self._quorum.strict
        )

    def on_response(self, name: str, response: peer_messages.ReadReply) -> None:
        if self._prefetch is not None:
            self._finish_prefetch()
        self._replication.metrics.operation_ended("read", "ok")
        self.tally.add_response(name, response.record, response.awaiting)
        if response.awaiting and not self.is_over:
            self._long_down += ((name, response.long_down),)
            self._replication.lag.note_dependencies(name, response.awaiting)
            self._query_hint_holders(response.awaiting)

    def on_error(self, name: str, error: BaseException) -> None:
        self._finish_prefetch()
        self._replication.metrics.operation_ended("read", "failed")
        self.tally.add_fault(name, str(error))
        ScatterGather.on_error(self, name, error)

    def finish(self) -> None:
        self._finish_prefetch()  # The read may time out before any peer responds.

    def hedge_candidates(self) -> Iterable[str]:
        return (*self.pending, *self._candidates[:1])

    def on_hedge_timeout(self, remaining_s: float) -> float:
        self._finish_prefetch()
        self.update_verdict()
        if self.is_enough():
            return WRITE_HEDGE_DELAY_S
        self._replication.metrics.operation_ended("read", "late")
        self.tally.awaits_owners = remaining_s > self._quorum.timeout - OWNER_TIMEOUT_S
        # With no node left to query, time and the members' health can still decide the read.
        return min(ScatterGather.on_hedge_timeout(self, remaining_s), WRITE_HEDGE_DELAY_S)

    def update_verdict(self) -> None:
        self._verdict = self.tally.verdict
        if self._verdict == "lost" or (self._verdict == "pending" and not self.tally.awaits_owners):
            self.is_blocked = self.tally.is_blocked_by(self._find_unreachable())

    def is_enough(self) -> bool:
        return self._verdict != "pending" or self.is_blocked

    def _find_unreachable(self) -> set[str]:
        """Return the nodes that this read failed to reach, or that are pending and believed
        down."""
        view = self._replication.view
        errors = self.errors.items()
        failed_names = {name for name, e in errors if isinstance(e, PeerUnreachable | NotReady)}
        return failed_names.union(name for name in self.pending if not may_be_up(view, name))


def _log_load_failure(failure: Failure) -> None:
    log.failure(
        "Internal error while reading the local replica. The request may time out",
        failure=failure,
    )


async def fetch_contents(
    replication: ReplicationContext,
    record_id: RecordId,
    record: Record,
    copies: Mapping[str, Record],
    quorum: QuorumOptions,
    *,
    spare_nodes: Sequence[str] = (),
    select_versions: Callable[[Record], Iterable[Version]] = lambda record: record.versions,
) -> Record:
    """Fetch the missing content of `select_versions(record)`. Raises `QuorumNotMet`.

    `record` is the merge of `copies`. Those nodes are tried first, then `spare_nodes`. A version
    that was superseded in the meantime is replaced by its successor.
    """
    names = [*replication.selector.rank(copies), *spare_nodes]
    deadline = replication.clock.seconds() + quorum.timeout
    while missing_ids := {v.id for v in select_versions(record) if v.stripped}:
        names = [n for n in names if n not in copies or _has_any_version(copies[n], missing_ids)]
        request = replication.hedged_request(names, peer_messages.Read(*record_id, True))
        await request.start(deadline - replication.clock.seconds())
        if not request.responses:
            reason = str(request.error or "no replica could send the file's bytes")
            raise QuorumNotMet("read", 0, 1, reason)
        for name, reply in request.responses.items():
            names.remove(name)
            record = record.merge(reply.record, latest=quorum.keeps_latest)
    return record.newest() if quorum.keeps_latest else record


def _has_any_version(record: Record, version_ids: set[str]) -> bool:
    return any(version.id in version_ids for version in record.versions)
