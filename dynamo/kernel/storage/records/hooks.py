"""Extension points through which features commit their own rows atomically with records.

These rows must not reference chunks, because a node without the feature would free them.
"""

from collections.abc import Sequence
from typing import Protocol

from dynamo.kernel.model.record import Record
from dynamo.kernel.storage.disk.engine import Transaction, View

RecordChange = tuple[bytes, bytes, Record | None, Record]
"""Bucket id, key, and an owned record before and after a change. A corrupt one is None."""


class CommitHook(Protocol):
    """Follows the changes of owned records, commit by commit.

    Implemented by `dynamo.features.feed.responder.FeedResponder`.
    """

    def before_commit(self, txn: Transaction, changes: Sequence[tuple[RecordChange, bool]]) -> None:
        """Write derived rows in a commit's last job, on the commit thread.

        Each change is paired with True if it came from a partition transfer.
        """

    def after_commit(self, changes: Sequence[RecordChange]) -> None:
        """Handle a job's changes once they are durable, on the reactor thread."""


class VersionedFileCounter(Protocol):
    """Counts the files of buckets in which one file has several records.

    Implemented by `dynamo.features.versioning.counter.VersionCounter`. Without one, each record
    counts as a file.
    """

    def count_change(
        self, txn: Transaction, bucket_id: bytes, key: bytes, old: Record, new: Record
    ) -> None:
        """Count the change of an owned record, directly after its job has stored it."""

    def double_counted_bytes(self, view: View) -> dict[bytes, int]:
        """Return, by bucket id, the bytes counted repeatedly because versions share content."""

    def count_hidden_versions(self, view: View) -> tuple[tuple[bytes, int, bool], ...]:
        """Return each bucket's count of noncurrent versions and delete markers."""

    async def step(self) -> bool:
        """Count a batch of existing records. Return True if more remain."""
