"""Failover for writes that are waiting for a stalled local disk.

Such a write gets its dot inside a local commit. Simply reserving another dot could create two
versions, since the commit may still complete. So there are two cases:

- If the commit job has not built the record, it is cancelled, and another owner issues the dot.
- Otherwise that record is replicated before it is durable here. Its dot is protected like a
  reserved one: a crash or failed commit starts a new actor epoch.

All waiting writes fail over together, because a record may contain an earlier write's version.
"""

import threading

import attrs
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.kernel.coordinator.replication import ReplicaFanOut
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.health import DiskStalled
from dynamo.kernel.storage.records import actor_epochs
from dynamo.kernel.storage.state.dot_reservations import DotReserver

STALL_S = 0.5
"""Seconds without a completed commit after which the local disk counts as stalled."""


@attrs.define(eq=False, repr=False)
class LocalWrite:
    """A write that is committed locally, with a local dot, before it is replicated."""

    fan_out: ReplicaFanOut
    record: Record | None = None
    """The record that the commit job built, in transaction `txn` and as actor `signer`."""

    txn: Transaction | None = None
    signer: str = ""
    is_closed: bool = False
    """True if a disk stall has cancelled this write's commit job. A job that is rerun on a full
    disk could otherwise reuse the dot of a write that was already replicated."""

    has_failed_over: bool = False


@attrs.define(eq=False, repr=False)
class LocalWrites:
    """Tracks the client writes whose local commits are pending."""

    reserver: DotReserver
    clock: IReactorTime

    _pending_writes: dict[LocalWrite, None] = attrs.field(factory=dict)
    _failover_count: int = 0
    _is_watching: bool = False
    _lock: threading.Lock = attrs.field(factory=threading.Lock)
    """Ensures that a commit job builds its record either before failover or not at all."""

    _txn: Transaction | None = None
    """The most recent storage transaction in which a client write created its record."""

    @property
    def is_stalled(self) -> bool:
        """True until the stalled local commits finish. New writes must not wait for the disk
        meanwhile."""
        return self._failover_count > 0

    def watch(self, write: LocalWrite) -> None:
        """Register a write for failover in case the disk stalls before `end`."""
        self._pending_writes[write] = None
        if not self._is_watching:
            self._schedule_check()

    def save_record(self, write: LocalWrite, txn: Transaction, record: Record, signer: str) -> None:
        """Save the record that a commit job built, or raise to abort the job. Runs in the
        commit."""
        with self._lock:
            if write.is_closed:
                raise DiskStalled
            write.record = record
            write.txn = txn
            write.signer = signer
            self._txn = txn

    def end(self, outcome: Record | Failure, write: LocalWrite) -> None:
        """Replicate a write after its local commit, unless it has already failed over."""
        self._pending_writes.pop(write, None)
        if write.has_failed_over:
            self._failover_count -= 1
            if isinstance(outcome, Failure) and write.record is not None:
                self.reserver.records.retire_epoch()
        elif isinstance(outcome, Failure):
            write.fan_out.give_up(outcome)
        else:
            write.fan_out.start(outcome, True)

    def _schedule_check(self) -> None:
        self._is_watching = True
        self.clock.callLater(
            STALL_S, self._check_for_stall, self.reserver.records.committer.commits
        )

    def _check_for_stall(self, commits: int) -> None:
        self._is_watching = False
        if self._pending_writes and self.reserver.records.committer.commits == commits:
            self._fail_over()
        if self._pending_writes and not self._is_watching:
            self._schedule_check()

    def _fail_over(self) -> None:
        reserver = self.reserver
        # A crash retires only the durable actor epoch, not one begun by the pending commit.
        signer = actor_epochs.current_actor(reserver.records.engine.view(), reserver.actor())
        with self._lock:
            failovers = [
                write
                for write in self._pending_writes
                if write.record is None
                or (write.txn is self._txn and write.signer == signer and reserver.retain_marker())
            ]
            for write in self._pending_writes:
                write.is_closed = True
            for write in failovers:
                write.has_failed_over = True
                del self._pending_writes[write]
        self._failover_count += len(failovers)
        for write in failovers:
            if write.record is None:
                write.fan_out.give_up(Failure(DiskStalled()))
            else:
                write.fan_out.start(write.record)
