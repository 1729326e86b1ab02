"""The last job of each commit, which writes the combined effects of all its jobs.

It logs the changed keys for `key_index`, runs the commit hooks, and updates usage and hint counts.
It also stores the commit numbers in peers' messages, no later than those messages' data. A peer
restored from a snapshot learns from them that it has lost commits, even after all nodes restart.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from dynamo.errors import Corrupt
from dynamo.kernel.storage.disk.engine import Transaction, View
from dynamo.kernel.storage.disk.transaction import frees_space
from dynamo.kernel.storage.records import bucket_sizes, hints
from dynamo.kernel.storage.records.bucket_sizes import BucketSize
from dynamo.kernel.storage.records.commit_effects import CommitEffects
from dynamo.kernel.storage.records.hooks import CommitHook, RecordChange
from dynamo.kernel.storage.records.key_index import IndexEntry, KeyIndex
from dynamo.kernel.storage.row_codec import SIGHTING
from dynamo.kernel.wire.commit_watermarks import CommitWatermarks, MessageOrigin
from dynamo.log import make_logger

SEEN = b"seen:"
"""Prefix of the rows in `meta` with a member's last commit number. The member's name follows."""

log = make_logger()


class WatermarkStore:
    """The latest commit numbers seen from other members, in memory and on disk."""

    def __init__(self) -> None:
        self.sightings = CommitWatermarks()
        """Updated in the reactor's thread."""
        self._unwritten: dict[str, MessageOrigin] = {}

    def load(self, view: View) -> None:
        """Load the stored commit numbers of peers, skipping corrupt rows."""
        for row, data in view.scan("meta", SEEN):
            if not row.startswith(SEEN):
                break
            try:
                self.sightings.record_message(SIGHTING.decode(row, data))
            except Corrupt as error:
                log.error(
                    "A stored commit number of another member is corrupt and is ignored: {why}",
                    why=error,
                )
        self.sightings.news.clear()

    def write(self, txn: Transaction) -> None:
        """Store new commit numbers, including those of a failed commit. Runs on the commit
        thread."""
        news = self.sightings.news
        for name in list(news):
            self._unwritten[name] = news.pop(name)
        for name, origin in list(self._unwritten.items()):
            row = SEEN + name.encode()
            data = SIGHTING.encode(row, origin)
            # Keep the entry until a later commit sees it stored, since this commit may fail.
            if txn.get("meta", row) == data:
                del self._unwritten[name]
            else:
                txn.put("meta", row, data)


class CommitSummary:
    """Accumulates the effects of one commit's jobs, on the commit thread.

    A commit is retried with fewer jobs on a full disk, so a new transaction resets the sums.
    """

    def __init__(
        self, key_index: KeyIndex, seen: WatermarkStore, hooks: Sequence[CommitHook]
    ) -> None:
        self._hooks = hooks
        self._key_index = key_index
        self._seen = seen
        self._attempt: Transaction | None = None
        self._changed: list[IndexEntry] = []
        self._records: list[tuple[RecordChange, bool]] = []
        self._sizes: dict[bytes, BucketSize] = {}
        self._hinted: Counter[str] = Counter()

    def add(self, txn: Transaction, effects: CommitEffects) -> None:
        if txn is not self._attempt:
            self._attempt, self._changed, self._sizes = txn, [], {}
            self._records, self._hinted = [], Counter()
        for changed in effects.changed:
            self._records.append((changed, effects.is_pulled))
        for _, entry, _ in effects.moved:
            self._changed.append(entry)
        for bucket_id, change in effects.sizes.items():
            known = self._sizes.get(bucket_id)
            self._sizes[bucket_id] = change if known is None else known.plus(change)
        for target, change_of_hints in effects.hinted:
            self._hinted[target] += change_of_hints

    # Must also run in the retry on a full disk, which includes only jobs with this flag.
    @frees_space
    def close(self, txn: Transaction) -> None:
        """Write the accumulated effects, as the last job of every commit."""
        if txn is self._attempt:
            self._attempt = None
            self._seen.write(txn)
            bucket_sizes.add_up(txn, self._sizes)
            if self._hinted:
                hints.store_counts(txn, self._hinted)
            if self._changed:
                self._key_index.log_index_changes(txn, self._changed)
            if self._records:
                for hook in self._hooks:
                    hook.before_commit(txn, self._records)
                self._records = []
