"""The last job of each commit, which writes the combined effects of all its jobs.

It logs the changed keys for `key_index`, runs the commit hooks, and updates usage and hint counts.
It also stores the commit numbers in peers' messages, no later than those messages' data. A peer
restored from a snapshot learns from them that it has lost commits, even after all nodes restart.
"""

from collections.abc import Sequence

import attrs

from dynamo.errors import Corrupt
from dynamo.kernel.storage.disk.engine import Transaction, View, scan_prefix
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.kernel.storage.records import bucket_sizes, hints
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.hooks import CommitHook
from dynamo.kernel.storage.records.key_index import KeyIndex
from dynamo.kernel.storage.row_codec import WATERMARK
from dynamo.kernel.wire.commit_watermarks import CommitWatermarkTracker
from dynamo.log import make_logger

WATERMARK_PREFIX = b"seen:"
"""Prefix of the rows in `meta` with a member's last commit number. The member's name follows."""

log = make_logger()


class CommitWatermarkStore:
    """The latest commit numbers seen from other members, in memory and on disk."""

    def __init__(self) -> None:
        self.sightings = CommitWatermarkTracker()
        """Updated in the reactor's thread."""
        self._unconfirmed: dict[bytes, bytes] = {}
        """Rows whose commit may have failed. They are kept until a later commit finds them."""

    def load(self, view: View) -> None:
        """Load the stored commit numbers of peers, skipping corrupt rows."""
        for row, data in scan_prefix(view, "meta", WATERMARK_PREFIX):
            try:
                self.sightings.record_message(WATERMARK.decode(row, data))
            except Corrupt as error:
                log.error(
                    "A stored commit number of another member is corrupt and is ignored: {why}",
                    why=error,
                )
        self.sightings.unsaved.clear()

    def write(self, txn: Transaction) -> None:
        """Store new commit numbers, including those of a failed commit. Runs on the commit
        thread."""
        new_watermarks = self.sightings.unsaved
        self._unconfirmed = {
            row: data for row, data in self._unconfirmed.items() if txn.get("meta", row) != data
        }
        for name in list(new_watermarks):
            row = WATERMARK_PREFIX + name.encode()
            self._unconfirmed[row] = WATERMARK.encode(row, new_watermarks.pop(name))
        for row, data in self._unconfirmed.items():
            txn.put("meta", row, data)


@attrs.define(eq=False, repr=False)
class CommitEffectAccumulator:
    """Accumulates the effects of one commit's jobs, on the commit thread.

    A commit is retried with fewer jobs on a full disk, so a new transaction starts over.
    """

    _key_index: KeyIndex
    _watermarks: CommitWatermarkStore
    _hooks: Sequence[CommitHook]
    _txn: Transaction | None = None
    _effects: list[CommitEffects] = attrs.Factory(list)

    def add(self, txn: Transaction, effects: CommitEffects) -> None:
        if txn is not self._txn:
            self._txn = txn
            self._effects = []
        self._effects.append(effects)

    # Must also run in the retry on a full disk, which includes only jobs with this flag.
    @frees_space
    def close(self, txn: Transaction) -> None:
        """Write the accumulated effects, as the last job of every commit."""
        if txn is not self._txn:
            return
        job_effects = self._effects
        self._txn = None
        self._effects = []
        self._watermarks.write(txn)
        bucket_sizes.store_size_changes(
            txn, [change for job in job_effects for change in job.sizes.items()]
        )
        if hint_deltas := [change for job in job_effects for change in job.hint_deltas]:
            hints.store_counts(txn, hint_deltas)
        if entries := [entry for job in job_effects for _, entry, _ in job.index_changes]:
            self._key_index.log_index_changes(txn, entries)
        if changes := [
            (change, job.is_pulled) for job in job_effects for change in job.record_changes
        ]:
            for hook in self._hooks:
                hook.before_commit(txn, changes)
