"""Sends the records of hints to their future owners before the ring changes.

A hint says that an owner has missed a record. That owner may be down for long, or another node may
have copied its partitions before it got the record. When the record arrives at last, that owner may
not own the key any more. So every future owner that is up gets the record too.

The hints stay, and are delivered as usual. Only a node that leaves the ring cannot keep them, so it
waits until a future owner is up.

A pass goes over all hints in order. A member that comes up later gets a pass of its own.
"""

from __future__ import annotations

import attrs
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime

from dynamo.errors import Corrupt, DynamoError, MissingChunks, NotReady, PeerRefused
from dynamo.kernel.hosts import hosts_of
from dynamo.kernel.rebalance.handover import deliver_what_survives, describe_file
from dynamo.kernel.repair.hinted_handoff import BATCH, BATCH_BYTES
from dynamo.kernel.repair.partition_sync import RepairContext
from dynamo.kernel.replica.chunk_verification import confirm_chunks
from dynamo.kernel.replica.transfer import Pace, deliver_record
from dynamo.kernel.ring.ring import Ring
from dynamo.kernel.storage.row_codec import Hint
from dynamo.kernel.wire import peer_messages
from dynamo.log import make_logger
from dynamo.runtime.outcomes import all_outcomes

RETRY_S = 5.0
"""Seconds until a pass that failed begins again."""

log = make_logger()


@attrs.define(eq=False)
class HintTransfer:
    """A worker that sends the records of this node's hints to members of the pending ring."""

    context: RepairContext
    clock: IReactorTime
    pace: Pace | None = None
    """Set by the task that runs this worker."""

    passed: int = 0
    """Hints whose records were sent."""

    _told: set[str] = attrs.field(factory=set)
    """Members that have received the records of all hints."""

    _aim: frozenset[str] = frozenset()
    """The members that the present pass sends to. Empty between two passes."""

    _target: str = ""
    _row: bytes = b""
    """The position of the pass: the target of the last hint, and its row."""

    _failed: str = ""
    """The last error of the present pass."""

    _not_before: float = 0.0

    def restart(self) -> None:
        """Begin anew, as if no member had received anything."""
        self._told.clear()
        self._not_before = 0.0
        self._rewind()

    def member_appeared(self) -> None:
        """Try a failed pass again at once, because a member has come up."""
        self._not_before = 0.0

    async def step(self, coming: Ring) -> bool:
        """Send the records of some hints. Return True if there is more to do now."""
        if self.clock.seconds() < self._not_before:
            return False
        if not self._aim:
            self._aim = frozenset(n for n in self._lacking(coming) if self._is_healthy(n))
            self._failed = ""
            if not self._aim:
                return False
        found = self._next()
        if found:
            with self.context.records.in_flight.work():
                await self._pass_batch(coming, found)
            return True
        if self._failed:
            self._not_before = self.clock.seconds() + RETRY_S
        else:
            self._told |= self._aim
        self._rewind()
        return not self._failed and bool(self._lacking(coming))

    def why(self, coming: Ring) -> str:
        """Return what is missing, or "" if all members of the pending ring that are up are done."""
        if self._failed:
            return f"The records of hints could not be sent to their future owners: {self._failed}"
        lacking = ", ".join(hosts_of(self._lacking(coming)))
        return f"The records of hints must still be sent to {lacking}." if lacking else ""

    def _rewind(self) -> None:
        self._aim, self._target, self._row = frozenset(), "", b""

    def _lacking(self, coming: Ring) -> list[str]:
        """Return members of the pending ring that may be up and have not received everything."""
        view = self.context.view
        names = [m.name for m in coming.members if m.name not in self._told]
        return [n for n in names if self._is_healthy(n) or view.is_doubtful(n)]

    def _is_healthy(self, name: str) -> bool:
        return name == self.context.view.name or self.context.view.is_healthy(name)

    def _next(self) -> list[tuple[bytes, Hint]]:
        """Return the next hints of the pass with their rows, or nothing at its end."""
        records = self.context.records
        view = records.engine.view()
        for target in sorted(records.hints.counts):
            if target > self._target:
                self._target, self._row = target, b""
            if target == self._target:
                found = records.hints.batch(view, target, self._row, BATCH)
                if found:
                    return found
        return []

    async def _pass_batch(self, coming: Ring, found: list[tuple[bytes, Hint]]) -> None:
        records, calls, hints, size = self.context.records, [], [], 0
        await records.load([(h.bucket_id, h.key) for _, h in found], bytes_max=BATCH_BYTES)
        for row, hint in found:
            self._row = row
            bucket = self.context.records.buckets.by_id.get(hint.bucket_id)
            if bucket is None:
                continue
            try:
                record = records.read(hint.bucket_id, hint.key)
            except Corrupt as error:
                # If another owner has the record, it is repaired and a later pass sends it.
                log.error(
                    "A hint cannot be sent on because its record is corrupt: {why}", why=error
                )
                continue
            latest = bucket.properties.conflicts == "latest"
            merge = peer_messages.Merge(hint.bucket_id, hint.key, record, latest)
            calls.append(Deferred.fromCoroutine(self._send(coming, merge)))
            hints.append(hint)
            size += sum(version.size for version in record.versions)
            if size > BATCH_BYTES:
                break
        outcomes = await all_outcomes(calls)
        keeps_hints = coming.has_member(self.context.view.name)
        for (ok, result), hint in zip(outcomes, hints, strict=True):
            if ok:
                self.passed += 1
            elif keeps_hints and result.check(MissingChunks, PeerRefused):
                key = repr(hint.key[:80])
                log.error(
                    "{key} could not be sent to its future owners: {why}", key=key, why=result.value
                )
            else:
                name = describe_file(self.context, (hint.bucket_id, hint.key))
                self._failed = f"{result.value} (file {name})"
                if not result.check(DynamoError):
                    log.failure("A hint could not be sent to the future owners", failure=result)

    async def _send(self, coming: Ring, merge: peer_messages.Merge) -> None:
        """Send a record to those of its future owners that this pass is for."""
        view, merkle_index = self.context.view, self.context.records.merkle_index
        partition = coming.partition(merge.bucket_id, merge.key)
        owners = coming.owners(partition, merkle_index.copies_of(merge.bucket_id))
        goes = all(member.name != view.name for member in coming.members)
        record_id, digests = (merge.bucket_id, merge.key), sorted(merge.record.chunk_digests())
        for name in filter(self._aim.__contains__, owners):
            if goes:
                await deliver_what_survives(self.context, name, merge, self.pace)
                await confirm_chunks(view, view.replica(name), record_id, digests)
            else:
                await deliver_record(view, view.replica(name), merge, self.pace)
        # The hints of a node that leaves are lost, so a future owner must have the record. One that
        # has come up during this pass does not have it yet.
        if goes and self._aim.union(self._told).isdisjoint(owners):
            hosts = ", ".join(hosts_of(owners))
            raise NotReady(f"{hosts} must be up, to take over hints stored here.")
