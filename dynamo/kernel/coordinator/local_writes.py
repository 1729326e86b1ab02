"""Writes that wait for this node's disk, and go on without it if it stalls.

Such a write gets its dot inside a commit, and is sent when that is durable. If the disk hangs, its
client would wait for ever. To ask another owner for a dot is not enough: the commit may still end,
and one try would then have made two versions. So it depends on how far the write has come:

- If its job has not made the record yet, it never will. Another owner gives the dot.
- Otherwise that very record is sent, although it may never reach this disk. Its dot is then
  protected like a reserved one: a crash or a failed commit begins a new actor epoch.

All writes go on at once, because a record may contain the version of an earlier one.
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
"""Seconds without the end of a commit after which writes no longer wait for the disk."""


class DiskStalls(StorageFault):
    """This node's disk has not taken a write, and never will."""

    def __init__(self, why: str = SILENT) -> None:
        super().__init__(why)


@attrs.define(eq=False)
class OwnWrite:
    """A write that this node stores with a dot of its own, before `spread` sends it."""

    spread: ReplicaFanOut
    record: Record | None = None
    """The record that its job has made, in the transaction `txn` and in the epoch `signer`."""

    txn: Transaction | None = None
    signer: str = ""
    is_closed: bool = False
    """True if its job may make no record any more. A full disk runs some jobs a second time, and
    they could then take the dot of a write that has gone on."""

    has_gone_on: bool = False


@attrs.define(eq=False)
class OwnWrites:
    """The writes whose jobs have not ended."""

    reserver: DotReserver
    clock: IReactorTime

    _waiting: dict[OwnWrite, None] = attrs.field(factory=dict)
    _gone_on: int = 0
    _is_watching: bool = False
    _lock: threading.Lock = attrs.field(factory=threading.Lock)
    """Lets a job make its record either before its write goes on, or not at all."""

    _txn: Transaction | None = None
    """The last transaction in which a record was made."""

    @property
    def is_stalled(self) -> bool:
        """True while this node must store no write with a dot of its own."""
        return self._gone_on > 0

    def watch(self, write: OwnWrite) -> None:
        """Let a write go on if the disk stalls before `end`."""
        self._waiting[write] = None
        if not self._is_watching:
            self._look_later()

    def note_record(self, write: OwnWrite, txn: Transaction, record: Record, signer: str) -> None:
        """Take the record from the job of a write, or raise to undo it. This runs in the commit."""
        with self._lock:
            if write.is_closed:
                raise DiskStalls
            write.record, write.txn, write.signer, self._txn = record, txn, signer, txn

    def end(self, outcome: Record | Failure, write: OwnWrite) -> None:
        """Send the record of a write whose job has ended, unless it has gone on."""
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
        # A crash ends the epoch that is on the disk, and not one that this commit has begun.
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
