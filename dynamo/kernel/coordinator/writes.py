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

from collections.abc import Callable, Container, Mapping
from functools import partial

import attrs
from msgspec.structs import replace

from dynamo.errors import DynamoError, NotReady, Overloaded, QuorumNotMet, StorageFault, StorageFull
from dynamo.kernel.coordinator.catch_up_reads import read_and_merge
from dynamo.kernel.coordinator.client_disconnects import require_client
from dynamo.kernel.coordinator.client_retries import OtherAttemptStored, RetryDeduplicator
from dynamo.kernel.coordinator.issuer_affinity import IssuerAffinity, KeyInFlight
from dynamo.kernel.coordinator.local_writes import LocalWrite, LocalWrites
from dynamo.kernel.coordinator.migration_guard import require_record_writer
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.reads import ReadCoordinator, ReplicaResponses
from dynamo.kernel.coordinator.replication import ReplicaFanOut, ReplicationContext
from dynamo.kernel.coordinator.requests import Attempt, WriteResult
from dynamo.kernel.coordinator.timestamp_reads import TimestampQuery
from dynamo.kernel.coordinator.write_request import WriteRequest, require_reachable
from dynamo.kernel.model import isolated_writes
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.dates import DateBasis, Dating, latest_dating, with_date
from dynamo.kernel.model.record import Context, Record, join_contexts
from dynamo.kernel.model.size_limits import SIBLINGS_LOGGED, VERSIONS_MAX, check_sibling_limits
from dynamo.kernel.quorum.counting import majority
from dynamo.kernel.ring.preference_list import PreferenceList
from dynamo.kernel.storage.disk.health import DiskStalled
from dynamo.kernel.storage.state.dot_reservations import DotReserver
from dynamo.kernel.wire.peer_messages import Reserve, ReserveReply, StampRead
from dynamo.log import make_logger
from dynamo.runtime.timeline import track_wait

FEW_WRITES = 4
"""Up to this many concurrent writes, latency is dominated by disk syncs rather than CPU."""

log = make_logger()


@attrs.define(eq=False, repr=False)
class WriteCoordinator:
    """Starts each client write as a `QuorumWrite`, and holds the components that they share."""

    replication: ReplicationContext
    reserver: DotReserver
    maybe_deleted_buckets: Container[bytes] = ()
    """Ids of buckets for which an unresolved deletion may still take effect."""
    has_feed_consumers: Callable[[bytes], bool] = lambda bucket_id: False
    """Returns True if the change feed of the bucket with this id has consumers."""
    migrating: Mapping[bytes, Bucket] = attrs.field(factory=dict)
    """See `BucketTable.migrating`."""
    reader: ReadCoordinator = attrs.field(init=False)
    retries: RetryDeduplicator = attrs.field(init=False)
    local_writes: LocalWrites = attrs.field(init=False)
    affinity: IssuerAffinity = attrs.field(factory=IssuerAffinity, init=False)
    writes_in_progress: int = attrs.field(default=0, init=False)

    def __attrs_post_init__(self) -> None:
        self.reader = ReadCoordinator(self.replication)
        self.retries = RetryDeduplicator(self.replication, self.reader)
        self.local_writes = LocalWrites(self.reserver, self.replication.clock)

    async def write(self, request: WriteRequest) -> WriteResult:
        """Store a version or delete a file, and return once W replicas have acknowledged.

        Raises `QuorumNotMet`, `StorageFull`, or `ResultReplaced` for a retry of a superseded write.
        """
        replication = self.replication
        stamp = replication.stamps.tick(after=request.after)
        epoch = replication.in_flight.enter()
        self.writes_in_progress += 1
        write = QuorumWrite(
            self, replication, request, epoch, stamp, request.replaced, request.may_be_retry
        )
        try:
            return await write.run()
        finally:
            if write.key_in_flight is not None:
                self.affinity.leave(request.record_id)
            self.writes_in_progress -= 1
            replication.in_flight.leave(epoch)

    def require_writer(
        self, bucket_id: bytes, key: bytes, quorum: QuorumOptions, *, is_delete: bool = False
    ) -> None:
        """Raise `BucketMigrating` or `MigrationRunEnded` if a migration forbids this write."""
        if self.migrating or quorum.migration_run:
            run_id = quorum.migration_run
            require_record_writer(self.migrating, bucket_id, key, run_id, is_delete=is_delete)


@attrs.define(eq=False, repr=False)
class QuorumWrite:
    """The state and the steps of one write or delete."""

    writer: WriteCoordinator
    replication: ReplicationContext
    request: WriteRequest
    epoch: int
    """The write's reference in `WorkInFlight`, which its replication inherits."""
    stamp: int
    """The new version's timestamp. It rises above each timestamp that the write learns of."""
    replaced: Dating
    """The latest date that the write learns of, which its own date must not precede."""
    may_be_stored: bool
    """True until the write has ruled out that a majority has stored an earlier attempt."""
    preference: PreferenceList = attrs.field(init=False)
    issuers: list[str] = attrs.field(init=False)
    """The nodes that may issue the dot, in order of preference."""
    timestamp_read: TimestampQuery | None = None
    key_in_flight: KeyInFlight | None = None
    """Set if the write shares its issuer with overlapping writes (`issuer_affinity`)."""
    local_error: DynamoError | None = None
    """The error that prevented a local commit. It is reported if no other node returns one."""

    async def run(self) -> WriteResult:
        """Execute the steps. Any of them may discover an earlier attempt, which ends the write."""
        if self.request.needs_context_read:
            await self._read_context()
        self._select_replicas()
        self._mark_for_retention()
        defers_search = self.may_be_stored and self._can_defer_attempt_search()
        if self.issuers and (self.request.needs_timestamp_read or defers_search):
            self._start_timestamp_read(self.issuers[0])  # It almost always issues the dot.
        if self.request.transfer is not None:
            await self.request.transfer.complete(leaves_stragglers=True)
        try:
            if self.may_be_stored and not defers_search:
                await self._search_for_earlier_attempt()
            if self._should_commit_first():
                return await self._commit_and_replicate()
            return await self._reserve_and_replicate()
        except OtherAttemptStored as error:
            return await self._repeat_earlier_result(error.responses)

    # Preparation.

    async def _read_context(self) -> None:
        """Give a delete the context of a quorum read, so that it removes all visible versions."""
        request = self.request
        visible_record = await self.writer.reader.read_versions_to_delete(
            request.bucket_id, request.key, request.quorum
        )
        # A lost record has no context. Leave that case to the node that issues the dot.
        self.request = replace(request, context=visible_record.context or None)
        is_majority = visible_record.has_history() and request.quorum.r >= majority(
            request.quorum.n
        )
        if is_majority and not visible_record.has_write(request.write_id):
            self.may_be_stored = False

    def _select_replicas(self) -> None:
        """Set `preference` and `issuers`. Raise `QuorumNotMet` if too few replicas are up."""
        request = self.request
        quorum = request.quorum
        self.preference = self.replication.preferences.preference_list(
            request.bucket_id, request.key, quorum.n, quorum.strict
        )
        if request.draft is not None and not self.preference.is_stable:
            require_reachable(self.preference, quorum.w)
        self.issuers = self._rank_issuers()

    def _rank_issuers(self) -> list[str]:
        """Return the nodes that may issue the dot, this node first, since it needs no message.

        A write without a context supersedes only what the issuer holds. Fallbacks and temporary
        replicas (`QuorumOptions.permanent_n`) may hold nothing, so they come last for such writes.
        """
        local_name = self.replication.view.name
        preference = self.preference
        names = list(preference.names_in_ring)
        if local_name not in preference.owners and names:
            self._avoid_slow_issuers(names)
        temporary_nodes = preference.owners[self.request.quorum.permanent_n :]
        if not preference.all_healthy:
            temporary_nodes += tuple(
                target.name for target in preference.targets if target.fallback_for
            )
        if self.writer.local_writes.is_stalled:
            names.sort(key=lambda name: (name in temporary_nodes, name == local_name))
        elif temporary_nodes and self.request.context is None:
            names.sort(key=lambda name: (name in temporary_nodes, name != local_name))
        elif local_name in names:
            names.remove(local_name)
            names.insert(0, local_name)
        return names

    def _avoid_slow_issuers(self, names: list[str]) -> None:
        """Move slow owners behind the other owners, unless that would create siblings.

        Zones do not matter here: coordinators that agree on the issuer cause fewer conflicts.
        """
        owners = self.preference.owners
        is_healthy = self.replication.view.is_healthy
        if slow_names := self.replication.selector.find_slow(owners):
            names.sort(
                key=lambda name: (name not in owners, not is_healthy(name), name in slow_names)
            )
        if not self.request.quorum.keeps_latest:
            key = self.key_in_flight = self.writer.affinity.enter(self.request.record_id)
            if key.issuer in owners and is_healthy(key.issuer):
                names.sort(key=lambda name: name != key.issuer)
            key.issuer = names[0]

    def _mark_for_retention(self) -> None:
        """Add what repair and change feeds need in order to retain this write.

        If the bucket may have been deleted or recreated without this node's knowledge, a version is
        flagged, and a delete gets a write id, by which its tombstone records the time. Feed
        consumers need that time too.
        """
        request = self.request
        replication = self.replication
        is_isolated = (
            replication.preferences.is_isolated
            or request.bucket_id in self.writer.maybe_deleted_buckets
        )
        if request.draft is not None:
            if is_isolated:
                self.request = replace(request, draft=isolated_writes.mark_isolated(request.draft))
        elif request.attempt is None and (
            is_isolated or self.writer.has_feed_consumers(request.bucket_id)
        ):
            write_id = isolated_writes.make_delete_write_id(
                replication.view.name, replication.stamps.tick()
            )
            self.request = replace(request, attempt=Attempt(write_id, first=True))

    def _should_commit_first(self) -> bool:
        """Return True if this node should issue the dot in a local commit, before replicating.

        An owner can also reserve a dot from itself, so that all disks sync in parallel. That costs
        more CPU, and in buckets with siblings it would double the size of clients' vector clocks.
        """
        if self.issuers[:1] != [self.replication.view.name] or self.writer.local_writes.is_stalled:
            return False
        if self.writer.writes_in_progress > FEW_WRITES or self.request.depends_on_local_commit:
            return True
        quorum = self.request.quorum
        return not (quorum.keeps_latest and quorum.w > 1 and self.preference.all_healthy)

    def _require_wanted(self) -> None:
        """Make the last checks before the version exists. Nothing may wait between the two."""
        request = self.request
        require_client(request.client_left)
        self.writer.require_writer(
            request.bucket_id, request.key, request.quorum, is_delete=request.draft is None
        )

    # A dot from a local commit.

    async def _commit_and_replicate(self) -> WriteResult:
        """Commit the version locally, then replicate it. If the commit fails, reserve a dot."""
        local_name = self.replication.view.name
        fan_out = None
        try:
            if self.may_be_stored:
                await self._rule_out_earlier_attempt(
                    local_name, self.writer.retries.is_new_locally(self.request)
                )
            missed_context = await self._catch_up()
            if self.request.needs_timestamp_read:
                await self._raise_stamp(local_name)
            self._require_wanted()
            fan_out = self._submit_commit(missed_context)
            await fan_out.outcome
        except (StorageFault, Overloaded) as error:
            if fan_out is not None and fan_out.record is not None:
                raise
            self._prefer_other_issuers(error)
            return await self._reserve_and_replicate()
        return self._build_result(fan_out, local_name)

    async def _catch_up(self) -> Context:
        """Read the versions that this node has missed, and return their context."""
        request = self.request
        replication = self.replication
        record_id = request.record_id
        sources = replication.read_dependencies.owners_with_missed_writes(*record_id)
        if not sources or (request.context is not None and not request.needs_timestamp_read):
            return {}
        keeps_latest = request.quorum.keeps_latest
        missed_record = await read_and_merge(
            replication, record_id, sources, keeps_latest=keeps_latest
        )
        merged_record = missed_record.merge(
            replication.records.read(*record_id, with_body=False), latest=keeps_latest
        )
        self._order_after(merged_record)
        return merged_record.context

    def _submit_commit(self, missed_context: Context) -> ReplicaFanOut:
        """Queue the local commit. Its outcome starts or fails the returned replication, even if
        the client has disconnected by then.

        A write without a context supersedes `missed_context`, and whatever is stored at its commit.
        """
        request = self.request
        local_name = self.replication.view.name
        local_writes = self.writer.local_writes
        if local_writes.is_stalled:
            raise DiskStalled
        local_write = LocalWrite(self._make_fan_out())
        claims = self.writer.reserver.reservations.claims(request.record_id, request.write_id)
        commit = self.replication.records.store_client_write(
            request.bucket_id,
            request.key,
            request.draft,
            actor=self.writer.reserver.actor(),
            stamp=self.stamp,
            dating=DateBasis(self.replication.stamps.wall_ms(), self.replaced),
            context=request.context,
            claims=join_contexts(claims, missed_context) if missed_context else claims,
            latest=request.quorum.keeps_latest,
            write=request.write_id,
            author=request.author,
            is_owner=local_name in self.preference.all_owners,
            missed_by=self.preference.owners_to_hint(local_name),
            on_written=partial(local_writes.save_record, local_write),
        )
        if len(self.replication.view.ring.hosts) > 1:
            local_writes.watch(local_write)
        track_wait(local_name, commit).addBoth(local_writes.end, local_write)
        return local_write.fan_out

    def _prefer_other_issuers(self, error: DynamoError) -> None:
        self.local_error = error
        self.timestamp_read = None
        local_name = self.issuers.pop(0)
        if isinstance(error, DiskStalled):
            self.issuers.append(local_name)  # This node may be the only owner, and merely slow.

    # A reserved dot.

    async def _reserve_and_replicate(self) -> WriteResult:
        """Reserve a dot, create the version in memory, and send it to all replicas."""
        request = self.request
        issuer, reservation = await self._reserve_dot()
        if self.may_be_stored:
            is_new = reservation.is_current and not reservation.record.has_write(request.write_id)
            await self._rule_out_earlier_attempt(issuer, is_new)
        if request.write_id in reservation.record.replaced:
            # The reply omits all versions, including those newer than the stored attempt, so
            # replicating it would delete them.
            raise OtherAttemptStored
        self.stamp = max(self.stamp, reservation.stamp + 1)
        self.replaced = max(self.replaced, reservation.dating)
        if request.needs_timestamp_read:
            await self._raise_stamp(issuer)
        self._require_wanted()
        record = self._supersede(reservation)
        fan_out = self._make_fan_out()
        if self.key_in_flight is not None:
            fan_out.hold_issuer_affinity(self.writer.affinity)
        fan_out.start(record)
        await fan_out.outcome
        return self._build_result(
            fan_out, issuer if reservation.actor else self.replication.view.name
        )

    async def _reserve_dot(self) -> tuple[str, ReserveReply]:
        """Reserve a dot from one of the `issuers`, and return that node's name and reply.

        A delete with a context needs a dot only in a last-write-wins bucket.
        """
        request = self.request
        names = self.issuers
        quorum = request.quorum
        write_id = b"" if request.draft is None else request.draft.write
        if request.draft is None and quorum.keeps_latest:
            write_id = (
                request.write_id or f"delete {self.replication.view.name} {self.stamp}".encode()
            )
        if not write_id and request.context is not None:
            return "", ReserveReply("", 0, 0, Record(dict(request.context)))
        context = None if request.context is None else dict(request.context)
        op = Reserve(request.bucket_id, request.key, write_id, context, quorum.keeps_latest)
        # With siblings, another issuer may miss a concurrent write, and an unused dot stays open.
        replication = self.replication
        timer = replication.read_timer if quorum.keeps_latest else replication.write_timer
        hedged_request = replication.hedged_request(names, op, timer=timer)
        await hedged_request.start(quorum.timeout)
        for name, reply in hedged_request.responses.items():
            if self.key_in_flight is not None and name != names[0]:
                self.key_in_flight.issuer = name
            return name, reply
        error = hedged_request.error or self.local_error
        if isinstance(error, StorageFull | Overloaded):
            raise error
        raise QuorumNotMet("write", 0, quorum.w, str(error or "no node responded"))

    def _supersede(self, reservation: ReserveReply) -> Record:
        """Return the issuer's record with the new version in place of those that it supersedes."""
        request = self.request
        now_ms = self.replication.stamps.wall_ms()
        record = reservation.record.put(
            request.draft and with_date(request.draft, self.stamp, now_ms, self.replaced),
            actor=reservation.actor,
            counter=reservation.counter,
            stamp=self.stamp,
            context=request.context,
            latest=request.quorum.keeps_latest,
            write=request.write_id,
            author=request.author,
        )
        check_sibling_limits(reservation.record, record)
        return record

    # The timestamp.

    def _start_timestamp_read(self, issuer: str) -> TimestampQuery:
        """Query the owners that form a majority with `issuer`, unless that has begun already."""
        if self.timestamp_read is None or self.timestamp_read.issuer != issuer:
            request = self.request
            write_id = b"" if request.attempt is None else request.write_id
            op = StampRead(request.bucket_id, request.key, write_id)
            self.timestamp_read = TimestampQuery(
                self.replication, op, self.preference.owners, issuer, request.quorum
            )
        return self.timestamp_read

    async def _raise_stamp(self, issuer: str) -> None:
        """Raise `stamp` above the key's timestamps on a majority. `issuer` accounts for its own."""
        request = self.request
        timestamp_read = self._start_timestamp_read(issuer)
        if request.context and not request.quorum.strict:
            # With a sloppy quorum, a majority of owners may lack the version that the client read.
            names = self.preference.names
            record = await read_and_merge(
                self.replication,
                request.record_id,
                names,
                keeps_latest=True,
                target_context=request.context,
            )
            self._order_after(record)
        reply = await timestamp_read.highest_stamp()
        if reply.knows_write:
            raise OtherAttemptStored  # With a new timestamp, it would overwrite later writes.
        self.stamp = max(self.stamp, reply.stamp + 1)
        self.replaced = max(self.replaced, reply.dating)

    def _order_after(self, record: Record) -> None:
        """Raise `stamp` above the versions of `record`, which must not include this write."""
        if self.request.attempt is not None and record.has_write(self.request.write_id):
            raise OtherAttemptStored
        for version in record.versions:
            self.stamp = max(self.stamp, version.stamp + 1)
        self.replaced = latest_dating(record.versions, self.replaced)

    # Retries.

    def _can_defer_attempt_search(self) -> bool:
        """Return True if the issuer and a timestamp read will probably make the search needless.

        Behind a load balancer, every write may be a retry, but almost none is.
        """
        request = self.request
        view = self.replication.view
        if request.attempt is None or request.attempt.is_retry or not self.preference.is_stable:
            return False
        if request.quorum.n > request.quorum.permanent_n:
            return False
        reserves_dot = request.draft is not None and self.issuers[0] != view.name
        return request.needs_timestamp_read or reserves_dot

    async def _rule_out_earlier_attempt(self, issuer: str, is_new_to_issuer: bool) -> None:
        """Search for an earlier attempt, unless a majority is up to date and lacks this write."""
        if is_new_to_issuer and await self._start_timestamp_read(issuer).is_new_write():
            self.may_be_stored = False
        else:
            await self._search_for_earlier_attempt()

    async def _search_for_earlier_attempt(self) -> None:
        """Raise `OtherAttemptStored` if a majority read finds this write."""
        responses = await self.writer.retries.read_majority(self.request, self.preference)
        if responses.record.has_write(self.request.write_id):
            raise OtherAttemptStored(responses)
        self.may_be_stored = False

    async def _repeat_earlier_result(self, responses: ReplicaResponses | None) -> WriteResult:
        retries = self.writer.retries
        responses = responses or await retries.read_majority(self.request, self.preference)
        if not responses.record.has_write(self.request.write_id):
            raise NotReady("An earlier attempt of this request is in progress. Retry.") from None
        return await retries.earlier_result(self.request, self.preference, self.epoch, responses)

    # Replication and response.

    def _make_fan_out(self) -> ReplicaFanOut:
        request = self.request
        fan_out = ReplicaFanOut(
            self.replication, request.record_id, request.quorum, self.preference, self.epoch
        )
        fan_out.transfer = request.transfer
        return fan_out

    def _build_result(self, fan_out: ReplicaFanOut, issuer: str) -> WriteResult:
        """Build the write's result, and log a warning if the file is accumulating siblings."""
        record = fan_out.record
        assert record is not None
        if len(record.versions) == SIBLINGS_LOGGED and self.request.draft is not None:
            log.warn(
                "The file {key} has {count} siblings. At {limit}, writes that add another "
                "are rejected. To avoid that, clients must send the context of their last read",
                key=repr(self.request.key[:80]),
                count=SIBLINGS_LOGGED,
                limit=VERSIONS_MAX,
            )
        return self.request.make_result(record, fan_out.acks, issuer)
