"""Saves the tasks' state at a clean shutdown, so that the next start needs no scan.

A checkpoint is valid only for the very next process. After a crash, the tasks scan instead.
"""

from collections import Counter
from contextlib import suppress

import attrs
import msgspec

from dynamo.features.erasure_coding.conversion import EncodingTask
from dynamo.features.erasure_coding.garbage_collection import FragmentCollector
from dynamo.features.erasure_coding.messages import Content
from dynamo.features.erasure_coding.old_formats import migrate_evidence
from dynamo.features.erasure_coding.rebalance import FragmentRebalance
from dynamo.features.erasure_coding.repair import FragmentRepairTask
from dynamo.features.erasure_coding.scanner import SavedScan
from dynamo.kernel.assembly.kernel import Kernel
from dynamo.kernel.storage.disk.engine import Transaction
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.kernel.storage.facts import read_optional_fact, write_fact

CHECKPOINT = b"coding checkpoint"


class _State(msgspec.Struct, forbid_unknown_fields=True):
    store: tuple[str, int, int, int]
    saved_at: float
    scans: dict[str, dict[bytes, SavedScan]]
    """The saved scans, by task name and then by bucket id."""

    totals: dict[bytes, dict[str, int]]
    store_epochs: dict[str, str]
    candidates: list[Content]
    reminders: list[Content]
    orphans: list[Content] | None = None
    """None in a checkpoint that needs `migrate_evidence`."""

    superseded: list[Content] = []
    """The deleted contents, only in such a checkpoint."""


@attrs.define(eq=False, repr=False, slots=False)
class CodingCheckpointer:
    """Saves and restores the work queues and totals of one member's erasure coding tasks."""

    kernel: Kernel
    coding: EncodingTask
    rebuilding: FragmentRepairTask
    rebalance: FragmentRebalance
    freeing: FragmentCollector
    _is_saving: bool = False
    _is_stale: bool = False

    def __attrs_post_init__(self) -> None:
        self._records = self.kernel.storage.records
        self._tasks = self.coding, self.rebuilding, self.rebalance

    async def save(self) -> None:
        """Write the checkpoint. The tasks and the peer port must have stopped."""
        if not self.coding.plans.watched_buckets:
            return
        self._is_saving = True
        await self._records.submit(lambda *_: None, frees_space=True)  # Drains earlier commits.
        for build in self.rebalance.builder.builds.values():  # These may still commit their rows.
            self.rebalance.enqueue((build.plan.bucket_id, build.row))
        state = _State(
            self._store_fingerprint(),
            self.kernel.env.wall_clock(),
            {task.name: task.save_scans() for task in self._tasks},
            {bucket_id: dict(total) for bucket_id, total in self.coding.totals.items()},
            self.coding.epochs.by_member,
            list(self.freeing.candidates),
            list(self.rebalance.reminders),
            list(self.freeing.orphans),
        )
        data = msgspec.msgpack.encode(state)

        def job(txn: Transaction, _: object) -> None:
            if not self._is_stale:
                write_fact(txn, CHECKPOINT, data)

        await self._records.submit(job, frees_space=False)

    def invalidate(self, txn: Transaction) -> None:
        """Discard a checkpoint that is being saved, because this commit changes records."""
        if self._is_saving:
            self._is_stale = True
            txn.delete("meta", CHECKPOINT)

    def restore(self) -> None:
        """Load and delete the checkpoint. Call this before the node starts."""
        engine = self._records.engine
        if not (data := read_optional_fact(engine.view(), CHECKPOINT)):
            return
        state = None
        with suppress(msgspec.DecodeError):  # The tasks scan instead.
            state = msgspec.msgpack.decode(data, type=_State)
        is_valid = state is not None and state.store == self._store_fingerprint()

        @frees_space
        def consume(txn: Transaction) -> None:
            txn.delete("meta", CHECKPOINT)
            if state is not None and state.orphans is None:
                migrate_evidence(txn, state.superseded if is_valid else ())

        engine.commit([consume])
        if state is not None and is_valid:
            self._apply_state(state)

    def _apply_state(self, state: _State) -> None:
        downtime_s = max(self.kernel.env.wall_clock() - state.saved_at, 0)
        for task in self._tasks:
            task.restore_scans(state.scans[task.name], downtime_s)
        self.coding.totals = {
            bucket_id: Counter(state.totals[bucket_id]) for bucket_id in self.coding.scans
        }
        self.coding.epochs.by_member = state.store_epochs
        self.freeing.candidates = dict.fromkeys([*state.candidates, *(state.orphans or ())], 0)
        self.rebalance.reminders.update(dict.fromkeys(state.reminders))
        if state.orphans is None:  # Find them, and let the fragments learn their versions.
            self.rebalance.store_changed()
            self.rebuilding.store_changed()

    def _store_fingerprint(self) -> tuple[str, int, int, int]:
        """Return a value that changes if any process starts on the store, or it is rebuilt."""
        node = self.kernel.storage.node_state
        return node.store_epoch, node.incarnation, *self._records.totals()
