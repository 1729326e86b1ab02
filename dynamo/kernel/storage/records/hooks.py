"""The two seams at which features keep rows of their own in step with the owned records.

Their rows are committed together with the records, or not at all. They must name no chunks. Rows
that do are a format of the kernel (`dynamo.kernel.storage.records.proposal_rows`), because a node
without the feature would otherwise free these chunks.
"""

from __future__ import annotations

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
        """Store what follows from all changes of a commit, in its last job and in its thread.

        Each change comes with True if this node has fetched it with a whole partition.
        """

    def after_commit(self, changes: Sequence[RecordChange]) -> None:
        """Learn that the changes of one job are on disk, in the reactor's thread."""


class FileCounter(Protocol):
    """Counts the files of buckets in which one file has several records.

    Implemented by `dynamo.features.versioning.counter.VersionCounter`. Without one, each record
    counts as a file.
    """

    def count_change(
        self, txn: Transaction, bucket_id: bytes, key: bytes, old: Record, new: Record
    ) -> None:
        """Count the change of an owned record, directly after its job has stored it."""

    def repeated_bytes(self, view: View) -> dict[bytes, int]:
        """Return by bucket id the bytes that several records name, and that count only once."""

    def hidden_records(self, view: View) -> tuple[tuple[bytes, int, bool], ...]:
        """Return `BucketSizesReply.hidden`."""

    async def step(self) -> bool:
        """Count some records that were there before. Return True if there are more."""
