"""Sends hinted records to their pending owners before the ring changes.

By the time a hint is delivered, its target may no longer own the key, and the new owner may have
pulled the partition without the record. So every live pending owner gets the record, and a member
that comes up later gets its own pass.

The hints remain for normal handoff. A leaving node cannot keep them, so it waits for an owner.
"""

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import Corrupt, DynamoError, MissingChunks, NotReady, PeerRefused
from dynamo.kernel.handover.gate import HandoverGate
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.model.record import RecordId
from dynamo.kernel.rebalance.blocked_files import advise_unblocking, describe_file
from dynamo.kernel.repair.hinted_handoff import BATCH, BATCH_BYTES
from dynamo.kernel.repair.partition_sync import RepairContext
from dynamo.kernel.replica.read_dependencies import may_be_up
from dynamo.kernel.replica.transfer import ChunkUnavailable, TransferThrottle, deliver_record
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.storage.row_codec import Hint
from dynamo.kernel.wire import peer_messages
from dynamo.log import make_logger
from dynamo.runtime.outcomes import gather_outcomes

RETRY_S = 5.0
"""Seconds until a pass that failed begins again."""

log = make_logger()


@attrs.define(eq=False, repr=False)
class HintTransfer:
    context: RepairContext
    gate: HandoverGate
    clock: IReactorTime
    pace: TransferThrottle | None = None
    """Set by the task that runs this worker."""

    hints_sent: int = 0
    """Hints whose records were sent."""

    work_done: int = 0
    """Like `hints_sent`, but without the passes that follow a failed one."""

    _completed_members: set[str] = attrs.field(factory=set)
    """Members that have received the records of all hints."""

    _recipients: frozenset[str] = frozenset()
    """The recipients of the current pass. Empty between passes."""

    _target: str = ""
    _row: bytes = b""
    """The cursor of the pass: the last hint row of `_target`."""

    _last_error: str = ""
    """The last error of the current pass."""

    _not_before: float = 0.0

    def restart(self) -> None:
        """Discard all progress, so that every member gets all hinted records again."""
        self._completed_members.clear()
        self._not_before = 0.0
        self._rewind()

    def member_appeared(self) -> None:
        """End the backoff after a failed pass."""
        self._not_before = 0.0

    async def step(self, pending_ring: Ring) -> bool:
        """Send a batch of hinted records. Return True if there is more to do now."""
        if self.clock.seconds() < self._not_before:
            return False
        if not self._recipients:
            self._recipients = frozenset(
                filter(self.context.view.is_healthy, self._pending_recipients(pending_ring))
            )
            self._last_error = ""
            if not self._recipients:
                return False
        batch = self._next_batch()
        if batch:
            with self.context.records.in_flight.track():
                await self._send_batch(pending_ring, batch)
            return True
        if self._last_error:
            self._not_before = self.clock.seconds() + RETRY_S
        else:
            self._completed_members |= self._recipients
        self._rewind()
        return not self._last_error and bool(self._pending_recipients(pending_ring))

    def wait_reason(self, pending_ring: Ring) -> str:
        """Return why the hint transfer is incomplete, or ""."""
        if self._last_error:
            return f"Hinted writes could not be sent to their future owners: {self._last_error}"
        hosts = ", ".join(hosts_of(self._pending_recipients(pending_ring)))
        return f"Hinted writes must still be sent to {hosts}." if hosts else ""

    def _rewind(self) -> None:
        self._recipients = frozenset()
        self._target = ""
        self._row = b""

    def _pending_recipients(self, pending_ring: Ring) -> list[str]:
        """Return the pending ring's members that may be up and still need hinted records."""
        names = [m.name for m in pending_ring.members if m.name not in self._completed_members]
        return [name for name in names if may_be_up(self.context.view, name)]

    def _next_batch(self) -> list[tuple[bytes, Hint]]:
        """Return the next hints of the pass with their rows, or nothing at its end."""
        records = self.context.records
        view = records.engine.view()
        for target in sorted(records.hints.counts):
            if target > self._target:
                self._target = target
                self._row = b""
            if target == self._target:
                batch = records.hints.read_batch(view, target, self._row, BATCH)
                if batch:
                    return batch
        return []

    async def _send_batch(self, pending_ring: Ring, batch: list[tuple[bytes, Hint]]) -> None:
        records = self.context.records
        calls = []
        hints = []
        size = 0
        await records.preload([(h.bucket_id, h.key) for _, h in batch], bytes_max=BATCH_BYTES)
        for row, hint in batch:
            self._row = row
            bucket = self.context.records.buckets.by_id.get(hint.bucket_id)
            if bucket is None:
                continue
            try:
                record = records.read(hint.bucket_id, hint.key)
            except Corrupt as error:
                # If another owner has the record, it is repaired and a later pass sends it.
                log.error(
                    "A hint cannot be forwarded because its record is corrupt: {why}", why=error
                )
                continue
            latest = bucket.properties.conflicts == "latest"
            merge = peer_messages.Merge(hint.bucket_id, hint.key, record, latest, is_hint=True)
            calls.append(Deferred.fromCoroutine(self._send_record(pending_ring, merge)))
            hints.append(hint)
            size += sum(version.size for version in record.versions)
            if size > BATCH_BYTES:
                break
        outcomes = await gather_outcomes(calls)
        keeps_hints = pending_ring.has_member(self.context.view.name)
        for (ok, result), hint in zip(outcomes, hints, strict=True):
            if ok:
                self.hints_sent += 1
                self.work_done += not self._not_before
            elif keeps_hints and result.check(MissingChunks, PeerRefused):
                key = repr(hint.key[:80])
                log.error(
                    "{key} could not be sent to its future owners: {why}", key=key, why=result.value
                )
            else:
                self._last_error = self._describe_failure((hint.bucket_id, hint.key), result.value)
                if not result.check(DynamoError):
                    log.failure("A hint could not be sent to the future owners", failure=result)

    def _describe_failure(self, record_id: RecordId, error: BaseException | None) -> str:
        context = self.context
        message = f"{error} (file {describe_file(context, record_id)})"
        if isinstance(error, ChunkUnavailable | Corrupt | MissingChunks):
            message += (
                f". {advise_unblocking(context.records.buckets, record_id, context.view.name)}"
            )
        return message

    async def _send_record(self, pending_ring: Ring, merge: peer_messages.Merge) -> None:
        """Send a record to its pending owners among the recipients of this pass."""
        view = self.context.view
        merkle_index = self.context.records.merkle_index
        partition = pending_ring.partition(merge.bucket_id, merge.key)
        owners = pending_ring.owners(partition, merkle_index.copies_of(merge.bucket_id))
        is_leaving = not pending_ring.has_member(view.name)
        verifier = self.gate.begin(self.pace, is_departure=True)
        for name in filter(self._recipients.__contains__, owners):
            if is_leaving:
                await verifier.send_surviving(merge, name)
                await verifier.read_back(merge, [name])
            else:
                await deliver_record(view, view.replica(name), merge, self.pace)
        # A leaving node's hints are lost, so at least one pending owner must have received the
        # record.
        if is_leaving and self._recipients.union(self._completed_members).isdisjoint(owners):
            hosts = ", ".join(hosts_of(owners))
            raise NotReady(f"{hosts} must be up, to take over hints stored here.")
