"""The Paxos proposer for conditional writes.

A request runs rounds until its outcome is certain. Each round first completes any proposal that may
have been chosen. Unless the request is already decided, it then evaluates the condition and
proposes the result. A node runs one round at a time per file. See
docs/internals/features/conditional-writes.md for why this is linearizable.
"""

from collections.abc import Awaitable, Callable, Mapping

import attrs
from msgspec.structs import replace
from twisted.internet.task import deferLater

from dynamo.errors import (
    Corrupt,
    NoSuchFile,
    NotReady,
    PreconditionFailed,
    UnsupportedFeature,
)
from dynamo.features.conditional_writes.key_locks import KeyLocks
from dynamo.features.conditional_writes.rounds import PaxosRound, RoundLost
from dynamo.features.conditional_writes.rules import proposals
from dynamo.features.conditional_writes.rules.ballots import BallotClock
from dynamo.features.conditional_writes.rules.contention import ContentionTracker
from dynamo.features.versioning.reader import find_attempts, find_newest
from dynamo.features.versioning.rules.file_versions import (
    FileVersion,
    make_delete_marker,
    versioning_of,
)
from dynamo.kernel.coordinator.client_disconnects import require_client
from dynamo.kernel.coordinator.default_lock import extend_default_lock
from dynamo.kernel.coordinator.extension_points import ConditionalRequest
from dynamo.kernel.coordinator.quorum_options import QuorumOptions
from dynamo.kernel.coordinator.replicas import Replicas
from dynamo.kernel.coordinator.requests import STRICT, RequestOptions, WriteResult
from dynamo.kernel.model import isolated_writes
from dynamo.kernel.model.bucket import Bucket
from dynamo.kernel.model.chunk_spans import allow_for_counting_s
from dynamo.kernel.model.conditions import Condition, PermissionGuard, Refusal, order_stamp_of
from dynamo.kernel.model.dates import latest_dating, with_date
from dynamo.kernel.model.formats.authors import with_author
from dynamo.kernel.model.formats.proposals import ACTOR, Proposal
from dynamo.kernel.model.hybrid_clock import LOGICAL_BITS
from dynamo.kernel.model.record import (
    REPLACED_IF_DECIDED_MAX,
    Context,
    Record,
    RecordId,
    Version,
    make_draft,
)
from dynamo.kernel.quorum.counting import majority
from dynamo.text.bucket_kinds import advise_conversion

RETRY_WINDOW_MS = 60_000
"""Assumed maximum time between a client's first attempt and its retry."""


@attrs.define
class _PendingWrite:
    """A conditional write in progress."""

    request: ConditionalRequest
    draft: Version | None
    """The version to write, or None for a delete."""

    start_stamp: int
    """A timestamp below that of any version written by an attempt of this request."""

    has_proposed: bool = False

    @property
    def write_id(self) -> bytes:
        """The write id shared by all attempts of the request."""
        return self.request.attempt.write

    @property
    def order_stamp(self) -> int:
        """The timestamp after which the version is ordered even if its base is older, or 0."""
        return order_stamp_of(self.request.condition)

    @property
    def may_have_proposal(self) -> bool:
        """True if any attempt of the request may have sent a proposal."""
        return self.has_proposed or not self.request.attempt.first


@attrs.define(eq=False, repr=False)
class ConditionalWriter:
    replicas: Replicas
    _ballots: BallotClock = attrs.field(factory=BallotClock)
    _locks: KeyLocks = attrs.field(factory=KeyLocks)
    _last_round_s: float = 0.0
    """The duration of this node's last successful round."""

    def is_supported(self, bucket: Bucket, condition: Condition | None = None) -> bool:
        """Return True if writes to this bucket can have any condition, or at least this one."""
        return self._write_quorum(bucket, STRICT, condition).is_exact

    async def check(self, request: ConditionalRequest, *, is_large: bool) -> None:
        """Validate a write before reading its body. For a large body, test the condition too.

        Raises `UnsupportedFeature`, `PreconditionFailed` and `NoSuchFile`.
        """
        bucket, quorum = self._current_settings(request)
        if not quorum.is_exact:
            raise UnsupportedFeature(
                "Conditional writes need a bucket with conflicts: latest and quorum: strict, and "
                f"w of at least a majority of replicas. {self._advise(bucket)}"
            )
        if is_large:
            await self._precheck_condition(request, bucket, quorum)

    def _advise(self, bucket: Bucket) -> str:
        """Return what to change so that a conditional write is accepted."""
        quorum = self.replicas.quorum_for(bucket, STRICT, "write")
        if quorum.is_exact:
            return "This bucket qualifies. Do not weaken n, w or quorum in the request."
        return advise_conversion(bucket.name, "" if 2 * quorum.w > quorum.n else "--w quorum")

    async def write(self, request: ConditionalRequest, draft: Version | None) -> WriteResult:
        """Store `draft`, or delete the file if it is None, provided that the condition holds.

        `PreconditionFailed` and `NoSuchFile` guarantee that the write never takes effect. After
        other errors the outcome is unknown.
        """
        replicas = self.replicas
        (bucket, quorum) = self._current_settings(request)
        retry_margin = RETRY_WINDOW_MS << LOGICAL_BITS if request.attempt.is_retry else 0
        pending = _PendingWrite(request, draft, replicas.stamp() - retry_margin)
        record_id = (bucket.bucket_id, request.key.encode())
        deadline = replicas.clock.seconds() + quorum.timeout
        deadline += allow_for_counting_s(() if draft is None else (draft,))
        async with self._locks.lock_for(record_id):
            require_client(request.client_left)
            if replicas.clock.seconds() < deadline and self._condition_fails_locally(
                request, bucket
            ):
                await self._precheck_condition(request, bucket, quorum)
            return await self._run_rounds(
                record_id,
                quorum,
                deadline,
                lambda round_: self._evaluate_condition(pending, round_),
            )

    async def close(self, proposal: Proposal) -> int:
        """Complete or supersede an abandoned proposal. Return the ballot that resolves it."""
        replicas = self.replicas
        table = self.replicas.buckets.table
        bucket = table.live.get(proposal.bucket_id)
        if bucket is None and proposal.bucket_id not in table.purged:
            raise NotReady(
                "The bucket of a Paxos proposal is unknown here, or may still be undeleted."
            )
        if bucket is None or bucket.properties.conflicts != "latest":
            return proposal.ballot
        quorum = replicas.quorum_for(bucket, STRICT, "write")

        async def decide_nothing(round_: PaxosRound) -> int:
            await self._write_back(round_)
            await round_.decide(round_.blank_proposal)
            return round_.blank_proposal.ballot

        record_id = (proposal.bucket_id, proposal.key)
        self._ballots.observe(replicas.wall_ms(), proposal.ballot)
        async with self._locks.lock_for(record_id):
            deadline = replicas.clock.seconds() + quorum.timeout
            return await self._run_rounds(record_id, quorum, deadline, decide_nothing)

    async def _run_rounds[T](
        self,
        record_id: RecordId,
        quorum: QuorumOptions,
        deadline: float,
        on_prepared: Callable[[PaxosRound], Awaitable[T]],
    ) -> T:
        """Run Paxos rounds until the callback succeeds, completing unfinished proposals first."""
        replicas = self.replicas
        in_flight = replicas.in_flight
        contention = ContentionTracker(self._last_round_s)
        while (started_at := replicas.clock.seconds()) < deadline:
            blank_proposal = Proposal(*record_id, self._ballots.next(replicas.wall_ms()))
            epoch = in_flight.enter()
            try:
                round_ = PaxosRound(replicas, blank_proposal, quorum, epoch, deadline)
                open_proposal = await round_.prepare()
                if open_proposal is None:
                    result = await on_prepared(round_)
                    self._last_round_s = replicas.clock.seconds() - started_at
                    return result
                if not contention.yield_to(open_proposal, round_.merged_record):
                    await round_.decide(replace(open_proposal, ballot=blank_proposal.ballot))
                    continue
            except RoundLost as error:
                self._ballots.observe(replicas.wall_ms(), error.ballot)
            finally:
                in_flight.leave(epoch)
            now = replicas.clock.seconds()
            pause_s = contention.next_backoff_s(replicas.rng, now - started_at, deadline - now)
            await deferLater(replicas.clock, pause_s)  # type: ignore[arg-type]
        raise NotReady("Too many concurrent writes to this file. Try again.")

    def _current_settings(self, request: ConditionalRequest) -> tuple[Bucket, QuorumOptions]:
        """Return the bucket's current configuration and the write's quorum options."""
        bucket = self.replicas.refresh_bucket(request.bucket)
        return bucket, self._write_quorum(bucket, request.options, request.condition)

    def _write_quorum(
        self, bucket: Bucket, options: RequestOptions, condition: Condition | None
    ) -> QuorumOptions:
        """Resolve the options. A write with an `order_stamp` uses majorities in any bucket."""
        quorum = self.replicas.quorum_for(bucket, options, "write")
        if quorum.keeps_latest and order_stamp_of(condition):
            return attrs.evolve(quorum, w=max(quorum.w, majority(quorum.n)), is_exact=True)
        return quorum

    async def _evaluate_condition(self, pending: _PendingWrite, round_: PaxosRound) -> WriteResult:
        """Evaluate the condition and finish the request, after a successful prepare phase."""
        request = pending.request
        record = round_.merged_record
        bucket, quorum = self._current_settings(request)
        if not quorum.is_exact or quorum.copies != round_.quorum.copies:
            raise NotReady("The settings of the bucket have changed during this write. Try again.")
        if record.has_write(pending.write_id):
            return await self._earlier_result(pending, bucket, round_)
        refusal = proposals.earlier_refusal(record, pending.write_id)
        if refusal is not None:
            await self._write_back(round_)
            raise _refusal_error(refusal, bucket, request)
        may_have_proposal = pending.may_have_proposal
        if may_have_proposal and record.may_have_forgotten(
            pending.start_stamp, REPLACED_IF_DECIDED_MAX
        ):
            raise NotReady(
                "The outcome of this request is unknown, because the file has been overwritten "
                "too often since it began. Read the file before you write it again."
            )
        newest = None
        if versioning_of(bucket.properties):
            # The new version gets a separate record, so the main record needs its own write-back.
            await self._write_back(round_)
            newest = await self._read_newest(bucket, request.key, quorum)
            current = _live_version(newest)
        else:
            current = next(iter(record.siblings()), None)
        refusal = request.condition(current)
        if refusal is None:
            return await self._propose(pending, bucket, round_, newest)
        await self._write_back(round_)
        if may_have_proposal:
            stamp = self.replicas.stamp(after=record.newest_stamp())
            await round_.decide(
                proposals.propose_refusal(round_.blank_proposal, pending.write_id, refusal, stamp)
            )
        raise _refusal_error(refusal, bucket, request)

    async def _propose(
        self, pending: _PendingWrite, bucket: Bucket, round_: PaxosRound, newest: FileVersion | None
    ) -> WriteResult:
        """Propose the version of a request whose condition holds."""
        replicas = self.replicas
        record = round_.merged_record
        versioning = versioning_of(bucket.properties)
        if not (
            versioning == "Enabled" or pending.order_stamp or proposals.can_order_after(record)
        ):
            raise NotReady(
                "The file was deleted while its bucket kept siblings. Conditional writes work "
                "once its tombstone is purged, which requires all members to be up. Try again "
                "later."
            )
        draft = pending.draft
        if draft is None:
            draft = make_delete_marker(pending.write_id)
            if not versioning:
                draft = make_draft(write=pending.write_id, size=0, etag="", deleted=True)
            draft = with_author(draft, pending.request.author)
        if bucket.bucket_id in replicas.buckets.table.in_doubt_ids:
            draft = isolated_writes.mark_isolated(draft)
        newest_stamp = max(record.newest_stamp(), pending.order_stamp)
        replaced = latest_dating(record.versions)
        if newest is not None:
            replaced = latest_dating([newest.version], replaced)
            newest_stamp = max(newest_stamp, newest.stamp, newest.version.stamp)
        stamp = replicas.stamp(after=newest_stamp)
        draft = extend_default_lock(draft, pending.request.default_lock, replaced)
        draft = with_date(draft, stamp, replicas.wall_ms(), replaced)
        proposal = proposals.propose_version(
            round_.blank_proposal, draft, stamp, record, versioning, newest, pending.order_stamp
        )
        require_client(pending.request.client_left)
        replicas.writer.require_writer(
            bucket.bucket_id, pending.request.key.encode(), round_.quorum
        )
        if not pending.may_have_proposal:
            pending.start_stamp = stamp - 1
        pending.has_proposed = True
        acks = await round_.decide(proposal, pending.request.transfer)
        return self._make_result(pending, proposal.record, acks, proposal.version_id)

    async def _earlier_result(
        self, pending: _PendingWrite, bucket: Bucket, round_: PaxosRound
    ) -> WriteResult:
        """Return the result of a request that an earlier round has committed."""
        await self._write_back(round_)
        record = round_.merged_record
        version_id = ""
        if versioning_of(bucket.properties):
            quorum = self._read_quorum(round_.quorum)
            _, attempts = await find_attempts(
                self.replicas, bucket.bucket_id, quorum, pending.request.key, pending.write_id
            )
            version_id, record = attempts[0] if attempts else ("", record)
        acks = {name: copy.context for name, copy in round_.copies.items()}
        return replace(self._make_result(pending, record, acks, version_id), is_repeated=True)

    def _make_result(
        self, pending: _PendingWrite, record: Record, acks: Mapping[str, Context], version_id: str
    ) -> WriteResult:
        """Build the client's result, even if its version has since been overwritten."""
        version = record.version_of(pending.write_id)
        if pending.draft is None:
            version = None
        elif version is None or version.deleted:
            stamp = record.replaced.get(pending.write_id, pending.start_stamp)
            version = pending.draft.with_dot(ACTOR, 0, stamp).strip()
        return WriteResult(
            coordinator=self.replicas.view.name,
            clocks=acks,
            replicas=tuple(acks),
            context=record.context,
            version=version,
            version_id=version_id,
        )

    async def _write_back(self, round_: PaxosRound) -> None:
        """Ensure that a majority stores the record that the round has read."""
        await self.replicas.write_back.ensure_majority(
            round_.record_id, round_.merged_record, round_.copies, round_.quorum, round_.epoch
        )

    # Rejection by a quorum read, which does not preempt other nodes' rounds.

    def _condition_fails_locally(self, request: ConditionalRequest, bucket: Bucket) -> bool:
        """Return True if the local replica suggests that the condition will fail."""
        if versioning_of(bucket.properties):
            return True  # Only a quorum read can find the current version.
        records = self.replicas.replication.records
        try:
            local_record = records.read_if_loaded(bucket.bucket_id, request.key.encode())
        except Corrupt:
            return False
        return (
            local_record.has_history()
            and request.condition(next(iter(local_record.siblings()), None)) is not None
        )

    async def _precheck_condition(
        self, request: ConditionalRequest, bucket: Bucket, quorum: QuorumOptions
    ) -> None:
        """Raise if a quorum read shows that the condition fails.

        A proxy may have resent even a first attempt, which must not fail because of its own write.
        """
        if not request.attempt.first:
            return  # An earlier attempt may have sent a proposal.
        if versioning_of(bucket.properties):
            newest = await self._read_newest(bucket, request.key, quorum)
            if newest is not None and newest.version.write == request.attempt.write:
                return
            refusal = request.condition(_live_version(newest))
        else:
            record_id = (bucket.bucket_id, request.key.encode())
            with self.replicas.in_flight.track() as epoch:
                read_result = await self.replicas.reader.read(
                    *record_id, self._read_quorum(quorum), False
                )
                if read_result.record.has_write(request.attempt.write):
                    return
                refusal = request.condition(next(iter(read_result.record.siblings()), None))
                if refusal is not None:
                    await self.replicas.write_back.ensure_majority(
                        record_id, read_result.record, read_result.records, quorum, epoch
                    )
        if refusal is not None:
            raise _refusal_error(refusal, bucket, request)

    async def _read_newest(
        self, bucket: Bucket, key: str, quorum: QuorumOptions
    ) -> FileVersion | None:
        return (await find_newest(self.replicas, bucket, self._read_quorum(quorum), key))[0]

    def _read_quorum(self, quorum: QuorumOptions) -> QuorumOptions:
        """Convert write quorum options to those for a majority read."""
        n = min(quorum.copies, len(self.replicas.view.ring.hosts))
        return attrs.evolve(quorum, n=n, permanent_n=n, r=majority(n))


def _live_version(newest: FileVersion | None) -> Version | None:
    return None if newest is None or newest.is_delete_marker else newest.version


def _refusal_error(refusal: Refusal, bucket: Bucket, request: ConditionalRequest) -> Exception:
    if isinstance(request.condition, PermissionGuard):
        return request.condition.error()
    if refusal == "missing":
        return NoSuchFile(bucket.name, request.key)
    return PreconditionFailed(
        "The precondition failed, so nothing was changed. Read the file again before retrying."
    )
