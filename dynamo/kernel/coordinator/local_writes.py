"""Failover for writes that are waiting for a stalled local disk.

Such a write gets its dot inside a local commit. Simply reserving another dot could create two
versions, since the commit may still complete. So there are two cases:

- If the commit job has not built the record, it is cancelled, and another owner issues the dot.
- Otherwise that record is replicated before it is durable here. Its dot is protected like a
  reserved one: a crash or failed commit starts a new actor epoch.

All waiting writes fail over together, because a record may contain an earlier write's version.
"""

from __future__ import annotations

import threading

import attrs
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from dynamo.errors import StorageFault
from dynamo.kernel.coordinator.replication import ReplicaFanOut
from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.health import SILENT
from dynamo.kernel.storage.records import actor_epochs
from dynamo.kernel.storage.state.dot_reservations import DotReserver

STALL_S = 0.5
"""Seconds without a completed commit after which the local disk counts as stalled."""


class DiskStalls(StorageFault):
    """The local disk is stalled, and this write is guaranteed not to be committed on it."""

    def __init__(self, why: str = SILENT) -> None:
        super().__init__(why)


@attrs.define(eq=False)
class OwnWrite:
    """A write that is committed locally, with a local dot, before it is replicated."""

    spread: ReplicaFanOut
    record: Record | None = None
    """The record that the commit job built, in transaction `txn` and as actor `signer`."""

    txn: Transaction | None = None
    signer: str = ""
    is_closed: bool = False
    """True once the commit job may no longer build a record. A job that is rerun on a full disk
    could otherwise reuse the dot of a write that has failed over."""

    has_gone_on: bool = False


@attrs.define(eq=False)
class OwnWrites:
    """Tracks the client writes whose local commits are pending."""

    reserver: DotReserver
    clock: IReactorTime

    _waiting: dict[OwnWrite, None] = attrs.field(factory=dict)
    _gone_on: int = 0
    _is_watching: bool = False
    _lock: threading.Lock = attrs.field(factory=threading.Lock)
    """Ensures that a commit job builds its record either before failover or not at all."""

    _txn: Transaction | None = None
    """The last transaction that built a record."""

    @property
    def is_stalled(self) -> bool:
        """True while failed-over commits are pending. New writes must then reserve their dots."""
        return self._gone_on > 0

    def watch(self, write: OwnWrite) -> None:
        """Register a write for failover in case the disk stalls before `end`."""
        self._waiting[write] = None
        if not self._is_watching:
            self._look_later()

    def note_record(self, write: OwnWrite, txn: Transaction, record: Record, signer: str) -> None:
        """Save the record that a commit job built, or raise to abort the job. Runs in the
        commit."""
        with self._lock:
            if write.is_closed:
                raise DiskStalls
            write.record, write.txn, write.signer, self._txn = record, txn, signer, txn

    def end(self, outcome: Record | Failure, write: OwnWrite) -> None:
        """Replicate a write after its local commit, unless it has already failed over."""
        self._waiting.pop(write, None)
        if write.has_gone_on:
            self._gone_on -= 1
            if isinstance(outcome, Failure) and write.record is not None:
                self.reserver.records.spend_epoch()
        elif isinstance(outcome, Failure):
            write.spread.give_up(outcome)
        else:
            write.spread.start(outcome, True)

    def _look_later(self) -> None:
        self._is_watching = True
        self.clock.callLater(STALL_S, self._look, self.reserver.records.committer.commits)

    def _look(self, commits: int) -> None:
        self._is_watching = False
        if self._waiting and self.reserver.records.committer.commits == commits:
            self._go_on()
        if self._waiting and not self._is_watching:
            self._look_later()

    def _go_on(self) -> None:
        reserver = self.reserver
        # A crash retires only the durable actor epoch, not one begun by the pending commit.
        signer = actor_epochs.current_actor(reserver.records.engine.view(), reserver.actor())
        with self._lock:
            going = [
                write
                for write in self._waiting
                if write.record is None
                or (write.txn is self._txn and write.signer == signer and reserver.keep_marker())
            ]
            for write in self._waiting:
                write.is_closed = True
            for write in going:
                write.has_gone_on = True
                del self._waiting[write]
        self._gone_on += len(going)
        for write in going:
            if write.record is None:
                write.spread.give_up(Failure(DiskStalls()))
            else:
                write.spread.start(write.record)
